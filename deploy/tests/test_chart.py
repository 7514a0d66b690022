"""What the Helm chart renders and refuses."""

import json
import shutil
import tomllib

import pytest
import yaml
from kube.sandbox import CHART, DIGEST, documents
from namespaces import run

SHIM = {"kind": "http", "version": "1", "config": {"url": "http://127.0.0.1:3000"}}
SIDECAR = {"image": {"repository": "engine", "tag": "1"}}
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
        ({"operators": {"shim": {**SHIM, "volumes": [{"name": "tmp"}]}}}, "/operators/shim/volumes/0/name"),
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


@pytest.mark.parametrize("limits", [None, {"memory": "4Gi"}])
def test_nodes_have_a_memory_limit_only_if_it_is_set(limits):
    resources = {"limits": limits} if limits else {}
    nodes = render({"nodes": {"resources": resources}})["StatefulSet", "arqonbus-node"]
    assert nodes["spec"]["template"]["spec"]["containers"][0]["resources"].get("limits") == limits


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
    assert "[archive]" not in template({})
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


def test_a_worker_with_a_device_stops_before_its_replacement_starts():
    def strategy(**values):
        return render({"operators": {"a": SHIM | values}})["Deployment", "arqonbus-operator-a"]["spec"]["strategy"]

    gpu = {"resources": {"limits": {"nvidia.com/gpu": 1}}}
    for values in gpu, {"worker": SIDECAR | gpu}:
        assert strategy(**values)["rollingUpdate"] == {"maxUnavailable": 1, "maxSurge": 0}
    for values in {}, {"resources": {"limits": {"cpu": 1, "nvidia.com/gpu": 0}}}:
        assert strategy(**values)["rollingUpdate"] == {"maxUnavailable": 0, "maxSurge": 1}
    assert strategy(**gpu, strategy={"type": "Recreate"}) == {"type": "Recreate"}


def test_a_worker_gets_its_runtime_class_and_volumes():
    volume = {"name": "models", "persistentVolumeClaim": {"claimName": "models"}}
    mounts = {"volumeMounts": [{"name": "models", "mountPath": "/models"}]}
    values = SHIM | mounts | {"runtimeClassName": "nvidia", "volumes": [volume], "worker": SIDECAR | mounts}
    pod = render({"operators": {"a": values}})["Deployment", "arqonbus-operator-a"]["spec"]["template"]["spec"]
    assert (pod["runtimeClassName"], pod["volumes"][2:]) == ("nvidia", [volume])
    for container in pod["containers"] + pod["initContainers"]:
        assert container["volumeMounts"][-1:] == mounts["volumeMounts"]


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
