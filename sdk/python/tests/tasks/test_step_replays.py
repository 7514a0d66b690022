"""Recorded steps in releases, replays and evaluation sets."""

import json
import shlex
import sys
from collections import Counter
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from arqonbus import App
from arqonbus.testing import evaluate

from .releasing import TIMEOUT, Deployment

VERSION_2 = Path(__file__).parent / "evaluation_set_v2"
"""Saved from `support` with the customers 0 to 2. Never regenerate it: users have such sets in their repositories."""
JOB_COUNT = 6

# A library's object, so that what it holds is not part of any step's code.
world = SimpleNamespace(balances={}, calls=[])
_numbers = count()


def support(name="answer", threshold=25, prompt="Dear", column=1, signature="", also_charges=False):
    def define(app):
        @app.step(replay_safe=True)
        def customer(id: int) -> int:
            world.calls.append("customer")
            return world.balances[id] * column

        @app.step(replay_safe=True)
        def reply_to(is_rich: bool) -> str:
            world.calls.append("reply_to")
            return f"{prompt} {'patron' if is_rich else 'customer'}"

        @app.step
        def send(to: int, text: str) -> None:
            world.calls.append("send" + signature)

        @app.step
        def charge(id: int) -> str:
            world.calls.append("charge")
            return "receipt"

        @app.task(name=name, replay_safe=True)
        def answer(id: int) -> str:
            try:
                balance = customer(id)
            except KeyError:
                return "unknown"
            send(id, reply_to(balance > threshold))
            return charge(id) if also_charges else "sent"

    return define


def app_of(define):
    app = App()
    define(app)
    return app


unchanged = app_of(support())
stricter = app_of(support(threshold=0))


@pytest.fixture
def desk(local_bus, tmp_path):
    """Version 1 has answered each customer, of which the last is unknown. All balances have changed since."""
    with ExitStack() as stack:
        desk = Deployment(local_bus, f"desk{next(_numbers)}", tmp_path, stack)
        task = desk.start("1", support(desk.name)).tasks[desk.name]
        assert desk.release("1")[0] == 0
        world.balances = {id: 10 * id for id in range(JOB_COUNT - 1)}
        for job in [task.submit(id) for id in range(JOB_COUNT)]:
            job.result(TIMEOUT)
        world.balances, world.calls = dict.fromkeys(range(JOB_COUNT), 20), []
        yield desk


def release(desk, version, *flags, **changes):
    """The exit code, the findings, the report's steps, and the calls that the world has seen."""
    world.calls = []
    desk.start(version, support(desk.name, **changes))
    code, document = desk.release(version, *flags)
    findings = {(it["name"] or it["message"]).removeprefix(f"{desk.name}:") for it in document["findings"]}
    steps = {step.pop("name"): step for step in document.get("recorded_steps", [])}
    return code, findings, steps, Counter(world.calls), document


def test_an_unchanged_version_sees_the_recorded_data_and_a_changed_step_with_effects_is_listed(desk):
    code, findings, steps, calls, document = release(desk, "2", signature="!")
    assert (code, findings, calls) == (0, set(), {})
    assert steps["customer"] == {"calls": 0, "live_calls": 0, "replayed": JOB_COUNT, "changed": False}
    missed = document["reports"][0]["summary"]["verdict"]["could_have_missed"]
    assert "Steps whose code did not run: send (changed), charge, customer, reply_to." in missed


@pytest.mark.full
def test_a_changed_threshold_prompt_or_query_is_found_and_changed_data_is_not(desk):
    code, findings, _, calls, _ = release(desk, "2", threshold=15)
    assert (code, findings) == (3, {"call.send.text"})
    assert calls == {"reply_to": 2}

    code, findings, steps, calls, _ = release(desk, "3", prompt="Hi")
    assert (code, findings, calls) == (3, {"call.send.text"}, {"reply_to": 10})
    assert steps["reply_to"] == {"calls": 5, "live_calls": 5, "replayed": 0, "changed": True}

    assert release(desk, "4", column=2)[:2] == (3, {"call.send.text"})

    code, findings, _, calls, _ = release(desk, "5", column=True)
    assert (code, findings, calls["customer"], calls["send"]) == (0, set(), 2 * JOB_COUNT, 0)

    # The jobs were recorded by version 1, but the step is that of the live version.
    assert release(desk, "6", column=True)[3] == {}


@pytest.mark.full
def test_the_release_file_runs_and_caps_steps(desk):
    desk.write_file("[step.send]\nrun = true")
    assert "not replay_safe" in release(desk, "2")[4]["reason"]
    desk.write_file("[step.custmer]\nrun = true")
    assert "only charge, customer, reply_to, send" in desk.release("2")[1]["reason"]

    desk.write_file("[step.customer]\nrun = true\nmax_calls = 7")
    code, document = desk.release("2")
    counts = document["reports"][0]["summary"]["counts"]
    assert (counts["equal"], counts["unjudged"], world.calls.count("customer")) == (3, 3, 7)
    assert code != 0 and "max_calls" in json.dumps(document["findings"])

    desk.write_file("[step.customer]\nrun = true\nmax_calls = 12")
    world.calls = []
    assert desk.release("2")[0] == 0
    assert world.calls.count("customer") == 12


def test_a_job_that_needs_the_result_of_a_new_effect_is_not_evaluated(desk):
    code, _, _, calls, document = release(desk, "2", also_charges=True)
    assert code != 0 and calls == {}
    assert "step `charge` is not replay_safe, and has no recorded result" in json.dumps(document["findings"])


def test_the_replay_of_a_queue_uses_and_compares_the_steps(desk):
    desk.start("2", support(desk.name, threshold=15))
    flags = [f"--operator={desk.name}@2", f"--name={desk.name}", "--wait"]
    assert desk.arqon("replay", "start", f"--source={desk.name}.jobs", *flags)[0] == 0
    code, output, errors = desk.arqon("replay", "diff", desk.name)
    assert code == 3 and "1 of 6 jobs would have called `send` with another `text`" in " ".join(output.split()), errors
    assert "Steps that ran: reply_to (1 call)." in " ".join(output.split())
    assert world.calls == ["reply_to"]


def run_set(desk, directory, app):
    worker = f"{shlex.quote(sys.executable)} -m arqonbus worker tasks.{Path(__file__).stem}:{app} --replays only"
    return desk.arqon("eval", "run", directory, f"--worker=cd {shlex.quote(str(VERSION_2.parents[1]))} && {worker}")


def test_a_saved_set_of_version_2_needs_no_data(local_bus, tmp_path):
    with ExitStack() as stack:
        desk = Deployment(local_bus, "answer", tmp_path, stack)
        # Another version of Python compiles the steps to other code.
        desk.write_file("[step.customer]\nrun = false\n[step.reply_to]\nrun = false")
        code, output, errors = run_set(desk, VERSION_2, "unchanged")
        assert code == 0 and "Steps that ran" not in output, errors
        code, output, errors = run_set(desk, VERSION_2, "stricter")
        assert code == 3 and "call.send.text" in output, errors


@pytest.mark.full
def test_a_set_has_the_large_values_and_the_artifacts_of_its_steps(app, local_bus, tmp_path):
    def define(app):
        @app.step(replay_safe=True)
        def embed(document: str) -> np.ndarray:
            world.calls.append("embed")
            return np.arange(300_000.0)

        @app.task(name="embedded", replay_safe=True)
        def embedded(document: str) -> float:
            return float(embed(document).sum())

    define(app)
    app.start()
    document = app.bus.put_artifact("embedded.jobs", b"text")
    app.tasks["embedded"].submit(str(document)).result(TIMEOUT)
    local_bus.run("eval", "save", str(tmp_path / "set"), "--source=embedded.jobs")
    world.calls = []
    evaluate(tmp_path / "set", app_of(define), replays="only").assert_passed()
    assert world.calls == []
