"""Checks deploy/monitoring with promtool, and against a Prometheus that scrapes a busy cluster over TLS.

Needs prometheus, promtool, unshare and ip on PATH, and the binary in ARQON_PROGRAM.
"""

import itertools
import json
import os
import random
import re
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import pytest
import yaml

REPOSITORY = Path(__file__).resolve().parents[2]
MONITORING = REPOSITORY / "deploy/monitoring"
TIMEOUT_SECONDS = 60
NODE_PORTS = [7700, 7730, 7760]
SHIELD_CONNECTION_COUNT_MAX = 4

RULES = [
    rule
    for file in sorted(MONITORING.glob("rules/*.yml"))
    for group in yaml.safe_load(file.read_text())["groups"]
    for rule in group["rules"]
]
ALERTS = {rule["alert"]: rule for rule in RULES if "alert" in rule}
DASHBOARDS = [json.loads(file.read_text()) for file in sorted(MONITORING.glob("dashboards/*.json"))]
SELECTOR = re.compile(r"(?<![\w:])(?!arqon_cluster)(?:up\b|(?:arqon_|process_|operator_version:)[\w:]+)(?:\{[^}]*\})?")
LABEL_VALUES = re.compile(r"label_values\((.*), (\w+)\)")

CIRCUIT = """
apiVersion: arqonbus/v1
kind: Circuit
metadata: {name: submit}
spec:
  edges: [{name: forward, from: shop.events, to: embed.jobs}]
"""


def run(*command, stdin: str = "", code: int = 0, **options) -> str:
    done = subprocess.run(
        command, check=False, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, **options
    )
    assert done.returncode == code, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def eventually(problems: Callable[[], object]) -> None:
    """Polls until `problems` finds none."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while found := problems():
        assert time.monotonic() < deadline, found
        time.sleep(0.2)


def test_promtool_accepts_the_configuration_and_the_rules_pass_their_tests():
    run("promtool", "check", "config", "--syntax-only", MONITORING / "prometheus.yml")
    run("promtool", "check", "rules", "--lint-fatal", *MONITORING.glob("rules/*.yml"))
    run("promtool", "test", "rules", *MONITORING.glob("tests/*.yml"))


def test_every_alert_is_tested_both_firing_and_quiet():
    cases = {
        (case["alertname"], bool(case["exp_alerts"]))
        for file in MONITORING.glob("tests/*.yml")
        for test in yaml.safe_load(file.read_text())["tests"]
        for case in test["alert_rule_test"]
    }
    assert cases == set(itertools.product(ALERTS, [True, False]))


def test_every_alert_links_to_its_own_runbook_entry():
    runbook = "docs/operating/runbook.md"
    assert sorted(re.findall(r"^### (.*)\n\n\S", (REPOSITORY / runbook).read_text(), re.MULTILINE)) == sorted(ALERTS)
    for name, rule in ALERTS.items():
        assert rule["annotations"]["runbook_url"] == f"{runbook}#{name.lower()}"
        assert rule["labels"]["severity"] in ["critical", "warning"]


@pytest.mark.parametrize("dashboard", DASHBOARDS, ids=lambda dashboard: dashboard["uid"])
def test_panels_do_not_overlap_and_use_the_data_source_variable(dashboard):
    panels, variables = dashboard["panels"], dashboard["templating"]["list"]
    assert (variables[0]["name"], variables[0]["type"]) == ("datasource", "datasource")
    assert len({panel["id"] for panel in panels}) == len(panels)
    cells = [
        (x, y)
        for box in (panel["gridPos"] for panel in panels)
        for x in range(box["x"], box["x"] + box["w"])
        for y in range(box["y"], box["y"] + box["h"])
    ]
    assert len(set(cells)) == len(cells) and max(x for x, _ in cells) < 24
    for user in variables[1:] + [panel for panel in panels if panel["type"] != "row"]:
        assert user["datasource"] == {"type": "prometheus", "uid": "${datasource}"}


class Embedder(BaseHTTPRequestHandler):
    """The service behind the shim. It refuses jobs that contain "bad"."""

    def do_POST(self):
        job = self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(400 if b"bad" in job else 200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    def log_message(self, *_):
        pass


class Deployment(ExitStack):
    """Three nodes, a Shield, a shim and Prometheus, on a loopback address of their own."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.program = Path(os.environ["ARQON_PROGRAM"]).resolve()
        self.host = "127." + ".".join(str(random.randint(1, 254)) for _ in range(3))
        self.shield = f"wss://{self.host}:7710"
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("ARQON")} | {
            "ARQON_SERVER": ",".join(f"{self.host}:{port}" for port in NODE_PORTS),
            "ARQON_CA": "cluster/ca.pem",
            "ARQON_TOKEN_FILE": "cluster/admin.token",
        }

    def arqon(self, args: str, **options) -> str:
        return run(self.program, *args.split(), cwd=self.directory, env=self.environment, **options)

    def spawn(self, *command) -> None:
        process = self.enter_context(subprocess.Popen(command, cwd=self.directory, env=self.environment))
        self.callback(process.kill)

    def start_role(self, role: str, config: Path) -> None:
        self.spawn(self.program, *role.split(), "--config", config, "--log-level", "error")

    def wait_ready(self, config: Path) -> None:
        command = [self.program, "health", "--config", config]
        eventually(lambda: subprocess.run(command, check=False, capture_output=True).stderr)

    def start_cluster(self) -> None:
        hosts = " ".join(f"--host {self.host}:{port} --zone rack-{port}" for port in NODE_PORTS)
        cluster = json.loads(self.arqon(f"cluster init {hosts} --data data --out cluster --json"))
        nodes = [Path(host["directory"]) / "node.toml" for host in cluster["hosts"]]
        for node in nodes:
            archive = f'\n[archive]\nurl = "{self.directory}/archive"\n'
            node.write_text(node.read_text().replace("[admin]\n", "[admin]\ntls = true\n") + archive)
            self.start_role("node", node)
        shield = nodes[0].with_name("shield.toml")
        shield.write_text(f"admin_tls = true\nlimits.connections = {SHIELD_CONNECTION_COUNT_MAX}\n{shield.read_text()}")
        for node in nodes:
            self.wait_ready(node)
        self.start_role("shield", shield)
        self.wait_ready(shield)
        self.first_host = nodes[0].parent

    def start_shim(self) -> None:
        service = self.enter_context(ThreadingHTTPServer((self.host, 0), Embedder))
        threading.Thread(target=service.serve_forever).start()
        self.callback(service.shutdown)
        keys = {
            "servers": [f"{self.host}:{port}" for port in NODE_PORTS],
            "ca_file": "ca.pem",
            "token_file": "../../admin.token",
            "operator_id": "embed-1",
            "operator_type": "embed",
            "version": "1.0",
            "jobs_topic": "embed.jobs",
            "job_schema": "",
            "url": f"http://{self.host}:{service.server_port}/",
            "admin_listen": f"{self.host}:7722",
            "admin_token_file": "metrics.token",
            "admin_certificate_file": "shield/certificate.pem",
            "admin_key_file": "shield/key.pem",
        }
        config = self.first_host / "shim.toml"
        config.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()))
        self.start_role("operator http", config)
        self.wait_ready(config)

    def start_prometheus(self) -> None:
        """Uses the sample configuration, with other targets and intervals."""
        config = yaml.safe_load((MONITORING / "prometheus.yml").read_text())
        config["global"] = {"scrape_interval": "2s", "evaluation_interval": "2s"}
        ports = {"node": [port + 20 for port in NODE_PORTS], "shield": [7721], "operator": [7722]}
        for job in config["scrape_configs"]:
            role = job["job_name"].removeprefix("arqonbus-")
            job["static_configs"][0]["targets"] = [f"{self.host}:{port}" for port in ports[role]]
        file = self.directory / "cluster/prometheus.yml"
        file.write_text(yaml.safe_dump(config))
        shutil.copytree(MONITORING / "rules", file.with_name("rules"))
        flags = [f"--web.listen-address={self.host}:9090", "--storage.tsdb.path=tsdb", "--log.level=warn"]
        self.spawn("prometheus", f"--config.file={file}", *flags)
        eventually(self.prometheus_problem)

    def prometheus_problem(self) -> OSError | None:
        try:
            self.query("up")
        except OSError as error:
            return error
        return None

    def set_up_tenant(self) -> None:
        for topic in ["shop.events", "embed.jobs", "broken.jobs --attempts-max 1", "idle.jobs", "rig.jobs --exclusive"]:
            self.arqon(f"topic create {topic} --partitions 1")
        (self.directory / "circuit.yaml").write_text(CIRCUIT)
        self.arqon("circuit apply --file circuit.yaml")
        self.arqon("quota set --partitions 100 --stored-bytes 1GiB --publish-events 10000 --running-jobs 1000")
        self.arqon("operator approve embed@1.0 --stage staging --slo-success 99.9% --slo-latency 2s")
        self.arqon("queue budget rig.jobs --runs 10 --joules 2.5")
        self.arqon("schedule set yearly --topic embed.jobs --cron @yearly")
        # No gateway confirms the stop.
        self.arqon("operator stop lamp --now", code=1)
        self.arqon("publish idle.jobs", stdin="waits\n")
        self.arqon("publish broken.jobs", stdin="fails\n")
        self.arqon("work broken.jobs --group broken --exec false --limit 1")
        # A paused queue with a ready job, besides the running ones.
        self.arqon("publish broken.jobs", stdin="waits\n")
        self.arqon("queue pause broken.jobs")

    def cause_rejections(self) -> None:
        self.arqon("topic create huge.events --partitions 100", code=1)
        self.arqon("publish missing.events", stdin="lost\n", code=1)
        with ExitStack() as held:
            for _ in range(SHIELD_CONNECTION_COUNT_MAX + 1):
                extra = held.enter_context(socket.create_connection((self.host, 7710), TIMEOUT_SECONDS))
            assert extra.recv(1) == b"", "the Shield is full"

    def run_jobs(self) -> None:
        """Publishes through the Shield to a circuit that feeds the shim, and consumes the same events."""
        self.arqon(f"publish shop.events --server {self.shield}", stdin='{"text": "good"}\n{"text": "bad"}\n' * 5)
        self.arqon("consume shop.events --group billing --from earliest --limit 5")

    def query(self, expression: str) -> list[tuple[dict, float]]:
        url = f"http://{self.host}:9090/api/v1/query?{urlencode({'query': expression})}"
        with build_opener(ProxyHandler({})).open(url, timeout=TIMEOUT_SECONDS) as response:
            return [(series["metric"], float(series["value"][1])) for series in json.load(response)["data"]["result"]]

    def wait_for_data(self, expressions: set[str]) -> None:
        """Keeps the cluster busy until each expression has returned a number."""
        pending = set(expressions)

        def without_data() -> list[str]:
            self.run_jobs()
            pending.difference_update([text for text in pending if any(str(x) != "nan" for _, x in self.query(text))])
            return sorted(pending)

        eventually(without_data)


@pytest.fixture(scope="module")
def deployment(tmp_path_factory):
    directory = tmp_path_factory.mktemp("monitoring")
    with Deployment(directory) as deployment:
        deployment.start_cluster()
        deployment.start_prometheus()
        deployment.set_up_tenant()
        deployment.start_shim()
        deployment.cause_rejections()
        yield deployment
    shutil.rmtree(directory)


def with_selectors(expressions: list[str]) -> set[str]:
    """Adds each selector by itself, since `or` can hide one that matches nothing."""
    return {*expressions, *(selector for text in expressions for selector in SELECTOR.findall(text))}


def test_prometheus_scrapes_every_role_over_tls(deployment):
    deployment.wait_for_data({"sum(up) == 5"})
    # Each queue is reported by its leader only.
    deployment.wait_for_data({'sum(arqon_queue_ready_jobs{topic="idle.jobs"}) == 1'})


def test_schedules_budgets_and_stops_are_reported(deployment):
    expected = ['count(arqon_rig_budget_limit{unit="joules"} == 2.5) == 3', "sum(arqon_operator_stopped) == 3"]
    expected.append('count(arqon_schedule_overdue_seconds{schedule="yearly"} == 0) == 1')
    deployment.wait_for_data({*expected, "min(arqon_member_nodes) == 3"})


def test_every_rule_returns_data(deployment):
    # With `bool`, a comparison keeps its series whatever the threshold. This Prometheus has no history to look back at.
    expressions = [re.sub(r" (<|<=|>|>=|==) (?=\d)", r" \1 bool ", rule["expr"]) for rule in RULES]
    expressions = [text for text in expressions if "kube_" not in text]
    deployment.wait_for_data(with_selectors([re.sub(r" offset \w+", "", text) for text in expressions]))


@pytest.mark.parametrize("dashboard", DASHBOARDS, ids=lambda dashboard: dashboard["uid"])
def test_every_dashboard_query_returns_data(deployment, dashboard):
    variables = dashboard["templating"]["list"][1:]
    texts = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    for variable in variables:
        selector, label = LABEL_VALUES.fullmatch(variable["query"]).groups()
        name, _, matchers = selector.removesuffix("}").partition("{")
        texts.append(f'{name}{{{label}!="", {matchers}}}')
    chosen = {"cluster": "production", "tenant": "ops", "topic": ".*", "operator": "embed"}
    for values in [{variable["name"]: variable["allValue"] for variable in variables}, chosen]:
        values = values | {"__rate_interval": "1m"}
        expanded = [re.sub(r"\$(\w+)", lambda match, values=values: values[match[1]], text) for text in texts]
        deployment.wait_for_data(with_selectors(expanded))


def test_only_the_failing_jobs_raise_a_critical_alert(deployment):
    expected = ['{alertname="ArqonSloFastBurn", operator_type="embed", version="1.0", slo="success"}']
    expected.append('{alertname="ArqonDeadLettersOpen", topic="broken.jobs"}')
    deployment.wait_for_data({f"ALERTS{labels}" for labels in expected})
    eventually(lambda: deployment.query('ALERTS{severity="critical", alertname!="ArqonSloFastBurn"}'))


def test_a_node_on_all_addresses_uses_tls_by_default(tmp_path):
    script = """
        ip link set lo up
        ip address add 192.0.2.1/32 dev lo
        $0 cluster init --host 192.0.2.1 --data data --out cluster >/dev/null
        cd cluster
        config=hosts/192.0.2.1/node.toml
        $0 node --config $config >/dev/null &
        trap "kill $!; wait" EXIT
        until $0 health --admin 192.0.2.1:7720; do sleep 0.1; done
        $0 health --config $config --may-stop
        $0 health --admin 192.0.2.1:7720 --ca ca.pem --admin-token-file metrics.token --may-stop
        ! $0 health --admin 192.0.2.1:7720 --may-stop 2>&1
    """
    namespace = ["unshare", "--map-root-user", "--net", "--pid", "--kill-child"]
    lines = run(*namespace, "sh", "-ec", script, Path(os.environ["ARQON_PROGRAM"]).resolve(), cwd=tmp_path).splitlines()
    assert lines[:3] == ["ready", "this node may be stopped", "this node may be stopped"]
    assert "403" in lines[3] and "use https://" in lines[3]
