"""The command line of each kind of worker. Each runs two jobs at a time."""

import json
import sys
from pathlib import Path

from arqonbus.local import find_program

HERE = Path(__file__).parent


def task(settings):
    return [sys.executable, "-m", "arqonbus", "worker", HERE / "worker.py", "--drain", settings.drain]


def operator(_):
    return [sys.executable, HERE / "worker.py"]


def work(settings):
    times = [f"--{name}={getattr(settings, name)}s" for name in ("lease", "drain", "timeout")]
    options = ["--group=work", "--parallelism=2", "--retry-delay=1ms", "--exec", settings.command]
    return [find_program(), "work", "work.jobs", *times, *options]


def rust(settings):
    program = Path(find_program()).with_name("arqon-test-worker")
    return [program, settings.kind, settings.command, settings.lease, settings.drain, settings.timeout]


def shim(settings):
    keys = {
        "servers": [settings.server],
        "token_file": settings.token_file,
        "operator_id": settings.kind,
        "operator_type": settings.kind,
        "version": "1",
        "jobs_topic": f"{settings.kind}.jobs",
        "job_schema": "",
        "parallelism": 2,
        "url": f"http://127.0.0.1:{settings.port}",
        "headers.worker": settings.name,
        **{f"{name}_ms": getattr(settings, name) * 1_000 for name in ("lease", "drain", "timeout")},
    }
    file = Path(settings.token_file).with_name(f"{settings.name}.toml")
    file.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()))
    return [find_program(), "operator", settings.kind, "--config", file]


KINDS = {
    "task": task,
    "async_task": task,
    "operator": operator,
    "async_operator": operator,
    "work": work,
    "rust": rust,
    "http": shim,
    "grpc": shim,
}
