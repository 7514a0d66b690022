"""Scores the results of a replay. See docs/guides/replay-scores.md."""

from __future__ import annotations

import dataclasses
import json
import math
import os
import queue
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Any, SupportsFloat, TypedDict

from ..errors import Invalid
from ..values.event import Seconds, seconds

SHOWN_GROUP_COUNT = 10


@dataclasses.dataclass(frozen=True)
class Sample:
    """One result to score. JSON is decoded, an array or Series is a list, and a DataFrame is a dict of columns."""

    id: str
    input: Any
    result: Any
    artifacts: list[Any]
    expected: Any
    """The job's row in the file of expected values, as a dict. `None` without a file."""
    calls: dict[str, list[Any]] = dataclasses.field(default_factory=dict)
    """By target, the arguments of the job's calls."""


class _Values(list[Any]):
    """The values of an array or Series. A text key, such as `"shape"`, reads a field of its JSON encoding."""

    encoding: dict[str, Any]

    def __getitem__(self, key: Any) -> Any:
        return self.encoding[key] if isinstance(key, str) else super().__getitem__(key)

    def __contains__(self, key: object) -> bool:
        return (isinstance(key, str) and key in self.encoding) or super().__contains__(key)

    def get(self, key: str, default: Any = None) -> Any:
        return self.encoding.get(key, default)


class _Columns(dict[Any, Any]):
    """The columns of a DataFrame. Any other key reads a field of its JSON encoding."""

    encoding: dict[str, Any]

    def __missing__(self, key: Any) -> Any:
        return self.encoding[key]

    def __contains__(self, key: object) -> bool:
        return super().__contains__(key) or key in self.encoding

    def get(self, key: Any, default: Any = None) -> Any:
        return super().get(key, self.encoding.get(key, default))


def _untagged(members: dict[str, Any]) -> Any:
    value: _Values | _Columns
    match members:
        case {"$array": _, "data": list(data)} | {"$series": {"data": list(data)}}:
            value = _Values(data)
        case {"$dataframe": list(columns)}:
            value = _Columns((column["name"], column["data"]) for column in columns)
        case _:
            return members
    value.encoding = members
    return value


class ScoreOptions(TypedDict, total=False):
    """How results are scored."""

    score: str | Callable[[Sample], SupportsFloat]
    """A CEL expression, or a function that returns a number or a bool. The function runs in another thread."""
    expected: str | os.PathLike[str]
    """A CSV or JSON Lines file of expected values, with the column `job_id` or `id`."""
    score_by: str
    """Breaks the score down by this field of the input, or by `expected.COLUMN`."""
    not_worse_by: float
    """Accepts changed results if the confidence interval shows that the mean score is not worse by more than this."""
    lower_is_better: bool
    """The score is an error or a cost."""
    score_timeout: Seconds
    """The time limit for each call of the function. Default: 60 seconds."""


def _settings(options: ScoreOptions) -> dict[str, Any] | None:
    score, margin, expected = options.get("score"), options.get("not_worse_by"), options.get("expected")
    if score is None:
        if given := [name for name in ScoreOptions.__optional_keys__ if options.get(name) is not None]:
            raise Invalid(f"{min(given)} needs a score", "INVALID", field="score")
        return None
    for field, is_valid, wanted in (
        ("score", isinstance(score, str) or callable(score), "a CEL expression or a function"),
        ("expected", isinstance(expected, str | os.PathLike | None), "the path of a CSV or JSON Lines file"),
        ("not_worse_by", margin is None or (hasattr(margin, "__float__") and 0 <= margin < math.inf), "0 or more"),
    ):
        if not is_valid:
            raise Invalid(f"{field} is {options.get(field)!r:.80}, it must be {wanted}", "INVALID", field=field)
    return {
        "scorer": score if isinstance(score, str) else f"function: {getattr(score, '__name__', type(score).__name__)}",
        "is_function": callable(score),
        "expected": None if expected is None else os.path.abspath(expected),
        "by": options.get("score_by"),
        "not_worse_by": None if margin is None else float(margin),
        "lower_is_better": bool(options.get("lower_is_better")),
    }


def _scorer(options: ScoreOptions) -> Callable[[str], float | str | None] | None:
    """Wraps the user's function so that it returns a score, an error text, or `None` on a timeout."""
    function, timeout = options.get("score"), seconds(options.get("score_timeout", 60))
    if not callable(function):
        return None

    def attempt(sample: str) -> float | str:
        try:
            value = function(Sample(**json.loads(sample, object_hook=_untagged)))
            return float(value) if hasattr(value, "__float__") else f"the function returned {value!r}, not a number"
        except BaseException as error:  # noqa: BLE001 - any failure leaves the job unjudged
            return repr(error)

    def score(sample: str) -> float | str | None:
        answer: queue.SimpleQueue[float | str] = queue.SimpleQueue()
        # A call that hangs cannot be stopped, and must not keep the process alive.
        threading.Thread(target=lambda: answer.put(attempt(sample)), name="arqonbus-score", daemon=True).start()
        try:
            return answer.get(timeout=timeout)
        except queue.Empty:
            return None

    return score


def _sections(score: Mapping[str, Any], text: Callable[[object], str]) -> Iterator[tuple[str, list[list[str]]]]:
    """Yields the score's paragraphs of a `Diff`, each with its table."""
    counts = ", ".join(f"{score[name]} {name}" for name in ("better", "worse", "unjudged", "unlabelled") if score[name])
    groups = (
        [{"value": "all jobs", **score["overall"]}, *score["groups"][:SHOWN_GROUP_COUNT]] if score["overall"] else []
    )
    table = [[text(score["by"]), "jobs", "old mean", "new mean", "difference", "95% interval"]]
    for group in groups:
        cells = [text(group[name]) for name in ("value", "jobs", "old_mean", "new_mean")]
        table.append([*cells, f"{group['difference']:+.3g}", f"{group['low']:+.3g} to {group['high']:+.3g}"])
    yield f"Score {score['scorer']}: {counts or 'no job better or worse'}", table if groups else []
    for error in score["errors"][:1]:
        yield f"Unjudged {error}", []
    if score["worst"]:
        names = ["id", "old_score", "new_score", "old", "new", "input"]
        losses = [loss | {"id": loss["id"] or "{partition}/{offset}".format(**loss["job"])} for loss in score["worst"]]
        yield "Worst losses", [names, *([text(loss[name]) for name in names] for loss in losses)]
