"""The steps of `arqon app release`, and what a replay does with side calls."""

import json
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count

import pytest

from arqonbus import Invalid, current_job

from .releasing import TIMEOUT, Deployment, wait_until

_numbers = count()


@pytest.fixture
def shop(local_bus, tmp_path):
    with ExitStack() as stack:
        yield Deployment(local_bus, f"shop{next(_numbers)}", tmp_path, stack)


def tasks(shop, order, mailed=None, **options):
    """An app with the task `order`, which gets the task `mail` as its first argument."""

    def define(app):
        @app.task(name=f"{shop.name}-mail", replay_safe=False)
        def mail(to: str) -> None:
            ([] if mailed is None else mailed).append(to)

        app.task(name=f"{shop.name}-order", **options)(lambda n=0: order(mail, n))

    return define


def hand_over(mail, n):
    return mail.call(f"user{n}")


def submit(mail, n):
    mail.submit(f"user{n}")
    return n


def go_live(shop, order=hand_over, job_count=12, **options):
    app = shop.start("1", tasks(shop, order, **options), replay_safe=True)
    assert shop.release("1")[0] == 0
    run(shop, app, job_count)
    return app


def run(shop, app, job_count):
    for job in [app.tasks[f"{shop.name}-order"].submit(n) for n in range(job_count)]:
        job.result(TIMEOUT)


def replay_count(shop):
    replays = json.loads(shop.local.run("replay", "list", "--json"))["replays"]
    return sum(replay["name"].startswith(f"{shop.name}-") for replay in replays)


@pytest.mark.full
def test_an_upgrade_needs_declarations_and_says_when_the_old_workers_can_stop(shop):
    mailed = []
    go_live(shop, mailed=mailed)
    undeclared = shop.start("2", tasks(shop, hand_over, mailed))
    code, _, errors = shop.arqon("app", "release", f"{shop.name}@2")
    reason, step = errors.splitlines()[-2:]
    assert (code, replay_count(shop)) == (1, 0)
    assert f"not declared for {shop.name}-order," in reason
    assert step.startswith("next: ") and f"`arqon app release {shop.name}@2`" in step
    code, _, errors = shop.arqon("app", "replay", f"{shop.name}@2")
    assert (code, replay_count(shop)) == (1, 0)
    assert f"not declared for {shop.name}-order," in errors
    undeclared.stop()

    shop.start("3", tasks(shop, hand_over, mailed), replay_safe=True)
    before = replay_count(shop)
    assert shop.release("3", "--dry-run")[1]["steps"][0] == f"replay 12 jobs of {shop.name}-order.jobs"
    assert (replay_count(shop), shop.status("1")["phase"]) == (before, "live")
    code, output, _ = shop.arqon("app", "release", f"{shop.name}@3", "--junit", "report.xml", "--wait", "2m")
    assert code == 0
    assert f"  {shop.name}-mail: 0 (not replay_safe)\n  {shop.name}-order: 12\n" in output
    assert output.splitlines()[-1].endswith("its workers can stop")
    assert 'failures="0"' in (shop.directory / "report.xml").read_text()
    assert len(mailed) == 12

    code, document = shop.release("3")
    assert (code, document["changed"], document["can_stop"]) == (0, False, True)
    assert "has since been replaced" in shop.release("1")[1]["reason"]


@pytest.mark.full
def test_an_upgrade_without_a_step_to_run_needs_the_file(shop):
    go_live(shop, replay_safe=False)
    shop.start("2", tasks(shop, hand_over), replay_safe=False)
    code, document = shop.release("2")
    assert code == 1
    assert document["command"].endswith(f" --accept {shop.name}:untested")
    shop.write_file("allow_unevaluated = true")
    code, document = shop.release("2")
    assert (code, len(document["unevaluated"])) == (0, 2)


@pytest.mark.full
def test_an_interrupted_release_continues_its_replay_and_its_canary(shop):
    app = go_live(shop)
    has_started, may_end = threading.Event(), threading.Event()

    def slow(mail, n):
        has_started.set()
        assert may_end.wait(TIMEOUT)
        return hand_over(mail, n)

    shop.start("2", tasks(shop, slow), replay_safe=True)
    shop.write_file('[canary]\nshare = "50%"\nmax_latency_ratio = 1e6\ntimeout = "1ms"')
    with shop.spawn("app", "release", f"{shop.name}@2") as interrupted:
        assert has_started.wait(TIMEOUT)
        interrupted.kill()
    may_end.set()
    code, document = shop.release("2")
    assert (code, shop.status("2")["phase"]) == (1, "canary")
    assert "the canary is still running" in document["reason"]
    shop.write_file('[canary]\nshare = "50%"')
    run(shop, app, 80)
    code, document = shop.release("2")
    assert (code, document["reports"][0]["summary"]["counts"]["equal"], replay_count(shop)) == (0, 12, 1)


@pytest.mark.full
def test_an_undo_takes_back_limits_and_schedules_and_is_not_released_again(shop):
    queue = f"{shop.name}-order.jobs"
    go_live(shop)
    shop.bus.configure_queue(queue, concurrency=9)
    shop.start("2", tasks(shop, hand_over, rate="1000/s", schedule="0 0 1 1 *"), replay_safe=True)
    assert shop.release("2")[0] == 0

    def schedules():
        return [schedule for schedule in shop.bus.schedules() if schedule.topic == queue]

    wait_until(schedules)
    shop.bus.configure_queue(queue, concurrency=7)
    shop.local.run("app", "undo", shop.name)
    settings = shop.bus.queue_settings(queue)
    assert (settings.rate, settings.concurrency, schedules()) == (None, 7, [])
    code, _, errors = shop.arqon("app", "undo", shop.name)
    assert code == 1
    assert errors.endswith("is already undone, and nothing changed\n")
    code, document = shop.release("2")
    assert code == 3
    assert document["next"].endswith("--retry`")
    assert shop.release("2", "--retry")[0] == 0


def guarded(mail, n):
    return submit(mail, n) if current_job().has_effects else n


def in_a_pool(mail, n):
    with ThreadPoolExecutor() as pool:
        return pool.submit(submit, mail, n).result()


@pytest.mark.full
@pytest.mark.parametrize(
    ("order", "expected"),
    [
        pytest.param(submit, "pass", marks=pytest.mark.full),
        pytest.param(guarded, "has begun to test has_effects", marks=pytest.mark.full),
        (in_a_pool, "pass"),
        (lambda mail, n: n, "would have left out a call"),
        pytest.param(
            lambda mail, n: submit(mail.options(job_id="same"), n), "another option `job_id`", marks=pytest.mark.full
        ),
        pytest.param(
            lambda mail, n: mail.submit(f"user{n}").result(TIMEOUT) or n,
            "waits for a job that it submits",
            marks=pytest.mark.full,
        ),
    ],
)
def test_side_calls_are_compared_in_a_single_queue_and_in_a_saved_set(shop, order, expected):
    source = f"{shop.name}-order.jobs"
    go_live(shop, submit)
    assert shop.arqon("eval", "save", "set", "--source", source)[0] == 0
    assert "user7" in (shop.directory / "set/cases.jsonl").read_text()
    shop.start("2", tasks(shop, order), replay_safe=True)
    operator = f"--operator={shop.name}-order@2"
    shop.local.run("replay", "start", "--source", source, operator, "--name", shop.name, "--wait")
    token = f"--token-file={shop.local.info['data']}/token"
    shop.write_file(f'recorded = ["{shop.name}-mail"]')
    for command in ["replay", "diff", shop.name], ["eval", "run", "set", "--bus", shop.local.url, token, operator]:
        _, output, errors = shop.arqon(*command, "--json")
        assert output, errors
        verdict = json.loads(output)["summary"]["verdict"]
        assert expected in (verdict["reasons"][0]["message"] if verdict["reasons"] else verdict["decision"])
    assert shop.bus.offset_at(f"{shop.name}-mail.jobs", 0, "latest") == 12


@pytest.mark.full
def test_a_pending_call_is_compared_and_a_score_accepts_it_only_if_it_reads_calls(shop):
    def later(text):
        return lambda mail, n: mail.options(delay=3_600).call(text)

    app = shop.start("1", tasks(shop, later("short")), replay_safe=True)
    assert shop.release("1")[0] == 0
    jobs = [app.tasks[f"{shop.name}-order"].submit(n) for n in range(60)]
    wait_until(lambda: shop.bus.offset_at(f"{shop.name}-order.results", 0, "latest") == len(jobs))
    shop.start("2", tasks(shop, later("brief")), replay_safe=True)
    shop.write_file("[[score]]\nexpression = 'result == null'\nnot_worse_by = 0.2")
    assert "60 of 60 jobs would have called" in shop.release("2")[1]["reason"]
    shop.write_file(f"""[[score]]\nexpression = 'size(calls["{shop.name}-mail"][0].to) < 9'\nnot_worse_by = 0.2""")
    assert shop.release("2")[0] == 0


@pytest.mark.full
def test_recording_never_fails_a_live_job(shop):
    shop.bus.create_topic(topic := f"{shop.name}.events")

    def flood(mail, n):
        mail.app.bus.publish_many(topic, [b"x" * 100] * 2_000)
        mail.app.bus.publish(topic, b"\xff" * 500_000, headers={"note": "y" * 30_000})
        return "z" * 1_000_000

    go_live(shop, flood, 2)
    shop.start("2", tasks(shop, flood), replay_safe=True)
    assert shop.release("2")[0] == 0
    assert shop.bus.offset_at(topic, 0, "latest") == 2 * 2_001


@pytest.mark.full
def test_a_call_that_both_versions_skip_in_a_replay_passes_and_is_reported(shop):
    go_live(shop, guarded)
    shop.start("2", tasks(shop, guarded), replay_safe=True)
    code, document = shop.release("2")
    assert (code, document["unevaluated_side_calls"]) == (0, 12)


def test_a_replayed_job_cannot_write_from_a_subprocess_or_after_its_end(shop):
    go_live(shop, lambda mail, n: n, job_count=1)
    has_ended = threading.Event()
    refusals = []

    def late(mail):
        assert has_ended.wait(TIMEOUT)
        with pytest.raises(Invalid) as refusal:
            mail.submit("late")
        refusals.append(str(refusal.value))

    def order(mail, n):
        threading.Thread(target=late, args=[mail]).start()
        threading.Timer(0, late, [mail]).start()
        command = [shop.local.program, "publish", mail.topic]
        done = subprocess.run(
            command, input="{}", env=shop.local.environment, text=True, capture_output=True, check=False
        )
        refusals.append(done.stderr)
        return n + 1

    shop.start("2", tasks(shop, order), replay_safe=True)
    assert shop.release("2")[0] == 3
    has_ended.set()
    wait_until(lambda: len(refusals) == 3)
    assert all("allows no effects" in refusal for refusal in refusals)
    assert shop.bus.offset_at(f"{shop.name}-mail.jobs", 0, "latest") == 0


@pytest.mark.full
def test_the_replay_of_replaced_workers_is_no_evidence(shop):
    go_live(shop)
    broken = shop.start("2", tasks(shop, lambda mail, n: n), replay_safe=True)
    assert shop.release("2")[0] == 3
    broken.stop()
    wait_until(lambda: not any(queue["workers"] for queue in shop.status("2")["queues"]))
    shop.start("2", tasks(shop, hand_over), replay_safe=True)
    assert shop.release("2")[0] == 0


@pytest.mark.full
def test_a_canary_waits_for_the_step_that_no_replay_has_run(shop):
    def later(mail, n):
        mail.options(delay=3_600).submit("user")
        return n

    app = go_live(shop, later)
    shop.start("2", tasks(shop, later), replay_safe=True)
    shop.write_file('[canary]\nshare = "90%"\nmax_latency_ratio = 1e6\ntimeout = "1ms"')
    assert shop.release("2")[0] == 1
    run(shop, app, 40)
    code, document = shop.release("2")
    assert code == 1
    assert f"no replay has run {shop.name}-mail.jobs" in document["reason"]
