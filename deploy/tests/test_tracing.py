"""Traces of three nodes and an operator, as the OpenTelemetry Collector receives them.

Needs `openssl` and `otelcol` on PATH; `collector/build DIR` builds the latter.
"""

import json
import secrets
import socket
import subprocess
import threading
import time
import urllib.request
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from local_nodes import LocalNodes, eventually

CIRCUIT = """
apiVersion: arqonbus/v1
kind: Circuit
metadata: {name: flow}
spec:
  edges:
    - {name: clean, from: raw.events, to: clean.events}
    - {name: submit, from: clean.events, to: a.jobs}
    - {name: announce, from: a.results, to: done.events}
"""
PUBLISHER = "b7ad6b7169203331"


class Collector:
    def __init__(self, folder, tls=None):
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.url, self.file = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}", folder / "spans.jsonl"
        receiver = {"endpoint": f"127.0.0.1:{self.port}"} | ({"tls": tls} if tls else {})
        config = {
            "receivers": {"otlp": {"protocols": {"http": receiver}}},
            "exporters": {"file": {"path": str(self.file), "flush_interval": "50ms"}},
            "service": {"pipelines": {"traces": {"receivers": ["otlp"], "exporters": ["file"]}}},
        }
        self.config = folder / "collector.yaml"
        self.config.write_text(json.dumps(config))
        self.process = None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process:
            self.process.kill()
            self.process.wait()

    def start(self):
        self.process = subprocess.Popen(["otelcol", "--config", self.config])
        eventually("the collector listens", self.is_listening)

    def is_listening(self):
        assert self.process.poll() is None, "the collector has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def spans(self):
        """All spans so far, each with its own and its resource's attributes."""
        found = []
        for line in self.file.read_text().split("\n")[:-1]:
            for group in json.loads(line)["resourceSpans"]:
                for span in (span for scope in group["scopeSpans"] for span in scope["spans"]):
                    pairs = span.get("attributes", []) + group["resource"].get("attributes", [])
                    found.append(span | {pair["key"]: next(iter(pair["value"].values())) for pair in pairs})
        return found

    def trace(self, trace_id, count):
        def complete():
            spans = [span for span in self.spans() if span["traceId"] == trace_id]
            return len(spans) >= count and spans

        return eventually(f"trace {trace_id} has {count} spans", complete)


def tree(spans, root):
    """The spans below `root` as indented lines. Fails if any other span is left."""
    children = defaultdict(list)
    for span in sorted(spans, key=lambda span: (span["name"], span.get("arqonbus.attempt", ""))):
        children[span.get("parentSpanId", "")].append(span)

    def lines(parent, indent):
        for span in children.pop(parent, []):
            error = f" ! {span['error.type']}" if span["status"].get("code") == 2 else ""
            yield indent + span["name"] + error
            yield from lines(span["spanId"], indent + "  ")

    drawn = list(lines(root, ""))
    assert not children, "some spans have no parent"
    return drawn


class Worker(BaseHTTPRequestHandler):
    """An instrumented HTTP service behind the shim. A job lists the status of each attempt."""

    def do_POST(self):
        start = time.time_ns()
        job = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if job.get("hold"):
            self.server.started.set()
            self.server.release.wait(60)
        _, trace_id, parent, flags = self.headers["traceparent"].split("-")
        if flags == "01":
            span = {"traceId": trace_id, "spanId": secrets.token_hex(8), "parentSpanId": parent, "name": "infer"}
            span |= {"startTimeUnixNano": str(start), "endTimeUnixNano": str(time.time_ns())}
            body = json.dumps({"resourceSpans": [{"scopeSpans": [{"spans": [span]}]}]}).encode()
            request = urllib.request.Request(self.server.traces_url, body, {"content-type": "application/json"})
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30).close()
        self.respond(job["statuses"][int(self.headers["x-arqon-job-attempt"]) - 1])

    def do_HEAD(self):
        self.send_response(200)
        self.end_headers()

    def respond(self, status):
        body = b'{"answer": "confidential"}'
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def collector(tmp_path_factory):
    with Collector(tmp_path_factory.mktemp("collector")) as collector:
        collector.start()
        yield collector


@pytest.fixture(scope="module")
def worker(collector):
    with ThreadingHTTPServer(("127.0.0.1", 0), Worker) as server:
        server.traces_url = f"{collector.url}/v1/traces"
        server.started, server.release = threading.Event(), threading.Event()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.release.set()
        server.shutdown()


@pytest.fixture(scope="module")
def bus(tmp_path_factory, collector, worker):
    folder = tmp_path_factory.mktemp("bus")
    with LocalNodes(folder / "data", 3, f'\n[tracing]\nendpoint = "{collector.url}"\n') as bus:
        bus.start(*bus.numbers)
        bus.run("topic", "create", "a.jobs", "--partitions", "1", "--attempts-max", "2")
        # The queue and its results share a leader. The next topic gets another, so that a trace crosses nodes.
        for topic in ["done.events", "raw.events", "clean.events"]:
            bus.run("topic", "create", topic, "--partitions", "1")
        bus.run("circuit", "apply", "-f", "-", stdin=CIRCUIT)
        shim = {
            "servers": bus.servers.split(","),
            "operator_id": "model-1",
            "operator_type": "model",
            "version": "7",
            "jobs_topic": "a.jobs",
            "url": f"http://127.0.0.1:{worker.server_port}/",
            "down_delay_ms": 10,
        }
        (folder / "shim.toml").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in shim.items()))
        bus.spawn("operator", "http", "--config", str(folder / "shim.toml"))
        yield bus


def publish(bus, *statuses, flags="01", options=(), **job):
    """Publishes a job in a new trace, and returns the trace's id."""
    trace_id = secrets.token_hex(16)
    job = json.dumps({"statuses": statuses, "input": "confidential"} | job)
    bus.run("publish", "a.jobs", "--header", f"traceparent=00-{trace_id}-{PUBLISHER}-{flags}", *options, stdin=job)
    return trace_id


def test_one_trace_from_publish_through_a_retry_to_the_result_and_a_circuit(bus, collector):
    unsampled = publish(bus, 200, flags="00", options=["--wait"])
    spans = collector.trace(publish(bus, 524, 200), 8)
    assert tree(spans, PUBLISHER) == [
        "send a.jobs",
        "  process a.jobs ! nacked",
        "    infer",
        "  process a.jobs",
        "    infer",
        "    send a.results",
        "      send done.events",
        "  wait a.jobs",
    ]
    attempt = next(span for span in spans if span.get("arqonbus.outcome") == "acked")
    expected = {
        "kind": 5,
        "service.name": "arqonbus",
        "messaging.system": "arqonbus",
        "messaging.operation.type": "process",
        "messaging.destination.name": "a.jobs",
        "messaging.destination.partition.id": "0",
        "arqonbus.tenant": "local",
        "arqonbus.operator.id": "model-1",
        "arqonbus.operator.version": "7",
        "arqonbus.attempt": "2",
    }
    assert {key: attempt[key] for key in expected} == expected
    infer = next(span for span in spans if span["name"] == "infer" and span["parentSpanId"] == attempt["spanId"])
    times = [
        attempt["startTimeUnixNano"],
        infer["startTimeUnixNano"],
        infer["endTimeUnixNano"],
        attempt["endTimeUnixNano"],
    ]
    assert times == sorted(times)
    assert len({span["service.instance.id"] for span in spans if span["name"] != "infer"}) > 1
    exported = collector.file.read_text()
    assert not any(text in exported for text in [unsampled, "confidential", bus.environment["ARQON_TOKEN"]])


def test_an_event_without_a_context_starts_a_trace_that_circuits_continue(bus, collector):
    bus.run("publish", "raw.events", stdin='{"statuses": [200]}')
    [root] = eventually("it is sent", lambda: [span for span in collector.spans() if span["name"] == "send raw.events"])
    assert tree(collector.trace(root["traceId"], 8), "") == [
        "send raw.events",
        "  send clean.events",
        "    send a.jobs",
        "      process a.jobs",
        "        infer",
        "        send a.results",
        "          send done.events",
        "      wait a.jobs",
    ]


def test_failed_results_and_dead_letters_are_errors(bus, collector):
    assert tree(collector.trace(publish(bus, 422, options=["--delay", "100ms"]), 5), PUBLISHER) == [
        "send a.jobs",
        "  process a.jobs",
        "    infer",
        "    send a.results ! failed",
        "  wait a.jobs",
    ]
    assert tree(collector.trace(publish(bus, 524, 524), 8), PUBLISHER) == [
        "send a.jobs",
        *["  process a.jobs ! nacked", "    infer"] * 2,
        "  send a.jobs.dead",
        "  send a.results ! dead-lettered",
        "  wait a.jobs",
    ]


def test_a_new_leader_ends_the_span_of_a_running_job(bus, collector, worker):
    trace_id = publish(bus, 200, hold=True)
    assert worker.started.wait(60)
    leader = collector.trace(trace_id, 2)[0]["service.instance.id"]
    bus.kill(int(leader))
    worker.release.set()
    spans = collector.trace(trace_id, 6)
    assert tree(spans, PUBLISHER)[:4] == ["send a.jobs", "  process a.jobs", "    infer", "    send a.results"]
    assert next(span for span in spans if span["name"] == "process a.jobs")["service.instance.id"] != leader


def test_the_bus_works_without_a_collector_and_flushes_over_tls_when_it_stops(tmp_path):
    certify = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out ca.pem -subj /CN=c "
        "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
    )
    subprocess.run(certify.split(), cwd=tmp_path, check=True)
    tls = {"cert_file": str(tmp_path / "ca.pem"), "key_file": str(tmp_path / "key.pem")}
    with (
        Collector(tmp_path, tls) as collector,
        LocalNodes(tmp_path / "data", 1, f'\n[tracing]\nendpoint = "{collector.url}"\nca_file = "../ca.pem"\n') as bus,
    ):

        def counted(outcome):
            return int(bus.metrics(1).split(f"\narqon_trace_spans_{outcome}_total ")[1].split()[0])

        bus.start(1)
        bus.run("topic", "create", "a.events")
        bus.run("publish", "a.events", stdin="x\n" * 40_000)
        # The buffer holds 32,768 spans, and the request being retried up to 1,024.
        assert counted("dropped") >= 40_000 - 32_768 - 1_024
        collector.start()
        eventually("every span is counted", lambda: counted("exported") + counted("dropped") == 40_000)
        assert counted("exported") >= 32_768 and bus.log(1).count("cannot export traces") == 1

        bus.run("topic", "create", "last.events")
        bus.run("publish", "last.events", stdin="x\n")
        bus.nodes[1].terminate()
        assert bus.nodes[1].wait(60) == 0
        eventually("the last span arrives", lambda: "send last.events" in collector.file.read_text())
