"""The app whose jobs are in `cli/tests/fixtures/releases`, which `testing/releases/write_fixtures.py` writes.

Never change a value or a task's signature, because the fixtures hold them.
"""

from typing import Any

import numpy
import pandas
import polars
import pyarrow

from arqonbus import App, Call

ARRAYS = [
    numpy.arange(6, dtype="float32").reshape(2, 3),
    numpy.array([1.5, numpy.nan, -numpy.inf]),
    numpy.asfortranarray(numpy.arange(6, dtype="int16").reshape(3, 2)),
]
STRUCTURED_ARRAY = numpy.array([(1, 0.5), (2, 2.5)], dtype=[("id", "u1"), ("volts", "f8")])
FRAMES = [
    pandas.DataFrame(
        {"volts": [1.5, numpy.nan], "name": ["a", "größer"], "at": pandas.to_datetime(["2026-12-01", "2026-12-02"])},
        index=pandas.Index([10, 20], name="id"),
    ),
    pandas.DataFrame({"count": [1, 2]}, index=pandas.MultiIndex.from_tuples([("a", 1), ("b", 2)], names=["x", "y"])),
]
SERIES = pandas.Series([1, 2], index=["a", "b"], name="count")
POLARS = polars.DataFrame({"id": [1, 2], "name": ["a", None]})
ARROW = pyarrow.table({"id": [1, 2], "volts": [0.5, None]})


def create_app(version: str, received: list[dict[str, Any]], **connection: Any) -> App:
    """`store` appends its arguments to `received`."""
    app = App("lab", version=version, replay_safe=True, **connection)

    @app.task
    def total(samples: numpy.ndarray) -> float:
        return float(samples.sum())

    @app.task
    def scale(samples: numpy.ndarray, factor: int) -> Call[float]:
        return total.call(samples * factor)

    @app.task
    def store(
        arrays: list[numpy.ndarray],
        frames: list[pandas.DataFrame],
        series: pandas.Series,
        polars_table: polars.DataFrame,
        arrow_table: pyarrow.Table,
    ) -> None:
        received.append(
            {"arrays": arrays, "frames": frames, "series": series, "polars": polars_table, "arrow": arrow_table}
        )

    return app
