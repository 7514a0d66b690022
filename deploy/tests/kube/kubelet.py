"""A stand-in for the scheduler, the kubelet and cluster DNS. It runs each pod's containers as plain processes.

A pod gets a new address, a network and a mount namespace, a read-only root, its volumes, user, arguments, environment
and readiness probe. Images, seccomp, resource limits, liveness probes, preStop hooks and network policies are ignored.

usage: kubelet.py DIRECTORY, in the namespaces that sandbox.py creates
"""

import base64
import http.client
import itertools
import json
import os
import shlex
import shutil
import ssl
import subprocess
import sys
import threading
import time
from pathlib import Path

DIRECTORY = Path(sys.argv[1])
# The command that stands for each image, by the last part of its repository.
IMAGES = json.loads((DIRECTORY / "images.json").read_text())
TOKEN = (DIRECTORY / "tokens.csv").read_text().split(",")[0]
# Like the kubelet's probes, this verifies no certificate.
TLS = ssl._create_unverified_context()
POLL_SECONDS = 0.25
HOSTS_SIZE = 4096
connections = threading.local()


def api(method, path, body=None):
    """Returns the response, or None if the object does not exist or has been replaced."""
    if not hasattr(connections, "api"):
        connections.api = http.client.HTTPSConnection("127.0.0.1", 6443, context=TLS)
    kind = "merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
    connections.api.request(method, f"/api/v1/{path}", body and json.dumps(body), headers)
    response = connections.api.getresponse()
    document = json.load(response)
    assert response.status < 300 or response.status in (404, 409), document
    return document if response.status < 300 else None


class Pod(threading.Thread):
    def __init__(self, manifest, address):
        super().__init__(daemon=True)
        self.metadata, self.spec, self.address = manifest["metadata"], manifest["spec"], address
        self.namespace, self.name = self.metadata["namespace"], self.metadata["name"]
        self.path = f"namespaces/{self.namespace}/pods/{self.name}"
        self.directory = DIRECTORY / "pods" / self.namespace / self.name
        (self.container,) = self.spec["containers"]
        self.deleted = threading.Event()
        self.status = None
        self.is_ready = False
        self.transition_time = None
        self.pause = None

    def run(self):
        api("POST", f"{self.path}/binding", {"metadata": {"name": self.name}, "target": {"name": "host"}})
        self.directory.mkdir(parents=True, exist_ok=True)
        containers = [*self.spec.get("initContainers", []), self.container]
        processes = {}
        while not self.deleted.is_set():
            if self.project() and all(self.entry_point(container) for container in containers):
                self.pause = self.pause or self.isolate()
                for container in containers:
                    process = processes.get(container["name"])
                    if process is None:
                        processes[container["name"]] = self.launch(container)
                    elif process.poll() is not None:
                        del processes[container["name"]]
                        self.report(is_running=False)
                        self.deleted.wait(1)
            self.report(is_running=self.container["name"] in processes)
            self.deleted.wait(POLL_SECONDS * (4 if self.is_ready else 1))
        self.is_ready = False
        for container in reversed(containers):
            if process := processes.get(container["name"]):
                process.terminate()
                process.wait(self.spec["terminationGracePeriodSeconds"])
        if self.pause:
            self.pause.communicate()
        api("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}})

    def entry_point(self, container):
        repository, _, version = container["image"].replace("@", ":").rpartition("/")[2].partition(":")
        return version != "missing" and IMAGES.get(repository)

    def project(self):
        """Writes the files of the projected volume. Returns False if a source does not exist."""
        (volume,) = (volume for volume in self.spec["volumes"] if "projected" in volume)
        files = {}
        for source in volume["projected"]["sources"]:
            ((kind, reference),) = source.items()
            found = api("GET", f"namespaces/{self.namespace}/{kind.lower()}s/{reference['name']}")
            if not found and reference.get("optional"):
                continue
            if not found:
                return False
            decode = base64.b64decode if kind == "secret" else str.encode
            items = reference.get("items") or [{"key": key, "path": key} for key in found["data"]]
            files |= {item["path"]: decode(found["data"][item["key"]]) for item in items}
        target = self.directory / volume["name"]
        target.mkdir(exist_ok=True)
        for name, content in files.items():
            if not (target / name).exists() or (target / name).read_bytes() != content:
                draft = self.directory / "draft"
                draft.write_bytes(content)
                draft.chmod(volume["projected"]["defaultMode"])
                os.chown(draft, 0, self.spec["securityContext"]["fsGroup"])
                draft.rename(target / name)
        return True

    def isolate(self):
        """Creates the pod's namespaces, which last until the input of the returned process is closed."""
        root = self.directory / "root"
        (root / "etc").mkdir(parents=True, exist_ok=True)
        (root / "etc/hosts").touch()
        for name in "nsswitch.conf", "ld.so.cache":
            shutil.copy(f"/etc/{name}", root / "etc")
        (root / "var/lib/image").mkdir(parents=True, exist_ok=True)
        mounts = {"/etc/hosts": DIRECTORY / "hosts", "/var/lib/image": DIRECTORY / "image"}
        for mount in self.container["volumeMounts"]:
            if mount["mountPath"] == "/tmp":
                continue  # It would hide the test's files.
            mounts[mount["mountPath"]] = volume = self.directory / mount["name"]
            (root / mount["mountPath"][1:]).mkdir(exist_ok=True)
            if not volume.exists():
                # A new disk. Pods of a StatefulSet keep their name, and with it this directory.
                (volume / "lost+found").mkdir(mode=0o700, parents=True)
                os.chown(volume, 0, self.spec["securityContext"]["fsGroup"])
                volume.chmod(0o2775)
        link = "pod" + self.address.rpartition(".")[2]
        script = [
            f"ip link add name eth0 type veth peer name {link} netns 1",
            f"nsenter --target 1 --net ip link set {link} master pods up",
            f"ip address add {self.address}/24 dev eth0 && ip link set eth0 up && ip link set lo up",
            *(f"mount --bind {source} {root}{target}" for target, source in mounts.items()),
            f"mount --rbind {root}/var/lib /var/lib && mount --rbind {root}/etc /etc",
            "mount -o remount,bind,ro /",
            "echo; exec cat",
        ]
        command = ["unshare", "--net", "--mount", "sh", "-ec", "\n".join(script)]
        pause = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert pause.stdout.readline(), f"cannot create the namespaces of {self.name}"
        return pause

    def launch(self, container):
        command = ["nsenter", "--target", str(self.pause.pid), "--net", "--mount"]
        # A sidecar's stand-in may be installed where only root can read it.
        if container is self.container:
            user = self.spec["securityContext"]
            command += [f"--setuid={user['runAsUser']}", f"--setgid={user['runAsGroup']}"]
        command += ["env", "--ignore-environment", "PATH=/var/lib/image"]
        for variable in container.get("env", []):
            assert "value" in variable or variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name"
            command.append(f"{variable['name']}={variable.get('value', self.name)}")
        with open(self.directory / f"{container['name']}.log", "a") as log:
            arguments = [*command, *self.entry_point(container), *container.get("args", [])]
            process = subprocess.Popen(arguments, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        if container is self.container:
            (self.directory / "exec").write_text(f'exec {shlex.join(command)} "$@"\n')
            (self.directory / "pid").write_text(str(process.pid))
        return process

    def probe(self):
        request = self.container["readinessProbe"]["httpGet"]
        (port,) = (port["containerPort"] for port in self.container["ports"] if port["name"] == request["port"])
        if request["scheme"] == "HTTPS":
            connection = http.client.HTTPSConnection(self.address, port, timeout=2, context=TLS)
        else:
            connection = http.client.HTTPConnection(self.address, port, timeout=2)
        try:
            connection.request("GET", request["path"])
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def report(self, is_running):
        was_ready, self.is_ready = self.is_ready, is_running and self.probe()
        if self.is_ready != was_ready:
            self.transition_time = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        state = {"running": {"startedAt": self.metadata["creationTimestamp"]}} if is_running else {"waiting": {}}
        container = {"name": self.container["name"], "image": self.container["image"], "imageID": "", "restartCount": 0}
        status = {
            "phase": "Running" if self.pause else "Pending",
            "podIP": self.address,
            "podIPs": [{"ip": self.address}],
            "conditions": [{"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": self.transition_time}],
            "containerStatuses": [{**container, "ready": self.is_ready, "started": is_running, "state": state}],
        }
        if status != self.status:
            api("PATCH", f"{self.path}/status", {"status": status})
            self.status = status


def hosts(pods, services):
    """The DNS records. A Service resolves to its first ready pod, so its ports are not translated."""
    lines = ["127.0.0.1 localhost"]
    for service in services:
        metadata, spec = service["metadata"], service["spec"]
        name = f"{metadata['name']}.{metadata['namespace']}.svc.cluster.local"
        for pod in pods:
            if pod.namespace != metadata["namespace"] or not (pod.is_ready or spec.get("publishNotReadyAddresses")):
                continue
            if "selector" not in spec or not spec["selector"].items() <= pod.metadata["labels"].items():
                continue
            if spec["clusterIP"] != "None":
                lines.append(f"{pod.address} {name}")
                break
            if pod.spec.get("subdomain") == metadata["name"]:
                lines.append(f"{pod.address} {pod.spec['hostname']}.{name}")
    return "\n".join([*lines, ""])


def main():
    pods, numbers = {}, itertools.count(2)
    hosts_file = os.open(DIRECTORY / "hosts", os.O_WRONLY)
    while True:
        listed = {manifest["metadata"]["uid"]: manifest for manifest in api("GET", "pods")["items"]}
        for uid, pod in pods.items():
            if uid not in listed or "deletionTimestamp" in listed[uid]["metadata"]:
                pod.deleted.set()
        pods = {uid: pod for uid, pod in pods.items() if uid in listed or pod.is_alive()}
        for uid in listed.keys() - pods.keys():
            pods[uid] = Pod(listed[uid], f"10.1.0.{next(numbers)}")
            pods[uid].start()
        # One write of a fixed size, so that no lookup finds an empty file.
        os.pwrite(hosts_file, hosts(pods.values(), api("GET", "services")["items"]).ljust(HOSTS_SIZE).encode(), 0)
        time.sleep(POLL_SECONDS)


main()
