"""Under gevent, a call that waits for the bus blocks only its own greenlet."""

import pytest

PROGRAM = """
import os, sys
if sys.argv[1] == "patched first":
    from gevent import monkey
    monkey.patch_all()
import gevent, gevent.event
from arqonbus import App, BusClient, Invalid, TimedOut
if sys.argv[1] == "patched later":
    from gevent import monkey
    monkey.patch_all()

app = App(token=lambda: os.environ["ARQONBUS_TOKEN"])

@app.task(name=sys.argv[2])
def double(x: int) -> int:
    return 2 * x

def answer(count):
    with app.bus.worker(double.topic) as worker:
        for _, job in zip(range(count), worker):
            job.complete(b"%d" % (2 * job.event.json()["x"]))

# No job ends unless the greenlet that answers them runs while the others wait.
first = double.submit(0)
calls = [gevent.spawn(lambda x=x: double.submit(x).result(60)) for x in range(50)]
mapped = gevent.spawn(lambda: double.map(range(20)).results())

def give_up():
    try:
        first.result(0.05)
    except TimedOut:
        with gevent.Timeout(0.05, False):
            first.result()
        return "gave up"

assert gevent.spawn(give_up).get(60) == "gave up"
killed = gevent.spawn(first.result)
gevent.sleep(0)
killed.kill()

if sys.argv[1] != "unpatched":
    if (child := os.fork()) == 0:
        os._exit(0 if app.bus.describe_topic(double.topic).name == double.topic else 1)
    assert os.waitpid(child, 0)[1] == 0
    try:
        app.bus.worker(double.topic, silence=lambda: None)
    except Invalid as problem:
        assert "gevent" in str(problem)
    else:
        sys.exit("a silence hook must not depend on other greenlets")

gevent.spawn(answer, 71).get(60)
assert [call.get(60) for call in calls] == [2 * x for x in range(50)]
assert mapped.get(60) == [2 * x for x in range(20)]
assert first.result(60) == 0
assert gevent.spawn(app.bus.circuits.list).get(60) == []
"""


@pytest.mark.parametrize("mode", ["patched first", "patched later", "unpatched"])
def test_other_greenlets_run_during_every_wait(script, mode):
    process = script(PROGRAM, mode, mode.replace(" ", "-"))
    _, errors = process.communicate(timeout=120)
    assert (process.returncode, errors) == (0, "")
