"""The command line of each kind of gateway. None switches the device off, except through its silence hook."""

import json
import shlex
import sys
from pathlib import Path

HERE = Path(__file__).parent


def config(bench, name, **settings):
    settings |= {"lease_ms": bench.leases[name] * 1_000, "drain_ms": 1_000, "group": bench.name}
    file = bench.directory / f"{name}.toml"
    file.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
    return ["--config", file]


def rust(bench, name):
    program = Path(bench.cluster.program).with_name("arqon-test-gateway")
    return [program, bench.name, bench.port, name, *config(bench, name), *["--hook"] * bench.has_hook]


def python(bench, name):
    arguments = [bench.name, bench.port, name, bench.leases[name], *["hook"] * bench.has_hook]
    return [sys.executable, HERE / "gateway.py", *arguments]


def work(bench, name):
    call = shlex.join([str(HERE / "call-device"), str(bench.port), name])
    options = ["--group", bench.name, "--lease", f"{bench.leases[name]}s", "--drain", "1s", "--exec", f"{call} pulse"]
    return [bench.cluster.program, "work", bench.topic, *options, *["--silence", f"{call} off"] * bench.has_hook]


def shim(bench, name, url, **hook):
    settings = {
        "servers": bench.cluster.url.split(","),
        "operator_id": bench.name,
        "operator_type": bench.name,
        "version": "1",
        "jobs_topic": bench.topic,
        "job_schema": "",
        "url": url,
        "timeout_ms": 600_000,
        "headers.gateway": name,
        **(hook if bench.has_hook else {}),
    }
    return [bench.cluster.program, "operator", bench.kind, *config(bench, name, **settings)]


def http(bench, name):
    url = f"http://127.0.0.1:{bench.port}"
    return shim(bench, name, f"{url}/pulse", silence_url=f"{url}/off")


def grpc(bench, name):
    return shim(bench, name, f"http://127.0.0.1:{bench.port}", silence_method="arqonbus.v1.Operator/Off")


KINDS = {kind.__name__: kind for kind in (rust, python, work, http, grpc)}
