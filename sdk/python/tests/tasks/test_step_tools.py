"""Recorded steps in the CLI, handles and history, and in manual retries."""

import asyncio
import json
import threading
from dataclasses import dataclass

import pytest

from arqonbus import AsyncBusClient, Invalid, JobFailed, Retry, current_job

TIMEOUT = 60


@dataclass
class Customer:
    email: str


@pytest.mark.parametrize("is_dead_lettered", [False, True])
def test_a_retry_chooses_its_steps_and_a_later_one_has_the_default(app, local_bus, is_dead_lettered):
    ran = []

    @app.step(replay_safe=True)
    def read() -> None:
        ran.append("read")

    @app.step
    def send() -> None:
        ran.append("send")

    @app.task(retries=0)
    def answer() -> None:
        ran.append(current_job().restored)
        read()
        send()
        current_job().checkpoint("saved")
        raise Retry(0) if is_dead_lettered else ValueError

    def run_of(_retried):
        with pytest.raises(JobFailed) as failed:
            answer.job(job.reference).result(TIMEOUT)
        assert (failed.value.result.outcome == "dead-lettered") == is_dead_lettered
        steps = ran[:]
        ran.clear()
        return steps

    local_bus.run("topic", "create", answer.topic, "--attempts-max", "1")
    app.start()
    job = answer.submit()
    assert run_of(job) == [None, "read", "send"]
    with pytest.raises(Invalid, match="rerun_steps must be safe, all or none"):
        job.retry_pipeline(rerun_steps="some")
    assert run_of(job.retry_pipeline(rerun_steps="none")) == ["saved"]
    assert [call.state for call in answer.job(f"{answer.topic}/0/1").steps().calls] == ["reused", "reused"]
    assert run_of(local_bus.run("job", "retry", job.reference, "--rerun-steps=all", "--yes")) == [None, "read", "send"]
    again = ("dead", "retry", answer.topic) if is_dead_lettered else ("job", "retry", job.reference)
    assert run_of(local_bus.run(*again, "--yes")) == [None, "read"]


def test_steps_are_listed_everywhere_and_their_values_need_the_queue(app, local_bus, tmp_path):
    started, released = threading.Event(), threading.Event()

    @app.step(replay_safe=True)
    def customer(id: int) -> Customer:
        return Customer("ann@example.com")

    @app.step
    def charge() -> None:
        raise ValueError("declined\n\x1b[2J")

    @app.step
    async def send(to: str) -> None:
        if current_job().attempt == 1:
            raise asyncio.CancelledError
        started.set()
        await asyncio.to_thread(released.wait, TIMEOUT)

    @app.task
    async def answer(id: int) -> None:
        if id:
            with pytest.raises(ValueError):
                await asyncio.to_thread(charge)
            who = await asyncio.to_thread(customer, id)
            try:
                await send(who.email)
            except asyncio.CancelledError:
                raise Retry(0) from None
            await asyncio.to_thread(current_job().checkpoint, {"done": 1})

    app.start()
    plain, job = answer.submit(0), answer.submit(7)
    assert started.wait(TIMEOUT)
    assert job.steps(values=False).calls[-1].state == "running"
    released.set()
    job.result(TIMEOUT), plain.result(TIMEOUT)
    expected = [(1, "charge", "raised"), (1, "customer", "returned"), (1, "send", "interrupted")]
    expected += [(2, "charge", "raised"), (2, "send", "returned")]

    def summary(calls):
        return [(call["attempt"], call["name"], call["state"]) for call in calls]

    steps = job.steps()
    assert summary(map(vars, steps.calls)) == expected and plain.steps().calls == []
    assert (steps.calls[1].arguments, steps.calls[1].value) == ({"id": 7}, Customer("ann@example.com"))
    assert steps.calls[0].error.startswith("ValueError: declined") and steps.checkpoint.value == {"done": 1}

    rows = {row.input["id"]: row.steps for row in app.bus.history(answer.topic, steps=True).to_pandas().itertuples()}
    assert (rows[0], summary(rows[7]), rows[7][1]["value"]) == ([], expected, {"email": "ann@example.com"})

    text = local_bus.run("job", "show", job.reference)
    assert '{"id":7}  -> {"email":"ann@example.com"}' in text and "-> ValueError: declined\\n\\u{1b}[2J" in text
    assert summary(json.loads(local_bus.run("trace", job.reference, "--json"))["steps"]) == expected

    claims = "--tenant=local", "--subject=viewer", f"--permission=read:{answer.topic.removesuffix('.jobs')}.results"
    # Like its log, a job's steps are hidden from a token without any permission on the queue.
    claims += (f"--permission=publish:{answer.topic}",)
    token = local_bus.run("token", f"--key={local_bus.info['data']}/token.pem", *claims).strip()
    (tmp_path / "token").write_text(token)
    shown = local_bus.run("job", "show", job.reference, "--json", "--token-file", tmp_path / "token")
    assert summary(json.loads(shown)["steps"]) == expected and "ann@" not in shown and "declined" not in shown

    async def read_as_viewer():
        async with await AsyncBusClient.connect(local_bus.url, token=token) as viewer:
            return await viewer.job_at(*job._job.location).steps()

    hidden = asyncio.run(read_as_viewer())
    assert not hidden.has_values and (hidden.calls[1].value, hidden.checkpoint.value) == (None, None)
    assert (hidden.calls[1].time_ms, hidden.calls[1].run_seconds) == (
        steps.calls[1].time_ms,
        steps.calls[1].run_seconds,
    )
