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


def go_live(desk, answered_count, open_count):
    """Returns version 1, and the pipelines that wait for an answer."""
    app = desk.start("1", refunds(desk.name))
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
    steps = [it["job"] for it in events if it["event"] == "step"]
    assert [step.split("/")[0] for step in steps] == [f"{desk.name}-pay.jobs", f"{desk.name}-reply.jobs"]
    shown = json.loads(desk.arqon("job", "show", waiting.reference, "--pipeline", "--json")[1])
    assert [step["version"] for step in shown["pipeline"]["steps"]] == ["1", "2", "2"]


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


def test_a_release_is_not_evaluated_by_pipelines_that_all_wait_for_an_answer(desk):
    go_live(desk, 0, 3)
    desk.start("2", refunds(desk.name, fee=100))
    code, document = desk.release("2")
    assert (code, findings(desk, document)) == (1, [f"{desk.name}:untested"])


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
