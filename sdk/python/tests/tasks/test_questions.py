"""Tasks that a person answers."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from arqonbus import AccessDenied, AlreadyAnswered, App, BusClient, BusError, Call, Invalid, JobFailed

from .test_streaming import MASK

TIMEOUT = 60


@dataclass
class Refund:
    order: int
    note: str = ""


@pytest.fixture
def approve(app):
    @app.question(ttl="3d")
    def approve(refund: Refund, currency: str = "EUR") -> bool: ...

    return approve


@contextmanager
def client_of(local_bus, subject, *permissions):
    key, allowed = f"--key={local_bus.info['data']}/token.pem", [f"--permission={it}" for it in permissions]
    token = local_bus.run("token", key, "--tenant=local", f"--subject={subject}", *allowed)
    with BusClient.connect(local_bus.url, token=token.strip()) as client:
        yield client


def answer_as(client, job, payload):
    return client.job_at(*job._job.location)._core.answer(payload).wait()


def first_pending(question):
    for _ in question.app.bus.consume(question._queue().name, start="earliest"):
        return question.pending()[0]


@pytest.mark.parametrize("depth", [0, 1, 2])
def test_a_join_waits_for_the_answer_at_any_depth(app, approve, depth):
    @app.task
    def pay(answers: list[bool], refund: Refund) -> bool:
        return answers[0]

    @app.task
    def ask(refund: Refund) -> Call[bool]:
        return approve.call(refund)

    @app.task
    def review(refund: Refund, depth: int) -> Call[bool]:
        member = [approve.call(refund), ask.call(refund), review.call(refund, 0)][depth]
        return pay.join([member], refund)

    app.start()
    job = review.submit(Refund(7), depth)
    question = first_pending(approve)
    assert question.arguments == {"refund": Refund(7), "currency": "EUR"}
    assert (question.status().wait_reason, question.answered_by()) == ("answer", None)
    approve.job(question.reference).answer(True)
    assert job.result(20) is True
    assert approve.pending() == []


def test_the_first_answer_wins_and_the_others_learn_whose_it_is(approve, local_bus):
    job = approve.submit(Refund(1))

    def answer(name):
        with client_of(local_bus, name, f"answer:{approve.topic}") as client:
            try:
                return answer_as(client, job, json.dumps(name < "c").encode())
            except BusError as problem:
                return problem

    with ThreadPoolExecutor() as threads:
        outcomes = list(threads.map(answer, "abcd"))
    [winner] = [it for it in outcomes if isinstance(it, str)]
    assert all(str(it).endswith(f"already answered by {winner}") for it in outcomes if it != winner)
    assert (job.result(TIMEOUT), job.answered_by(), job.cancel()) == (winner < "c", winner, False)
    with pytest.raises(AlreadyAnswered, match=f"answered by {winner}"):
        asyncio.run(job.answer_async(True))


def test_an_answer_needs_its_type_and_its_permission_and_no_worker_can_give_it(approve, bus, local_bus):
    job = approve.submit(Refund(1))
    with pytest.raises(Invalid, match="answer is 'yes'"):
        job.answer("yes")
    for payload in (b'"yes"', b"1", b"null", b"yes", b""):
        with pytest.raises(Invalid, match="answer_schema"):
            answer_as(bus, job, payload)
    with client_of(
        local_bus, "worker", *(f"{verb}:*" for verb in ("publish", "subscribe", "execute", "admin"))
    ) as client:
        with pytest.raises(AccessDenied, match=f"answer:{approve.topic}"):
            answer_as(client, job, b"true")
        with pytest.raises(Invalid, match="are questions"), client.worker(approve.topic) as worker:
            worker.next(timeout=TIMEOUT)
    with pytest.raises(Invalid, match="is a question"):
        approve(Refund(1))
    assert [it.reference for it in approve.pending()] == [job.reference]


def test_an_answer_passes_the_policies_of_the_results(app, local_bus):
    @app.question
    def identify() -> str: ...

    local_bus.run("overseer", "add", MASK, "--name", "mask-answers")
    local_bus.run("overseer", "bind", "mask-answers", identify._queue().results_topic)
    job = identify.submit()
    with pytest.raises(BusError, match="POLICY_BLOCKED"):
        job.answer("passport")
    job.answer("card 4111")
    assert job.result(TIMEOUT) == "card #"


def test_an_expired_or_cancelled_question_takes_no_answer(approve):
    expired, cancelled = approve.options(ttl=0.001).submit(Refund(1)), approve.submit(Refund(2))
    assert cancelled.cancel("withdrawn")
    for job, error in [(expired, "EXPIRED: it was not answered"), (cancelled, "CANCELLED: withdrawn")]:
        with pytest.raises(Invalid, match=error):
            job.answer(True)
        with pytest.raises(JobFailed, match=error):
            job.result(TIMEOUT)
        assert job.answered_by() is None
    with pytest.raises(JobFailed, match="EXPIRED"):
        approve.options(ttl=0.2).submit(Refund(3)).result(TIMEOUT)


@pytest.mark.full
def test_pending_lists_delayed_large_and_many_questions_oldest_first(approve):
    delayed = approve.options(delay=0.05).submit(Refund(-1))
    while delayed.status().state == "scheduled":
        pass
    large = Refund(-2, "x" * (2 << 20))
    approve.submit(large)
    approve.map([Refund(order) for order in range(2_500)], progress=False)
    pending = approve.pending()
    assert [it.arguments["refund"] for it in pending] == [Refund(-1), large, *map(Refund, range(2_500))]
    pending[0].answer(False)
    assert (pending[0].reference, delayed.result(TIMEOUT), len(approve.pending())) == (delayed.reference, False, 2_501)


def test_a_worker_applies_a_new_type_and_a_queue_keeps_its_kind(app, approve, bus):
    job, later = approve.submit(Refund(1)), App()
    later.bus = bus

    @later.question(name=approve.name)
    def amount(refund: Refund) -> int: ...

    @later.task(name=f"{approve.name}-other")
    def other() -> None: ...

    later.start()
    later.stop()
    amount.job(job.reference).answer(5)
    assert amount.job(job.reference).result(TIMEOUT) == 5
    swapped = App()
    swapped.bus = bus
    with pytest.raises(Invalid, match="are questions"):
        swapped.task(name=approve.name)(other.function).submit()
    with pytest.raises(Invalid, match="are for workers"):
        swapped.question(name=other.name)(amount.function).submit(Refund(1))
