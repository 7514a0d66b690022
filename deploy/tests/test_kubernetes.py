"""The Helm chart, its scripts and the manual's commands, with real pods. The tests run in order, on one cluster."""

import base64
import json
import secrets
import subprocess
from contextlib import contextmanager

import pytest
import yaml
from box.docker import Docker
from box.kubernetes import ADDRESS, PAUSE_IMAGE, Kubernetes
from kube.release import Release, is_ready
from kube.sandbox import CHART, REPOSITORY, SCRIPTS, documents
from load import Load
from namespaces import eventually
from package_builds import commands, previous_release
from test_chart import CONSOLE_URL, KAFKA, template

IMAGE = "registry.example/arqonbus"
VERSION = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
IDLE = "trap exit TERM; sleep infinity & wait"
SMALL = {"resources": {"requests": {"cpu": "50m", "memory": "128Mi"}, "limits": {"memory": "4Gi"}}}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Kubernetes(tmp_path_factory.mktemp("kubernetes")) as cluster:
        with Docker(tmp_path_factory.mktemp("images")) as docker:
            docker.start()
            docker.build(f"{IMAGE}:previous", is_previous=True)
            docker.build(f"{IMAGE}:{VERSION}")
            for tag in PAUSE_IMAGE, f"{IMAGE}:silent":
                docker.derive(tag, IDLE)
            saving = docker.spawn("save", "docker", "save", IMAGE, PAUSE_IMAGE, stdout=subprocess.PIPE)
            with saving.stdout as images:
                cluster.start(images)
        (cluster.directory / "deploy").symlink_to(REPOSITORY / "deploy")
        yield cluster


def test_the_manual_installs_publishes_and_restores(cluster):
    def manual(heading):
        return commands("kubernetes.md", heading)

    password = secrets.token_hex()
    (cluster.directory / "var-lib/store/bus").mkdir(parents=True)
    quiet = {f"MINIO_{name}": "off" for name in ("UPDATE", "BROWSER", "CALLHOME_ENABLE")}
    env = quiet | {"MINIO_ROOT_USER": "test", "MINIO_ROOT_PASSWORD": password}
    cluster.spawn("store", "minio", "server", "var-lib/store", f"--address={ADDRESS}:9000", env=env)
    cluster.write("credentials", f"aws_access_key_id = test\naws_secret_access_key = {password}\n")
    archive = {"url": "s3://bus/production", "endpoint": f"http://{ADDRESS}:9000"}
    nodes = {"egress": [{"ports": [{"port": 9000}]}], "config": {"archive": {"backup_interval_ms": 1000}}}
    cluster.write("values.yaml", yaml.safe_dump({"image": {"repository": IMAGE}, "archive": archive, "nodes": nodes}))

    cluster.shell(manual("Install"))
    assert cluster.shell(manual("Publish an event")).endswith("\nhello\n")
    doctor = json.loads(cluster.shell("kubectl -n bus exec arqonbus-node-0 -- arqon doctor --json || :"))
    checks = {check["check"]: check for check in doctor["checks"]}
    assert checks["memory"]["measured"]["limit_bytes"] == 4 << 30
    print(checks["io_uring"]["detail"])

    cluster.shell(manual("Archive"))
    client = "\n".join(manual("Publish an event").splitlines()[:5])
    stored_at = json.loads(cluster.shell(f"{client}\nbus consume demo.events --from earliest --limit 1 --json"))[
        "time_ms"
    ]

    def backup_time():
        return (json.loads(cluster.shell(f"{client}\nbus archive status --json || :"))["backup"] or {}).get(
            "time_ms", 0
        )

    eventually(lambda: backup_time() > stored_at)
    refusal = cluster.run(
        *[
            "helm",
            "upgrade",
            "arqonbus",
            "deploy/helm",
            "-n",
            "bus",
            "--reuse-values",
            "--set",
            "archive.restoreFrom=s3://bus/a",
        ],
        fails=True,
    )
    assert "only for a new release" in refusal
    cluster.shell("helm uninstall arqonbus -n bus --wait; kubectl -n bus delete persistentvolumeclaims --all")
    mistyped = manual("Restore").replace("restoreFrom=s3://bus/production", "restoreFrom=s3://bus/prod")
    assert "would start empty" in cluster.shell(mistyped, fails=True)
    cluster.shell("helm uninstall arqonbus -n bus --wait; kubectl -n bus delete persistentvolumeclaims --all")
    cluster.shell(manual("Restore"))
    assert cluster.shell(f"{client}\nbus consume demo.events --from earliest --stop-at-end") == "hello\n"
    cluster.shell("helm uninstall arqonbus -n bus --wait")


class Installed(Release):
    """It starts as the last release, from that release's chart."""

    def __init__(self, cluster):
        cluster.run("kubectl", "create", "--filename", REPOSITORY / "staging/namespace.yaml")
        super().__init__(cluster, "arqonbus-staging")
        values = {
            "image": {"tag": "previous"},
            "nodes": SMALL,
            "shields": SMALL | {"replicas": 1},
            "ipv6": True,
        } | KAFKA
        issuer = {"certManager": {"issuerRef": {"name": "ca"}}}
        self.issue_certificates(documents(template(values | issuer, namespace=self.namespace)))
        chart = ["arqonbus", previous_release()[0] / "deploy/helm", "--namespace", self.namespace, "--values", "-"]
        cluster.run("helm", "install", *chart, input=yaml.safe_dump(values))
        eventually(lambda: len(self.ready()) == 3 and self.ready("shield"))
        eventually(lambda: cluster.succeeds("arqon", "cluster", "status", env=self.environment))

    def upgrade(self, *settings, **options):
        chart = ["arqonbus", CHART, "--namespace", self.namespace, "--reuse-values"]
        return self.sandbox.run("helm", "upgrade", *chart, *(f"--set={setting}" for setting in settings), **options)

    def roll_one(self, uids):
        """Rolls to a revision that does not become ready, and returns the one pod that was replaced."""

        def replaced():
            self.script("roll-nodes", timeout=0, fails=True)
            return {pod for pod, uid in self.uids().items() if uid != uids[pod]}

        (pod,) = eventually(replaced)
        return pod

    def roll_back(self):
        self.sandbox.run("helm", "rollback", "arqonbus", "--namespace", self.namespace)

    def load(self, topic):
        """Publishes to the nodes and through the Shield."""
        servers = {"direct": f"arqonbus-node.{self.domain}:7700", "shield": f"wss://arqonbus-shield.{self.domain}:7710"}
        return Load(self.sandbox, ["arqon"], topic, self.environment).publishing(servers)

    def config_of(self, pod):
        return self.kubectl("exec", pod, "--", "cat", "/etc/arqonbus/config.toml")

    @contextmanager
    def one_node_at_a_time(self):
        """Checks every state that the node pods pass through."""
        selector = "--selector=app.kubernetes.io/component=node"
        watch = [
            "kubectl",
            "--namespace",
            self.namespace,
            "get",
            "pods",
            selector,
            "--watch",
            "--output=jsonpath={@}\n",
        ]
        self.sandbox.spawn("watch", *watch)

        def states():
            return [json.loads(line) for line in (self.sandbox.directory / "watch.log").read_text().split("\n")[:-1]]

        eventually(lambda: len(states()) >= 3)
        yield
        uids = set(self.uids().values())
        eventually(lambda: uids <= {pod["metadata"]["uid"] for pod in states() if is_ready(pod)})
        down, most = set(), 0
        for pod in states():
            if "deletionTimestamp" in pod["metadata"]:
                down.add(pod["metadata"]["name"])
            elif is_ready(pod):
                down.discard(pod["metadata"]["name"])
            most = max(most, len(down))
        assert most == 1


@pytest.fixture(scope="module")
def release(cluster):
    return Installed(cluster)


def test_the_last_release_is_upgraded_under_load(release):
    before = release.uids()
    with release.load("upgraded.events"), release.one_node_at_a_time():
        upgrade = (
            commands("kubernetes.md", "Upgrade").replace("NEW", VERSION).replace(" bus ", f" {release.namespace} ")
        )
        assert release.sandbox.shell(upgrade).count("restarting") == 3
        release.arqon("cluster", "finish-upgrade")
    assert not set(release.uids().values()) & set(before.values())
    assert release.script("roll-nodes") == "all nodes are current and ready\n"


@pytest.mark.parametrize("grace", [60, 0])
def test_a_deleted_pod_returns_with_a_new_address_and_hardly_delays_writes(release, grace):
    def address():
        return release.pods("node").get("arqonbus-node-1", {}).get("status", {}).get("podIP")

    def leaders():
        described = json.loads(release.arqon("topic", "describe", load.topic, "--json"))
        return {partition["leader_node"] for partition in described["partitions"]}

    before = address()
    with release.load(f"moved{grace}.events") as load:
        eventually(lambda: len(leaders()) == 3)
        release.kubectl("delete", "pod", "arqonbus-node-1", f"--grace-period={grace}", f"--force={grace == 0}")
        eventually(lambda: address() not in (None, before))
        # The direct producer has a DNS cache of its own, which has learned the old address at the last moment.
        pin = f"echo {before} arqonbus-node-1.arqonbus-node-headless.{release.domain} >>/etc/hosts"
        expiry = release.sandbox.spawn("dns-cache", "sh", "-ec", f"{pin}; sleep 30; sed -i '$d' /etc/hosts")
        assert expiry.wait() == 0
        eventually(lambda: release.sandbox.succeeds("arqon", "cluster", "status", "--check", env=release.environment))
        eventually(lambda: len(leaders()) == 3)
    assert max(load.delays.values()) < 5


def test_the_namespace_enforces_the_restricted_level(release):
    spec = release.get("statefulset", "arqonbus-node")["spec"]["template"]["spec"]
    del spec["containers"][0]["volumeMounts"], spec["securityContext"]["seccompProfile"]
    pod = json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "lax"}, "spec": spec})
    assert 'violates PodSecurity "restricted' in release.kubectl("create", "--filename=-", input=pod, fails=True)


def test_a_kafka_client_reaches_every_node_through_the_service(release):
    release.arqon("topic", "create", "kafka.events", "--partitions=3")
    tls = ["-Xsecurity.protocol=SASL_SSL", f"-Xssl.ca.location={release.ca}"]
    sasl = ["-Xsasl.mechanism=PLAIN", "-Xsasl.username=token", f"-Xsasl.password={release.admin_token}"]
    kcat = ["kcat", "-b", f"arqonbus-node.{release.domain}:9092", *tls, *sasl, "-t", "kafka.events"]
    assert release.sandbox.run(*kcat, "-L").count(f".arqonbus-node-headless.{release.domain}:9092") >= 3
    for partition in "012":
        release.sandbox.run(*kcat, "-P", "-p", partition, input=f"{partition}\n")
    assert sorted(release.sandbox.run(*kcat, "-C", "-e").split()) == list("012")


def test_secrets_are_never_replaced_and_tokens_end_without_a_newline(release):
    before = release.get("secret", "arqonbus-node")["data"]
    patch = {"stringData": {"admin.token": base64.b64decode(before["admin.token"]).decode() + "\n"}}
    release.kubectl("patch", "secret", "arqonbus-node", "--patch", json.dumps(patch))
    release.sandbox.run(SCRIPTS / "create-secrets", release.namespace, "arqonbus", release.key)
    assert release.get("secret", "arqonbus-node")["data"] == before
    assert len(base64.b64decode(before["cluster.secret"])) >= 32


def test_the_console_serves_http_or_tls_and_restarts_no_other_pod(release):
    before = release.uids(), release.uids("shield")
    host = f"arqonbus-console.{release.domain}"
    curl = ["curl", "--silent", "--show-error", "--fail", "--cacert", release.ca, "--connect-to", f"::{host}:7715"]
    release.arqon("topic", "create", "viewed.events", "--partitions=1")
    release.arqon("publish", "viewed.events", input="hello\n")

    def read_events(url, *options):
        viewer = [*curl, *options, "--oauth2-bearer", release.admin_token]
        eventually(lambda: release.sandbox.succeeds(*viewer, f"{url}/readyz"))
        return release.sandbox.run(*viewer, f"{url}/api/v1/topics/viewed.events/events")

    assert "port-forward service/arqonbus-console 7715" in release.upgrade("console.enabled=true")
    assert "hello" in read_events("http://localhost:7715")

    values = {"certManager": {"issuerRef": {"name": "ca"}}, "console": {"enabled": True, "url": CONSOLE_URL}}
    manifests = documents(template(values, namespace=release.namespace))
    release.issue_certificates(found for found in manifests if found["metadata"]["name"] == "arqonbus-console")
    assert CONSOLE_URL in release.upgrade(f"console.url={CONSOLE_URL}")
    release.kubectl("rollout", "status", "deployment/arqonbus-console")
    # The rollout ends while the old pod, which has no TLS, may still answer.
    eventually(lambda: len(release.pods("console")) == 1)
    # Like an ingress, this verifies the Service's name and passes on the public one.
    assert "hello" in read_events(f"https://{host}/arqon", "--header", "Host: ops.example.com")

    assert "client rejected" not in release.kubectl("logs", "--selector=app.kubernetes.io/component=node", "--tail=-1")
    assert release.script("roll-nodes") == "all nodes are current and ready\n"
    assert (release.uids(), release.uids("shield")) == before
    release.upgrade("console.enabled=false")


def test_a_config_that_would_not_start_stops_no_node(release):
    before = release.uids()
    release.upgrade("nodes.config.log.level=loud")
    eventually(lambda: all("loud" in release.config_of(pod) for pod in before))
    eventually(lambda: "would fail to restart" in release.script("roll-nodes", timeout=0, fails=True))
    assert release.uids() == before
    release.roll_back()
    eventually(lambda: not any("loud" in release.config_of(pod) for pod in before))


@pytest.mark.parametrize(("tag", "state"), [("missing", "waiting"), ("silent", "running")])
def test_a_bad_image_stops_one_node_until_it_is_rolled_back(release, tag, state):
    before = release.uids()
    release.upgrade(f"image.tag={tag}")
    broken = release.roll_one(before)
    eventually(lambda: state in release.kubectl("get", "pod", broken, "--output=jsonpath={..state}"))
    assert f"not ready: {broken}" in release.script("roll-nodes", timeout=0, fails=True)

    # Nor can a drain take a second node.
    other = min(before.keys() - {broken})
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": other}})
    path = f"/api/v1/namespaces/{release.namespace}/pods/{other}/eviction"
    assert "disruption budget" in release.kubectl("create", "--raw", path, "--filename=-", input=eviction, fails=True)

    release.roll_back()
    replaced = f"replaced {broken}, which was not running\nall nodes are current and ready\n"
    assert release.script("roll-nodes") == replaced
    assert release.arqon("consume", "viewed.events", "--from=earliest", "--stop-at-end") == "hello\n"


def test_a_node_that_is_cut_off_is_replaced_after_a_rollback(release):
    before = release.uids()
    release.sandbox.run(SCRIPTS / "create-secrets", release.namespace, "other", release.key)
    release.upgrade("nodes.secret=other-node")
    broken = release.roll_one(before)
    eventually(lambda: release.kubectl("get", "pod", broken, "--output=jsonpath={..started}") == "true")
    health = ["exec", broken, "--container", "node", "--", "arqon", "health", "--config=/etc/arqonbus/config.toml"]
    eventually(lambda: "no quorum" in release.kubectl(*health, fails=True))
    release.roll_back()
    assert f"restarting {broken}, which is cut off from the cluster\n" in release.script("roll-nodes")
    assert {pod for pod, uid in release.uids().items() if uid != before[pod]} == {broken}


def test_three_nodes_grow_to_five_under_load(release):
    nodes, shields = release.uids(), eventually(lambda: len(uids := release.uids("shield")) == 1 and uids)
    with release.load("grown.events"):
        release.upgrade("nodes.count=5")
        release.script("add-nodes")
        assert release.script("roll-nodes") == "all nodes are current and ready\n"
    assert nodes.items() < release.uids().items() and release.uids("shield") == shields
    status = json.loads(release.arqon("cluster", "status", "--json"))
    assert [(node["node"], node["metadata_voter"]) for node in status["nodes"]] == [(n, True) for n in range(1, 6)]
    assert release.script("add-nodes") == ""
    assert "run `arqon cluster decommission`" in release.upgrade("nodes.count=3", fails=True)
    assert "Forbidden" in release.upgrade("nodes.storage.size=1Gi", fails=True)


def test_a_removed_node_is_not_added_again(release):
    release.upgrade("nodes.count=5")
    release.script("add-nodes")
    release.arqon("cluster", "decommission", "5")
    other = f"arqonbus-node-0.arqonbus-node-headless.{release.domain}:7700"
    release.arqon("cluster", "remove-node", "5", f"--server={other}")
    health = ["exec", "arqonbus-node-4", "--container", "node", "--", "arqon", "health"]
    eventually(lambda: "arqonbus-node-4" not in release.ready())
    eventually(lambda: "was removed" in release.kubectl(*health, "--config=/etc/arqonbus/config.toml", fails=True))
    assert "node 5 was removed; lower nodes.count" in release.script("add-nodes", fails=True)
    release.upgrade("nodes.count=4", "nodes.allowScaleDown=true")
    assert release.script("roll-nodes") == "all nodes are current and ready\n"
