"""The genesis worker, run through its users' Python program, through the HTTP shim, and from its notebook."""

import base64
import importlib
import io
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import nbformat
import numpy as np
import pytest
from flask import Flask, request
from nbclient import NotebookClient
from PIL import Image
from werkzeug.serving import make_server

from arqonbus import BusClient, JobFailed
from arqonbus.testing import LocalBus

GENESIS = Path(__file__).parents[4] / "staging" / "genesis-engine"
PROGRAM = Path(__file__).with_name("genesis_operator_shim.py")
SCHEMA = "arqonbus.genesis.job.v1"


class Worker:
    """The Flask service, with responses that a test can hold back."""

    def __init__(self, app: Flask) -> None:
        self._free = 0
        self._held = 0
        self._changed = threading.Condition()
        self.callers: set[str] = set()
        app.before_request_funcs.setdefault(None, []).append(self._asked)
        self._server = make_server("127.0.0.1", 0, app, threaded=True)
        self.url = f"http://127.0.0.1:{self._server.server_port}/distill"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def answer(self, count: int) -> None:
        """Allows `count` more responses. Other requests wait."""
        with self._changed:
            self._free += count
            self._changed.notify_all()

    def wait_until_held(self, count: int) -> None:
        """Waits until `count` requests are held."""
        with self._changed:
            assert self._changed.wait_for(lambda: self._held == count, 60)

    def _asked(self) -> None:
        if request.method != "POST":
            return
        with self._changed:
            self.callers.add("shim" if "X-Arqon-Job-Offset" in request.headers else "program")
            self._held += 1
            self._changed.notify_all()
            assert self._changed.wait_for(lambda: self._free > 0, 60)
            self._held -= 1
            self._free -= 1

    def close(self) -> None:
        self._server.shutdown()


@pytest.fixture
def worker(monkeypatch: pytest.MonkeyPatch) -> Iterator[Worker]:
    monkeypatch.syspath_prepend(GENESIS / "webserver")
    app: Flask = importlib.import_module("app").app
    worker = Worker(app)
    yield worker
    worker.close()
    app.before_request_funcs.clear()


@contextmanager
def running(command: list[str], environment: dict[str, str]) -> Iterator[None]:
    """Runs a program, then sends SIGTERM and expects a clean exit."""
    process = subprocess.Popen(command, env=os.environ | environment)
    try:
        yield
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 0
    finally:
        process.kill()


def program(node: LocalBus, worker: Worker, _: Path) -> AbstractContextManager[None]:
    """The operator that users wrote before the SDK existed."""
    environment = {"ARQONBUS_URL": node.url, "ARQONBUS_TOKEN": node.token, "GENESIS_DISTILL_URL": worker.url}
    return running([sys.executable, str(PROGRAM)], environment)


def shim(node: LocalBus, worker: Worker, folder: Path) -> AbstractContextManager[None]:
    config = folder / "http-shim.toml"
    config.write_text(
        f"""servers = ["{node.url}"]
operator_id = "genesis-distiller"
operator_type = "genesis"
version = "1"
jobs_topic = "genesis.jobs"
url = "{worker.url}"
"""
    )
    return running([node.program, "operator", "http", "--config", str(config)], {"ARQON_TOKEN": node.token})


def job_of(number: int) -> dict[str, object]:
    """A job with a checkerboard that is unique to `number`."""
    y, x = np.mgrid[:24, :24]
    light = np.where((x // 7 + y // 7) % 2 == 0, 200, number)
    file = io.BytesIO()
    Image.fromarray(np.repeat(light.astype(np.uint8)[..., None], 3, axis=2)).save(file, "PNG")
    picture = {"imageData": base64.b64encode(file.getvalue()).decode(), "width": 24, "height": 24}
    return {"job_id": f"job-{number}", "assetType": "NoisyCheckerboard", **picture}


@pytest.fixture
def bus(node: LocalBus) -> Iterator[BusClient]:
    with node.connect() as client:
        client.create_topic("genesis.jobs")
        yield client


def test_program_and_shim_give_equal_results(bus: BusClient, node: LocalBus, worker: Worker, tmp_path: Path) -> None:
    worker.answer(100)
    payloads = [job_of(number) for number in range(5)]
    results = []
    for start in (program, shim):
        with start(node, worker, tmp_path):
            jobs = [bus.submit("genesis.jobs", payload, schema=SCHEMA) for payload in payloads]
            results.append([job.result(timeout=60).payload for job in jobs])
            with pytest.raises(JobFailed, match="400"):
                bus.submit("genesis.jobs", {**job_of(5), "width": 25}, schema=SCHEMA).result(timeout=60)
    assert results[0] == results[1]


@pytest.mark.full
def test_jobs_survive_an_outage_with_one_result_each(
    bus: BusClient, node: LocalBus, worker: Worker, tmp_path: Path
) -> None:
    jobs = {f"outage-{number}": {**job_of(number), "job_id": f"outage-{number}"} for number in range(100)}
    submitted = [bus.submit("genesis.jobs", job, schema=SCHEMA) for job in jobs.values()]
    with program(node, worker, tmp_path), shim(node, worker, tmp_path):
        worker.answer(20)
        # Both operators are now full and send no lease requests, so no response with jobs can be lost and wait for its
        # leases to expire.
        worker.wait_until_held(8)
        assert worker.callers == {"program", "shim"}
        node.kill()
        worker.answer(100)
        node.start()
        for job in submitted:
            job.result(timeout=60)
    results = [event.json() for event in bus.consume("genesis.results", stop_at_end=True)]
    colors = {result["job_id"]: result["seed"]["color_b"] for result in results if result["job_id"] in jobs}
    assert colors == {f"outage-{number}": [number] * 3 for number in range(100)}
    assert sum(result["job_id"] in jobs for result in results) == 100


@pytest.mark.full
def test_the_notebook_runs_from_its_first_cell_to_its_last(node: LocalBus, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ARQONBUS_URL", node.url)
    monkeypatch.setenv("ARQONBUS_TOKEN", node.token)
    # More threads than cores would only wait for each other.
    monkeypatch.setenv("OPENBLAS_NUM_THREADS", "1")
    notebook = nbformat.read(GENESIS / "distill.ipynb", as_version=4)  # type: ignore[no-untyped-call]
    NotebookClient(notebook, timeout=120, resources={"metadata": {"path": str(GENESIS)}}).execute()
    engine = [cell.source for cell in notebook.cells if "engine" in cell.metadata.get("tags", [])]
    assert "\n\n\n".join(engine) + "\n" == (GENESIS / "webserver" / "engine.py").read_text(), (
        "engine.py differs from the notebook"
    )
