"""A real Kubernetes control plane with a stand-in for the kubelet, in namespaces of its own. It needs root.

It runs what one small host cannot: production's five large nodes, with images that are pinned by digest.
"""

import json
import os
import secrets
import shlex
import shutil
import sys
from pathlib import Path

import yaml
from namespaces import TIMEOUT_SECONDS, Namespaces, eventually

REPOSITORY = Path(__file__).resolve().parents[3]
CHART = REPOSITORY / "deploy/helm"
SCRIPTS = REPOSITORY / "deploy/scripts"
# No image exists, and the stand-in kubelet pulls none.
DIGEST = "sha256:" + "0" * 64
# The API server stores these kinds without validating them, and no controller acts on them.
CUSTOM_KINDS = {
    "Certificate": "cert-manager.io/v1",
    "ServiceMonitor": "monitoring.coreos.com/v1",
    "ScaledObject": "keda.sh/v1alpha1",
    "TriggerAuthentication": "keda.sh/v1alpha1",
}


def documents(text):
    return [document for document in yaml.safe_load_all(text) if document]


class Sandbox(Namespaces):
    def __init__(self, directory):
        self.directory = directory
        for name in "bin", "image":
            (directory / name).mkdir()
        program = Path(os.environ["ARQON_PROGRAM"])
        shutil.copy(program, directory / "image/arqon")
        shutil.copy(program.with_name("helios-operator"), directory / "image")
        genesis = [sys.executable, "-B", str(REPOSITORY / "staging/genesis-engine/webserver/app.py")]
        images = {"arqonbus": ["arqon"], "helios-operator": ["helios-operator"], "genesis-engine": genesis}
        self.write("images.json", json.dumps(images))
        self.write("hosts", "127.0.0.1 localhost\n")
        self.write("nsswitch.conf", "hosts: files\n")
        # `kubectl exec` needs a real kubelet. The scripts call: --namespace NS exec POD --container NAME -- COMMAND
        wrapper = f"""#!/bin/sh
            [ "$3" = exec ] || exec {shutil.which("kubectl")} "$@"
            pod={directory}/pods/$2/$4 && shift 7 && exec sh "$pod/exec" "$@"
        """
        self.write("bin/kubectl", wrapper).chmod(0o755)
        environment = {
            "PATH": f"{directory}/bin:{directory}/image:{os.environ['PATH']}",
            "HOME": str(directory),
            "KUBECONFIG": str(directory / "kubeconfig"),
            "CHECKPOINT_DISABLE": "1",
            "TIMEOUT": str(TIMEOUT_SECONDS // 2),
        }
        script = f"""
            ip link set lo up
            ip link add name pods address 02:00:00:00:00:01 type bridge
            ip address add 10.1.0.1/24 dev pods
            ip link set pods up
            mount --bind {directory}/hosts /etc/hosts
            mount --bind {directory}/nsswitch.conf /etc/nsswitch.conf
            echo; exec cat
        """
        command = ["unshare", "--net", "--mount-proc", "--pid", "--kill-child", "sh", "-ec", script]
        super().__init__(directory, environment, command)

    def inside(self, command, cwd=None):
        pid = self.init.pid
        enter = [f"--target={pid}", "--net", "--mount", f"--pid=/proc/{pid}/ns/pid_for_children"]
        return ["nsenter", *enter, "env", f"--chdir={cwd or self.directory}", *map(str, command)]

    def start(self):
        token = secrets.token_hex()
        self.write("tokens.csv", f"{token},admin,admin,system:masters\n")
        cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": f"{self.directory}/api/apiserver.crt"}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.write("kubeconfig", json.dumps(config)).chmod(0o600)
        self.run(*shlex.split("openssl ecparam -genkey -name prime256v1 -noout -out accounts.key"))
        self.spawn("etcd", "etcd", "--data-dir=etcd", "--unsafe-no-fsync")
        api_server = """kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --cert-dir=api
            --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24
            --token-auth-file=tokens.csv --authorization-mode=RBAC --disable-admission-plugins=ServiceAccount
            --service-account-issuer=https://localhost --service-account-key-file=accounts.key
            --service-account-signing-key-file=accounts.key"""
        self.spawn("api-server", *api_server.split())
        eventually(lambda: self.succeeds("kubectl", "get", "--raw", "/readyz"))
        controllers = """kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
            --controllers=statefulset,deployment,replicaset,disruption"""
        self.spawn("controllers", *controllers.split())
        self.spawn("kubelet", sys.executable, Path(__file__).with_name("kubelet.py"), self.directory)
        self.run("kubectl", "create", "-f", "-", input=yaml.safe_dump_all(map(definition, CUSTOM_KINDS)))
        self.run("kubectl", "wait", "--for=condition=Established", "crd", "--all")


def definition(kind):
    group, version = CUSTOM_KINDS[kind].split("/")
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{kind.lower()}s.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": f"{kind.lower()}s"},
            "versions": [{"name": version, "served": True, "storage": True, "schema": schema}],
        },
    }
