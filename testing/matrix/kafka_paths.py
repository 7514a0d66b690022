"""The paths through the Kafka listener."""

import workers
from arqonbus import BusError
from clients import Clients, answer, receive, send, settle
from confluent_kafka import AcknowledgeType, KafkaException


def connect(run):
    clients = run.stack.enter_context(Clients(run.cluster.info["kafka"], run.cluster.token))
    # The broker must refuse a large payload, not the client.
    return clients, clients.producer(enable_idempotence=True, message_max_bytes=2 * workers.LARGE_SIZE)


def header(option, value):
    match option:
        case "delay" | "ttl":
            return f"arqonbus-{option}-ms", f"{value * 1_000:.0f}"
        case "at":
            return "arqonbus-due-ms", f"{value.timestamp() * 1_000:.0f}"
        case "in_order":
            return "arqonbus-in-order", "key"
        case _:
            return f"arqonbus-{option.replace('_', '-')}", " ".join(value) if isinstance(value, list) else str(value)


def producer(run):
    def submit(payload, headers, key=None, **options):
        if not isinstance(payload, bytes):
            options |= {"dtype": payload.dtype.str, "shape": ",".join(map(str, payload.shape))}
        headers = headers | dict(header(*option) for option in options.items())
        try:
            send(client, run.jobs, {"key": key, "value": bytes(payload), "headers": headers})
        except KafkaException as error:
            raise BusError(str(error)) from error

    _, client = connect(run)
    run.send = submit
    run.create_queue()
    run.submit_all()
    run.work()


def share_consumer(run):
    """A native worker of the same group then takes the jobs that are left."""
    run.schedule_needs = []
    run.create_queue()
    run.submit_all()
    (clients, results), left = connect(run), set(run.sent)
    with clients.worker(run.jobs) as worker:
        for _ in range(run.job_count - len(left & {"needs", "large payload"})):
            try:
                [job] = receive(worker)
            except KafkaException as error:
                raise BusError(str(error)) from error
            kind = dict(job.headers())["case"].decode().partition("/")[0]
            left.discard(kind)
            try:
                answer(results, job, workers.answer(job.value()))
            except KafkaException as error:
                run.refused[kind] = BusError(str(error))
            settle(worker, job, AcknowledgeType.REJECT if kind in run.refused else AcknowledgeType.ACCEPT)
    run.refused |= dict.fromkeys(left, BusError("left for a native worker"))
    run.work()
