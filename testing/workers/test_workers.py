"""Crosses every kind of worker (kinds.py) with every case (contract.py).

`pytest testing/workers -k "crash and grpc"` selects cells. `arqon-test-worker` must be beside the `arqon` binary.
"""

import subprocess
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import pytest
from arqonbus.local import LocalBus, find_program
from cell import Cell
from contract import CASES
from kinds import KINDS

CONCURRENT_CASE_COUNT = 3


def run_case(case, kinds, data):
    """Runs the cells side by side, and returns the errors of those that fail."""
    errors = {}

    def steps(kind):
        with Cell(node, data, kind) as cell:
            try:
                yield from case(cell) or ()
            except (Exception, pytest.fail.Exception) as error:  # noqa: BLE001 - the cell's test raises it
                error.add_note(cell.describe())
                errors[kind] = error

    # This chooses random ports, which no other suite takes while the node is down.
    subprocess.run([find_program(), "up", "--prepare", "--nodes=1", "--data", data], check=True, capture_output=True)
    with LocalBus(data) as node, ThreadPoolExecutor(len(kinds)) as pool:
        running = [steps(kind) for kind in kinds]
        while faults := set(pool.map(lambda cell: next(cell, None), running)) - {None}:
            [fault] = faults
            fault(node)
    return errors


@pytest.fixture(scope="module")
def runs(request, tmp_path_factory):
    """Runs the selected cases side by side, since they mostly wait."""
    selected = defaultdict(list)
    for cell in (item.callspec.params for item in request.session.items if item.function is test_cell):
        if cell["kind"] not in CASES[cell["case"]]:
            selected[cell["case"]].append(cell["kind"])
    with ThreadPoolExecutor(CONCURRENT_CASE_COUNT) as pool:
        return {
            case: pool.submit(run_case, case, kinds, tmp_path_factory.mktemp(case.__name__))
            for case, kinds in selected.items()
        }


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("case", CASES)
def test_cell(runs, case, kind):
    if reason := CASES[case].get(kind):
        pytest.skip(f"{case.__name__} does not apply to {kind}: {reason}")
    if error := runs[case].result().get(kind):
        raise error
