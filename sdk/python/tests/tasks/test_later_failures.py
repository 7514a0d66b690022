"""Without any option, commands fail for a pipeline that has failed in a later step."""

import json
import subprocess

import pytest

from arqonbus import App, JobFailed

TIMEOUT = 120


def test_a_failure_in_a_later_step_is_the_outcome_of_the_job(local_bus, bus, jobs):
    app = App(jobs.removesuffix(".jobs"), version="1", namespace=True)
    app.bus = bus

    @app.task
    def divide(n: int) -> float:
        return 1 / n

    @app.task
    def total(parts: list[float]) -> float:
        return sum(parts)

    @app.task
    def start():
        return total.join([divide.call(0)])

    def run(*arguments):
        options = {"env": local_bus.environment, "input": "{}", "text": True, "capture_output": True}
        return subprocess.run([local_bus.program, *arguments], timeout=TIMEOUT, check=False, **options)

    app.start()
    try:
        job = start.submit()
        with pytest.raises(JobFailed) as failure:
            job.result(TIMEOUT)
        assert "return 1 / n" in failure.value.traceback
        listed = json.loads(run("job", "list", start.topic, "--state=failed", "--json").stdout)
        assert [row["state"] for row in listed["jobs"]] == ["failed"]

        results = run("job", "results", f"{total.topic}/0/0")
        assert (results.returncode, results.stdout) == (1, "\n")
        assert "1 of 1 jobs did not succeed" in results.stderr and "ZeroDivisionError" in results.stderr

        assert json.loads(run("job", "retry", start.topic, "--yes", "--json", "--pipeline=false").stdout)["count"] == 0
        retried = json.loads(run("job", "retry", start.topic, "--yes", "--json").stdout)
        assert retried["queues"] == {divide.topic: 1, total.topic: 1}
        assert run("publish", start.topic, "--wait").returncode == 1
    finally:
        app.stop()
