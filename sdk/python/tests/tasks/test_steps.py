"""Recorded steps and checkpoints in live jobs."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import count

import httpx
import numpy as np
import pydantic
import pytest

from arqonbus import App, Invalid, JobFailed, NoJob, Retry, current_job
from arqonbus.tasks import step_failures

TIMEOUT = 60


@dataclass
class Customer:
    email: str
    balance: float


def crash_once():
    if current_job().attempt == 1:
        raise Retry(0)


def run(app, task, *arguments):
    app.start()
    return task.submit(*arguments).result(TIMEOUT)


def test_a_later_attempt_reuses_what_has_returned_and_repeats_what_has_raised(app):
    calls, keys = [], []

    @app.step(replay_safe=True)
    def customer(id: int) -> Customer:
        calls.append("customer")
        return Customer("ann@example.com", 3)

    @app.step
    def send(to: str, text: str) -> None:
        calls.append(text)

    @app.step
    def charge(who: Customer) -> str:
        keys.append(current_job().idempotency_key)
        if len(keys) < 3:
            raise TimeoutError
        return "receipt"

    @app.task(retries=1, backoff=0.01)
    def answer(id: int) -> str:
        who = customer(id)
        send(who.email, f"you have {who.balance}")
        send(who.email, f"you have {who.balance}")
        try:
            return charge(who)
        except TimeoutError:
            return charge(who)

    assert run(app, answer, 7) == "receipt"
    assert calls == ["customer", "you have 3.0", "you have 3.0"]
    assert keys == [keys[0]] * 3
    assert answer.submit(7).result(TIMEOUT) == "receipt"
    assert keys[3] != keys[0]


def test_a_step_that_succeeded_when_it_was_tried_again_is_not_repeated(app):
    tries = count()

    @app.step
    def charge() -> int:
        if (number := next(tries)) == 0:
            raise TimeoutError
        return number

    @app.task
    def pay() -> int:
        try:
            receipt = charge()
        except TimeoutError:
            receipt = charge()
        crash_once()
        return receipt

    assert run(app, pay) == 1


def test_an_argument_that_varies_fails_the_job_even_if_the_task_catches_that(app):
    sent = []

    @app.step
    def send(to: str, at: float) -> None:
        sent.append(to)

    @app.task(retries=3)
    def notify() -> None:
        try:
            send("ann", time.time())
        except Invalid:
            return
        crash_once()

    with pytest.raises(JobFailed, match="step `send` was called before with another value of `at`"):
        run(app, notify)
    assert sent == ["ann"]


def test_a_call_from_another_line_is_no_variation(app):
    sent = []

    @app.step
    def send(to: str) -> None:
        sent.append(to)

    @app.task
    def notify() -> None:
        if current_job().attempt == 1:
            send("administrator")
            raise Retry(0)
        send("ann")

    run(app, notify)
    assert sent == ["administrator", "ann"]


def test_a_concurrent_call_waits_for_the_finished_ones_instead_of_failing(app):
    sent, is_calling = [], threading.Event()

    @app.step
    def send(to: str) -> str:
        sent.append(to)
        return to

    def branch(to):
        if to == "bob":
            is_calling.set()
        elif current_job().attempt > 1:
            is_calling.wait(TIMEOUT)
        return send(to)

    @app.task
    def notify() -> list[str]:
        with ThreadPoolExecutor(2) as pool:
            done = list(pool.map(branch, ["ann"] if current_job().attempt == 1 else ["bob", "ann"]))
        crash_once()
        return done

    assert run(app, notify) == ["bob", "ann"]
    assert sent == ["ann", "bob"]


def test_an_attempt_ends_only_after_the_steps_that_gather_has_left_running(app):
    sent, has_started, has_raised = [], asyncio.Event(), asyncio.Event()

    @app.step
    async def send(to: str) -> str:
        if to == "bob" and current_job().attempt == 1:
            await has_started.wait()
            raise ConnectionError
        has_started.set()
        await has_raised.wait()
        sent.append(to)
        return to

    @app.task(retries=1, backoff=0.01)
    async def notify() -> list[str]:
        try:
            return list(await asyncio.gather(send("ann"), send("bob")))
        finally:
            asyncio.get_running_loop().call_later(0.05, has_raised.set)

    assert run(app, notify) == ["ann", "bob"]
    assert sent == ["ann", "bob"]


def test_a_step_inside_an_unfinished_step_is_not_repeated(app):
    sent = []

    @app.step
    def send(to: str) -> None:
        sent.append(to)

    @app.step
    def welcome() -> None:
        send("ann")
        crash_once()

    @app.step(replay_safe=True)
    def lookup() -> None:
        send("ann")

    @app.task
    def sign_up() -> None:
        welcome()
        send("ann")
        with pytest.raises(Invalid, match="the replay_safe step lookup cannot call it"):
            lookup()

    run(app, sign_up)
    assert sent == ["ann", "ann"]


def test_a_manual_retry_runs_the_safe_steps_again_and_not_the_others(app, local_bus):
    balances, sent = iter([-1, -2, 5]), []

    @app.step(replay_safe=True)
    def balance() -> int:
        return next(balances)

    @app.step
    def send(text: str) -> str:
        sent.append(text)
        return "sent"

    @app.task
    def settle() -> str:
        amount = balance()
        assert amount != -2
        status = send("thank you")
        assert amount > 0
        return f"{status} {amount}"

    app.start()
    reference = settle.submit().reference
    for _ in range(2):
        with pytest.raises(JobFailed):
            settle.job(reference).result(TIMEOUT)
        local_bus.run("job", "retry", settle.topic, "--yes")
    assert settle.job(reference).result(TIMEOUT) == "sent 5"
    assert sent == ["thank you"]


def test_a_result_that_cannot_be_stored_fails_the_job_and_is_not_repeated(app, local_bus):
    sent = []

    @app.step
    def send() -> object:
        sent.append(1)
        return threading.Lock()

    @app.task(retries=3)
    def notify() -> None:
        send()

    app.start()
    job = notify.submit()
    with pytest.raises(JobFailed, match="step `send` has run, but cannot be stored"):
        job.result(TIMEOUT)
    local_bus.run("job", "retry", notify.topic, "--yes")
    with pytest.raises(JobFailed, match="has run before.*--rerun-steps all"):
        notify.job(job.reference).result(TIMEOUT)
    assert sent == [1]


def test_a_job_resumes_from_its_latest_checkpoint_with_large_values(app):
    pages, drawn = count(), []

    @app.step
    def next_page() -> int:
        return next(pages)

    @app.step(replay_safe=True)
    def weights() -> np.ndarray:
        drawn.append(1)
        return np.ones(300_000)

    @app.task
    def train() -> list[int]:
        job = current_job()
        state = job.restored or {"pages": [], "blob": bytes(1 << 20)}
        assert weights().sum() == 300_000 and len(state["blob"]) == 1 << 20
        while len(state["pages"]) < 5:
            state["pages"].append(next_page())
            if len(state["pages"]) == 3:
                crash_once()
            job.checkpoint(state)
        with pytest.raises(Invalid, match="checkpoint.1"):
            job.checkpoint({"1": {1: 2}})
        return state["pages"]

    assert run(app, train) == [0, 1, 2, 3, 4]
    assert drawn == [1]


def test_a_step_is_a_plain_function_only_where_no_job_can_be_meant(app):
    @app.step
    def double(number: int) -> int:
        assert current_job().idempotency_key
        return 2 * number

    @app.step
    def plain(number: int) -> int:
        return number

    @app.setup
    def load():
        assert ThreadPoolExecutor(1).submit(plain, 1).result() == 1

    @app.task
    def task() -> int:
        return double(2)

    assert double(1) == 2
    assert run(app, task) == 4
    with pytest.raises(NoJob, match="step plain was called outside a task"):
        ThreadPoolExecutor(1).submit(plain, 1).result()


def test_a_batched_task_with_a_step_is_refused_at_the_start(app):
    @app.step
    def send(to: str) -> None: ...

    def helper(to):
        send(to)

    @app.task(batch_size=4)
    def notify(to: list[str]) -> list[None]:
        return [helper(one) for one in to]

    with pytest.raises(Invalid, match="calls the step send"):
        app.start()


def test_two_functions_cannot_share_the_name_of_a_step():
    app = App()
    app.step(name="send")(lambda: None)
    with pytest.raises(Invalid, match="already the step send"):

        @app.step
        def send() -> None: ...


def test_a_restored_retry_without_its_earlier_run_repeats_no_effect(app):
    sent = []

    @app.step
    def send() -> None:
        sent.append(1)

    @app.task
    def notify() -> None:
        send()

    app.start()
    with pytest.raises(JobFailed, match="may have run in an earlier run"):
        notify.options(job_id="arqonbus:restored-retry-0-7").submit().result(TIMEOUT)
    assert sent == []


def test_a_retry_whose_data_leads_to_another_effect_fails_until_it_reuses_the_earlier_data(app, local_bus):
    amounts, sent, outages = [900, 10], [], [ConnectionError()]

    @app.step(replay_safe=True)
    def amount() -> int:
        return amounts.pop(0)

    @app.step
    def send(text: str) -> None:
        sent.append(text)

    @app.task
    def notify() -> None:
        if amount() > 100:
            send("large")
        else:
            send("small")
        if outages:
            raise outages.pop()

    app.start()
    job = notify.submit()
    with pytest.raises(JobFailed, match="ConnectionError"):
        job.result(TIMEOUT)
    job.retry_pipeline()
    with pytest.raises(JobFailed, match="another value of `text`.*--rerun-steps none"):
        job.result(TIMEOUT)
    job.retry_pipeline(rerun_steps="none")
    job.result(TIMEOUT)
    assert sent == ["large"]


def test_equal_calls_of_concurrent_branches_keep_their_results_in_another_order(app):
    ids, sent = count(), []

    @app.step(replay_safe=True)
    async def read(customer: int) -> int:
        return customer

    @app.step(replay_safe=True)
    async def new_id() -> int:
        return next(ids)

    @app.step
    async def send(customer: int, id: int) -> None:
        sent.append((customer, id))

    @app.task
    async def notify() -> None:
        first, has_id = current_job().attempt % 2, asyncio.Event()

        async def branch(customer):
            await read(customer)
            if customer != first:
                await has_id.wait()
            id = await new_id()
            has_id.set()
            await send(customer, id)

        await asyncio.gather(branch(0), branch(1))
        crash_once()

    run(app, notify)
    assert sorted(sent) == [(0, 1), (1, 0)]


def test_a_step_that_changes_its_argument_fails_its_first_job(app):
    @app.step(replay_safe=True)
    def ask(messages: list[str]) -> None:
        messages.append("answer")

    @app.task(retries=1)
    def chat() -> None:
        ask(["question"])

    with pytest.raises(JobFailed, match="`messages` has changed"):
        run(app, chat)


def test_a_recorded_failure_keeps_what_a_handler_reads_and_no_credentials():
    def recorded(problem):
        event = step_failures.encode(problem).as_event("a.results")
        assert b"secret" not in event.payload
        return step_failures.decode(event)

    request = httpx.Request("GET", "http://localhost/", headers={"Authorization": "secret"})
    problem = httpx.HTTPStatusError("busy", request=request, response=httpx.Response(429, request=request))
    problem.__cause__ = KeyError("model")
    group = recorded(ExceptionGroup("both", [problem, OSError(2, "missing")]))
    status, missing = group.exceptions
    assert (status.response.status_code, repr(status.__cause__)) == (429, "KeyError('model')")
    assert (group.message, type(missing), missing.errno) == ("both", FileNotFoundError, 2)

    with pytest.raises(pydantic.ValidationError) as caught:
        pydantic.TypeAdapter(list[int]).validate_json('[1, "a"]')
    [error] = recorded(caught.value).errors()
    assert (error["type"], error["loc"]) == ("int_parsing", (1,))
