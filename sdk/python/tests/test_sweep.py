"""Parameter sweeps."""

import asyncio
import io
import re
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice, permutations
from subprocess import Popen
from threading import Event, Thread
from typing import Any

import pytest

from arqonbus import AsyncBusClient, BusClient, Invalid, JobFailed, NotFound, SweepPoint
from arqonbus.testing import LocalBus

Start = Callable[..., "Popen[str]"]


@contextmanager
def squares(bus: BusClient, jobs: str, worked: list[int] | None = None, bad: int | None = None) -> Iterator[None]:
    """Runs a worker that squares each job's number. The number `bad` fails."""
    worker = bus.worker(jobs)

    def work() -> None:
        for job in worker:
            number = job.json()["number"]
            if worked is not None:
                worked.append(number)
            job.complete({"error": "bad"} if number == bad else {"square": number**2})

    thread = Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        worker.stop()
        thread.join()
        worker.close()


def numbers(count: int) -> list[dict[str, Any]]:
    return [{"number": number} for number in range(count)]


def test_results_come_in_the_order_of_their_parameters_and_as_a_table(bus: BusClient, jobs: str) -> None:
    parameters = [*numbers(20), {"number": object()}]
    with squares(bus, jobs, bad=3):
        sweep = bus.map(jobs, iter(parameters), under_way=7)
        points = list(sweep)
    assert [point.parameters for point in points] == parameters
    assert points[4].json() == {"square": 16}
    with pytest.raises(JobFailed, match="bad"):
        points[3].json()
    assert isinstance(points[20].error, Invalid)
    rows = sweep.rows()
    assert rows[4] == {"number": 4, "square": 16, "error": None}
    assert rows[3] == {"number": 3, "error": "bad"}
    assert sorted(point.number for point in sweep.as_completed()) == list(range(21))


def test_to_pandas_returns_a_dataframe(bus: BusClient, jobs: str) -> None:
    pytest.importorskip("pandas")
    with squares(bus, jobs):
        table = bus.map(jobs, numbers(5)).to_pandas()
    assert table["square"].tolist() == [0, 1, 4, 9, 16]


def test_repeated_sweep_runs_only_jobs_without_a_result(bus: BusClient, jobs: str) -> None:
    worked: list[int] = []
    with squares(bus, jobs, worked, bad=3):
        assert sum(point.error is not None for point in bus.map(jobs, numbers(8), name="squares")) == 1
    with squares(bus, jobs, worked):
        again = bus.map(jobs, [*numbers(10), {"number": 1}], name="squares")
        assert [point.json()["square"] for point in again] == [*(number**2 for number in range(10)), 1]
        # Only the failed job, the new ones and the repeated parameter set are run.
        assert sorted(worked[8:]) == [1, 3, 8, 9]
        worked.clear()
        assert [point.error for point in bus.map(jobs, numbers(10), name="squares")] == [None] * 10
        assert worked == []


@pytest.mark.full
@pytest.mark.parametrize("order", list(permutations(["sweep", "job retry", "dead retry"])), ids=", ".join)
def test_the_latest_run_decides_whoever_retried_it(bus: BusClient, jobs: str, order: tuple[str, ...]) -> None:
    jobs = bus.create_topic(f"linked-{jobs}", partitions=3, attempts_max=1).name
    sweep = bus.map(jobs, numbers(6), name="squares")
    with bus.worker(jobs) as worker:
        for job in islice(worker, 6):
            if job.json()["number"] % 2:
                job.complete({"error": "bad"})
            else:
                job.fail("bad")
    assert all(point.error for point in sweep)
    retries: dict[str, Callable[[], object]] = {
        "sweep": lambda: [point.json() for point in bus.map(jobs, numbers(6), name="squares")],
        "job retry": lambda: bus.failed_jobs(jobs).retry(),
        "dead retry": lambda: bus.retry_dead_letters(jobs, bus.dead_letters(jobs)),
    }
    with squares(bus, jobs):
        for way in (*order, "sweep"):
            retries[way]()
    runs = list(bus.list_jobs(jobs))
    links = {(run.partition, run.retry_of, run.offset) for run in runs if run.retry_of is not None}
    assert (len(runs), len(links)) == (12, 6)
    assert links == {(run.partition, run.offset, run.latest_run) for run in runs if run.retry_of is None}
    partition, first, latest = links.pop()
    assert bus.job_at(jobs, partition, first).status().latest_run == latest
    assert bus.job_at(jobs, partition, latest).status().retry_of == first


@pytest.mark.parametrize("retry_id", ["{point}/1", "retry-{run.partition}-{run.offset}"])
def test_retries_that_were_stored_without_a_link_count(bus: BusClient, jobs: str, retry_id: str) -> None:
    jobs = bus.create_topic(f"unlinked-{jobs}", partitions=3).name
    points = [{"number": 3}] * 6
    with squares(bus, jobs, bad=3):
        bus.map(jobs, points, name="old").rows()
    worked: list[int] = []
    with squares(bus, jobs, worked):
        for run in list(bus.list_jobs(jobs)):
            job_id = retry_id.format(point=run.job_id.removesuffix("/0"), run=run)
            bus.submit(jobs, points[0], job_id=job_id, headers={"arqonbus-sweep": "old"})
        assert [point.json() for point in bus.map(jobs, points, name="old")] == [{"square": 9}] * 6
    assert len(worked) == len(list(bus.list_jobs(jobs))) - 6 == 6


def test_each_rerun_retries_once_with_its_own_options(bus: BusClient, jobs: str) -> None:
    with squares(bus, jobs, bad=0):
        for _ in range(3):
            assert bus.map(jobs, numbers(1), name="bad", delay=0.05).rows() == [{"number": 0, "error": "bad"}]
    third, second, first = bus.list_jobs(jobs)
    assert (third.retry_of, second.retry_of) == (second.offset, first.offset)
    with bus.consume(jobs, stop_at_end=True) as stored:
        assert all("arqonbus-delay-ms" in job.headers for job in stored)


def test_a_point_ends_at_its_first_result_or_when_all_groups_have_settled_it(
    bus: BusClient, jobs: str, local_bus: LocalBus
) -> None:
    for group in "audit", "default":
        local_bus.run("group", "create", jobs, group)
    sweep = bus.map(jobs, numbers(3), name="groups")
    with bus.worker(jobs, group="audit") as audit, bus.worker(jobs) as worker:
        audited, worked = ({job.event.offset: job for job in islice(it, 3)} for it in (audit, worker))
        for job in audited[1], audited[2], worked[2]:
            job.ack()
        worked[0].complete({})
        completed = sweep.as_completed()
        assert {point.number for point in islice(completed, 2)} == {0, 2}
        worked[1].complete({})
        for run in sweep, bus.map(jobs, numbers(3), name="groups"):
            assert [point.error and point.error.code for point in run] == [None, None, "SETTLED"]
    assert len(list(bus.list_jobs(jobs))) == 3


@pytest.mark.full
def test_thousands_of_jobs_in_flight_each_get_their_result(bus: BusClient, jobs: str) -> None:
    # An operator writes results in batches, whereas `squares` waits for two commits per job.
    bus.register_operator("squares")
    bus.subscribe(jobs, lambda _, job: {"square": job.payload["number"] ** 2})
    bus.start()
    points = bus.map(jobs, numbers(1_500), under_way=1_200)
    assert [point.json()["square"] for point in points] == [number**2 for number in range(1_500)]


@pytest.mark.full
@pytest.mark.parametrize(
    ("statements", "count", "warning"),
    [
        ("with BusClient.connect() as bus: bus.map(jobs, points, under_way=20)", 50, ""),
        ("BusClient.connect().map(jobs, points, under_way=20)", 50, ""),
        ("import os; BusClient.connect().map(jobs, points, under_way=20); os._exit(0)", 50, ""),
        ("asyncio.run(main(closes=True))", 50, ""),
        ("asyncio.run(main(closes=False))", 50, ""),
        ("BusClient.connect().map(jobs, points, under_way=20).cancel()", 20, ""),
        ("BusClient.connect().map(jobs, iter(points), under_way=20)", 20, "with its iterator unfinished"),
        ("BusClient.connect().map(jobs, points, under_way=20); 1 / 0", 20, "30 jobs of a sweep"),
        ("with BusClient.connect() as bus: bus.map(jobs, points, under_way=20); 1 / 0", 20, "30 jobs of a sweep"),
        ("BusClient.connect().map(jobs, [*points, {'x': object()}])", 50, "were refused"),
    ],
)
def test_a_normal_end_submits_the_rest(
    start: Start, bus: BusClient, jobs: str, statements: str, count: int, warning: str
) -> None:
    program = f"""
import asyncio
from arqonbus import AsyncBusClient, BusClient
jobs, points = {jobs!r}, {numbers(50)}
async def main(closes):
    bus = await AsyncBusClient.connect()
    await bus.map(jobs, points, under_way=20)
    if closes:
        await bus.close()
{statements}
"""
    _, errors = start(program).communicate(timeout=60)
    assert warning in errors and bool(warning) == bool(errors), errors
    with bus.consume(jobs, start="earliest", stop_at_end=True) as stored:
        assert [job.json() for job in stored] == numbers(count)


def test_a_rerun_that_does_not_wait_retries_the_failed_points(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    with squares(bus, jobs, bad=3):
        bus.map(jobs, numbers(5), name="squares").rows()
    with local_bus.connect() as other:
        other.map(jobs, numbers(6), name="squares", under_way=2)
    assert [job.retry_of for job in bus.list_jobs(jobs, state="open")] == [3, None]


def test_a_handlers_sweep_is_submitted_before_its_result(bus: BusClient, jobs: str) -> None:
    following = bus.create_topic(f"next-{jobs}").name
    bus.register_operator("fan-out")
    bus.subscribe(jobs, lambda own, _: own.map(following, numbers(9), under_way=2) and None)
    bus.start()
    bus.submit(jobs, {}).result(30)
    assert bus.offset_at(following, 0, "latest") == 9


def test_a_blocked_generator_does_not_hold_back_earlier_jobs(bus: BusClient, jobs: str) -> None:
    with bus.worker(jobs) as worker:

        def after_the_first_has_run() -> Iterator[dict[str, Any]]:
            yield {"number": 0}
            job = worker.next(timeout=10)
            assert job is not None
            job.complete({"square": 0})

        assert bus.map(jobs, after_the_first_has_run()).rows() == [{"number": 0, "square": 0, "error": None}]


def test_cancel_drops_unstarted_jobs_and_the_sweep_can_be_repeated(bus: BusClient, jobs: str) -> None:
    sweep = bus.map(jobs, numbers(30), under_way=20, name="cancelled")
    with bus.worker(jobs, parallelism=1) as worker:
        job = worker.next(timeout=10)
        assert job is not None
        assert sweep.cancel() == 19
        job.complete({"square": 0})
    assert [point.error is None for point in sweep] == [True] + [False] * 19
    with squares(bus, jobs):
        assert len([point.json() for point in bus.map(jobs, numbers(30), name="cancelled")]) == 30


def test_ctrl_c_cancels_and_says_how_many(start: Start, bus: BusClient, jobs: str) -> None:
    program = f"""
from arqonbus import BusClient
with BusClient.connect() as bus, bus.map({jobs!r}, ({{"number": number}} for number in range(1000)), under_way=12) as sweep:
    for point in sweep:
        print(point.number, flush=True)
"""
    with start(program) as process, bus.worker(jobs, parallelism=2) as worker:
        first, second = worker.next(timeout=20), worker.next(timeout=20)
        worker.stop()
        assert first is not None and second is not None
        first.complete()
        assert process.stdout is not None
        assert process.stdout.readline() == "0\n"
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=30)
    # The twelfth may not have been submitted yet.
    assert re.search(r"jobs: 1[01] unstarted jobs cancelled; 1 still running\n", errors), errors
    assert process.returncode != 0


def test_ctrl_c_counts_no_job_that_is_done(bus: BusClient, jobs: str, capsys: pytest.CaptureFixture[str]) -> None:
    with squares(bus, jobs):
        bus.map(jobs, numbers(30), name="squares").rows()
    with pytest.raises(KeyboardInterrupt), bus.map(jobs, numbers(30), name="squares"):
        raise KeyboardInterrupt
    assert capsys.readouterr().err == f"{jobs}: 0 unstarted jobs cancelled\n"


def test_ctrl_c_within_a_step_waits_for_its_end(bus: BusClient, jobs: str) -> None:
    def interrupted() -> Iterator[dict[str, Any]]:
        for parameters in numbers(20):
            if parameters["number"] == 5:
                signal.raise_signal(signal.SIGINT)
            yield parameters

    with squares(bus, jobs):
        sweep = bus.map(jobs, interrupted(), under_way=1)
        with pytest.raises(KeyboardInterrupt):
            sweep.rows()
        assert [point.number for point in sweep] == list(range(6))
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


class Terminal(io.StringIO):
    """A fake stderr that claims to be a terminal."""

    def __init__(self) -> None:
        super().__init__()
        self.is_seen = Event()

    def isatty(self) -> bool:
        return True

    def write(self, text: str) -> int:
        if "0 of 3 jobs" in text:
            self.is_seen.set()
        return super().write(text)


def test_progress_line_is_shown_only_on_a_terminal(
    bus: BusClient, jobs: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    terminal = Terminal()

    def work_later() -> None:
        assert terminal.is_seen.wait(30)
        with bus.worker(jobs) as worker:
            for job in islice(worker, 3):
                job.complete({"error": "bad"} if job.json()["number"] == 1 else {})

    with monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", terminal)
        thread = Thread(target=work_later)
        thread.start()
        bus.map(jobs, numbers(3)).rows()
        thread.join()
    assert terminal.getvalue().endswith(f"{jobs}: 3 of 3 jobs done, 1 failed\n")
    with squares(bus, jobs):
        bus.map(jobs, numbers(3)).rows()
    assert capsys.readouterr() == ("", "")


def test_progress_bar_is_updated_for_each_job(bus: BusClient, jobs: str) -> None:
    output: list[Any] = []

    class Bar:
        def __init__(self, **options: Any) -> None:
            output.append(options)

        def update(self, n: int) -> None:
            output.append(n)

        def close(self) -> None:
            output.append("closed")

    with squares(bus, jobs):
        bus.map(jobs, numbers(3), progress=Bar).rows()
    assert output == [{"total": 3, "desc": jobs}, 1, 1, 1, "closed"]


def test_invalid_sweep_is_rejected(bus: BusClient, topic: str, jobs: str) -> None:
    with pytest.raises(Invalid, match="is not a jobs topic"):
        bus.map(topic, numbers(1))
    with pytest.raises(NotFound):
        bus.map("nowhere.jobs", numbers(1))
    with pytest.raises(Invalid, match="give the sweep a name"):
        bus.map(jobs, numbers(1), job_id="one")
    with pytest.raises(Invalid, match="must be dicts or dataclasses, not str"):
        bus.map(jobs, {"number": 1})  # type: ignore[dict-item]
    with pytest.raises(Invalid, match="under_way"):
        bus.map(jobs, numbers(1), under_way=0)


def test_sweeps_in_an_event_loop(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    async def main() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as client:
            with squares(bus, jobs):
                sweep = await client.map(jobs, numbers(30), under_way=10)
                points: list[SweepPoint] = [point async for point in sweep]
                assert [point.json()["square"] for point in points] == [number**2 for number in range(30)]
                sweep = await client.map(jobs, numbers(5))
                assert [len(rows) for rows in await asyncio.gather(sweep.rows(), sweep.rows())] == [5, 5]
            waiting = await client.map(jobs, numbers(5))
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.2):
                    await waiting.rows()
            assert {str(row["error"])[:9] for row in await waiting.rows()} == {"CANCELLED"}

    asyncio.run(main())


def test_the_warning_for_a_refused_job_names_it(
    local_bus: LocalBus, jobs: str, caplog: pytest.LogCaptureFixture
) -> None:
    with local_bus.connect() as bus:
        bus.map(jobs, [{"text": "a"}, {"text": "b" * (2 << 20)}, {"text": "c"}], under_way=1)
    assert "were refused: item 1: payload has" in caplog.text
