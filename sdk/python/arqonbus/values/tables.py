"""DataFrames as rows of jobs or results, and as JSON values."""

from __future__ import annotations

import importlib
import math
import sys
from datetime import time, timezone
from typing import Any, Protocol

from ..errors import Invalid
from .arrays import class_of
from .packing import Elements


class Table(Protocol):
    """A DataFrame of pandas or Polars, or an Arrow table."""

    @property
    def columns(self) -> Any: ...


def is_pandas(value: object) -> bool:
    return isinstance(value, (class_of("pandas", "Series"), class_of("pandas", "DataFrame")))


def is_table(value: object) -> bool:
    return is_pandas(value) or isinstance(value, (class_of("polars", "DataFrame"), class_of("pyarrow", "Table")))


def is_equal(table: Any, other: Any) -> bool:
    if type(table) is not type(other):
        return False
    if not is_pandas(table):
        # Arrow keeps the cells, but does not count NaN as equal.
        return bool(table.schema == other.schema)
    names = [([axis.names for axis in it.axes], it.attrs) for it in (table, other)]
    return table.equals(other) and names[0] == names[1]


def is_reordered(table: Any) -> bool:
    """Whether the index of a pandas object shows that its rows were sorted or shuffled."""
    return is_pandas(table) and set(table.index) == set(range(len(table))) and not table.index.is_monotonic_increasing


def frame_of(rows: list[dict[str, Any]], index: Any = None) -> Any:
    """A pandas DataFrame. Where a blank makes floats of a column, large integers are kept as objects instead."""
    pandas = importlib.import_module("pandas")
    frame = pandas.DataFrame(rows, index=index)
    for name in frame.select_dtypes("float"):
        cells = [row.get(name) for row in rows]
        if any(isinstance(cell, int) and abs(cell) > 2**53 for cell in cells):
            frame[name] = pandas.array(cells, dtype=object)
    return frame


def is_missing(value: object) -> bool:
    """Whether the value is `pandas.NA` or `pandas.NaT`."""
    pandas = sys.modules.get("pandas")
    return hasattr(pandas, "NaT") and pandas is not None and (value is pandas.NA or value is pandas.NaT)


def is_blank(cell: object) -> bool:
    return cell is None or (isinstance(cell, float) and math.isnan(cell)) or is_missing(cell)


def rows_of(table: Any, *, keeps_nan: bool = False) -> list[dict[str, Any]] | None:
    """The rows of a `Table`, with `None` for blank cells. `None` for any other value.

    pandas also marks a blank with NaN. With `keeps_nan`, that stays NaN in a column of floats.
    """
    if isinstance(table, class_of("polars", "DataFrame")):
        return list(table.to_dicts())
    if isinstance(table, (class_of("pyarrow", "Table"), class_of("pyarrow", "RecordBatch"))):
        return list(table.to_pylist())
    if not isinstance(table, class_of("pandas", "DataFrame")):
        return None
    if repeated := list(table.columns[table.columns.duplicated()]):
        raise Invalid(f"the DataFrame has two columns named {repeated[0]!r}", "INVALID", field=str(repeated[0]))
    kept = {name for name, dtype in table.dtypes.items() if keeps_nan and dtype.kind == "f"}
    return [
        {name: None if name not in kept and is_blank(cell) else cell for name, cell in row.items()}
        for row in table.to_dict("records")
    ]


def plain_series(series: Any) -> list[Any] | dict[str, Any] | None:
    """A Series as a list if it has no labels, or as a dict if they are distinct texts."""
    if not isinstance(series, class_of("pandas", "Series")):
        return None
    labels = series.index.tolist()
    if labels == list(range(len(labels))):
        return list(series.tolist())
    is_dict = series.index.is_unique and all(isinstance(label, str) for label in labels)
    return dict(zip(labels, series.tolist())) if is_dict else None


def _cells(values: Any) -> Any:
    """The data of a column or an index."""
    is_numpy = isinstance(values.dtype, class_of("numpy", "dtype"))
    if is_numpy and values.dtype.kind in "biuf":
        return Elements(values.to_numpy())
    if (is_numpy and values.dtype.kind == "M") or isinstance(values.dtype, class_of("pandas", "DatetimeTZDtype")):
        return _iso_texts(values.array)
    return values.tolist()


def _iso_texts(times: Any) -> Any:
    """The `isoformat` of each time, or `None`, without creating a `Timestamp` for each."""
    numpy = importlib.import_module("numpy")
    local = times.tz_localize(None).to_numpy()
    texts = numpy.datetime_as_string(local, "s").astype(object)
    for coarser, unit in ("s", "us"), ("us", "ns"):
        is_finer = local != local.astype(f"M8[{coarser}]")
        texts[is_finer] = numpy.datetime_as_string(local[is_finer], unit)
    if times.tz is not None:
        offsets = (local - times.tz_convert(None).to_numpy()).astype("m8[s]")
        for offset in numpy.unique(offsets[~times.isna()]):
            texts[offsets == offset] += time(tzinfo=timezone(offset.item())).isoformat().removeprefix("00:00:00")
    texts[times.isna()] = None
    return texts.tolist()


def as_columns(table: Any) -> dict[str, Any]:
    """A Series or DataFrame as its index and columns, each with a name, dtype and data."""

    def column(values: Any) -> dict[str, Any]:
        return {"name": values.name, "dtype": str(values.dtype), "data": _cells(values)}

    if not is_pandas(table):
        raise TypeError
    if table.ndim == 1:
        return {"$series": column(table), "index": column(table.index)}
    return {"$dataframe": [column(table.iloc[:, at]) for at in range(table.shape[1])], "index": column(table.index)}


def as_arrow(table: Any) -> dict[str, Any]:
    """A table as an Arrow IPC stream, which keeps more types but is opaque to expressions and comparisons."""
    arrow, members = importlib.import_module("pyarrow"), {"$arrow": type(table).__module__.partition(".")[0]}
    if isinstance(table, class_of("pandas", "Series")):
        members["name"], table = table.name, table.to_frame("values")
    table, sink = arrow.Table.from_pandas(table) if is_pandas(table) else arrow.table(table), arrow.BufferOutputStream()
    with arrow.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return members | {"data": sink.getvalue().to_pybytes()}


def _from_arrow(members: dict[str, Any]) -> Any:
    arrow = importlib.import_module("pyarrow")
    table = arrow.ipc.open_stream(arrow.py_buffer(members["data"])).read_all()
    table.validate(full=True)
    if members["$arrow"] == "pandas":
        return table.to_pandas()["values"].rename(members["name"]) if "name" in members else table.to_pandas()
    return importlib.import_module("polars").DataFrame(table) if members["$arrow"] == "polars" else table


def untagged(members: dict[str, Any]) -> Any:
    if "$arrow" in members:
        return _from_arrow(members)
    pandas = importlib.import_module("pandas")
    index = pandas.Index(**members["index"])
    if "$series" in members:
        return pandas.Series(index=index, **members["$series"])
    columns = {column["name"]: pandas.Series(index=index, **column) for column in members["$dataframe"]}
    return pandas.DataFrame(columns, index=index)
