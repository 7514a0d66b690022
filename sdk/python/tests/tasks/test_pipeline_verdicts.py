"""What the comparison of a pipeline replay shows, and what it allows to be promoted."""

import json
import time
from contextlib import ExitStack, suppress
from itertools import count

import pytest

from arqonbus import App, BusError, Call, Invalid
from arqonbus.replays import Replays

TIMEOUT = 120
TEXTS = ("a bb ccc", "dd e", "ffff")
_numbers = count()


def eventually(action):
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with suppress(BusError):
            if value := action():
                return value
        time.sleep(0.1)
    return action() or pytest.fail("timed out")


class Letters:
    """Counts letters: `split` joins a `size` job per word, and `total` adds the results up."""

    def __init__(self, local, bus, stack):
        self.run = lambda *arguments: local.run(*arguments, timeout=TIMEOUT)
        self.bus = bus
        self.stack = stack
        self.name = f"letters{next(_numbers)}"
        self.split, self.size, self.total = (f"{self.name}-{task}.jobs" for task in ("split", "size", "total"))
        self.replays = Replays(bus)

    def deploy(self, version, *, words=str.split, length=len, add=sum, is_app=True, labels=(), is_size_safe=True):
        app = App(self.name, version=version, replay_safe=True) if is_app else App(replay_safe=True)
        app.bus = self.bus
        options = {} if is_app else {"version": version}

        @app.task(name=f"{self.name}-size", replay_safe=is_size_safe, **options)
        def size(word: str) -> int:
            return length(word)

        @app.task(name=f"{self.name}-total", **options)
        def total(sizes: list[int]) -> int:
            return add(sizes)

        @app.task(name=f"{self.name}-split", **options)
        def split(text: str) -> Call[int]:
            return total.join([size.call(word) for word in words(text)])

        app.start(replays="also" if version == "1" else "only", labels=labels)
        self.stack.callback(app.stop)
        if is_app:
            eventually(lambda: self.served_count(version) == len(app.tasks))
        if version == "1":
            if is_app:
                self.promote("1")
            for job in [split.submit(text) for text in TEXTS]:
                job.result(TIMEOUT)
        return split

    def served_count(self, version):
        versions = json.loads(self.run("app", "status", self.name, "--json"))["versions"]
        return sum(queue["workers"] > 0 for it in versions if it["version"] == version for queue in it["queues"])

    def replay(self, version, *flags):
        flags += ("--pipeline", self.split.removesuffix(".jobs"), "--json")
        [replay] = json.loads(self.run("app", "replay", f"{self.name}@{version}", *flags))["replays"]
        return replay["name"]

    def promote(self, version, *flags):
        return self.run("app", "promote", f"{self.name}@{version}", *flags)


@pytest.fixture
def letters(local_bus, bus):
    with ExitStack() as stack:
        yield Letters(local_bus, bus, stack)


@pytest.mark.full
def test_an_app_is_promoted_by_the_final_results_of_its_pipeline(letters):
    letters.deploy("1")
    letters.deploy("2", words=lambda text: text.split()[:2])
    letters.replay("2")
    with pytest.raises(BusError, match=f"(?s)1 of 3 jobs .*--accept {letters.name}-split:result"):
        letters.promote("2")
    with pytest.raises(BusError, match="verdict fail"):
        letters.promote("2", "--without-replay", letters.split)
    assert "passes all" in letters.promote("2", "--dry-run", "--if", f"{letters.split}:data.changed <= 1")

    split = letters.deploy("3", words=lambda text: ["".join(text.split())])
    good = letters.replay("3")
    assert [step["diverged"] for step in letters.replays.diff(good).steps] == [0, 0, 0]
    with pytest.raises(BusError, match="total: it has had jobs"):
        letters.promote("3", "--if", f"{letters.total}:false")
    with pytest.raises(BusError, match="exactly one queue"):
        letters.replays.promote(good, retire="1")
    assert "@3 is live" in letters.promote("3")
    assert split.submit("a b").result(TIMEOUT) == 2
    manifests = letters.split.replace(".jobs", ".replays")
    with pytest.raises(BusError, match="is a pipeline replay"):
        letters.run("replay", "run", f"{manifests}/0/0")


@pytest.mark.full
def test_each_job_names_the_step_at_which_it_diverged(letters):
    letters.deploy("1")
    letters.deploy(
        "2",
        words=lambda text: text.split()[:2],
        length=lambda word: len(word.strip("e")),
        add=lambda sizes: sizes[0] + sizes[1] if len(sizes) > 1 else -1,
    )
    name = letters.replays.start_pipeline(letters.split, app=f"{letters.name}@2", baseline=True)
    assert "no client is running it" in letters.run("replay", "status", name)
    assert letters.replays.diff(name).verdict == "inconclusive"
    status = letters.replays.wait(name, timeout=TIMEOUT, progress=False)
    assert (status["jobs"], status["jobs_total"], status["done"]) == (3, 3, 1)

    diff = letters.replays.diff(name, score="result", score_by="text")
    steps = {json.loads(row["input"])["text"]: row["diverged_at"] for row in diff.rows()}
    assert steps == dict(zip(TEXTS, (letters.split, letters.size, letters.total), strict=True))
    assert [(step["jobs"], step["diverged"]) for step in diff.steps] == [(3, 1)] * 3
    assert (diff.verdict, diff.summary["noise"]["jobs"], diff.score["worse"]) == ("fail", 3, 3)
    assert "diverged_at" in repr(diff)
    with pytest.raises(BusError, match="verdict fail"):
        letters.promote("2", "--if", "data.run_time_ratio > 0")
    accepted = f"--accept={letters.name}-split:result"
    assert "passes all" in letters.promote("2", "--dry-run", "--if", "data.run_time_ratio > 0", accepted)


@pytest.mark.full
def test_changed_calls_need_a_limit_and_recorded_steps_are_no_evidence(letters):
    letters.deploy("1")
    letters.deploy("2", words=lambda text: text.replace("e", "x").split())
    diff = letters.replays.diff(letters.replay("2", "--recorded", letters.size))
    assert (diff.verdict, diff.counts["equal"], diff.counts["changed_calls"]) == ("fail", 2, 1)
    waiver = ("--without-replay", letters.size)
    with pytest.raises(BusError, match="would have called"):
        letters.promote("2", *waiver, "--if", "data.newly_failing == 0")
    with pytest.raises(BusError, match="size: it has had jobs"):
        letters.promote("2", "--if", "data.changed_calls <= 1")
    assert "passes all" in letters.promote("2", *waiver, "--if", "data.changed_calls <= 1", "--dry-run")


@pytest.mark.full
def test_one_later_step_is_promoted_if_its_run_time_and_labels_allow(letters):
    letters.deploy("1", is_app=False, labels=["gpu"])
    letters.bus.submit(letters.size, {"word": "a"}, needs=["gpu"]).result(TIMEOUT)
    letters.deploy("2", is_app=False, length=lambda word: time.sleep(0.05) or len(word))
    operator = f"{letters.name}-size@2"
    start = ("replay", "start", "--source", letters.split, "--pipeline", "--operator", operator, "--json")
    eventually(lambda: not json.loads(letters.run(*start, "--dry-run"))["missing_workers"])
    name = json.loads(letters.run(*start))["name"]
    diff = letters.replays.diff(name)
    assert diff.verdict == "pass"
    assert diff.run_time["ratio"] > 0
    # Load can only lengthen the sleep.
    with pytest.raises(BusError, match="is false, run_time_p95_ms is"):
        letters.replays.promote(name, retire="1", condition="data.run_time_p95_ms < 40")
    with pytest.raises(BusError, match="is false, run_time_ratio is"):
        letters.replays.promote(name, retire="1", condition="data.run_time_ratio == 0")
    with pytest.raises(BusError, match=f"some jobs of {letters.size} need gpu"):
        letters.replays.promote(name, retire="1")

    letters.deploy("2", is_app=False, labels=["gpu"])
    promotion = eventually(lambda: letters.replays.promote(name, retire="1", condition="data.run_time_p95_ms >= 40"))
    assert (promotion["topic"], promotion["operator"]) == (letters.size, operator)
    assert letters.replays.undo(name)["served_by"] == ["1"]


def test_options_that_do_not_fit_are_refused(letters):
    start = ("replay", "start", "--source=a.jobs", "--operator=a@2")
    for flag in ("--allow-effects", "--hold-bytes=1GB", "--rate=original", "--baseline=1"):
        with pytest.raises(BusError, match="a pipeline replay does not accept"):
            letters.run(*start, "--pipeline", flag)
    for flag in ("--operator=b@2", "--recorded=b", "--dry-run"):
        with pytest.raises(BusError, match="--pipeline"):
            letters.run(*start, flag)
    with pytest.raises(Invalid, match="APP@VERSION"):
        letters.replays.start_pipeline("a.jobs", app="search")


def test_a_new_version_that_no_compared_job_ran_cannot_be_accepted(letters):
    split = letters.deploy("1", is_app=False)
    # It has no word, and needs two parts in the journal.
    split.submit(" " * 600_000).result(TIMEOUT)
    # The other jobs wait for a side call, so they are unjudged.
    letters.deploy("2", is_app=False, length=lambda word: split.submit(word).result(TIMEOUT))
    name = letters.replays.start_pipeline(letters.split, operators=f"{letters.name}-size@2")
    letters.replays.wait(name, timeout=TIMEOUT, progress=False)
    diff = letters.replays.diff(name)
    assert (diff.verdict, diff.counts["equal"]) == ("inconclusive", 1)
    assert "no job ran on a new version" in repr(diff)


@pytest.mark.full
def test_dropped_or_repeated_side_effects_do_not_pass(letters):
    options = {"add": lambda sizes: 0, "is_size_safe": False}
    letters.deploy("1", **options)
    changes = {
        "dropped": (lambda text: text.split()[:2], "fail"),
        "repeated": (lambda text: text.split() * 2, "fail"),
        "reordered": (lambda text: text.split()[::-1], "pass"),
    }
    for version, (words, verdict) in changes.items():
        letters.deploy(version, words=words, **options)
        assert letters.replays.diff(letters.replay(version)).verdict == verdict, version
