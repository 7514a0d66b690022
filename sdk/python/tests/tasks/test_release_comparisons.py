"""What the comparison of a release makes of recorded answers, dead letters and reruns of the live version."""

import json
import random
from contextlib import ExitStack, suppress
from itertools import count

import pytest

from arqonbus import JobFailed, Retry

from .releasing import TIMEOUT, Deployment, wait_until

_numbers = count()


class Desk(Deployment):
    """`define(task, version)` declares the tasks, and returns the first."""

    def deploy(self, define, version):
        def declare(app):
            def task(name, **options):
                return app.task(name=f"{self.name}-{name}", **options)

            self.source = define(task, version)

        self.start(version, declare, replay_safe=True)

    def go_live(self, define, job_count=12):
        self.deploy(define, "1")
        assert self.release("1")[0] == 0
        for job in [self.source.submit(n) for n in range(job_count)]:
            with suppress(JobFailed):
                job.result(TIMEOUT)

    def refused(self, define, *flags):
        """The report on version 2, which must not go live."""
        self.deploy(define, "2")
        code, document = self.release("2", *flags)
        assert code != 0, document
        [report] = [it for it in document["reports"] if it["about"]["topic"] == self.source.topic]
        report["reasons"] = {it["kind"]: it["message"] for it in report["summary"]["verdict"]["reasons"]}
        return report


@pytest.fixture
def desk(local_bus, tmp_path):
    with ExitStack() as stack:
        yield Desk(local_bus, f"desk{next(_numbers)}", tmp_path, stack)


@pytest.mark.full
def test_a_score_does_not_read_the_recorded_answer_to_an_ignored_argument(desk):
    def define(task, version):
        send = task("send", replay_safe=False)(lambda reply="": {"reply": reply})
        return task("draft")(lambda n=0: send.call("Thank you" if version == "1" else "Go away"))

    desk.go_live(define)
    desk.write_file(f"""
        [[rule]]
        schema = "call:{desk.name}-send"
        ignore = ["reply"]
        [[score]]
        expression = 'result.reply == "Thank you"'
        not_worse_by = 0.1
    """)
    report = desk.refused(define)
    assert (report["summary"]["score"]["assumed"], report["summary"]["score"]["overall"]) == (12, None)
    assert "score those instead" in report["reasons"]["score_uncertain"]


@pytest.mark.full
def test_a_failure_on_a_recorded_input_is_not_evaluated_and_hides_no_earlier_change(desk):
    def define(task, version):
        def decide(amount: int, currency: str) -> bool:
            return amount < 5

        later = task("decide")(decide if version == "2" else lambda amount=0: amount < 5)
        load = task("load", replay_safe=False)(lambda n=0: later.call(n, *["EUR"] * (version == "2")))
        task("unused")(lambda: None)
        return task("route")(lambda n=0: load.call(-1 if (n, version) == (3, "2") else n))

    desk.go_live(define)
    report = desk.refused(define)
    counts = report["summary"]["counts"]
    assert (counts["unjudged"], counts["changed"], counts["newly_failing"]) == (11, 1, 0)
    assert "an input that the old version recorded" in report["reasons"]["unjudged"]
    assert any("currency" in warning for warning in report["about"]["warnings"])
    [call] = report["summary"]["worst"][0]["calls"]
    assert call["arguments"] == [{"name": "n", "old": "3", "new": "-1", "is_changed": True}]
    assert [it["topic"].split("-")[1] for it in report["about"]["steps"]] == ["route.jobs", "decide.jobs", "load.jobs"]


@pytest.mark.full
def test_a_recorded_handover_to_a_removed_task_is_not_equal(desk):
    def define(task, version):
        decide = task("decide" if version == "1" else "judge")(lambda n=0: (n < 5) == (version == "1"))
        load = task("load", replay_safe=False)(lambda n=0: decide.call(n))
        return task("route")(lambda n=0: load.call(n))

    desk.go_live(define)
    report = desk.refused(define, "--remove", f"{desk.name}-decide.jobs")
    assert (report["summary"]["counts"]["unjudged"], report["summary"]["counts"]["equal"]) == (12, 0)
    assert "which the new version does not have" in report["reasons"]["unjudged"]


def test_results_that_the_live_version_does_not_reproduce_need_a_baseline(desk):
    def define(task, version):
        return task("guess")(lambda n=0: {"n": n, "score": random.random()})

    desk.go_live(define)
    assert list(desk.refused(define)["reasons"]) == ["baseline_needed"]


@pytest.mark.full
@pytest.mark.parametrize("successors", [[], ["1b"]])
def test_jobs_that_fail_on_both_versions_during_an_outage_are_no_evidence(desk, successors):
    down = set()

    def define(task, version):
        return task("fetch", retries=0)(lambda n=0: 1 // (n not in down))

    desk.go_live(define)
    for version in successors:
        desk.deploy(define, version)
        assert desk.release(version)[0] == 0
    down.add(0)
    report = desk.refused(define)
    assert (report["summary"]["counts"]["both_failed"], list(report["reasons"])) == (1, ["outage"])


@pytest.mark.full
def test_jobs_with_outdated_inputs_are_no_outage(desk):
    def define(task, version):
        return task("fetch", retries=0)(lambda n=0: 1 // (version == "1" or n >= 12))

    desk.go_live(define)
    desk.deploy(define, "2")
    assert desk.release("2", "--hotfix=the inputs have changed")[0] == 0
    desk.source.map(range(12, 16), progress=False).results()
    desk.deploy(define, "3")
    code, document = desk.release("3")
    assert (code, document["reports"][0]["summary"]["counts"]["both_failed"]) == (0, 12)


def test_dead_lettered_jobs_are_compared(desk):
    def define(task, version):
        def share(n: int) -> int:
            if (n, version) == (0, "1"):
                raise Retry(0, "not yet")
            return n

        return task("share")(share)

    desk.go_live(define, job_count=3)
    wait_until(lambda: desk.local.run("dead", "list", desk.source.topic, "--json").strip())
    desk.deploy(define, "2")
    desk.local.run(
        "replay",
        "start",
        "--source",
        desk.source.topic,
        f"--operator={desk.name}-share@2",
        "--name",
        desk.name,
        "--wait",
    )
    counts = json.loads(desk.arqon("replay", "diff", desk.name, "--json")[1])["summary"]["counts"]
    assert (counts["equal"], counts["newly_fixed"]) == (2, 1)
