"""Crosses every kind of job (kinds.py) with every path that a job can take (paths.py), on real clusters.
Compacted topics and large records have paths of their own (compacted.py, large_records.py).

`pytest testing/matrix -k canary` runs one path, and ARQON_TEST_FULL=1 all its cells. ARQON_WRITE_DOCS=1 rewrites the page
of refused combinations.
"""

import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path

import compacted
import large_records
import pytest
from arqonbus import BusError
from kinds import KINDS
from paths import PATHS, Clusters
from run import Run

ROOT = Path(__file__).parents[2]

# `+`: payload, options and guarantee are preserved. A letter: refused, for that reason below.
MATRIX = """
                     scheduled
                     | large payload
                     | | large result
                     | | | artifact
                     | | | | array
                     | | | | | TTL
                     | | | | | | expiry time
                     | | | | | | | priority
                     | | | | | | | | job id
                     | | | | | | | | | in order
                     | | | | | | | | | | needs
                     | | | | | | | | | | | fairness key
                     | | | | | | | | | | | | join member
                     | | | | | | | | | | | | | follow-up
                     | | | | | | | | | | | | | | delay
                     | | | | | | | | | | | | | | | due time
                     | | | | | | | | | | | | | | | | batched
                     | | | | | | | | | | | | | | | | | exclusive
                     | | | | | | | | | | | | | | | | | | compressed
                     | | | | | | | | | | | | | | | | | | | task map
                     | | | | | | | | | | | | | | | | | | | | pipeline step
                     | | | | | | | | | | | | | | | | | | | | | app version
policy               + P P + + + + + + + + + + + + + + + + + + +
schemas              + S S + J + + + + + + + + + + + + + + + + +
Shield               + + + + + + + + + + + + + + + + + + + + + +
console API          + + + + + + + + + + + + + + + + + + + + + +
Python operator      + + + + + + + + + + + + + + + + + + + + + +
Python task          + + + + + + + + + + + + + + + + + T + + + +
arqon work           + + + + + + + + + + + + + + + + + + + + + +
HTTP shim            + + + + + + + + + + + + + + + + B + + + + +
gRPC shim            + + + + + + + + + + + + + + + + B + + + + +
Kafka producer       + K + + + + + + + + + + + + + + + + + + + +
share consumer       + N K + + + + + + + N + + + + + + X + + + +
edge that copies     + + + + + + + + + + + + + + + + + + + + + +
edge that maps       + + + + + + + + + + + + + + + + + + + + + +
retry                + + + + + + + + + + + + + + + + + + + + + +
dead-letter retry    + + + + + + + + + + + + + + + + + + + + + +
handover             + + + + + + + + + + + + + + + + + + + + + +
second group         + + + + + + + + + + + + + + + + + + + + + +
replay               + + + + + + + + + + + + + + + + + + + + + +
pipeline replay      + + + + + + + + + + + + + + + + + + + + + +
evaluation set       + + + + + + + + + + + + + + + + + + + + + +
canary               + + + + + + + + + + + + + + + + + C + + + +
quota                + + + + + + + + + + + + + + + + + + + + + +
only in the archive  + + + + + + + + + + + + + + + + + + + + + +
cluster restore      + + + + + + + + + + + + + + + + + + + + + +
topic backup         + + + + + + + + + + + + + + + + + + + + + +
export and apply     + + + + + + + + + + + + + + + + + + + + + +
more partitions      + + + + + + + + + + + + + + + + + G + + + +
"""

# A part of the error, and the explanation for the manual.
REASONS = {
    "P": (
        "cannot read",
        "A policy cannot read an artifact, so the write is refused. Attach the content as an artifact, and let the policy check the event that references it.",
    ),
    "S": (
        "the limit is",
        "A schema cannot check an artifact, so a queue cannot have both schemas and large payloads. Attach the content as an artifact.",
    ),
    "J": (
        "not JSON",
        "A JSON Schema cannot check a raw array, so the write is refused. Put the array into a JSON object.",
    ),
    "C": (
        "is an exclusive queue",
        "A rollback cannot undo a pulse, so the canary does not start. Promote without `--canary`.",
    ),
    "G": (
        "one partition",
        "An exclusive queue runs one job at a time, so it keeps its one partition. Use a queue for each rig.",
    ),
    "T": (
        "is exclusive",
        "A task records no pulses, so its worker does not start. Use a handler with `job.fire`.",
    ),
    "K": (
        "MSG_SIZE_TOO_LARGE",
        "A Kafka client does not turn a payload above 1 MiB into an artifact, so the write is refused. Use an SDK.",
    ),
    "N": (
        "left for a native worker",
        "A share consumer has no labels and cannot load a large payload, so the job waits for a native worker.",
    ),
    "X": (
        "Invalid request",
        "A share consumer records no pulses, so it cannot join. Use a handler with `job.fire`.",
    ),
    "B": (
        "batch_size",
        "A shim makes one request for each job, and does not start with a batch size. Use `arqon work --batch` or an SDK.",
    ),
}

COLUMNS = [line.lstrip(" |") for line in MATRIX.splitlines() if line.startswith(" ")]
ROWS = [line.split("  ", 1) for line in MATRIX.splitlines() if line[:1].isalpha()]
CELLS = {(path, kind): mark for path, marks in ROWS for kind, mark in zip(COLUMNS, marks.split(), strict=True)}
# A kind that needs a queue of its own takes each path separately. The default run has only these paths, and its refusals.
DEFAULT_PATHS = {"Python operator", "Python task", "retry"}
SELECTED_CELLS = [
    (path, kind)
    for (path, kind), mark in CELLS.items()
    if os.environ.get("ARQON_TEST_FULL") or KINDS[kind].queue == "plain" or path in DEFAULT_PATHS or mark != "+"
]


@pytest.fixture(scope="module")
def runs(request, tmp_path_factory):
    """Runs the selected paths side by side, since they mostly wait. The kinds share a queue where they can."""

    def follow(path, queue, directory):
        run = Run(f"{path.lower().replace(' ', '-')}-{queue}", queue, clusters, directory)
        with run.stack:
            if queue == "state":
                return compacted.PATHS[path](run)
            if queue == "large":
                return large_records.PATHS[path](run)
            try:
                PATHS[path](run)
            except BusError as error:
                return dict.fromkeys(run.kinds, error)
            return run.outcomes()

    cells = [item.callspec.params for item in request.session.items if item.function is test_cell]
    selected = dict.fromkeys((cell["path"], KINDS[cell["kind"]].queue) for cell in cells)
    for test, queue in (test_compacted_topic, "state"), (test_large_records, "large"):
        cells = [item.callspec.params for item in request.session.items if item.function is test]
        selected |= dict.fromkeys((cell["path"], queue) for cell in cells)
    with Clusters() as clusters, ThreadPoolExecutor(5) as pool:
        clusters.start(tmp_path_factory.mktemp("clusters"))
        # All paths end before the first test: pytest changes the environment for each test, which is not thread-safe.
        return {key: pool.submit(follow, *key, tmp_path_factory.mktemp("run")) for key in selected}


@pytest.mark.parametrize(("path", "kind"), SELECTED_CELLS)
def test_cell(runs, path, kind):
    error, mark = runs[path, KINDS[kind].queue].result()[kind], CELLS[path, kind]
    if mark != "+":
        assert isinstance(error, BusError) and REASONS[mark][0] in str(error)
    elif error:
        raise error


@pytest.mark.parametrize("path", compacted.PATHS)
def test_compacted_topic(runs, path):
    with pytest.raises(BusError, match="compacted") if path in compacted.REFUSED else nullcontext():
        runs[path, "state"].result()


@pytest.mark.parametrize("path", large_records.PATHS)
def test_large_records(runs, path):
    with pytest.raises(BusError, match=r"message.size") if path in large_records.REFUSED else nullcontext():
        runs[path, "large"].result()


def test_every_kind_and_path_has_its_cells():
    assert CELLS.keys() == {(path, kind) for path in PATHS for kind in KINDS}


def test_every_job_option_has_a_kind():
    options = {option["header"] for option in json.loads((ROOT / "proto/job-options.json").read_text())}
    # Only retries have these. The two retry paths cover the link, and the Python SDK's tests the other.
    options -= {"arqonbus-retry-of", "arqonbus-rerun-steps"}
    assert options == {f"arqonbus-{name}" for kind in KINDS.values() for name in kind.headers}


def test_the_manual_lists_the_refused_cells():
    refused = [f"| {kind} | {path} | {REASONS[mark][1]} |\n" for (path, kind), mark in CELLS.items() if mark != "+"]
    uses = [f"| {path} | {reason} |\n" for path, reason in compacted.REFUSED.items()]
    large_uses = [f"| {path} | {reason} |\n" for path, reason in large_records.REFUSED.items()]
    text = f"""# Combinations that are refused

<!-- Generated by testing/matrix/test_matrix.py. -->

A job keeps its payload, options and guarantees on every path through the bus, except in these cases.

| Job | Path | Reason |
|---|---|---|
{"".join(refused)}
The test suite checks all {len(CELLS)} combinations of:

- **Jobs:** {", ".join(KINDS)}.
- **Paths:** {", ".join(PATHS)}.

## Compacted topics

A [compacted topic](../guides/compaction.md) is refused for these uses.

| Use | Reason |
|---|---|
{"".join(uses)}
The test suite checks that it works with: {", ".join(path for path in compacted.PATHS if path not in compacted.REFUSED)}.

## Large records

[Records above 1 MiB](../operating/topics.md#large-records) are refused for these uses.

| Use | Reason |
|---|---|
{"".join(large_uses)}
The test suite checks that they work with: {", ".join(path for path in large_records.PATHS if path not in large_records.REFUSED)}.
"""
    page = ROOT / "docs/reference/combinations.md"
    if os.environ.get("ARQON_WRITE_DOCS"):
        page.write_text(text)
    assert page.read_text() == text, "the page is stale; run this test with ARQON_WRITE_DOCS=1"
