"""The Python values and the evaluation set that a release has stored. `cli/tests/cli/releases.rs` checks its other data."""

import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy
import pandas
import pytest

from arqonbus import LocalBus
from arqonbus.testing import evaluate

from . import stored_values as values

FIXTURES = Path(__file__).parents[4] / "cli/tests/fixtures/releases"


@pytest.fixture(scope="module", params=["0.6.0"])
def fixture(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("fixture")
    with tarfile.open(FIXTURES / f"{request.param}.tar.xz") as tar:
        tar.extractall(folder, filter="data")
    return folder


@pytest.fixture(scope="module")
def restored(fixture: Path) -> Iterator[LocalBus]:
    with LocalBus(options=["--restore-from", fixture / "backup", "--archive", fixture / "new-archive"]) as local:
        yield local


@pytest.mark.full
def test_open_jobs_get_their_arrays_and_tables(restored: LocalBus) -> None:
    received: list[dict[str, Any]] = []
    app = values.create_app("2", received, url=restored.url, token=restored.token)
    with app.bus:
        # Such a worker gets live jobs only if its version is promoted.
        app.start(replays="only")
        try:
            restored.run("consume", "store.results", "--from=earliest", "--limit=1", timeout=120)
            totals = restored.run("consume", "total.results", "--from=earliest", "--limit=4", timeout=120)
        finally:
            app.stop()

    # The last job was open, and the others do not run again.
    assert [float(it) for it in totals.split()] == [15, 30, 45, 60]
    [arguments] = received
    for array, expected in zip(arguments["arrays"], values.ARRAYS, strict=True):
        numpy.testing.assert_array_equal(array, expected, strict=True)
    for frame, expected_frame in zip(arguments["frames"], values.FRAMES, strict=True):
        pandas.testing.assert_frame_equal(frame, expected_frame, check_exact=True)
    pandas.testing.assert_series_equal(arguments["series"], values.SERIES)
    assert arguments["polars"].equals(values.POLARS)
    assert arguments["arrow"].equals(values.ARROW)


def test_events_keep_their_arrays(restored: LocalBus) -> None:
    with restored.connect() as bus:
        events = bus.consume("arrays", stop_at_end=True)
        for event, expected in zip(events, [*values.ARRAYS, values.STRUCTURED_ARRAY], strict=True):
            numpy.testing.assert_array_equal(event.array(), expected, strict=True)


@pytest.mark.full
def test_the_evaluation_set_passes(fixture: Path) -> None:
    result = evaluate(fixture / "evaluation-set", values.create_app("3", []), replays="only")
    result.assert_passed()
    assert result.summary["counts"]["equal"] == 3
