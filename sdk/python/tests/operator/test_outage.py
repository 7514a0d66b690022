"""Publishing results during an outage."""

from arqonbus import BusClient, BusError, JobMessage
from arqonbus.testing import LocalBus


def test_error_does_not_replace_a_success_with_an_unknown_outcome(node: LocalBus) -> None:
    """A typical handler publishes an error on any exception, even one raised while publishing its success."""

    def handle(own: BusClient, job: JobMessage) -> None:
        node.kill()
        try:
            own.publish("outage.results", {"job_id": job.job_id, "is": "a success"})
        except BusError as problem:
            problems.append(problem)
            node.start()
            own.publish("outage.results", {"job_id": job.job_id, "error": str(problem)})

    problems: list[BusError] = []
    with node.connect(timeout=5) as own, node.connect() as bus:
        bus.create_topic("outage.jobs")
        own.register_operator("test-1")
        own.subscribe("outage.jobs", handle)
        own.start()
        job = bus.submit("outage.jobs", {"job_id": 1})
        assert job.result(timeout=60).json() == {"job_id": 1, "is": "a success"}
        own.stop()
        assert len(list(bus.consume("outage.results", stop_at_end=True))) == 1
    assert len(problems) == 1
