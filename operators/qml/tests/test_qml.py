"""The qml operator as a daemon, and its notebook."""

import importlib
import json
import sys
from functools import reduce
from pathlib import Path

import pytest
from arqonbus import JobFailed, StreamChunk, StreamEnd

pytestmark = pytest.mark.full

FOLDER = Path(__file__).parents[1]
COMMAND = [sys.executable, FOLDER / "qml_operator.py"]
H2 = json.loads((FOLDER / "h2.json").read_text())
ACCURACY = 1.6e-3


@pytest.fixture(autouse=True)
def one_thread(monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    monkeypatch.setenv("OPENBLAS_NUM_THREADS", "1")


@pytest.fixture
def variational(monkeypatch):
    monkeypatch.syspath_prepend(FOLDER)
    return importlib.import_module("arqonbus_qml.variational")


def chain(length, **couplings):
    """An open chain with each Pauli word at every position."""
    return {
        ("I" * start + word).ljust(length, "I"): coefficient
        for word, coefficient in couplings.items()
        for start in range(length - len(word) + 1)
    }


def exact_energy(hamiltonian):
    import numpy as np

    pauli = {"I": np.eye(2), "X": [[0, 1], [1, 0]], "Y": [[0, -1j], [1j, 0]], "Z": [[1, 0], [0, -1]]}
    terms = (value * reduce(np.kron, map(pauli.get, word), np.eye(1)) for word, value in hamiltonian.items())
    return np.linalg.eigvalsh(sum(terms))[0]


def validate(document, name):
    import jsonschema

    jsonschema.validate(document, json.loads((FOLDER / f"{name}.schema.json").read_text()))


@pytest.mark.parametrize(
    "hamiltonian",
    [
        pytest.param(H2["hamiltonian"], id="hydrogen"),
        pytest.param(chain(4, ZZ=-1, X=-1), id="ising"),
        pytest.param(chain(4, XX=1, YY=1, ZZ=1), id="heisenberg"),
        pytest.param(chain(3, XY=1, Z=0.5), id="complex"),
        pytest.param({"Z": 0}, id="zero"),
        pytest.param({"I": 1e6, "Z": 1e-320}, id="subnormal"),
    ],
)
def test_ground_states_match_exact_diagonalisation(variational, hamiltonian):
    found = variational.ground_state(hamiltonian, variational.Training(layers=6, steps=200, seed=0))
    assert -1e-8 < found["energy"] - exact_energy(hamiltonian) < ACCURACY


def test_a_result_depends_on_the_seed_but_not_on_the_order_of_terms(variational):
    def solve(terms, seed):
        return variational.ground_state(dict(terms), variational.Training(layers=2, steps=5, seed=seed))

    terms = H2["hamiltonian"].items()
    first = solve(terms, 1)
    assert first == solve(reversed(terms), 1)
    assert first["energy"] != solve(terms, 2)["energy"]
    assert (first["steps"], first["converged"]) == (5, False)


def test_the_classifier_learns_a_circle(variational):
    import numpy as np

    points = np.random.default_rng(0).uniform(-1, 1, (200, 2))
    inside = (np.hypot(*points.T) < 0.8).astype(int)
    found = variational.classify(points[:100], inside[:100].tolist(), points[100:], variational.Training(6, 200, 0))
    assert np.mean(found["labels"] == inside[100:]) >= 0.9


def test_the_daemon_solves_streams_refuses_and_cancels(bus, daemon, prefix):
    """One test, because importing PennyLane takes seconds."""
    jobs, streams = f"{prefix}.jobs", f"{prefix}.streams"
    bus.create_topic(jobs)
    process = daemon(COMMAND, (FOLDER / "qml.toml").read_text().replace('"qml.', f'"{prefix}.'))

    def run(job):
        validate(job, "job")
        result = bus.submit(jobs, job).result(timeout=60).json()
        validate(result, "result")
        return result

    # Three classes, and a constant feature.
    points = [[x + shift, 0.1] for x in (0, 500, 1000) for shift in (-20, 0, 20)]
    labels = [label for label in ("low", 7, "high") for _ in range(3)]
    job = {"points": points, "labels": labels, "classify": [[990, 0.2], [10, 0.1], [505, 0.1]], "steps": 25.0}
    assert run(job)["labels"] == ["high", "low", 7]
    assert f"cannot stream convergence to {streams}" in process.log.read_text()

    bus.create_topic(streams)
    result = run(H2)
    assert abs(result["energy"] - exact_energy(H2["hamiltonian"])) < ACCURACY
    _, *chunks, end = bus.read_streams(streams, "h2")
    steps = [json.loads(chunk.payload) for chunk in chunks]
    assert end.error is None
    assert steps[-1] == {"step": result["steps"], "energy": result["energy"]}
    assert len(steps) == result["steps"] and steps[0]["energy"] > steps[-1]["energy"] + 0.1

    for bad, error in [
        ({}, "needs exactly one of hamiltonian, points"),
        (H2 | job, "needs exactly one of hamiltonian, points"),
        (H2 | {"layers": 17}, "layers: 17 .* 16"),
        (H2 | {"shots": 1}, "shots"),
        ({"hamiltonian": {"Z" * 13: 1}}, "hamiltonian: .* 13, the limit is 12"),
        ({"hamiltonian": {"Z\n": 1}}, "hamiltonian: .* should not be valid"),
        ({"hamiltonian": {"ZZ": 1, "X": 1}}, "hamiltonian: X has 1 qubits, but ZZ has 2"),
        (job | {"labels": [1, 2]}, "labels: has 2 entries, but there are 9 points"),
        (job | {"labels": [1] * 9}, "labels: the number of classes is 1"),
        (job | {"classify": [[1]]}, r"classify\[0\]: has 1 features"),
    ]:
        with pytest.raises(JobFailed, match=error):
            bus.submit(jobs, bad).result(timeout=60)

    long = {"job_id": "long", "hamiltonian": chain(10, XX=1, YY=1, ZZ=1), "layers": 12, "steps": 1000}
    handle = bus.submit(jobs, long)
    for item in bus.read_streams(streams, "long"):
        if isinstance(item, StreamChunk) and item.number == 0:
            handle.cancel("no longer needed")
    assert isinstance(item, StreamEnd) and "cancelled" in item.error
    assert run({"hamiltonian": {"X": 2}})["energy"] == pytest.approx(-2)


def test_the_notebook_runs_and_produces_the_sample_job(local_bus, monkeypatch):
    import nbformat
    from nbclient import NotebookClient

    monkeypatch.setenv("ARQON_SERVER", local_bus.url)
    monkeypatch.setenv("ARQON_TOKEN", local_bus.token)
    notebook = NotebookClient(nbformat.read(FOLDER / "ground_state.ipynb", as_version=4), timeout=120).execute()
    energy, curve, job = (
        "".join(output.text for output in cell.outputs if output.get("name") == "stdout")
        for cell in notebook.cells
        if cell.cell_type == "code"
    )
    assert abs(float(energy.split()[0]) - exact_energy(H2["hamiltonian"])) < ACCURACY
    assert "0.7414" in curve
    assert json.loads(job)["hamiltonian"] == pytest.approx(H2["hamiltonian"], abs=1e-7)
