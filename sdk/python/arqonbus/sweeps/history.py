"""The jobs of a queue with their results, as Arrow record batches."""

from __future__ import annotations

import importlib
import json
import math
import os
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

from .. import _core
from ..client.listing import time_ms
from ..errors import BusError
from ..runtime.connection import Connection
from ..values import arrays, codec
from .base import check_queue

CONVERTED_SIZE_MAX = 32 << 20
"""A batch ends once its large or binary payloads have this many characters."""
EMPTY_COUNT_MAX = 1 << 20
"""Limits the lists that an array without elements becomes."""
STEP_JOB_COUNT = 1_024
"""The rows whose recorded steps are read at a time."""
PAYLOADS = ("input", "result", "final_result")
FINAL_COLUMNS = {"outcome": "final_outcome", "result": "final_result", "error": "final_error"}
"""Columns of a job, each with the same column of its last step."""


class History:
    """One row per job. Iterating yields `pyarrow.RecordBatch`es; DuckDB, Polars and pyarrow read it directly.

    Each use reads the queue again. Rows come by partition, and roughly in the order of their offsets.
    """

    def __init__(
        self,
        connection: Connection,
        topic: str,
        since_ms: int,
        until_ms: int | None,
        pipeline: bool | None,
        steps: bool,
    ) -> None:
        """Use `BusClient.history`."""
        try:
            self._arrow = arrow = importlib.import_module("pyarrow")
        except ImportError:
            raise ImportError("history needs pyarrow: pip install pyarrow") from None
        self._connection, self._times = connection, (since_ms, until_ms)
        self._follows, self._has_both = pipeline is not False, bool(pipeline)
        self._queue = check_queue(connection.core.describe_topic(topic).wait())
        text, integer = arrow.large_string(), arrow.int64()
        step = {"name": text, "state": text, "attempt": integer, "started": arrow.timestamp("ms", "UTC")}
        step |= {"run_seconds": arrow.float64(), "arguments": text, "value": text, "error": text}
        self.schema = arrow.schema(
            {
                "partition": integer,
                "offset": integer,
                "job_id": text,
                "submitted": arrow.timestamp("ms", "UTC"),
                "input": text,
                "result": text,
                "outcome": text,
                "error": text,
                "version": text,
                "attempts": integer,
                "wait_seconds": arrow.float64(),
                "run_seconds": arrow.float64(),
                "sweep": text,
                "parent": text,
                "handed_to": text,
                "retry_of": integer,
            }
            | dict.fromkeys(FINAL_COLUMNS.values() if self._has_both else (), text)
            | ({"last_step": text} if self._follows else {})
            | ({"steps": arrow.large_list(arrow.struct(step))} if steps else {})
        )

    def __iter__(self) -> Iterator[Any]:
        for partition in range(self._queue.partition_count):
            reader = _core.History.open(self._connection.core, self._queue.name, partition, *self._times).wait()
            while (columns := reader.next(self._follows).wait()) is not None:
                yield from self._batches(partition, columns)

    def _batches(self, partition: int, columns: dict[str, list[Any]]) -> Iterator[Any]:
        """Converts the payloads that are not JSON yet, and splits the rows where those are large."""
        payloads = [columns[name] for name in PAYLOADS]
        steps = None
        if "steps" in self.schema.names:
            steps, columns["steps"] = self._steps_of(partition, list(columns["offset"])), []
        while columns["offset"]:
            count = size = 0
            while count < len(payloads[0]) and size < CONVERTED_SIZE_MAX:
                for column in payloads:
                    if type(column[count]) is _core.Event:
                        column[count] = self._text_of(column[count])
                        size += len(column[count])
                if steps:
                    columns["steps"].append(calls := next(steps))
                    size += sum(len(call["arguments"] or "") + len(call["value"] or "") for call in calls)
                has_handed_over = columns["final_outcome"][count] is not None
                if self._has_both and not has_handed_over:
                    for own, final in FINAL_COLUMNS.items():
                        columns[final][count] = columns[own][count]
                elif has_handed_over and not self._has_both:
                    for own, final in FINAL_COLUMNS.items():
                        columns[own][count] = columns[final][count]
                count += 1
            yield self._arrow.RecordBatch.from_pydict(
                {name: columns[name][:count] for name in self.schema.names}, self.schema
            )
            for cells in columns.values():
                del cells[:count]

    def _steps_of(self, partition: int, offsets: list[int]) -> Iterator[list[dict[str, Any]]]:
        """The cell of each job's recorded steps."""
        for first in range(0, len(offsets), STEP_JOB_COUNT):
            jobs = offsets[first : first + STEP_JOB_COUNT]
            found = _core.History.steps(self._connection.core, self._queue.name, partition, jobs).wait()
            for job in jobs:
                calls = found.pop(job)["calls"] if job in found else []
                for call in calls:
                    value = call["value"] if call["error"] is None else None
                    call["started"] = call["time_ms"]
                    for name, event in ("arguments", call["arguments"]), ("value", value):
                        call[name] = None if event is None else self._text_of(event)
                yield calls

    def _text_of(self, event: _core.Event) -> str:
        """A payload as JSON. Any client may have written it, so no value may fail the other rows."""
        try:
            event = _core.resolve_payload(self._connection.core, event).wait()
        except BusError as problem:
            if problem.retryable or problem.code in ("CLOSED", "AUTHENTICATION_FAILED"):
                raise
            return json.dumps({"$unreadable": str(problem)})
        try:
            if (text := _core.History.json_text(event.payload, event.headers)) is not None:
                return text
            value = codec.value_of(event)
            return codec.dumps(_by_field(value) if arrays.is_array(value) else value, form="exact").decode()
        except Exception:  # noqa: BLE001 - numpy, pandas and pyarrow each have their own errors
            return codec.dumps(event.payload).decode()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._arrow.RecordBatchReader.from_batches(self.schema, self).__arrow_c_stream__(requested_schema)

    def to_pandas(self) -> Any:
        """Returns all rows as a DataFrame, with inputs and results as Python values instead of JSON text."""
        table = self._arrow.Table.from_batches(self, self.schema)
        frame, pandas = table.to_pandas(), importlib.import_module("pandas")
        numpy = importlib.import_module("numpy")
        for name in set(PAYLOADS) & set(self.schema.names):
            # From a list, numpy would try to combine cells that are arrays.
            cells = numpy.fromiter(map(_value_of, table[name].to_pylist()), object)
            frame[name] = pandas.Series(cells, dtype=object)
        if "steps" in self.schema.names:
            for calls in (steps := table["steps"].to_pylist()):
                for call in calls:
                    call.update(arguments=_value_of(call["arguments"]), value=_value_of(call["value"]))
            frame["steps"] = pandas.Series(steps, dtype=object)
        return frame.sort_values(["partition", "offset"], ignore_index=True)

    def to_parquet(self, file: str | os.PathLike[str]) -> None:
        """Writes all rows to a file that only its owner can read. It is replaced only when that is complete."""
        partial = Path(f"{os.fspath(file)}.{uuid4().hex[:8]}.partial")
        partial.touch(0o600, exist_ok=False)
        try:
            with importlib.import_module("pyarrow.parquet").ParquetWriter(partial, self.schema) as writer:
                for batch in self:
                    writer.write_batch(batch)
            partial.replace(file)
        finally:
            partial.unlink(missing_ok=True)


def _by_field(array: Any) -> Any:
    """A structured array as a dict with one plain array per field."""
    if array.nbytes == 0 and math.prod(filter(None, array.shape)) > EMPTY_COUNT_MAX:
        raise ValueError("an empty array with this shape has too many lists")
    return {name: _by_field(array[name]) for name in array.dtype.names} if array.dtype.names else array


def _value_of(text: str | None) -> Any:
    """JSON that Python cannot parse, such as an integer of 5,000 digits, stays text."""
    try:
        return None if text is None else codec.loads(text.encode())
    except Exception:  # noqa: BLE001 - as in `_text_of`
        return text


class HistoryMixin:
    """The `history` method of both clients. It blocks, so with asyncio use it in a thread."""

    _connection: Connection

    def history(
        self,
        topic: str,
        *,
        since: datetime | timedelta | None = None,
        until: datetime | timedelta | None = None,
        pipeline: bool | None = None,
        steps: bool = False,
    ) -> History:
        """Returns the retained and archived jobs of a queue with their results. See `History`. Requires pyarrow.

        `since` and `until` select by submission time; a `timedelta` means that long ago. A job that has handed over
        has the outcome, result and error of its last step. With `pipeline=False` it has its own, and with `True` both.
        `steps` adds a column with the list of each job's recorded steps.
        """
        return History(self._connection, topic, time_ms("since", since) or 0, time_ms("until", until), pipeline, steps)
