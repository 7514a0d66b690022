"""Commands that do not follow a pipeline say so when it has failed in a later step."""

import subprocess

import pytest

from arqonbus import App, JobFailed

TIMEOUT = 120


def test_a_failure_in_a_later_step_is_not_silent(local_bus, bus, jobs):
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

    def messages(*arguments):
        options = {"env": local_bus.environment, "input": "{}", "text": True, "capture_output": True}
        return subprocess.run([local_bus.program, *arguments], timeout=TIMEOUT, check=True, **options).stderr

    app.start()
    try:
        assert messages("job", "retry", start.topic, "--yes") == ""
        with pytest.raises(JobFailed) as failure:
            start.submit().result(TIMEOUT)
        assert "return 1 / n" in failure.value.traceback
        assert "have failed in a later step" in messages("job", "list", start.topic, "--state=failed")
        assert "have failed in a later step" in messages("job", "retry", start.topic, "--yes")
        assert "has handed over" in messages("publish", start.topic, "--wait")
    finally:
        app.stop()
