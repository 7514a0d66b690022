"""`LocalBus` in scripts and notebooks, and the package that contains the binary."""

import os
import select
import signal
import subprocess
import sys
from collections.abc import Callable
from importlib import metadata
from pathlib import Path

import pytest

from arqonbus import BusError
from arqonbus.local import LocalBus, find_program

Start = Callable[..., "subprocess.Popen[str]"]
TIMEOUT = 60


def descendants(pid: int) -> list[int]:
    """The processes below `pid`."""
    found = []
    for status in Path("/proc").glob("[0-9]*/status"):
        try:
            is_child = f"\nPPid:\t{pid}\n" in status.read_text()
        except OSError:
            continue
        if is_child:
            found += [int(status.parent.name), *descendants(int(status.parent.name))]
    return found


def test_close_kills_a_bus_that_does_not_stop(cluster_data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    local = LocalBus(cluster_data)
    for pid in local.info["pids"]:
        os.kill(pid, signal.SIGSTOP)
    with monkeypatch.context() as patch, pytest.raises(subprocess.TimeoutExpired):
        patch.setattr("arqonbus.local.EXIT_TIMEOUT", 0.1)
        local.close()
    # A process that is left would still hold the directory's lock or a port.
    with LocalBus(cluster_data) as restarted:
        assert restarted.url == local.url


def test_commands_run_against_this_bus(local_bus: LocalBus, topic: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ARQON_TOKEN", "of-another-bus")
    monkeypatch.setenv("ARQON_CA", "of-another-bus.pem")
    local_bus.run("publish", topic, input="héllo\n")
    assert "héllo" in local_bus.run("consume", topic, "--from", "earliest", "--stop-at-end")
    with pytest.raises(BusError, match="no-such-topic"):
        local_bus.run("topic", "describe", "no-such-topic")


def test_a_script_without_pytest_keeps_buffered_events_in_its_directory(script: Start, cluster_data: Path) -> None:
    program = """
import sys
sys.modules["pytest"] = None
from arqonbus.local import LocalBus
bus = LocalBus(sys.argv[1]).connect()
bus.create_topic("kept")
for number in range(100):
    bus.send("kept", str(number))
"""
    process = script(program, str(cluster_data))
    assert (process.communicate(timeout=TIMEOUT)[1], process.returncode) == ("", 0)
    with LocalBus(cluster_data) as local:
        assert len(local.run("consume", "kept", "--from", "earliest", "--stop-at-end").splitlines()) == 100
        with pytest.raises(RuntimeError, match="already running"):
            LocalBus(cluster_data)
    local.close()


def test_the_bus_survives_interrupts_threads_and_forks_but_not_its_owner(
    script: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = """
import os, sys
from concurrent.futures import ThreadPoolExecutor
from arqonbus.local import LocalBus
with ThreadPoolExecutor() as pool:
    local = pool.submit(LocalBus).result()
if os.fork() == 0:
    sys.exit()
os.wait()
try:
    os.killpg(0, 2)
    input()
except KeyboardInterrupt:
    print(local.connect().create_topic("alive").name)
input()
"""
    temporary = tmp_path / "temporary"
    temporary.mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    process = script(program)
    assert process.stdout is not None
    assert process.stdout.readline() == "alive\n"
    pidfds = [os.pidfd_open(pid) for pid in descendants(process.pid)]
    assert pidfds
    assert list(temporary.iterdir())
    process.send_signal(signal.SIGKILL)
    for pidfd in pidfds:
        assert select.select([pidfd], [], [], TIMEOUT)[0]
        os.close(pidfd)
    assert not list(temporary.iterdir())


def test_the_packaged_binary_is_found_without_the_path(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    if not list(metadata.distributions(name="arqonbus-bin")):
        assert not os.environ.get("ARQON_TEST_SKIPPED"), "./test installs arqonbus-bin"
        pytest.skip("arqonbus-bin is not installed")
    monkeypatch.delenv("ARQON_PROGRAM", raising=False)
    monkeypatch.setenv("PATH", str(tmp_path))
    with LocalBus() as local:
        assert Path(local.program) == Path(sys.prefix, "bin", "arqon")
        assert local.run("--version").startswith(f"arqon {metadata.version('arqonbus-bin')}")


def test_a_missing_binary_says_how_to_install_it(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("ARQON_PROGRAM", str(tmp_path / "absent"))
    with pytest.raises(FileNotFoundError, match="ARQON_PROGRAM is .*absent"):
        find_program()
    monkeypatch.delenv("ARQON_PROGRAM")
    monkeypatch.setenv("PATH", str(tmp_path))
    with monkeypatch.context() as without_packages, pytest.raises(FileNotFoundError, match="install ./deploy/wheel"):
        without_packages.setattr(sys, "path", [])
        LocalBus()


def test_a_bus_keeps_its_ports_while_its_node_is_down(tmp_path: Path) -> None:
    with LocalBus(tmp_path / "data", options=["--archive", tmp_path / "archive"]) as first:
        try:
            first._process.send_signal(signal.SIGSTOP)
            for pidfd in first._pidfds:
                signal.pidfd_send_signal(pidfd, signal.SIGKILL)
                exited = select.poll()
                exited.register(pidfd, select.POLLIN)
                assert exited.poll(TIMEOUT * 1000)
            with LocalBus() as second:
                assert second.url != first.url
        finally:
            first.kill()
