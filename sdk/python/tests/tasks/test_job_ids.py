"""A caller's job id: the same call is a duplicate however it is spelled, and a refused join runs nothing."""

import os
import subprocess
import sys
from dataclasses import dataclass

import pytest
from pydantic import BaseModel, Field, SecretStr

from arqonbus import App, BusError, Call, JobFailed


def job_count(bus, task):
    return len(list(bus.list_jobs(task.topic, pipeline=False)))


def refused(call):
    with pytest.raises(BusError, match="has another payload") as refusal:
        call.submit()
    return refusal.value.code == "ALREADY_EXISTS"


@pytest.mark.parametrize("padding", ["", "x" * (2 << 20)], ids=["small", "large"])
def test_the_order_of_dicts_and_keywords_reaches_the_task_and_is_not_compared(app, padding):
    @app.task
    def names(counts: dict[str, int], **others: str) -> list[str]:
        return [*counts, *others]

    app.start()
    once = names.options(job_id="once")
    first = once.submit({"b": 1, "a": 2}, y=padding, x="")
    assert first.result(60) == ["b", "a", "y", "x"]
    assert once.submit({"a": 2, "b": 1}, x="", y=padding).reference == first.reference
    assert refused(once.call({"a": 1, "b": 2}, x="", y=padding))


@pytest.mark.parametrize("order", [1, -1])
def test_a_default_may_be_spelled_out(app, order):
    @app.task
    def scale(x: int, factor: float = 1, tags: frozenset[str] = frozenset("ab")) -> float:
        return x * factor

    once = scale.options(job_id="once")
    calls = [once.call(5), once.call(5, 1), once.call(5, tags=frozenset("ba")), once.call(5, 1.0, frozenset("ab"))]
    assert len({call.submit().reference for call in calls[::order]}) == 1
    assert refused(once.call(5, 2))


def test_a_deploy_may_add_parameters_and_fields_with_defaults(bus, app):
    @dataclass
    class Old:
        cups: int

    @dataclass
    class New:
        cups: int
        sugar: bool = False

    @app.task
    def brew(order: Old) -> None: ...

    later = App()
    later.bus = bus

    @later.task(name=brew.name)
    def brew_later(order: New, size: str = "small") -> None: ...

    first = brew.options(job_id="once").submit(Old(2))
    once = brew_later.options(job_id="once")
    assert once.submit(New(2)).reference == once.submit(New(2), "small").reference == first.reference
    assert refused(once.call(New(2, sugar=True)))


@pytest.mark.parametrize("other", [{"user": "ada", "password": "2"}, {"user": "bob", "password": "1"}])
def test_fields_that_a_model_does_not_write_are_compared(app, other):
    class Login(BaseModel):
        user: str = Field("", exclude=True)
        password: SecretStr

    @app.task
    def log_in(login: Login) -> None: ...

    once = log_in.options(job_id="once")
    once.submit({"user": "ada", "password": "1"})
    assert refused(once.call(other))


@pytest.mark.full
def test_sets_are_written_alike_in_every_process():
    script = "from arqonbus.values.codec import dumps; print(dumps([set('abcd'), {frozenset('az'), frozenset('by')}]))"
    outputs = {
        subprocess.check_output([sys.executable, "-c", script], env=os.environ | {"PYTHONHASHSEED": str(seed)})
        for seed in range(6)
    }
    assert len(outputs) == 1


@pytest.fixture
def tasks(app):
    @app.task(partitions=2)
    def part(counts: dict[str, int], factor: int = 1) -> int:
        return sum(counts.values()) * factor

    @app.task(partitions=3)
    def total(parts: list[int], start: int = 0) -> int:
        return sum(parts, start)

    return part, total


def test_a_repeated_join_is_a_duplicate_or_is_refused_and_adds_no_member(app, bus, tasks):
    part, total = tasks
    app.start()
    once, old, new = total.options(job_id="once"), part.call({"a": 1, "b": 2}), part.call({"c": 3})
    first = once.join([old]).submit()
    assert first.result(60) == 3
    again = once.join([part.call({"b": 2, "a": 1}, 1)], start=0).submit()
    assert (again.reference, again.result(60)) == (first.reference, 3)
    assert all(map(refused, [once.join([new]), once.join([old, new]), once.join([]), once.join([old], start=1)]))
    total.options(job_id="plain").submit([1])
    assert refused(total.options(job_id="plain").join([new]))
    assert (job_count(bus, part), job_count(bus, total)) == (1, 2)


def test_a_handover_to_a_refused_join_adds_no_member_even_when_it_is_retried(app, bus, tasks):
    part, total = tasks

    @app.task
    def split(x: int) -> Call[int]:
        return total.options(job_id="once").join([part.call({"x": x})])

    app.start()
    assert split.submit(1).result(60) == 1
    other = split.submit(2)
    with pytest.raises(JobFailed, match="has another payload"):
        other.result(60)
    assert other.retry_pipeline() == 1
    with pytest.raises(JobFailed, match="has another payload"):
        other.result(60)
    assert job_count(bus, part) == 1
