"""The configuration, job validation and admin port of daemons. operators/instrument tests hooks and self-tests."""

import json
import re
import socket
import ssl
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPSConnection
from importlib.metadata import version
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from arqonbus import BusClient, Invalid, JobFailed, daemon
from arqonbus.monitoring.admin_port import CONNECTION_COUNT_MAX, HEALTH_ONLY, Access, AdminPort
from arqonbus.monitoring.metrics import Metrics
from arqonbus.testing import LocalBus

REPOSITORY = Path(__file__).parents[3]
LAMP = """
from arqonbus import Retry, daemon

def handle(bus, job):
    if job.payload["ohms"] == 2 and job.attempt == 1:
        raise Retry(0)
    return {"amps": 1 / job.payload["ohms"]}

daemon.main("lamp", lambda config: handle, job_schema={"required": ["ohms"]})
"""

SETTINGS = {"properties": {"ohms": {"type": "number", "maximum": 100, "default": 50}}}


def load(directory: Path, text: str) -> daemon.Config:
    (directory / "lamp.toml").write_text(text)
    return daemon.load("lamp", directory / "lamp.toml", SETTINGS)


def test_defaults_and_durations(tmp_path: Path) -> None:
    config = load(tmp_path, 'lease_ms = "1m 30s"\ntoken = "secret"')
    assert (config.jobs_topic, config.settings, config.directory) == ("lamp.jobs", {"ohms": 50}, tmp_path)
    assert (config.common["lease_ms"], config.common["drain_ms"]) == (90_000, 20_000)
    assert "secret" not in repr(config)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("sever = 1", "'sever' was unexpected"),
        ("[settings]\nohm = 1", "settings: Additional properties are not allowed ('ohm'"),
        ("[settings]\nohms = 101", "settings.ohms: 101 is greater than the maximum of 100"),
        ("[settings]\nohms = nan", "ohms: nan is not a finite number"),
        ('lease_ms = "soon"', "lease_ms: 'soon' is not a duration"),
        ('token = "a"\ntoken_file = "b"', "token: set either"),
        ("=", "line 1"),
        ("admin_tls = true", "admin_tls: needs admin_certificate_file"),
        ('admin_token_file = "a"', "admin_token_file: needs admin_listen"),
    ],
)
def test_bad_configuration_is_refused(tmp_path: Path, text: str, error: str) -> None:
    with pytest.raises(Invalid, match=re.escape(error)):
        load(tmp_path, text)


def test_schema_converts_integers_and_shortens_long_values() -> None:
    schema = daemon.Schema({"properties": {"points": {"type": "integer"}, "text": {"maxLength": 100}}})
    job: dict[str, Any] = {"points": 5.0}
    schema.check(job)
    assert repr(job) == "{'points': 5}"
    with pytest.raises(Invalid, match=r"^text: 'x{59}\.\.\. is too long: its length is 999, the limit is 100$"):
        schema.check({"text": "x" * 999})


def test_the_operator_wheels_have_the_version_of_the_sdk() -> None:
    files = REPOSITORY.glob("operators/*/pyproject.toml")
    assert {tomllib.loads(file.read_text())["project"]["version"] for file in files} == {version("arqonbus")}


def get(address: str, path: str, token: str = "", tls: ssl.SSLContext | None = None) -> tuple[int, str]:
    connection = HTTPSConnection(address, timeout=30, context=tls) if tls else HTTPConnection(address, timeout=30)
    with closing(connection):
        connection.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
        response = connection.getresponse()
        return response.status, response.read().decode()


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


@contextmanager
def lamp(local_bus: LocalBus, file: Path, keys: str) -> Iterator[str]:
    """Runs a daemon, and yields its admin address."""
    file.write_text(f'admin_listen = "127.0.0.1:0"\n{keys}')
    command = [sys.executable, "-c", LAMP, "--config", str(file)]
    with subprocess.Popen(command, env=local_bus.environment, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            yield json.loads(process.stdout.readline())["admin"]
        finally:
            process.terminate()


def test_health_and_the_metrics_of_rust_daemons(local_bus: LocalBus, bus: BusClient, jobs: str, tmp_path: Path) -> None:
    with lamp(local_bus, tmp_path / "lamp.toml", f'jobs_topic = "{jobs}"') as address:
        local_bus.run("health", "--admin", address)
        for payload in ({"ohms": 2}, {"ohms": 0}, {}):
            with suppress(JobFailed):
                bus.submit(jobs, payload).result(30)
        text = get(address, "/metrics")[1]
    for end, count in {"done": 1, "failed": 2, "retried": 1, "lost": 0}.items():
        assert f'arqon_operator_jobs_total{{end="{end}"}} {count}.0' in text
    rust = re.findall(
        r'register\("(?!credential)(\w+)', (REPOSITORY / "operators/src/framework/metrics.rs").read_text()
    )
    families = text_string_to_metric_families(text)  # type: ignore[no-untyped-call]
    assert {family.name for family in families} == {f"arqon_operator_{name}" for name in rust}


def test_an_unapproved_daemon_is_not_ready(cluster_data: Path, tmp_path: Path) -> None:
    config = cluster_data / "node-1.toml"
    config.write_text(config.read_text().replace("[auth]\n", "[auth]\nrequire_approval = true\n"))
    with LocalBus(cluster_data) as strict:
        strict.run("topic", "create", "lamp.jobs")
        with lamp(strict, tmp_path / "lamp.toml", "") as address:
            wait_until(lambda: "NOT_APPROVED" in get(address, "/readyz")[1])


@pytest.mark.full
def test_a_daemon_is_not_ready_without_the_bus(cluster_data: Path, tmp_path: Path) -> None:
    with LocalBus(cluster_data) as local_bus:
        local_bus.run("topic", "create", "lamp.jobs")
        with lamp(local_bus, tmp_path / "lamp.toml", "") as address:
            assert get(address, "/readyz") == (200, "ready\n")
            local_bus.kill()
            wait_until(lambda: get(address, "/readyz")[0] == 503)
            wait_until(lambda: "heartbeat_failures_total 0.0" not in get(address, "/metrics")[1])
            assert get(address, "/healthz") == (200, "ok\n")


def test_an_exposed_admin_port_serves_only_health_and_bad_keys_are_named(tmp_path: Path) -> None:
    exposed = {"admin_listen": "[::]:0"}
    assert Access(exposed, tmp_path).refusal("", False) == (HTTPStatus.FORBIDDEN, HEALTH_ONLY)
    assert Access(exposed | {"dev": True}, tmp_path).refusal("", False) is None
    (tmp_path / "short").write_text("secret")
    for key in ("admin_listen", "admin_token_file", "admin_certificate_file"):
        with pytest.raises(Invalid, match=f"^{key}: "):
            Access(exposed | {key: "short", "admin_key_file": "short"}, tmp_path)


@pytest.mark.full
def test_metrics_need_tls_and_the_token_and_both_can_be_replaced(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def issue(token: str) -> ssl.SSLContext:
        (tmp_path / "token").write_text(token)
        command = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out certificate -subj /CN=lamp -addext"
        subprocess.run([*command.split(), "subjectAltName=IP:127.0.0.1"], cwd=tmp_path, check=True)
        return ssl.create_default_context(cafile=tmp_path / "certificate")

    old, new = "o" * 16, "n" * 16
    tls, keys = issue(old), {f"admin_{name}_file": name for name in ("token", "key", "certificate")}
    with AdminPort(Access(keys | {"admin_listen": "127.0.0.1:0"}, tmp_path), Metrics()) as port, ExitStack() as idle:
        for _ in range(CONNECTION_COUNT_MAX):
            idle.enter_context(socket.create_connection(port.socket.getsockname()))
        assert get(port.address, "/healthz") == (200, "ok\n")
        assert "arqon health" in get(port.address, "/readyz")[1]
        assert get(port.address, "/readyz", old, tls) == (503, "not registered\n")
        assert get(port.address, "/metrics", old)[0] == 403
        assert [get(port.address, "/metrics", token, tls)[0] for token in ("", old, new)] == [401, 200, 401]
        tls = issue(new)
        assert [get(port.address, "/metrics", token, tls)[0] for token in (old, new)] == [401, 200]
        issue(new)
        for now, reason in [(time.time() + 365 * 86400, "it has expired"), (1, "it is not valid yet")]:
            with patch("arqonbus.monitoring.admin_port.time") as clock:
                clock.time.return_value = now
                assert [get(port.address, "/metrics", new, tls)[0] for _ in range(2)] == [200, 200]
            assert caplog.text.count(reason) == 1
