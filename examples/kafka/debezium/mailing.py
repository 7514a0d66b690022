"""An operator that decides what each change of a customer means for a mailing list."""

from arqonbus import BusClient, JobMessage


def update(bus: BusClient, job: JobMessage) -> dict[str, object]:
    row = job.payload["row"]
    return {"customer": job.payload["customer"], "action": f"subscribe {row['email']}" if row else "unsubscribe"}


bus = BusClient.connect()
bus.register_operator("mailing")
bus.subscribe("mailing.jobs", update)
bus.run_forever()
