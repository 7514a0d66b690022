"""The Helm chart and its scripts, against a real API server and controllers, with real nodes as plain processes."""

import base64
import json
import shutil
import subprocess
import threading
import tomllib
from contextlib import contextmanager

import pytest
import yaml
from kube.release import Release, is_ready
from kube.sandbox import CHART, DIGEST, REPOSITORY, SCRIPTS, Sandbox, documents, eventually, run

SHIM = {"kind": "http", "version": "1", "config": {"url": "http://127.0.0.1:3000"}}
PRODUCTION = {"stage": "production", "image": {"digest": DIGEST}}
CONSOLE_URL = "https://ops.example.com/arqon"
KAFKA = {"kafka": {"enabled": True}, "networkPolicy": {"kafka": [{"podSelector": {"matchLabels": {"app": "shop"}}}]}}


def template(values, chart=CHART, namespace="default", **options):
    command = ["helm", "template", "arqonbus", chart, f"--namespace={namespace}", "--values=-"]
    return run(*command, input=json.dumps(values), **options)


def render(values, chart=CHART):
    return {(found["kind"], found["metadata"]["name"]): found for found in documents(template(values, chart))}


def test_chart_passes_lint():
    values = {"global": {"team": "a"}, "operators": {"shim": SHIM}, "serviceMonitor": {"enabled": True}}
    values["console"] = {"enabled": True}
    run("helm", "lint", "--strict", CHART)
    run("helm", "lint", "--strict", CHART, "--values=-", input=json.dumps(values | KAFKA))


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"node": {}}, "'node' not allowed"),
        ({"nodes": {"cuont": 5}}, "'cuont' not allowed"),
        ({"nodes": {"count": 2}}, "/nodes/count"),
        ({"nodes": {"zones": ["a", "b"]}}, "one zone for each node"),
        ({"image": {"digest": "latest"}}, "/image/digest"),
        ({"nodes": {"config": {"dev": True}}}, "nodes.config.dev is set by the chart; remove it"),
        ({"operators": {"shim": {**SHIM, "version": 1.10}}}, "/operators/shim/version"),
        ({"operators": {"own": {"kind": "custom", "version": "1"}}}, "'image'"),
        ({"networkPolicy": {"administration": [{}]}}, "/networkPolicy/administration/0"),
        ({"console": {"url": "http://ops.example.com"}}, "/console/url"),
        ({"console": {"enabled": True}, "networkPolicy": {"console": [{"podSelector": {}}]}}, "set an https:// URL"),
        ({"archive": {"url": "/var/lib/archive"}}, "/archive/url"),
        ({"archive": {"url": "s3://bus/a", "endpoint": "https://id:secret@minio"}}, "/archive/endpoint"),
        ({"archive": {"url": "s3://bus/a"}}, "add a rule to nodes.egress"),
        ({"kafka": {"enabled": True}}, "add a peer to networkPolicy.kafka"),
        ({"nodes": {"config": {"kafka": {"jobs_per_fetch": 5}}}}, "kafka.enabled is false"),
        (KAFKA | {"nodes": {"config": {"kafka": {"listen": "0.0.0.0:1"}}}}, "kafka.listen is set by the chart"),
        ({"stage": "production"}, "image.digest is empty"),
        (
            PRODUCTION | {"operators": {"shim": {**SHIM, "worker": {"image": {"repository": "a", "tag": "1"}}}}},
            "operators.shim.worker.image.digest is empty",
        ),
        (PRODUCTION | {"networkPolicy": {"enabled": False}}, "production requires network policies"),
        (PRODUCTION | {"nodes": {"antiAffinity": "preferred"}}, "set it to required"),
        (
            PRODUCTION | {"nodes": {"config": {"auth": {"require_approval": False}}}},
            "nodes.config.auth.require_approval is set by the chart",
        ),
    ],
)
def test_bad_values_are_refused(values, error):
    assert error in template(values, fails=True)


def test_nodes_get_their_zones_from_a_list_or_a_label():
    def pod(**nodes):
        return render({"nodes": nodes})["StatefulSet", "arqonbus-node"]["spec"]["template"]["spec"]

    assert {"name": "ARQON_ZONE", "value": "a,b,c"} in pod(zones=["a", "b", "c"])["containers"][0]["env"]
    labelled = pod(zoneLabel="topology.kubernetes.io/zone")
    source = {"fieldRef": {"fieldPath": "metadata.labels['topology.kubernetes.io/zone']"}}
    assert {"name": "ARQON_ZONE", "valueFrom": source} in labelled["containers"][0]["env"]
    assert labelled["topologySpreadConstraints"][0]["whenUnsatisfiable"] == "DoNotSchedule"


def test_config_keeps_its_types_and_text():
    issuer = {"issuer": "https://id.example/?a=<b>&c", "grants": {'Bus "editors"\n': ["publish:*"], "é.x": []}}
    config = {"threads": 2, "storage": {"reserve_bytes": 2**33}, "tracing": {"sample_ratio": 0.25}}
    rendered = render({"nodes": {"config": config | {"auth": {"issuers": [issuer]}}}})
    parsed = tomllib.loads(rendered["ConfigMap", "arqonbus-node"]["data"]["config.toml"])
    # JSON tells 2 from 2.0.
    assert json.dumps({key: parsed[key] for key in config}) == json.dumps(config)
    assert parsed["auth"]["issuers"] == [issuer]


def test_named_tls_secrets_need_no_cert_manager():
    values = {"nodes": {"tlsSecret": "own"}, "shields": {"tlsSecret": "public"}, "operators": {"shim": SHIM}}
    values["console"] = {"enabled": True, "url": CONSOLE_URL, "tlsSecret": "ops"}
    for rendered in render(values), render(values | {"certManager": {"issuerRef": {"name": "ca"}}}):
        assert not [kind for kind, _ in rendered if kind == "Certificate"]

    def keys(name):
        sources = rendered["Deployment", name]["spec"]["template"]["spec"]["volumes"][0]["projected"]["sources"]
        secrets = [source["secret"] for source in sources if "secret" in source]
        return {secret["name"]: [item["key"] for item in secret.get("items", [])] for secret in secrets}

    # None gets the nodes' private key or the cluster secret.
    assert keys("arqonbus-shield") == {"arqonbus-shield": [], "own": ["ca.crt"], "public": ["tls.crt", "tls.key"]}
    assert keys("arqonbus-operator-shim") == {"arqonbus-operator-shim-1": [], "own": ["ca.crt"]}
    assert keys("arqonbus-console") == {"own": ["ca.crt"], "ops": ["tls.crt", "tls.key"]}


def test_the_archive_is_optional_and_only_nodes_get_its_secret():
    assert "archive" not in template({})
    archive = {"url": "s3://bus/production", "endpoint": "https://minio:9000"}
    nodes = {"egress": [{"ports": [{"port": 9000}]}], "config": {"archive": {"local_retention_ms": "6h"}}}
    rendered = render({"archive": archive, "nodes": nodes, "operators": {"shim": SHIM}, "console": {"enabled": True}})
    config = tomllib.loads(rendered["ConfigMap", "arqonbus-node"]["data"]["config.toml"])["archive"]
    files = {"credentials_file": "archive.credentials", "key_file": "backup.key"}
    assert config == archive | files | {"local_retention_ms": "6h"}
    users = [key for key, manifest in rendered.items() if "arqonbus-archive" in json.dumps(manifest)]
    assert users == [("StatefulSet", "arqonbus-node")]
    secret = rendered[users[0]]["spec"]["template"]["spec"]["volumes"][0]["projected"]["sources"][-1]["secret"]
    assert [item["path"] for item in secret["items"]] == list(files.values())


def test_nodes_with_a_service_account_need_no_access_key():
    archive = {"url": "s3://bus/production", "serviceAccount": "bus-archive"}
    rendered = render({"archive": archive, "nodes": {"egress": [{"ports": [{"port": 443}]}]}})
    config = tomllib.loads(rendered["ConfigMap", "arqonbus-node"]["data"]["config.toml"])["archive"]
    assert config == {"url": archive["url"], "cloud_credentials": True, "key_file": "backup.key"}
    [user] = [manifest for manifest in rendered.values() if "serviceAccountName" in json.dumps(manifest)]
    assert user["spec"]["template"]["spec"]["serviceAccountName"] == "bus-archive"
    assert user["kind"] == "StatefulSet" and "archive.credentials" not in json.dumps(user)


def test_the_kafka_port_is_optional_and_admits_only_its_own_peers():
    assert "9092" not in template({"networkPolicy": KAFKA["networkPolicy"]})
    rendered = render(KAFKA | {"nodes": {"config": {"kafka": {"jobs_per_fetch": 5}}}})
    config = tomllib.loads(rendered["ConfigMap", "arqonbus-node"]["data"]["config.toml"])
    assert config["kafka"] == {"listen": "0.0.0.0:9092", "jobs_per_fetch": 5}
    [container] = rendered["StatefulSet", "arqonbus-node"]["spec"]["template"]["spec"]["containers"]
    assert {"name": "kafka", "containerPort": 9092} in container["ports"]
    for name in "arqonbus-node", "arqonbus-node-headless":
        assert {"name": "kafka", "port": 9092, "targetPort": "kafka"} in rendered["Service", name]["spec"]["ports"]
    rules = rendered["NetworkPolicy", "arqonbus-node"]["spec"]["ingress"]
    peers = KAFKA["networkPolicy"]["kafka"]
    assert [rule for rule in rules if {"port": 9092} in rule["ports"]] == [{"from": peers, "ports": [{"port": 9092}]}]


def test_ipv6_applies_to_every_port():
    values = KAFKA | {"operators": {"shim": SHIM}, "console": {"enabled": True}}
    ipv4, ipv6 = template(values), template(values | {"ipv6": True})
    assert ipv6.count("[::]:") == ipv4.count("0.0.0.0:") > 0 and "0.0.0.0:" not in ipv6


def test_an_empty_peer_list_admits_nothing():
    rendered = render({"networkPolicy": {"clients": [], "administration": [], "monitoring": []}})
    assert not rendered["NetworkPolicy", "arqonbus-shield"]["spec"]["ingress"]
    rules = rendered["NetworkPolicy", "arqonbus-node"]["spec"]["ingress"]
    assert [[list(peer) for peer in rule["from"]] for rule in rules] == [[["podSelector"]], [["podSelector"]] * 2]


def test_the_console_admits_only_its_own_peers():
    peers = [{"podSelector": {"matchLabels": {"app": "ingress"}}}]
    rendered = render({"console": {"enabled": True, "url": CONSOLE_URL}, "networkPolicy": {"console": peers}})
    assert rendered["NetworkPolicy", "arqonbus-console"]["spec"]["ingress"] == [
        {"from": peers, "ports": [{"port": 7715}]}
    ]


def test_values_from_before_the_console_and_kafka_can_be_reused(tmp_path):
    """`helm upgrade --reuse-values` replaces values.yaml with the values of the installed release."""
    chart = shutil.copytree(CHART, tmp_path / "chart")
    values = yaml.safe_load((chart / "values.yaml").read_text())
    del values["console"], values["networkPolicy"]["console"], values["kafka"], values["networkPolicy"]["kafka"]
    (chart / "values.yaml").write_text(yaml.safe_dump(values))
    assert render({}, chart) == render({})
    enabled = KAFKA | {"console": {"enabled": True, "resources": {"requests": {"cpu": 1, "memory": "1Gi"}}}}
    assert render(enabled, chart) == render(enabled)


class Installed(Release):
    def __init__(self, sandbox):
        sandbox.run("kubectl", "create", "--filename", REPOSITORY / "staging/namespace.yaml")
        super().__init__(sandbox, "arqonbus-staging")
        values = {"certManager": {"issuerRef": {"name": "ca"}}, "shields": {"replicas": 1}, "ipv6": True} | KAFKA
        # In a container, the default seccomp profile blocks io_uring.
        values["nodes"] = {"config": {"storage": {"backend": "plain"}}}
        chart = ["arqonbus", CHART, "--namespace", self.namespace, "--values", "-"]
        self.issue_certificates(documents(sandbox.run("helm", "template", *chart, input=yaml.safe_dump(values))))
        sandbox.run("helm", "install", *chart, input=yaml.safe_dump(values))
        eventually(lambda: len(self.ready()) == 3 and self.ready("shield"))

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

    @contextmanager
    def load(self, topic):
        """Publishes to the nodes and through the Shield, then checks that each event was stored once and in order."""
        self.arqon("topic", "create", topic, "--partitions=3")
        servers = {"direct": f"arqonbus-node.{self.domain}:7700", "shield": f"wss://arqonbus-shield.{self.domain}:7710"}
        options = {"env": self.environment, "stdin": subprocess.PIPE, "text": True}
        producers = {
            name: self.sandbox.spawn(name, "arqon", "publish", topic, f"--server={server}", **options)
            for name, server in servers.items()
        }
        sent, done = [], threading.Event()

        def feed():
            while not done.wait(0.02):
                for name, producer in producers.items():
                    lines = [f"{name} {len(sent) + index}" for index in range(5)]
                    print(*lines, sep="\n", file=producer.stdin, flush=True)
                    sent.extend(lines)

        feeder = threading.Thread(target=feed)
        feeder.start()
        try:
            self.arqon("consume", topic, "--from=earliest", "--limit=100")
            yield
        finally:
            done.set()
            feeder.join()
        for name, producer in producers.items():
            producer.stdin.close()
            assert producer.wait(60) == 0, (self.sandbox.directory / f"{name}.log").read_text()
        output = self.arqon("consume", topic, "--from=earliest", "--stop-at-end", "--json")
        events = [json.loads(line) for line in output.splitlines()]
        assert sorted(event["payload"] for event in events) == sorted(sent)
        last = {}
        for event in events:
            name, number = event["payload"].split()
            assert int(number) > last.get((name, event["partition"]), -1)
            last[name, event["partition"]] = int(number)
        print(f"{topic}: {len(sent)} events sent, {len(events)} stored")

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
def release(tmp_path_factory):
    with Sandbox(tmp_path_factory.mktemp("kubernetes")) as sandbox:
        sandbox.start()
        yield Installed(sandbox)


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
    curl = ["curl", "--silent", "--fail", "--cacert", release.ca, "--connect-to", f"::{host}:7715"]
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
    # Like an ingress, this verifies the Service's name and passes on the public one.
    assert "hello" in read_events(f"https://{host}/arqon", "--header", "Host: ops.example.com")

    assert release.script("roll-nodes") == "all nodes are current and ready\n"
    assert (release.uids(), release.uids("shield")) == before
    release.upgrade("console.enabled=false")


def test_nodes_are_rolled_under_load(release):
    before = release.uids()
    with release.load("rolled.events"), release.one_node_at_a_time():
        release.upgrade("nodes.config.threads=2")
        assert release.uids() == before
        output = release.script("roll-nodes")
    assert output.count("restarting") == 3
    assert not set(release.uids().values()) & set(before.values())
    assert all("threads = 2" in release.pod_file(pod, "node.log") for pod in before)
    assert release.script("roll-nodes") == "all nodes are current and ready\n"


def test_a_config_that_would_not_start_stops_no_node(release):
    before = release.uids()
    release.upgrade("nodes.config.log.level=loud")
    eventually(lambda: all("loud" in release.pod_file(pod, "config/config.toml") for pod in before))
    eventually(lambda: "would fail to restart" in release.script("roll-nodes", timeout=0, fails=True))
    assert release.uids() == before
    release.roll_back()
    eventually(lambda: not any("loud" in release.pod_file(pod, "config/config.toml") for pod in before))


def test_a_bad_image_stops_one_node_until_it_is_rolled_back(release):
    before = release.uids()
    release.upgrade("image.tag=missing")
    broken = release.roll_one(before)
    assert f"not ready: {broken}" in release.script("roll-nodes", timeout=0, fails=True)

    # Nor can a drain take a second node.
    other = min(before.keys() - {broken})
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": other}})
    path = f"/api/v1/namespaces/{release.namespace}/pods/{other}/eviction"
    assert "disruption budget" in release.kubectl("create", "--raw", path, "--filename=-", input=eviction, fails=True)

    release.roll_back()
    assert (
        release.script("roll-nodes") == f"replaced {broken}, which was not running\nall nodes are current and ready\n"
    )


def test_a_node_that_is_cut_off_is_replaced_after_a_rollback(release):
    before = release.uids()
    release.sandbox.run(SCRIPTS / "create-secrets", release.namespace, "other", release.key)
    release.upgrade("nodes.secret=other-node")
    broken = release.roll_one(before)
    eventually(lambda: "running" in release.kubectl("get", "pod", broken, "--output=jsonpath={..state}"))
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
    release.arqon("cluster", "remove-node", "5")
    health = ["exec", "arqonbus-node-4", "--container", "node", "--", "arqon", "health"]
    eventually(lambda: "arqonbus-node-4" not in release.ready())
    eventually(lambda: "was removed" in release.kubectl(*health, "--config=/etc/arqonbus/config.toml", fails=True))
    assert "node 5 was removed; lower nodes.count" in release.script("add-nodes", fails=True)
    release.upgrade("nodes.count=4", "nodes.allowScaleDown=true")
    assert release.script("roll-nodes") == "all nodes are current and ready\n"
