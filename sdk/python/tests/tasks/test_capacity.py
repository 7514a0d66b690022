"""Workers share simulated devices and slots."""

import json
import os
import random
import re
import signal
import threading
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from arqonbus import App, BusError, Invalid
from arqonbus.capacity.claims import UNIT, Claim, assign
from arqonbus.runtime.process_tree import _processes

from .releasing import TIMEOUT, Deployment, wait_until

_numbers = count()


def run(tasks, job_count):
    jobs = [task.submit(0.01) for _ in range(job_count) for task in tasks]
    return [job.result(TIMEOUT) for job in jobs]


@pytest.mark.full
def test_concurrency_limits_all_tasks_and_processes(lab):
    lab.start("--concurrency=2", "--processes=2", "--offer=gpu=4")
    calls = run([lab.embed, lab.tag, lab.plain], 15)
    assert max(sum(start <= call[0] < end for start, end, *_ in calls) for call in calls) <= 2


@pytest.mark.full
def test_two_versions_share_the_devices_of_a_pool(lab):
    flags = "--offer=gpu=2", f"--pool={lab.home}/pool", "--replays=also", "--label=large"
    lab.start(*flags, "--processes=2")
    lab.local.run("app", "release", f"{lab.app.name}@1", "--wait=0s")
    lab.start(*flags, version="2")
    tasks = [lab.embed, lab.rank, lab.tag]
    calls = run(tasks, 10)
    name = lab.app.bus.replays.start(lab.embed.topic, f"{lab.embed.name}@2")
    calls += run(tasks, 10)
    lab.app.bus.replays.wait(name, timeout=TIMEOUT, progress=False)
    assert lab.app.bus.replays.diff(name).counts["changed"] == 10
    assert {call[2] for call in calls} == {0, 1}


@pytest.mark.full
def test_a_busy_worker_leaves_jobs_to_others_and_says_what_they_wait_for(lab):
    lab.start("--offer=gpu=1", "--admin-listen=127.0.0.1:0")
    lab.occupy("first")
    waiting = lab.embed.submit(0.0)
    wait_until(lambda: f"jobs of {lab.embed.topic} wait for gpu" in lab.logs[0].read_text())
    assert waiting.status().state == "waiting"
    [address] = re.findall(r"http://\S+", lab.logs[0].read_text())
    with build_opener(ProxyHandler({})).open(address) as response:
        assert f'capacity_waiting{{topic="{lab.embed.topic}",amount="gpu"}} 1' in response.read().decode()

    def listed():
        operators = json.loads(lab.local.run("operator", "list", "--json"))["operators"]
        return {it["operator_id"]: it["waits_for"] for it in operators if it["live"] and it["waits_for"]}

    wait_until(lambda: listed().get(lab.embed.name) == "gpu")
    wait_until(lambda: f"{lab.embed.name}@1 waits for gpu" in lab.local.run("job", "show", waiting.reference))
    lab.plain.submit(0.0).result(TIMEOUT)
    # Another machine, with devices of its own.
    (lab.home / "other").mkdir()
    lab.start("--offer=gpu=1", DEVICES=str(lab.home / "other"))
    for job in [waiting, *(lab.embed.submit(0.0) for _ in range(5))]:
        job.result(TIMEOUT)
    wait_until(lambda: lab.embed.name not in listed())


@pytest.mark.full
def test_a_cancelled_call_keeps_its_device_until_it_ends_and_a_crash_frees_it(lab):
    flags = "--offer=gpu=1", f"--pool={lab.home}/pool"
    lab.start(*flags, "--task=hold")
    lab.start(*flags, "--task=embed")
    assert lab.occupy("first").cancel()
    waiting = lab.embed.submit(0.0)
    wait_until(lambda: "wait for gpu" in lab.logs[1].read_text())
    os.kill(int((lab.home / "first").read_text()), signal.SIGKILL)
    waiting.result(TIMEOUT)


@pytest.mark.full
def test_a_device_stays_booked_for_what_a_call_has_left_running(lab):
    flags = "--offer=gpu=1", f"--pool={lab.home}/pool"
    lab.start(*flags, "--task=offload", "--task=delegate")
    lab.start(*flags, "--task=embed")
    timed_out = lab.occupy("thread", "offload")
    waiting = lab.embed.submit(0.0)
    wait_until(lambda: timed_out.status().state == "done" and "wait for gpu" in lab.logs[1].read_text())
    (lab.home / "thread").unlink()
    waiting.result(TIMEOUT)

    lab.occupy("process", "delegate").cancel()
    waiting = lab.embed.submit(0.0)
    os.kill(int((lab.home / "process").read_text()), signal.SIGKILL)
    waiting.result(TIMEOUT)


@pytest.mark.full
def test_an_empty_queue_and_a_frozen_worker_reserve_nothing(lab):
    flags = "--offer=gpu=2", f"--pool={lab.home}/pool"
    lab.start(*flags, "--task=hold", "--task=embed")
    lab.occupy("first")
    supervisor = lab.start(*flags, "--task=train", "--label=large")
    run([lab.embed], 3)

    large = lab.train.submit(0.0)
    wait_until(lambda: "wait for gpu" in lab.logs[1].read_text())
    frozen = [pid for pid, status in _processes().items() if status.parent == supervisor.pid]
    for pid in frozen:
        os.kill(pid, signal.SIGSTOP)
        wait_until(lambda pid=pid: all(") T " in it.read_text() for it in Path(f"/proc/{pid}").glob("task/*/stat")))
    try:
        run([lab.embed], 3)
        (lab.home / "first").unlink()
        run([lab.embed], 3)
    finally:
        for pid in frozen:
            os.kill(pid, signal.SIGCONT)
    large.result(TIMEOUT)


@pytest.mark.full
def test_an_indirect_wait_for_a_device_is_reported(lab):
    lab.start("--offer=gpu=1", "--task=grandparent", "--task=relay", "--task=embed")
    lab.grandparent.submit()
    wait_until(lambda: "waiting calls hold the gpu" in lab.logs[0].read_text())


def test_a_worker_that_cannot_work_says_why_at_its_start(lab):
    for flags, reason in [
        ((), "embed uses gpu=1, but this worker offers gpu=0"),
        (("--offer=gpu=1.5",), "offers: gpu is 1.5"),
        (("--offer=gpu=5",), "gpu is 5, but CUDA shows this worker 4"),
        (("--concurrency=0",), "concurrency is 0"),
    ]:
        assert lab.spawn(*flags).wait(TIMEOUT) != 0
        assert reason in lab.logs[-1].read_text()
    with pytest.raises(Invalid, match="uses: gpu is -1"):
        App().task(uses={"gpu": -1})(print)


def test_a_wait_for_a_job_that_lacks_the_slot_is_reported(lab):
    lab.start("--concurrency=1", "--task=parent", "--task=plain")
    lab.parent.submit()
    wait_until(lambda: "waiting calls hold the concurrency" in lab.logs[0].read_text())


def test_a_wait_for_a_job_of_the_same_queue_is_reported(bus, jobs, caplog):
    app = App()
    app.bus = bus
    has_logged = threading.Event()

    @app.task(name=jobs.removesuffix(".jobs"), parallelism=1)
    def countdown(n: int) -> int:
        return n if has_logged.is_set() else countdown.submit(n - 1).result(TIMEOUT)

    app.start()
    job = countdown.submit(1)
    wait_until(lambda: "waiting calls hold the parallelism" in caplog.text)
    has_logged.set()
    bus.job_at(jobs, 0, 1).cancel()
    app.stop()
    assert job.status().state == "done"


def test_a_caller_is_refused_the_queue_of_a_released_app(local_bus, tmp_path, jobs):
    def define(app):
        return app.task(name=jobs.removesuffix(".jobs"), replay_safe=True)(lambda: app.name)

    with ExitStack() as stack:
        first = Deployment(local_bus, f"owner{next(_numbers)}", tmp_path, stack)
        first.start("1", define)
        assert first.release("1")[0] == 0
        other = App("other", version="1")
        other.bus = first.bus
        with pytest.raises(Invalid, match=f"{jobs} belongs to the app {first.name}"):
            define(other).submit()


@pytest.mark.parametrize("kind", ["call", "join", "member"])
def test_a_reused_id_with_other_arguments_is_refused(lab, kind):
    def submit(seconds):
        member = (lab.tag.options(job_id=kind) if kind == "member" else lab.tag).call(seconds)
        task = lab.plain if kind == "member" else lab.plain.options(job_id=kind)
        return task.submit(seconds) if kind == "call" else task.join([member]).submit()

    first, again = submit(1.0), submit(1.0)
    assert (first.reference == again.reference) == (kind != "member")
    with pytest.raises(BusError, match=f'the job id "{kind}" belongs to .*, which has another payload'):
        submit(2.0)


@pytest.mark.parametrize("seed", range(20))
def test_claims_never_overbook_and_none_starves(seed):
    choose = random.Random(seed).choice
    limits = {"gpu": 2 * UNIT, "vram": 4 * UNIT, "concurrency/a": 2 * UNIT, "concurrency/b": UNIT}
    kinds = [{}, {"gpu": UNIT // 2}, {"gpu": UNIT, "vram": UNIT}, {"gpu": 2 * UNIT}, {"vram": 4 * UNIT}]
    claims = []
    for step in range(300):
        while len(claims) < 8:
            uses = choose(kinds) | {f"concurrency/{choose('ab')}": UNIT}
            claims.append(Claim(str(step), "", "", uses, limits, 0.0, gpus=["a", "b"]))
        assign(claims, step)
        held = [claim for claim in claims if claim.granted_at is not None]
        assert all(sum(claim.uses.get(name, 0) for claim in held) <= limit for name, limit in limits.items())
        for device in range(2):
            assert sum(min(claim.uses["gpu"], UNIT) for claim in held if device in claim.devices) <= UNIT
        assert all(step - int(claim.id) < 60 for claim in claims)
        ended = choose(held)
        claims = [claim for claim in claims if claim is not ended]
