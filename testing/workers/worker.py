"""The Python workers. They run a command for each job, and neither stop it nor notice if it is killed."""

import asyncio
import json
import os
import subprocess
from types import SimpleNamespace

from arqonbus import App, AsyncBusClient, BusClient

settings = SimpleNamespace(**json.loads(os.environ["WORKER_SETTINGS"]))
options = {"lease": settings.lease, "retry_on": OSError, "backoff": 0}
registration = {"operator_type": settings.kind, "resource_limits": {"max_parallel_jobs": 2}}


def result(code):
    if code == 3:
        raise ConnectionError("the service has failed")
    return {}


def call(number: int):
    return result(subprocess.run(settings.command, shell=True, input=b'{"number":%d}' % number, check=False).returncode)


async def call_async(number: int):
    process = await asyncio.create_subprocess_shell(settings.command, stdin=subprocess.PIPE)
    await process.communicate(b'{"number":%d}' % number)
    return result(process.returncode)


def subscribe(bus, function):
    bus.subscribe(
        f"{settings.kind}.jobs", lambda _, job: function(**job.payload), job_timeout=settings.timeout, **options
    )


async def serve_async():
    async with await AsyncBusClient.connect() as bus:
        await bus.register_operator(settings.kind, **registration)
        subscribe(bus, call_async)
        await bus.run_forever(drain=settings.drain)


if settings.kind == "async_operator":
    asyncio.run(serve_async())
elif settings.kind == "operator":
    with BusClient.connect() as bus:
        bus.register_operator(settings.kind, **registration)
        subscribe(bus, call)
        bus.run_forever(drain=settings.drain)
else:
    app = App()
    function = call if settings.kind == "task" else call_async
    options["retries"] = 0 if settings.attempts_max == 1 else 3
    app.task(name=settings.kind, timeout=settings.timeout, parallelism=2, **options)(function)
