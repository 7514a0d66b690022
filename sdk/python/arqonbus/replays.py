"""Replays past jobs on a new version of a worker, and compares the results. See docs/guides/python-replays.md."""

from __future__ import annotations

import heapq
import importlib
import json
import math
import os
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import KW_ONLY, asdict, dataclass
from datetime import datetime, timedelta
from html import escape
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Unpack

from .admin import scores
from .admin.operations import Admin
from .admin.replay_driver import Tick, drive
from .client.progress import Progress, ProgressLine
from .errors import AccessDenied, BusError, Invalid, TimedOut
from .runtime.connection import logger
from .values.event import Seconds, millis, seconds

if TYPE_CHECKING:
    from .bus.sync import BusClient

SHOWN_ROW_COUNT = 10
BAR_WIDTH = 30
# The order of `arqon replay diff`, worst first.
_KINDS = ("newly_failing", "only_new_failing", "changed", "missing", "newly_fixed", "both_failed", "only_new", "equal")
_MEASURES = ("structure", "cosine_distance", "bit_error_rate", "absolute", "content", None)


class CompareOptions(scores.ScoreOptions, total=False):
    """How results are compared. By default, every difference counts. Paths are as in docs/guides/replay-compare.md."""

    cosine: float | Mapping[str, float]
    """Vectors are equal from this cosine similarity. A number applies to the whole result, a dict to its paths."""
    absolute: float | Mapping[str, float]
    """Numbers may differ by this much. A number applies to every path."""
    relative: float | Mapping[str, float]
    """Numbers may differ by this fraction of the larger one. A number applies to every path."""
    ignore: str | Sequence[str]
    """Paths to skip."""
    rules: str | os.PathLike[str]
    """The path of a rules file, instead of the options above."""
    group: str
    """The worker group of the old results. Default: that of the replayed operator."""


@dataclass(frozen=True)
class Canary:
    """A share of live jobs, and the limits beyond which the cluster rolls it back. See docs/guides/canary.md."""

    share: float
    """The fraction of the jobs, above 0 and at most 1."""
    _: KW_ONLY
    max_extra_failures: float | None = None
    """How much the fraction of failures may exceed the old version's."""
    max_latency_ratio: float | None = None
    """How many times slower than the old version it may be."""
    min_jobs: int | None = None
    """The number of jobs from which these limits apply."""
    grace: Seconds | None = None
    """How long it may be without workers."""
    retry: bool = False
    """Starts a version again that was rolled back."""
    score: str | None = None
    """A CEL expression that scores each final `result` from 0 to 1, such as `size(result.hits) > 0`."""
    score_queue: str | None = None
    """The queue whose jobs are scored, if the canary has several."""
    not_worse_by: float | None = None
    """How much worse than the old version's its mean score may be."""
    lower_is_better: bool = False
    """Whether the score is an error or a cost."""

    def _arguments(self) -> dict[str, Any]:
        if isinstance(self.share, bool | str) or not 0 < self.share <= 1:
            message = f"canary is {self.share!r}, it must be a fraction above 0 and at most 1, such as 0.05"
            raise Invalid(message, "INVALID", field="canary")
        limits = asdict(self) | {"grace": None if self.grace is None else seconds(self.grace)}
        texts = {field: limits.pop(field) for field in ("score", "score_queue")}
        if not isinstance(self.score, str) and (self.score is not None or self.score_queue or self.lower_is_better):
            raise Invalid(f"score is {self.score!r}, it must be a CEL expression", "INVALID", field="score")
        for field, limit in limits.items():
            if limit is not None and (isinstance(limit, str) or not 0 <= limit < math.inf):
                raise Invalid(f"{field} is {limit!r}, it must be a number from 0", "INVALID", field=field)
        return limits | texts | {"grace_ms": None if self.grace is None else math.ceil(1_000 * seconds(self.grace))}


class Replays:
    """Manages the replays of a client's tenant.

    A replay is identified by its name. `control` is the address of the nodes' control plane, if it is not their port
    plus 5 or if the client is connected to a Shield.
    """

    def __init__(self, bus: BusClient, *, control: str | None = None) -> None:
        self._admin = Admin(bus._connection, control)

    def start(
        self,
        topic: str,
        operator: str,
        *,
        name: str | None = None,
        start: datetime | timedelta | int | None = None,
        end: datetime | timedelta | int | None = None,
        filter: str | None = None,
        sample: float | None = None,
        limit: int | None = None,
        rate: int | Literal["original", "max"] = "max",
        baseline: bool | str = False,
        allow_effects: bool = False,
    ) -> str:
        """Starts to replay the jobs of `topic` on `operator` (`TYPE@VERSION`), and returns the replay's name.

        `start` and `end` are a time, a duration ago or an offset. `filter` is a CEL expression, `sample` a fraction of
        the jobs, `limit` a number of jobs, and `rate` is in jobs per second. `baseline` also reruns the old version
        (`True`, or that version) to measure its noise. `allow_effects` allows external side effects.
        """
        replay = self._admin.run(
            "start_replay",
            topic=topic,
            operator=operator,
            **_jobs(name, start, end, filter, sample, limit, rate),
            baseline=bool(baseline) if isinstance(baseline, bool | None) else str(baseline),
            allow_effects=bool(allow_effects),
        )
        return str(replay["name"])

    def start_pipeline(
        self,
        source: str | None = None,
        *,
        app: str | None = None,
        circuit: str | None = None,
        operators: str | Sequence[str] = (),
        recorded: str | Sequence[str] = (),
        baseline: bool = False,
        group: str | None = None,
        seed: int = 0,
        name: str | None = None,
        start: datetime | timedelta | int | None = None,
        end: datetime | timedelta | int | None = None,
        filter: str | None = None,
        sample: float | None = None,
        limit: int | None = None,
        rate: int | Literal["max"] = "max",
    ) -> str:
        """Creates a replay that follows the jobs of the topic `source` to their final results, and returns its name.

        Call `wait` to run it. It follows handovers, joins and the edges of `circuit`. Steps run on the version
        of `app` (`APP@VERSION`) or of `operators` (`[QUEUE=]NAME@VERSION`), and otherwise on their recorded versions.
        The steps in `recorded` are not run. `group` chooses among several groups' results, and `seed` the sample.
        The other arguments are as for `start`.
        """
        if not source and not circuit:
            raise Invalid("a pipeline replay needs a source or a circuit", "INVALID", field="source")
        if app is not None and not (isinstance(app, str) and all(app.partition("@"))):
            raise Invalid(f"app is {app!r}, it must be APP@VERSION, such as search@2", "INVALID", field="app")
        if isinstance(baseline, str):
            raise Invalid(f"baseline is {baseline!r}, it must be True or False", "INVALID", field="baseline")
        jobs = _jobs(name, start, end, filter, sample, limit, rate)
        jobs |= {"topic": source or "", "operator": "", "baseline": bool(baseline), "allow_effects": False}
        steps = {
            "app": app and app.split("@", 1),
            "circuit": circuit,
            "operators": [operators] if isinstance(operators, str) else list(operators),
            "recorded": [recorded] if isinstance(recorded, str) else list(recorded),
            "group": group,
            "seed": seed,
        }
        return str(self._admin.run("start_pipeline", jobs=jobs, steps=steps)["name"])

    def status(self, name: str) -> dict[str, Any]:
        """Returns the `phase`, the `jobs` delivered, `jobs_total`, the fraction `done`, `seconds_left` and more."""
        return dict(self._admin.run("replay_status", name=name, wait=False))

    def wait(self, name: str, *, timeout: Seconds | None = None, progress: Progress = True) -> dict[str, Any]:
        """Waits for a replay and its baseline, and returns the final status. Raises `BusError` if it is cancelled.

        After Ctrl-C or `TimedOut`, the replay continues. A pipeline replay runs in this client, so Ctrl-C or closing
        the client suspends it until the next `wait`. `progress` is as for `BusClient.map`, such as `tqdm`.
        """
        deadline = None if timeout is None else time.monotonic() + seconds(timeout)
        first = self.status(name)
        total = first["jobs_total"]
        remedy = "it continues while this client is open" if "steps" in first else "it is still running"
        bar = progress(total=total, desc=name) if callable(progress) else None
        line = ProgressLine(name, total, progress is True)

        def show(status: Mapping[str, Any]) -> None:
            done = max(line.count, int(status["done"] * (status["jobs_total"] or status["jobs"])))
            if bar is not None:
                bar.update(done - line.count)
            line.count = done
            line.draw()

        def tick() -> None:
            if deadline is not None and time.monotonic() >= deadline:
                raise TimedOut(f"replay {name} did not finish in time; {remedy}", "TIMED_OUT", True)
            if bar is not None or line._shows:
                # The wait itself rides out an outage, and reports any other error.
                with suppress(BusError):
                    show(self.status(name))

        try:
            if "steps" in first:
                status = drive(self._admin._connection, first["id"], lambda check: self._finish(name, check), tick)
            else:
                status = self._finish(name, tick)
            show(status)
            return status
        finally:
            line.clear()
            if bar is not None:
                bar.close()

    def _finish(self, name: str, tick: Tick) -> dict[str, Any]:
        while True:
            try:
                return dict(self._admin.run("replay_status", name=name, wait=True, tick=tick))
            except AccessDenied as denied:
                if denied.code != "AUTHENTICATION_FAILED":
                    raise
                # The token expired. This raises too, unless the token file or function has a new one.
                self.status(name)

    def cancel(self, name: str) -> dict[str, Any]:
        """Cancels a replay and returns its status. Its results so far are kept."""
        return dict(self._admin.run("cancel_replay", name=name))

    def diff(self, name: str, *, rows_max: int = 100_000, **options: Unpack[CompareOptions]) -> Diff:
        """Compares a replay's results with the old ones. Differences are returned, not raised.

        The table keeps the worst `rows_max` jobs; the summary covers all. `rows_max=0` is faster, because it does
        not read the input of every job.
        """
        rows = []
        with _comparison(options) as compare, tempfile.TemporaryDirectory(prefix="arqonbus-") as directory:
            file = os.path.join(directory, "rows") if rows_max > 0 else None
            report = self._admin.run("diff", name=name, **compare, rows_file=file)
            if file is not None:
                with open(file, "rb") as jobs:
                    rows = heapq.nsmallest(rows_max, (_row(json.loads(job)) for job in jobs), key=_rank)
        if 0 < rows_max < (count := report["summary"]["counts"]["jobs"]):
            logger.warning("the table of replay %s has the worst %d of %d jobs; see rows_max", name, rows_max, count)
        if "steps" in report["about"]:
            for row in rows:
                row.setdefault("diverged_at", None)
        return Diff(report["about"], report["summary"], rows)

    def promote(
        self,
        name: str,
        *,
        retire: str | Sequence[str] = (),
        condition: str | None = None,
        min_jobs: int | None = None,
        accept: str | Sequence[str] = (),
        override: str | None = None,
        canary: float | Canary | None = None,
        **options: Unpack[CompareOptions],
    ) -> dict[str, Any]:
        """Sends live jobs to the replayed version instead of the versions in `retire`, and returns the promotion.

        Raises `BusError` if the comparison has a finding that `accept` does not name, and that no CEL `condition` such
        as `data.changed_rate < 0.01` limits. At least `min_jobs` jobs must have succeeded in both versions.

        A version that fails stays refused until it passes on at least as many jobs, or until an administrator names it
        in `override`, as in `"embed@2"`.

        With `canary`, the version gets only that fraction of the jobs, and `retire` is optional. Call this again to
        change the fraction, or with `canary=1` to complete the promotion; neither compares again.
        """
        versions = [str(retire)] if isinstance(retire, str | int) else list(map(str, retire))
        if not versions and canary is None:
            raise Invalid("retire needs at least one version", "INVALID", field="retire")
        with _comparison(options) as compare:
            gate: dict[str, Any] = {"condition": condition, "min_jobs": min_jobs, "overrides": override}
            gate["accept"] = [accept] if isinstance(accept, str) else list(accept)
            if canary is not None:
                gate["canary"] = (canary if isinstance(canary, Canary) else Canary(canary))._arguments()
            return dict(self._admin.run("promote", name=name, **compare, retire=versions, **gate))

    def canary(self, name: str) -> dict[str, Any] | None:
        """Returns the last canary of the replay's version: its `phase`, `share`, `old` and `new` figures and more.

        The phase is `running`, `completed`, `undone`, or `rolled_back` with a `reason`.
        """
        found = self._admin.run("canary", name=name)
        return None if found is None else dict(found)

    def undo(self, name: str) -> dict[str, Any]:
        """Undoes the canary or the last promotion of the replay's operator on its topic, and returns that promotion."""
        undone = dict(self._admin.run("undo", name=name))
        if undone["served_by"] == []:
            logger.warning("%s has no worker of the old version, so its jobs wait; start one", undone["topic"])
        return undone


@dataclass(frozen=True, repr=False)
class Diff:
    """The comparison of a replay. Printed or in a notebook, it shows the verdict, counts and worst jobs."""

    about: dict[str, Any]
    """The `topic`, `old_version`, `new_version`, and `incomplete` if the comparison does not cover the replay."""
    summary: dict[str, Any]
    """The `summary` of `arqon replay diff --json`."""
    _rows: list[dict[str, Any]]

    @property
    def verdict(self) -> str:
        """`pass`, `fail` or `inconclusive`. `summary["verdict"]` has its reasons and the noisy paths."""
        return str(self.summary["verdict"]["decision"])

    @property
    def counts(self) -> dict[str, int]:
        """All `jobs`, and the number that are `equal`, `changed`, `newly_failing`, `missing` and so on."""
        return dict(self.summary["counts"])

    @property
    def distributions(self) -> list[dict[str, Any]]:
        """For each `path` and `measure`: `min`, `p50`, `p90`, `p99`, `max` and a `histogram` of the differences."""
        return list(self.summary["distributions"])

    @property
    def score(self) -> dict[str, Any]:
        """The `overall` means and interval, the `worst` losses, the `groups` and more. Empty without a score."""
        return dict(self.summary.get("score", {}))

    @property
    def steps(self) -> list[dict[str, Any]]:
        """For each `topic` of a pipeline: the `action`, the `jobs` that ran it, and how many `diverged` there."""
        return list(self.about.get("steps", []))

    @property
    def run_time(self) -> dict[str, Any]:
        """`old_median_ms`, `new_median_ms`, `old_p95_ms`, `new_p95_ms` and the `ratio`. Empty if it is unknown."""
        return dict(self.summary.get("run_time") or {})

    def rows(self) -> list[dict[str, Any]]:
        """Returns one flat dict per job, worst first: `input`, `kind`, `path`, `measure`, `value` and more."""
        return [dict(row) for row in self._rows]

    def to_pandas(self) -> Any:
        """Returns `rows()` as a `pandas.DataFrame`. Requires pandas."""
        return importlib.import_module("pandas").DataFrame(self._rows)

    def _sections(self) -> Iterator[tuple[str, list[list[str]]]]:
        """Yields paragraphs, each with a table that may be empty. A table's first row is its header."""
        about, counts = self.about, self.counts
        kinds = (*_KINDS, "unchecked", "skipped", "unreadable", "unjudged")
        found = ", ".join(f"{counts[kind]} {kind.replace('_', ' ')}" for kind in kinds if counts.get(kind))
        versions = f"{about['old_version']} → {about['new_version']}"
        total = counts["jobs"] + counts["skipped"] + counts["unreadable"] + counts.get("unjudged", 0)
        yield f"{about['topic']}, {versions}: {total} jobs" + (f", {found}" if found else ""), []
        verdict = self.summary["verdict"]
        reasons = [[_text(reason["message"])] for reason in verdict["reasons"]]
        title = f"Verdict: {self.verdict}. {verdict['could_have_missed'] or ''}".rstrip()
        yield title, [["reasons"], *reasons] if reasons else []
        if self.steps:
            names = ["topic", "action", "jobs", "diverged"]
            yield "Queues", [names, *([_text(step[name]) for name in names] for step in self.steps)]
        yield _run_time_text(self.run_time), []
        if verdict["paths"]:
            names = ["path", "status", "baseline_changed", "new_changed", "message"]
            yield "Noisy paths", [names, *([_text(path[name]) for name in names] for path in verdict["paths"])]
        rules = [f"{rule['key']} {rule['path'] or ''}: {rule['reason']}" for rule in self.summary["rule_warnings"]]
        for warning in [*about.get("warnings", []), *rules]:
            yield f"Warning: {warning}", []
        if self.score:
            yield from scores._sections(self.score, _text)
        worst = self._rows or [_row(job) for job in self.summary["worst"]]
        worst = [row for row in worst[:SHOWN_ROW_COUNT] if row["kind"] != "equal" or row["value"] is not None]
        if worst:
            # Excerpts of two long vectors say less than their distance.
            values = ["old", "new"] if any(row["measure"] != "cosine_distance" for row in worst) else []
            names = ["offset", "kind", "diverged_at", "path", "measure", "value", *values, "failure", "input"]
            names = [name for name in names if any(row.get(name) is not None for row in worst)]
            header = ["job" if name == "offset" else name for name in names]
            cells = [row | {"offset": f"{row['partition']}/{row['offset']}"} for row in worst]
            yield "Worst jobs", [header, *([_text(row.get(name)) for name in names] for row in cells)]
        for spread in self.distributions[:SHOWN_ROW_COUNT]:
            figures = ", ".join(f"{name} {_text(spread[name])}" for name in ("min", "p50", "p90", "p99", "max"))
            most = max(bin["jobs"] for bin in spread["histogram"])
            table = [["from", "to", "jobs", "changed", ""]]
            for bin in spread["histogram"]:
                table.append([*(_text(bin[name]) for name in table[0][:-1]), "█" * -(-BAR_WIDTH * bin["jobs"] // most)])
            measure = spread["measure"].replace("_", " ").replace("absolute", "absolute difference")
            yield f"{measure.capitalize()} at {spread['path']}: {figures}", table

    def __repr__(self) -> str:
        paragraphs = []
        for text, table in self._sections():
            widths = [max(map(len, column)) for column in zip(*table, strict=True)]
            lines = ["  " + "  ".join(map(str.ljust, row, widths)).rstrip() for row in table]
            paragraphs.append("\n".join([_text(text), *lines]))
        return "\n\n".join(paragraphs)

    def _repr_html_(self) -> str:
        # The classes stop Jupyter from typesetting text between dollar signs, which paths contain.
        parts = ['<div class="tex2jax_ignore mathjax_ignore">']
        for text, table in self._sections():
            parts.append(f"<p><b>{escape(_text(text))}</b></p>")
            if table:
                parts.append("<table>")
                for number, row in enumerate(table):
                    tag = "td" if number else "th"
                    cells = "".join(f'<{tag} style="text-align:left">{escape(cell)}</{tag}>' for cell in row)
                    parts.append(f"<tr>{cells}</tr>")
                parts.append("</table>")
        return "\n".join([*parts, "</div>"])


def _text(value: object) -> str:
    text = "" if value is None else f"{value:.3g}" if isinstance(value, float) else str(value)
    return "".join(character if character.isprintable() else ascii(character)[1:-1] for character in text)


def _row(job: Mapping[str, Any]) -> dict[str, Any]:
    return {**job["job"], **{name: value for name, value in job.items() if name != "job"}}


def _rank(row: Mapping[str, Any]) -> tuple[int, int, float, int]:
    kind = "only_new_failing" if row["kind"] == "only_new" and row["failure"] is not None else row["kind"]
    return _KINDS.index(kind), _MEASURES.index(row["measure"]), -(row["value"] or 0), -row["changed_paths"]


def _run_time_text(times: Mapping[str, Any]) -> str:
    if not times:
        return "Run time: unknown"
    if times["ratio"] is None:
        return f"Run time: median {times['new_median_ms']:.1f} ms, p95 {times['new_p95_ms']:.1f} ms"
    pairs = (f"{of} {times[f'old_{of}_ms']:.1f} → {times[f'new_{of}_ms']:.1f} ms" for of in ("median", "p95"))
    return f"Run time: {_text(times['ratio'])} times the old one; {', '.join(pairs)}"


def _jobs(
    name: str | None,
    start: datetime | timedelta | int | None,
    end: datetime | timedelta | int | None,
    filter: str | None,
    sample: float | None,
    limit: int | None,
    rate: int | str,
) -> dict[str, Any]:
    """Returns the arguments that `start` and `start_pipeline` share."""
    if sample is not None and not 0 < sample <= 1:
        raise Invalid(f"sample is {sample!r}, it must be above 0 and at most 1", "INVALID", field="sample")
    return {
        "name": name or "",
        "start": _point(start),
        "end": _point(end),
        "filter": filter or "",
        "sample": None if sample is None else float(sample),
        "limit": limit,
        "rate": str(rate),
    }


def _point(point: datetime | timedelta | int | None) -> str | None:
    if isinstance(point, timedelta):
        return f"{round(point.total_seconds() * 1_000)}ms"
    return None if point is None else str(millis(point) if isinstance(point, datetime) else point)


@contextmanager
def _comparison(options: CompareOptions) -> Iterator[dict[str, Any]]:
    """Yields the arguments that `diff` and `promote` share. Their rules file may be temporary."""
    if unknown := options.keys() - CompareOptions.__optional_keys__:
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    rule = _rule(options)
    if rule and "rules" in options:
        raise Invalid("rules cannot be combined with cosine, absolute, relative or ignore", "INVALID", field="rules")
    with tempfile.TemporaryDirectory(prefix="arqonbus-") as directory:
        file = os.path.abspath(options["rules"]) if "rules" in options else None
        if rule:
            file = os.path.join(directory, "rules.toml")
            Path(file).write_text(f'[[rule]]\nschema = "*"\n{rule}', encoding="utf-8")
        compare = {"rules": file, "group": options.get("group"), "score": scores._settings(options)}
        yield {"compare": compare, "scorer": scores._scorer(options)}


def _rule(options: Mapping[str, Any]) -> str:
    """Returns the keys of a `[[rule]]` in TOML."""
    limits: dict[str, dict[str, str]] = {"cosine": {}, "tolerance": {}}
    for option, key, field, everywhere in (
        ("cosine", "cosine", "at_least", "$"),
        ("absolute", "tolerance", "absolute", "**"),
        ("relative", "tolerance", "relative", "**"),
    ):
        given = options.get(option, {})
        for path, value in given.items() if isinstance(given, Mapping) else [(everywhere, given)]:
            low, high = (-1, 1) if option == "cosine" else (0, float("inf"))
            if not hasattr(value, "__float__") or not low <= value <= high:
                message = f"{option} is {value!r}, it must be a number from {low} to {high}"
                raise Invalid(message, "INVALID", field=option)
            limits[key][path] = f"{limits[key].get(path, '')}, {field} = {float(value)!r}"
    ignore = options.get("ignore", [])
    entries = {"ignore": [_quoted(path) for path in ([ignore] if isinstance(ignore, str) else ignore)]}
    for key, paths in limits.items():
        # The first entry that matches a path wins, so the wildcard goes last.
        ordered = sorted(paths, key=lambda path: path == "**")
        entries[key] = [f"{{ path = {_quoted(path)}{paths[path]} }}" for path in ordered]
    return "".join(f"{key} = [{', '.join(values)}]\n" for key, values in entries.items() if values)


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
