"""What every kind of gateway must do. Each case starts during a pulse, which lasts until the case ends it.

The cells of a case share a cluster. To disturb it, a case yields a function, which runs once all cells have got there.
"""

from signal import SIGCONT, SIGHUP, SIGKILL, SIGSTOP

from cluster import Cluster

SHORT_LEASE = 6
"""Seconds, where a case waits for the lease to run out."""


def stop_without_quorum(bench):
    """Without a standby the gateway dies too, so that only one node's disk has the stop."""
    bench.begin(hook=True, lease=2 * SHORT_LEASE)
    yield Cluster.lose_quorum
    bench.expect_first_pulse()
    report = bench.stop()
    assert not report["silent"] and not report["stored"], report
    bench.wait_until_off()
    if not bench.has_standby:
        bench.end("A", SIGKILL)
    yield Cluster.restart
    bench.start("B")
    bench.result(1)
    bench.expect_held_back("the operator is stopped")
    bench.resume()
    bench.conclude("A on 1, A off, [AB] on 2")


def node_restart(bench):
    """A restarted node knows nothing of the dead gateway, except from the log."""
    bench.begin(hook=False, lease=SHORT_LEASE)
    bench.bus.stop_operator(bench.name)
    bench.end("A", SIGKILL)
    yield Cluster.restart
    bench.expect_unconfirmed()
    bench.wait_for_open_pulse()
    yield Cluster.restart
    bench.start("B")
    bench.expect_unconfirmed()
    bench.acknowledge()
    bench.expect_silent()
    bench.resume()
    bench.conclude("A on 1, administrator off, B on 2")


def sigstop(bench):
    """A wakes during its successor's pulse. It reports its own pulse open, and must leave the device alone."""
    bench.begin(hook=True, lease=SHORT_LEASE)
    bench.gateways["A"].send_signal(SIGSTOP)
    bench.start("B")
    bench.wait_for_pulse(2)
    bench.gateways["A"].send_signal(SIGCONT)
    bench.wait_for_open_pulse()
    bench.conclude("A on 1, B off, B on 2")
    bench.expect_silent()


def sigkill_with_hook(bench):
    bench.begin(hook=True, lease=SHORT_LEASE)
    bench.end("A", SIGKILL)
    if not bench.has_standby:
        bench.wait_for_open_pulse()
        bench.start("B")
    bench.conclude("A on 1, B off, B on 2")
    bench.expect_silent()


def sigkill_without_hook(bench):
    """The queue continues after one lease, but neither time nor a later pulse closes the open one."""
    bench.begin(hook=False, lease=SHORT_LEASE)
    bench.bus.stop_operator(bench.name)
    bench.end("A", SIGKILL)
    bench.expect_unconfirmed()
    bench.resume()
    bench.start("B")
    bench.conclude("A on 1, B on 2")
    bench.wait_for_gauge("arqon_rig_open_pulses", 1)
    assert not bench.stop()["silent"]


def require_silence(bench):
    bench.begin(hook=False, lease=SHORT_LEASE, require_silence=True)
    bench.end("A", SIGKILL)
    bench.start("B")
    bench.wait_for_open_pulse()
    bench.expect_unconfirmed()
    bench.resume()
    bench.expect_held_back("a pulse is open")
    bench.acknowledge()
    bench.conclude("A on 1, administrator off, B on 2")
    bench.expect_silent()


def failing_hook(bench):
    bench.begin(hook=True)
    bench.device.jam(True)
    bench.device.drop_connections()
    bench.wait_for_open_pulse()
    bench.wait_for_gauge("arqon_rig_silence_failed", 1)
    bench.wait_for_gauge("arqon_rig_open_pulses", 1)
    bench.expect_unconfirmed()
    bench.resume()
    touch_count = len(bench.device.log())
    bench.wait_until(lambda: len(bench.device.log()) > touch_count, "the hook to be retried")
    bench.expect_held_back("the silence hook failed")
    bench.device.jam(False)
    bench.conclude("A on 1, [AB] off, [AB] on 2")
    bench.wait_for_gauge("arqon_rig_silence_failed", 0)
    bench.wait_for_gauge("arqon_rig_open_pulses", 0)


def stop_with_hook(bench):
    bench.begin(hook=True)
    bench.expect_silent()
    bench.expect_held_back("the operator is stopped")
    assert not any(touch.startswith("B") for touch in bench.device.log())
    bench.resume()
    bench.conclude("A on 1, A off, [AB] on 2")


def stop_without_hook(bench):
    """Cancelling a handler, a request or a command does not switch the device off."""
    bench.begin(hook=False)
    bench.expect_unconfirmed()
    assert bench.device.log() == ["A on 1"]


def sighup(bench):
    bench.begin(hook=True)
    bench.end("A", SIGHUP)
    assert "A off" in bench.device.log()
    bench.start("B")
    bench.conclude("A on 1, A off, B on 2")


def dropped_connection(bench):
    bench.begin(hook=True)
    bench.device.drop_connections()
    bench.conclude("A on 1, A off, [AB] on 2")
    bench.expect_silent()


def spent_budget(bench):
    """The Rust and Python gateways declare no time. The others have a timeout that exceeds the whole budget."""
    bench.begin(hook=True, runs=1, seconds=300)
    bench.complete(1)
    bench.expect_held_back("the budget is spent")
    spent = bench.bus.budget(bench.topic).seconds.spent
    assert 0 < spent < 300
    bench.bus.budget(bench.topic, runs=2, seconds=spent)
    bench.expect_held_back("the budget is spent")
    bench.bus.budget(bench.topic, seconds=300, reset=True)
    bench.complete(2)


# Each case with its number of nodes. The slow ones start first.
CASES = {
    stop_without_quorum: 3,
    node_restart: 1,
    sigstop: 1,
    sigkill_with_hook: 1,
    sigkill_without_hook: 1,
    require_silence: 1,
    failing_hook: 1,
    stop_with_hook: 1,
    stop_without_hook: 1,
    sighup: 1,
    dropped_connection: 1,
    spent_budget: 1,
}
