"""Crosses every kind of gateway (gateways.py) with every case (cases.py), with and without a standby.

`pytest testing/gateways -k "sighup and grpc"` selects cells, of which ARQON_TEST_FULL=1 has four times as many.
`arqon-test-gateway` must be beside the `arqon` binary.
"""

import os
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from multiprocessing import get_context

import pytest
from cases import CASES
from cluster import Cluster
from device import DeviceProcess
from gateways import KINDS
from steps import Bench, PulseEndedEarly

CONCURRENT_CASE_COUNT = 3
# The default run has every fourth cell, so that each case and each kind has both setups.
CELLS = [
    (case, kind, setup)
    for row, case in enumerate(CASES)
    for column, kind in enumerate(KINDS)
    for offset, setup in [(0, "alone"), (2, "standby")]
    if os.environ.get("ARQON_TEST_FULL") or (row + column) % 4 == offset
]


def run_case(case, cells, devices, directory, lease_factor=1):
    """Runs the cells side by side, and returns the errors of those that fail."""
    errors = {}

    def steps(cell):
        bench = Bench(cluster, devices, *cell, lease_factor)
        try:
            yield from case(bench) or ()
        except Exception as error:  # noqa: BLE001 - the cell's test raises it
            error.add_note(bench.describe())
            errors[cell] = error

    with Cluster() as cluster, ThreadPoolExecutor(len(cells)) as pool:
        cluster.start(directory, CASES[case])
        running = [steps(cell) for cell in cells]
        while faults := set(pool.map(lambda cell: next(cell, None), running)) - {None}:
            [fault] = faults
            fault(cluster)
    # Only a cell that never reached its fault gets another try, with a longer lease.
    untested = [cell for cell, error in errors.items() if isinstance(error, PulseEndedEarly)]
    if untested and lease_factor == 1:
        return errors | dict.fromkeys(untested) | run_case(case, untested, devices, directory / "again", 4)
    return errors


@pytest.fixture(scope="module")
def runs(request, tmp_path_factory):
    """Runs the selected cases side by side, since they mostly wait."""
    selected = defaultdict(list)
    for cell in (item.callspec.params for item in request.session.items if item.function is test_cell):
        selected[cell["case"]].append((cell["kind"], cell["setup"]))
    with DeviceProcess(ctx=get_context("spawn")) as devices, ThreadPoolExecutor(CONCURRENT_CASE_COUNT) as pool:
        # All cases end before the first test: pytest changes the environment for each test, which is not thread-safe.
        return {
            case: pool.submit(run_case, case, cells, devices, tmp_path_factory.mktemp(case.__name__))
            for case, cells in selected.items()
        }


@pytest.mark.parametrize(("case", "kind", "setup"), CELLS)
def test_cell(runs, case, kind, setup):
    if error := runs[case].result().get((kind, setup)):
        raise error
