"""franz-go's own integration tests, in the version that the example uses."""

from contextlib import ExitStack
from functools import cache

import pytest
from brokers import ROOT, Brokers, output_of

pytestmark = pytest.mark.full

# The tests of pkg/kgo that use a broker, by the class of their topics. docs/reference/kafka-clients.md explains the others.
TESTS = {
    "events": """
        AddRemovePartitions Client_Produce ConsumeTopicRetrieval ConsumeTopicRetrieval_Many DirectPartitionPurge
        GroupETL GroupSimple HookPollStart Issue325 Issue337 Issue434 Issue523 Issue648 Issue769 Issue810 Issue831
        Issue865 Issue1034 IssueProduceSyncManualPartitionNegativeDoesNotPanic PauseIssue489 PauseIssueOct2023 Ping
        UnknownGroupOffsetFetchPinned
    """,
    "jobs": "ShareGroup ShareGroupAckOnClose",
}


def go(*arguments):
    output_of("go", *arguments, cwd=ROOT / "examples/kafka", timeout=600)


@pytest.fixture(scope="module")
def executable(tmp_path_factory):
    file = tmp_path_factory.mktemp("go") / "kgo.test"
    go("test", "-c", "-o", file, "github.com/twmb/franz-go/pkg/kgo")
    return file


@pytest.fixture(scope="module")
def seeds(tmp_path_factory):
    """Returns the addresses of a cluster with the given default class. The tests do not authenticate."""

    def start(default_class):
        settings = {"anonymous_token_file": "token", "default_class": default_class, "jobs_per_fetch": 500}
        return stack.enter_context(Brokers()).start(tmp_path_factory.mktemp("brokers"), kafka=settings).bootstrap

    with ExitStack() as stack:
        yield cache(start)


@pytest.mark.parametrize(("default_class", "test"), [(key, test) for key in TESTS for test in TESTS[key].split()])
def test_franz_go(executable, seeds, default_class, test):
    environment = {"KGO_SEEDS": seeds(default_class), "KGO_TEST_RECORDS": "2000", "KGO_TEST_MAX_TOPIC_PARTS": "3"}
    selection = [f"-test.run=^Test{test}$", "-test.skip=GroupSimple/848|GroupETL/.*/848"]
    output = output_of(executable, *selection, "-test.v", "-test.timeout=4m", env=environment, timeout=300)
    assert f"--- PASS: Test{test} " in output and "--- SKIP" not in output


def test_the_example(check_example, tmp_path):
    go("build", "-o", tmp_path / "worker")
    check_example(tmp_path / "worker")
