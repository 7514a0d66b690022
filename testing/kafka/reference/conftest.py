from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial

import pytest
from apache_kafka import ApacheKafka
from differences import short, unexpected
from libraries import Library, install
from sides import ArqonBus, Kafka


@pytest.fixture(scope="session")
def apache(tmp_path_factory):
    settings = {
        "auto_create_topics_enable": False,
        "producer_id_expiration_check_interval_ms": 200,
        # Otherwise a quota allows a burst of ten seconds.
        "quota_window_num": 2,
        # Retention would delete empty groups, and records with old timestamps, in the middle of a scenario.
        "offsets_retention_check_interval_ms": 86_400_000,
        "log_initial_task_delay_ms": 86_400_000,
    }
    with ApacheKafka() as apache:
        yield apache.start(tmp_path_factory.mktemp("apache"), node_count=2, **settings)


@pytest.fixture(scope="session")
def drivers(apache, tmp_path_factory):
    return install(apache.java, tmp_path_factory.mktemp("drivers"))


def observe(scenario, command, side):
    seen = []
    try:
        with side, Library(command, side) if command else nullcontext() as client:
            seen += scenario(side, client) if client else scenario(side)
    except Exception as error:
        error.add_note(f"in {type(side).__name__}, after {short.repr(seen[-2:])}")
        raise
    return seen


@pytest.fixture
def compare(request, apache, brokers, name):
    """Runs a scenario on both sides, and fails on a difference that the reference does not list.

    A scenario yields what it sees, each time with a label. Where that is a truth value, it must be true in Kafka, so that a
    scenario which fails on both sides does not pass.
    """

    def compare(scenario, library=None, brokers=brokers, **arguments):
        command = library and request.getfixturevalue("drivers")[library]
        run = partial(observe, partial(scenario, topic=name, **arguments), command)
        with ThreadPoolExecutor() as pool:
            expected, actual = pool.map(run, [Kafka(apache), ArqonBus(brokers)])
        assert expected and not [label for label, seen in expected if seen is False], expected
        if lines := list(unexpected(scenario.__name__, expected, actual)):
            pytest.fail("\n".join(lines), pytrace=False)

    return compare
