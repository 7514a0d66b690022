"""Variational quantum circuits on PennyLane's state-vector simulators.

PennyLane records gates in process-wide state, so call these functions from one thread at a time.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import pennylane as qml  # type: ignore[import-untyped]
from numpy.typing import NDArray
from pennylane import numpy as differentiable
from scipy.optimize import OptimizeResult, minimize  # type: ignore[import-untyped]

Array = NDArray[np.float64]

LOGIT_SCALE = 4.0
"""Expectation values lie within ±1, which is too narrow for a confident softmax."""
WEIGHT_DECAY = 1e-3
"""Without it, separable points have no optimum and the decision boundary oscillates between them."""


@dataclass(frozen=True)
class Training:
    """How to optimise a circuit. Either callback may raise to abort."""

    layers: int
    steps: int
    seed: int
    on_step: Callable[[int, float], None] = lambda step, value: None
    """Gets the step number, from 1, and the objective after that step."""
    check: Callable[[], None] = lambda: None
    """Called before each evaluation of the circuit."""


def ground_state(hamiltonian: Mapping[str, float], training: Training) -> dict[str, Any]:
    """Minimises the energy of a sum of Pauli words of equal length (VQE). The result is an upper bound."""
    wires = range(len(next(iter(hamiltonian))))
    # Sorted, so that rounding does not depend on the order of the keys.
    terms = {qml.pauli.PauliWord(dict(enumerate(word))): float(hamiltonian[word]) for word in sorted(hamiltonian)}
    matrix = qml.pauli.PauliSentence(terms).to_mat(wire_order=wires, format="csr")
    # The optimiser's tolerance is absolute, so it works in units of the largest interaction.
    unit = max([1e-12, *(abs(value) for word, value in hamiltonian.items() if word.strip("I"))])
    observable = qml.SparseHamiltonian(matrix, wires=wires)
    # A real matrix has a real ground state, which needs no phases.
    is_complex = any(word.count("Y") % 2 for word in hamiltonian)
    rotations = [qml.RY, qml.RZ] if is_complex else [qml.RY]

    def circuit(angles: Array) -> Any:
        for layer in range(training.layers + 1):
            if layer:
                _entangle(wires)
            for wire in wires:
                for index, rotation in enumerate(rotations):
                    rotation(angles[layer, wire, index], wire)
        return qml.expval(observable)

    energy = qml.QNode(circuit, qml.device("lightning.qubit", wires=wires), diff_method="adjoint")
    shape = training.layers + 1, len(wires), len(rotations)
    start = np.random.default_rng(training.seed).uniform(-np.pi, np.pi, shape)
    angles, lowest, summary = _minimise(energy, start, training, unit, tolerance=1e-5)
    return {"energy": lowest, "qubits": len(wires), **summary, "parameters": angles.tolist()}


def classify(
    points: Sequence[Sequence[float]],
    labels: Sequence[str | int],
    queries: Sequence[Sequence[float]],
    training: Training,
) -> dict[str, Any]:
    """Trains a data re-uploading classifier on `points` and `labels`, and labels `queries`."""
    classes = list(dict.fromkeys(labels))
    targets = np.array([classes.index(label) for label in labels])
    known = np.array(points, dtype=float)
    mean, deviation = known.mean(axis=0), known.std(axis=0)
    # A constant feature carries no information. Its deviation may be a rounding error instead of zero.
    deviation[(np.ptp(known, axis=0) == 0) | (deviation == 0)] = np.inf
    feature_count = known.shape[1]
    wires = range(max(feature_count, len(classes)))

    def circuit(weights: Array, features: Array) -> Any:
        for layer in range(training.layers):
            for wire in wires:
                scale, offset, phase = (weights[layer, wire, index] for index in range(3))
                qml.RY(scale * features[:, wire % feature_count] + offset, wire)
                qml.RZ(phase, wire)
            _entangle(wires)
        return [qml.expval(qml.Z(wire)) for wire in range(len(classes))]

    scores = qml.QNode(circuit, qml.device("default.qubit", wires=wires), diff_method="backprop")

    def log_probabilities(weights: Array, rows: Array) -> Any:
        logits = LOGIT_SCALE * differentiable.stack(scores(weights, (rows - mean) / deviation), axis=1)
        return logits - differentiable.log(differentiable.sum(differentiable.exp(logits), axis=1, keepdims=True))

    def loss(weights: Array) -> Any:
        cross_entropy = -differentiable.mean(log_probabilities(weights, known)[np.arange(len(known)), targets])
        return cross_entropy + WEIGHT_DECAY * differentiable.sum(weights[..., 0] ** 2)

    start = np.random.default_rng(training.seed).normal(0.0, 0.5, (training.layers, len(wires), 3))
    weights, lowest, summary = _minimise(loss, start, training, 1.0, tolerance=1e-3)
    probabilities = np.exp(log_probabilities(weights, np.array(queries, dtype=float)))
    return {
        "labels": [classes[index] for index in probabilities.argmax(axis=1)],
        "confidence": probabilities.max(axis=1).tolist(),
        "training_accuracy": float(np.mean(log_probabilities(weights, known).argmax(axis=1) == targets)),
        "loss": lowest,
        "qubits": len(wires),
        **summary,
        "parameters": weights.tolist(),
    }


def _entangle(wires: range) -> None:
    for wire in wires[:-1]:
        qml.CNOT([wire, wire + 1])


def _minimise(
    objective: Callable[[Array], Any], start: Array, training: Training, unit: float, tolerance: float
) -> tuple[Array, float, dict[str, Any]]:
    """Runs BFGS until no gradient exceeds `tolerance * unit`. Returns the parameters, the minimum and a summary."""
    gradient = qml.grad(objective)
    step = 0

    def evaluate(flat: Array) -> tuple[float, Array]:
        training.check()
        slope = gradient(differentiable.array(flat.reshape(start.shape), requires_grad=True))
        return float(gradient.forward) / unit, np.ravel(slope) / unit

    # scipy passes the objective only to a parameter of this name.
    def report(intermediate_result: OptimizeResult) -> None:
        nonlocal step
        step += 1
        training.on_step(step, float(intermediate_result.fun) * unit)

    options = {"maxiter": training.steps, "gtol": tolerance}
    found = minimize(evaluate, start.ravel(), jac=True, method="BFGS", callback=report, options=options)
    return found.x.reshape(start.shape), float(found.fun) * unit, {"steps": step, "converged": bool(found.success)}
