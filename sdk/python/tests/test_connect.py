"""Connecting and authenticating."""

import itertools
import logging
import os
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from arqonbus import AccessDenied, BusClient, Invalid, Unavailable
from arqonbus.testing import LocalBus


@pytest.fixture
def unused_address() -> Iterator[str]:
    """A local address that is bound but not listening."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{taken.getsockname()[1]}"


def test_server_and_token_come_from_the_environment(local_bus: LocalBus, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ARQON_SERVER", "ARQON_TOKEN", "ARQON_TOKEN_FILE", "ARQON_CA"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("ARQONBUS_URL", local_bus.url)
    monkeypatch.delenv("ARQONBUS_TOKEN", raising=False)
    with pytest.raises(Invalid, match="set ARQONBUS_TOKEN"):
        BusClient.connect()
    monkeypatch.setenv("ARQONBUS_TOKEN", local_bus.token)
    BusClient.connect().close()
    monkeypatch.setenv("ARQON_TOKEN", "wrong")
    with pytest.raises(AccessDenied) as rejected:
        BusClient.connect()
    assert (rejected.value.code, rejected.value.retryable) == ("AUTHENTICATION_FAILED", False)


def test_a_token_comes_from_a_file_or_a_function(local_bus: LocalBus, tmp_path: Path, unused_address: str) -> None:
    file = tmp_path / "token"
    file.write_text(local_bus.token + "\n")
    file.chmod(0o600)
    BusClient.connect([unused_address, local_bus.url], token=file).close()
    asked = []

    def give() -> str:
        asked.append(threading.current_thread())
        return local_bus.token

    BusClient.connect(local_bus.url, token=give).close()
    assert asked

    def fail() -> str:
        raise OSError("no vault")

    with pytest.raises(Invalid, match="OSError: no vault"):
        BusClient.connect(local_bus.url, token=fail)
    with pytest.raises(Invalid, match="token_file"):
        BusClient.connect(local_bus.url, token=tmp_path / "missing")


def test_invalid_ca_is_rejected(local_bus: LocalBus, tmp_path: Path) -> None:
    with pytest.raises(Invalid, match="missing.pem"):
        BusClient.connect(local_bus.url, token="t", ca=tmp_path / "missing.pem")
    with pytest.raises(Invalid) as rejected:
        BusClient.connect(local_bus.url, token="t", ca=b"no certificate")
    assert rejected.value.field == "ca"


def test_connect_retries_for_the_wait_time(unused_address: str) -> None:
    began = time.monotonic()
    with pytest.raises(Unavailable, match=unused_address) as unavailable:
        BusClient.connect(unused_address, token="t", wait=1)
    assert unavailable.value.retryable
    assert time.monotonic() - began > 0.7


def test_connect_tries_once_without_a_wait_time() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        connecting = pool.submit(BusClient.connect, address, token="t")
        server.accept()[0].close()
        with pytest.raises(Unavailable, match=address) as unavailable:
            connecting.result()
        assert unavailable.value.retryable
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
    for wrong in ("localhost", "", "http://localhost:80"):
        with pytest.raises(Invalid) as rejected:
            BusClient.connect(wrong, token="t")
        assert rejected.value.field == "servers"


def test_log_mentions_the_connection_but_not_the_token(
    local_bus: LocalBus, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    file = tmp_path / "token"
    file.write_text(local_bus.token)
    file.chmod(0o644)
    with caplog.at_level(logging.DEBUG, logger="arqonbus"), BusClient.connect(local_bus.url, token=file):
        end = time.monotonic() + 10
        while not any("connected" in line.message for line in caplog.records) and time.monotonic() < end:
            os.sched_yield()
    output = {line.levelname: line.message for line in caplog.records}
    assert str(file) in output["WARNING"]
    assert local_bus.url in output["DEBUG"]
    assert local_bus.token not in caplog.text


def test_client_retries_through_an_outage(cluster_data: Path, caplog: pytest.LogCaptureFixture) -> None:
    with LocalBus(cluster_data) as local, local.connect() as bus:
        bus.create_topic("some.events")
        events = bus.consume("some.events")
        assert bus.publish("some.events", b"before").offset == 0
        local.kill()
        delivery = bus.send("some.events", b"meanwhile")
        local.start()
        assert delivery.wait().offset == 1
        assert [event.payload for event in itertools.islice(events, 2)] == [b"before", b"meanwhile"]
    assert not [line for line in caplog.records if line.levelno >= logging.WARNING]
