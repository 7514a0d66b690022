from contextlib import ExitStack
from itertools import count

import pytest
from brokers import Brokers
from clients import Clients
from cluster import TIMEOUT, wait_until

numbers = count()


@pytest.fixture(scope="session")
def brokers(tmp_path_factory):
    with Brokers() as brokers:
        yield brokers.start(tmp_path_factory.mktemp("brokers"))


@pytest.fixture(scope="session")
def bus(brokers):
    with brokers.connect() as bus:
        yield bus


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def own_brokers(stack, tmp_path):
    """Starts a cluster for this test alone."""
    return lambda **sections: stack.enter_context(Brokers()).start(tmp_path / "brokers", **sections)


@pytest.fixture
def connect(stack):
    def connect(brokers, token=None, **settings):
        return stack.enter_context(Clients(brokers.bootstrap, token or brokers.token, **settings))

    return connect


@pytest.fixture
def kafka(brokers, connect):
    """An administrator's clients."""
    return connect(brokers)


@pytest.fixture
def name():
    return f"test-{next(numbers)}"


@pytest.fixture
def group(name):
    return f"{name}-group"


@pytest.fixture
def topic(kafka, name):
    kafka.create(name)
    return name


@pytest.fixture
def jobs(bus, name):
    bus.create_topic(f"{name}.jobs", attempts_max=2)
    return f"{name}.jobs"


@pytest.fixture
def results(jobs):
    return jobs.replace(".jobs", ".results")


@pytest.fixture
def check_example(brokers, bus, stack, tmp_path):
    """Starts a worker of examples/kafka, and checks that it finishes jobs in all partitions."""

    def check(*command):
        bus.create_topic("upper.jobs", partitions=3)
        stack.callback(brokers.spawn([*command, brokers.addresses[0]], tmp_path / "worker.log").kill)
        handles = [bus.submit("upper.jobs", f"job {number}", key=str(number)) for number in range(20)]
        assert [handle.result(TIMEOUT).payload for handle in handles] == [b"JOB %d" % number for number in range(20)]
        wait_until(lambda: all(handle.status().state == "done" for handle in handles), "the acknowledgements")

    return check
