"""Workers find their physical GPUs, and cope with PyTorch's cache and with CUDA errors."""

import subprocess

import pytest

from arqonbus import JobFailed
from arqonbus.capacity import cuda

from .releasing import TIMEOUT, wait_until


@pytest.mark.full
def test_workers_share_the_cards_that_both_see_without_naming_a_pool(lab):
    lab.start("--task=hold", "--offer=gpu=1", "--offer=vram_gb=24", CUDA_VISIBLE_DEVICES="GPU-01")
    lab.occupy("first")
    lab.start("--task=embed", "--offer=gpu=2", "--offer=vram_gb=48", CUDA_VISIBLE_DEVICES="1,2")
    jobs = [lab.embed.submit(0.01) for _ in range(6)]
    assert {job.result(TIMEOUT)[2] for job in jobs} == {1}

    lab.start("--task=train", "--label=large", "--offer=gpu=2", CUDA_VISIBLE_DEVICES="0,1")
    waiting = lab.train.submit(0.0)
    wait_until(lambda: "wait for gpu" in lab.logs[2].read_text())
    # It has reserved only the cards that it can use.
    assert lab.embed.submit(0.0).result(TIMEOUT)[2] == 1
    (lab.home / "first").unlink()
    waiting.result(TIMEOUT)


@pytest.mark.parametrize(("listed", "count"), [("3", 1), ("0,7,1", 1), ("7", 0)])
def test_an_offer_of_more_cards_than_are_visible_is_refused(lab, listed, count):
    assert lab.spawn("--offer=gpu=2", CUDA_VISIBLE_DEVICES=listed).wait(TIMEOUT) != 0
    assert f"gpu is 2, but CUDA shows this worker {count}" in lab.logs[0].read_text()


@pytest.mark.parametrize(
    ("listed", "devices"),
    [("2, 01", ["2", "1"]), ("0,-1,1", ["0"]), ("1,1", []), ("", []), ("GPU-a1,MIG-b2", ["GPU-a1", "MIG-b2"])],
)
def test_without_a_driver_the_variable_names_the_devices(monkeypatch, tmp_path, listed, devices):
    (tmp_path / "libcuda.so.1").write_text("no library")
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path), prepend=":")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", listed)
    assert cuda.visible_devices() == devices


@pytest.mark.full
def test_cached_memory_is_released_before_another_process_gets_the_card(lab):
    lab.start("--task=look_up", "--offer=gpu=1", TORCH="")
    lab.start("--task=look_up_many", "--offer=gpu=1", TORCH="", WARM_UP="")
    tasks = [lab.look_up, lab.look_up_many] * 5
    processes = [task.submit(0).result(TIMEOUT) for task in tasks]
    processes += [job.result(TIMEOUT) for job in [task.submit(0) for task in tasks]]
    assert len(set(processes)) == 2


@pytest.mark.full
def test_an_unrecoverable_error_fails_one_job_and_replaces_the_process(lab):
    lab.start("--task=look_up", "--offer=gpu=1", TORCH="")
    first = lab.look_up.submit(0).result(TIMEOUT)
    bad, *backlog = [lab.look_up.submit(index) for index in range(-1, 10)]
    with pytest.raises(JobFailed, match="device-side assert"):
        bad.result(TIMEOUT)
    assert [job.result(TIMEOUT) for job in backlog][-1] != first


@pytest.mark.full
def test_the_replacement_after_an_unrecoverable_error_does_not_wait_for_a_long_job(lab):
    lab.start("--task=hold", "--task=launch", "--offer=gpu=2")
    lab.occupy("long")
    with pytest.raises(JobFailed, match="CUDA error 700"):
        lab.launch.submit(700).result(TIMEOUT)
    wait_until(lambda: lab.logs[0].read_text().count("] running ") == 2)
    (lab.home / "long").unlink()


@pytest.mark.full
def test_the_other_jobs_of_a_batch_survive_an_unrecoverable_error(lab):
    bad, *others = [lab.look_up_many.submit(index) for index in range(-1, 3)]
    lab.start("--task=look_up_many", "--offer=gpu=1", TORCH="")
    for job in others:
        job.result(TIMEOUT)
    with pytest.raises(JobFailed, match="device-side assert"):
        bad.result(TIMEOUT)


def test_without_pytorch_the_driver_says_whether_an_error_is_unrecoverable(lab):
    lab.start("--task=launch", "--offer=gpu=1")
    first = lab.launch.submit(0).result(TIMEOUT)
    for error, is_replaced in (2, False), (700, True):
        with pytest.raises(JobFailed, match=f"CUDA error {error}"):
            lab.launch.submit(error).result(TIMEOUT)
        assert (lab.launch.submit(0).result(TIMEOUT) != first) == is_replaced


@pytest.mark.full
def test_a_release_says_that_it_waits_for_a_gpu(lab):
    flags = "--offer=gpu=2", "--label=large", "--replays=also"
    lab.start(*flags)
    lab.local.run("app", "release", f"{lab.app.name}@1", "--wait=0s")
    lab.train.submit(0.0).result(TIMEOUT)
    lab.occupy("first")
    lab.start(*flags, version="2")
    command = [lab.local.program, "app", "release", f"{lab.app.name}@2"]
    with subprocess.Popen(command, env=lab.local.environment, stderr=subprocess.PIPE, text=True) as release:
        try:
            assert any(f"{lab.train.name}@2 waits for gpu" in line for line in release.stderr)
        finally:
            release.kill()
