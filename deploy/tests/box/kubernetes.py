"""A box with a Kubernetes of one host: a real kubelet, containerd, runc, bridge network, kube-proxy and CoreDNS."""

import json
import resource
import secrets
import shlex

import yaml
from namespaces import TIMEOUT_SECONDS, eventually

from .box import Box

ADDRESS = "10.244.0.1"
POD_NETWORK, SERVICE_NETWORK = "10.244.0.0/24", "10.96.0.0/24"
PAUSE_IMAGE = "registry.example/pause:1"
VOLUME_COUNT = 20

CONTAINERD = f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d" }}
"""
BRIDGE = {
    "type": "bridge",
    "bridge": "pods",
    "isGateway": True,
    "hairpinMode": True,
    "ipam": {"type": "host-local", "subnet": POD_NETWORK, "routes": [{"dst": SERVICE_NETWORK}]},
}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    # Nothing outside the box can reach it.
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupDriver": "cgroupfs",
    "failCgroupV1": False,
    "failSwapOn": False,
    "protectKernelDefaults": True,
    "oomScoreAdj": 0,
    "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
    "clusterDNS": [ADDRESS],
    "clusterDomain": "cluster.local",
    "evictionHard": {"memory.available": "100Mi"},
    "imageGCHighThresholdPercent": 100,
    "syncFrequency": "5s",
}
# Records are cached for 30 s, as in kubeadm's configuration before Kubernetes 1.32.
COREFILE = f"""
cluster.local {{
    bind {ADDRESS}
    kubernetes {{
        kubeconfig kubeconfig test
        ttl 30
    }}
    cache 30
}}
. {{
    bind {ADDRESS}
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""
SERVERS = {
    "etcd": "etcd --data-dir=/run/etcd --unsafe-no-fsync",
    "api-server": f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address={ADDRESS} --cert-dir=api
        --advertise-address={ADDRESS} --service-cluster-ip-range={SERVICE_NETWORK} --token-auth-file=tokens.csv
        --authorization-mode=RBAC --service-account-issuer=https://localhost --service-account-key-file=accounts.key
        --service-account-signing-key-file=accounts.key --kubelet-preferred-address-types=InternalIP""",
    "containerd": "containerd --config containerd.toml",
}
CLIENTS = {
    "controllers": """kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
        --root-ca-file=api/apiserver.crt""",
    "scheduler": "kube-scheduler --kubeconfig=kubeconfig --leader-elect=false --secure-port=0",
    "kubelet": f"kubelet --kubeconfig=kubeconfig --config=kubelet.yaml --node-ip={ADDRESS}",
    "proxy": f"""kube-proxy --kubeconfig=kubeconfig --proxy-mode=nftables --cluster-cidr={POD_NETWORK} --oom-score-adj=0
        --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0""",
    "dns": "coredns -conf Corefile",
}


class Kubernetes(Box):
    def start(self, images):
        """`images` is an archive with every image that will be needed, including `PAUSE_IMAGE`."""
        self.environment |= {"KUBECONFIG": f"{self.directory}/kubeconfig", "TIMEOUT": str(TIMEOUT_SECONDS - 10)}
        self._configure()
        for name, command in SERVERS.items():
            self.spawn(name, *shlex.split(command))
        eventually(lambda: self.succeeds("ctr", "version"))
        self.run("ctr", "--namespace=k8s.io", "images", "import", "-", stdin=images)
        eventually(lambda: self.succeeds("kubectl", "get", "--raw", "/readyz"))
        for name, command in CLIENTS.items():
            self.spawn(name, *shlex.split(command))
        self.run("kubectl", "create", "--filename=-", input=yaml.safe_dump_all(self._volumes()))
        eventually(lambda: self.succeeds("kubectl", "wait", "--for=condition=Ready", "node/box", "--timeout=1s"))
        # Without this label, the chart's anti-affinity lets all nodes share the one host.
        self.run("kubectl", "label", "node", "box", "kubernetes.io/hostname-")

    def _configure(self):
        token = secrets.token_hex()
        cluster = {"server": f"https://{ADDRESS}:6443", "certificate-authority": f"{self.directory}/api/apiserver.crt"}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.write("kubeconfig", json.dumps(config)).chmod(0o600)
        self.write("tokens.csv", f"{token},admin,admin,system:masters\n")
        self.write("containerd.toml", CONTAINERD)
        self.write("kubelet.yaml", yaml.safe_dump(KUBELET))
        self.write("Corefile", COREFILE)
        self.write("pods.conflist", json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [BRIDGE]}))
        self.shell(f"""
            install -D -t /etc/cni/net.d pods.conflist
            openssl ecparam -genkey -name prime256v1 -noout -out accounts.key
            ip link add name pods address 02:00:00:00:00:01 up type bridge
            ip address add {ADDRESS}/24 dev pods
            ip route add {SERVICE_NETWORK} dev pods
            sysctl --write net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1""")

    def _volumes(self):
        default = {"storageclass.kubernetes.io/is-default-class": "true"}
        yield {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": "local", "annotations": default},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}
        for number in range(VOLUME_COUNT):
            path = self.directory / f"var-lib/volume-{number}"
            (path / "lost+found").mkdir(mode=0o700, parents=True)
            spec = {
                "capacity": {"storage": "20Gi"},
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": "local",
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            }
            yield {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec}
