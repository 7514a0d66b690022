"""Questions and generators in releases, replays and evaluation sets."""

import json
import shlex
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from arqonbus import App, Call

from .releasing import TIMEOUT, Deployment, wait_until

_numbers = count()


def refunds(name, question="approve", fee=0):
    def define(app):
        @app.question(name=f"{name}-{question}")
        def approve(amount: int) -> bool: ...

        @app.task(name=f"{name}-reply", replay_safe=True)
        def reply(is_paid: bool) -> Iterator[str]:
            yield "Refund"
            yield "paid" if is_paid else "refused"

        @app.task(name=f"{name}-pay", replay_safe=True)
        def pay(answers: list[bool]) -> Call[list[str]]:
            return reply.call(answers[0])

        @app.task(name=f"{name}-review", replay_safe=True)
        def review(amount: int) -> Call[list[str]]:
            return pay.join([approve.call(amount + fee)])

        app.approve, app.review = approve, review

    return define


saved = App()
refunds("saved")(saved)


@pytest.fixture
def desk(local_bus, tmp_path):
    with ExitStack() as stack:
        yield Deployment(local_bus, f"refunds{next(_numbers)}", tmp_path, stack)


def go_live(desk, answered_count, open_count, tasks=refunds):
    """Returns version 1, and the pipelines that wait for an answer."""
    app = desk.start("1", tasks(desk.name))
    assert desk.release("1")[0] == 0
    jobs = [app.review.submit(amount) for amount in range(answered_count + open_count)]
    wait_until(lambda: len(app.approve.pending()) == len(jobs))
    for question in app.approve.pending():
        if (amount := question.arguments["amount"]) < answered_count:
            question.answer(amount % 2 == 0)
    for job in jobs[:answered_count]:
        job.result(TIMEOUT)
    return app, jobs[answered_count:]


def findings(desk, document):
    return sorted(it["name"].replace(f"{desk.name}-", "") for it in document["findings"] if it["state"] == "open")


@pytest.mark.full
def test_the_old_version_retires_while_a_question_is_open_and_the_new_one_continues(desk):
    old, [waiting] = go_live(desk, 4, 1)
    new = desk.start("2", refunds(desk.name))
    code, document = desk.release("2")
    counts = document["reports"][0]["summary"]["counts"]
    assert (code, counts["equal"], len(new.approve.pending())) == (0, 4, 1), document
    wait_until(lambda: desk.status("1")["phase"] == "retired")
    old.stop()

    code, output, errors = desk.arqon("job", "answer", new.approve.pending()[0].reference, "true")
    assert code == 0, errors
    code, output, errors = desk.arqon("job", "logs", waiting.reference, "--follow", "--json")
    events = [json.loads(line) for line in output.splitlines()]
    assert [it["item"] for it in events if it["event"] == "item"] == ["Refund", "paid"], errors
    steps = [it["job"] for it in events if it["event"] == "job"]
    assert [step.split("/")[0] for step in steps] == [f"{desk.name}-pay.jobs", f"{desk.name}-reply.jobs"]
    shown = json.loads(desk.arqon("job", "show", waiting.reference, "--pipeline", "--json")[1])
    assert [step["version"] for step in shown["pipeline"]["steps"]] == ["1", "2", "2"]


@pytest.mark.full
def test_a_canary_is_promoted_while_its_pipelines_wait_for_answers(desk):
    app, _ = go_live(desk, 4, 0)
    desk.start("2", refunds(desk.name))
    desk.write_file('[canary]\nshare = "50%"\nmax_latency_ratio = 1e6\ntimeout = "1ms"')
    assert desk.release("2")[0] == 1
    app.review.map(range(100), progress=False)
    wait_until(lambda: len(app.approve.pending()) == 100)
    desk.write_file('[canary]\nshare = "50%"\nmax_latency_ratio = 1e6\ntimeout = "60s"')
    code, document = desk.release("2")
    assert code == 0, document
    wait_until(lambda: desk.status("1")["phase"] == "retired")


@pytest.mark.full
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"fee": 100}, ["review:call.approve.amount"]),
        ({"question": "confirm"}, ["pay:untested", "reply:untested", "review:call.confirm.@extra"]),
    ],
)
def test_a_release_that_asks_something_else_is_refused(desk, change, expected):
    old, _ = go_live(desk, 4, 0)
    new = desk.start("2", refunds(desk.name, **change))
    code, document = desk.release("2")
    assert (code, findings(desk, document)) == (3, expected)
    assert old.approve.pending() == new.approve.pending() == []


def pay(answers: list[bool], amount: int) -> bool:
    return answers[0]


def pay_with_required(answers: list[bool], amount: int, currency: str) -> bool:
    return answers[0]


def pay_with_optional(answers: list[bool], amount: int, currency: str = "EUR") -> bool:
    return answers[0]


def pay_with_other_type(answers: list[bool], amount: str) -> bool:
    return answers[0]


def payments(name, function=pay, task="pay", arguments=lambda amount: [amount]):
    def define(app):
        @app.question(name=f"{name}-approve")
        def approve(amount: int) -> bool: ...

        follow_up = app.task(name=f"{name}-{task}", replay_safe=True)(function)

        @app.task(name=f"{name}-review", replay_safe=True)
        def review(amount: int) -> Call[bool]:
            return follow_up.join([approve.call(amount)], *arguments(amount))

        app.approve, app.review = approve, review

    return define


def app_status(desk):
    return json.loads(desk.arqon("app", "status", desk.name, "--json")[1])


def wait_for_joins(desk, count):
    wait_until(lambda: app_status(desk)["awaiting_answers"] == {f"{desk.name}-pay.jobs": count})


def go_live_with_joins(desk, open_count):
    started = go_live(desk, 4, open_count, payments)
    if open_count:
        wait_for_joins(desk, open_count)
    return started


@pytest.mark.full
@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"function": pay_with_required, "arguments": lambda amount: [amount, "EUR"]}, "has other parameters"),
        ({"function": pay_with_other_type, "arguments": lambda amount: [str(amount)]}, "has other parameters"),
        ({"task": "send"}, "version 2 lacks this task"),
    ],
)
def test_a_release_that_may_break_waiting_joins_needs_their_finding_accepted(desk, change, problem):
    go_live_with_joins(desk, 2)
    desk.start("2", payments(desk.name, **change))
    name, flags = f"{desk.name}-pay:waiting-joins", [f"--remove={desk.name}-pay.jobs"] * ("task" in change)
    flags += [f"--accept={it['name']}" for it in desk.release("2", *flags)[1]["findings"] if it["name"] != name]
    code, document = desk.release("2", *flags)
    assert (code, findings(desk, document)) == (1, ["pay:waiting-joins"]), document
    assert "2 pipelines" in document["reason"]
    assert problem in document["reason"]
    code, _, errors = desk.arqon("app", "promote", f"{desk.name}@2", *flags)
    assert (code, problem in errors) == (1, True), errors
    assert desk.release("2", *flags, f"--accept={name}")[0] == 0
    code, output, _ = desk.arqon("app", "undo", f"{desk.name}@2")
    assert (code, "other parameters in version 1" in output) == (0, "function" in change), output


@pytest.mark.full
def test_waiting_joins_continue_on_versions_that_add_an_optional_parameter(desk):
    old, [waiting] = go_live_with_joins(desk, 1)
    desk.start("2", payments(desk.name, pay_with_optional))
    code, _, errors = desk.arqon("app", "release", f"{desk.name}@2")
    notice = "1 pipeline waits for an answer, and will continue on the live version"
    assert (code, notice in errors) == (0, True), errors
    assert notice in desk.status("2")["summary"]
    wait_until(lambda: desk.status("1")["reason"] == "all of its pipelines have ended or wait for an answer")
    old.stop()

    desk.start("3", payments(desk.name, pay_with_required, arguments=lambda amount: [amount, "EUR"]))
    assert "pay:waiting-joins" in findings(desk, desk.release("3")[1])
    old.approve.pending()[0].answer(True)
    assert waiting.result(TIMEOUT) is True
    assert "pay:waiting-joins" not in findings(desk, desk.release("3")[1])


@pytest.mark.full
def test_parameters_are_unknown_without_the_live_workers_and_a_hotfix_only_warns(desk):
    old, _ = go_live_with_joins(desk, 1)
    old.stop()
    wait_until(lambda: not any(queue["workers"] for queue in desk.status("1")["queues"]))
    desk.start("2", payments(desk.name))
    assert "pay:waiting-joins" in findings(desk, desk.release("2")[1])
    code, _, errors = desk.arqon("app", "release", f"{desk.name}@2", "--hotfix=outage", "--wait=0s")
    assert (code, "it is unknown whether its parameters" in errors) == (0, True), errors


@pytest.mark.full
def test_a_join_that_begins_to_wait_during_a_canary_stops_its_completion(desk):
    app, _ = go_live_with_joins(desk, 0)
    desk.start("2", payments(desk.name, pay_with_required, arguments=lambda amount: [amount, "EUR"]))
    desk.write_file('[canary]\nshare = "1%"\ntimeout = "1ms"')
    desk.release("2", *(f"--accept={it['name']}" for it in desk.release("2")[1]["findings"]))
    assert desk.status("2")["phase"] == "canary"
    app.review.submit(1)
    wait_for_joins(desk, 1)
    code, _, errors = desk.arqon("app", "promote", f"{desk.name}@2", "--canary=100%")
    assert (code, "has other parameters" in errors) == (1, True), errors


def test_a_release_is_not_evaluated_by_pipelines_that_all_wait_for_an_answer(desk):
    go_live(desk, 0, 3)
    desk.start("2", refunds(desk.name, fee=100))
    code, document = desk.release("2")
    assert (code, findings(desk, document)) == (1, [f"{desk.name}:untested"])


@pytest.mark.full
def test_an_evaluation_set_has_the_answers(local_bus, tmp_path):
    with ExitStack() as stack:
        desk = Deployment(local_bus, "saved", tmp_path, stack)
        go_live(desk, 4, 1)
        code, output, errors = desk.arqon("eval", "save", "set", "--source=saved-review.jobs")
        assert code == 0, errors
        worker = f"{shlex.quote(sys.executable)} -m arqonbus worker tasks.{Path(__file__).stem}:saved --replays only"
        worker = f"--worker=cd {shlex.quote(str(Path(__file__).parents[1]))} && {worker}"
        code, output, errors = desk.arqon("eval", "run", "set", worker, "--json")
        assert code == 0, errors
        assert json.loads(output)["summary"]["counts"]["equal"] == 4
