"""One handler behind each kind of worker. As a script, this is the command of `arqon work`."""

import hashlib
import json
import sys

LARGE_SIZE = 1_100_000


def answer(payload):
    """Identifies the payload. It has no digits, which the test's policy would mask."""
    digest = hashlib.sha256(payload).hexdigest().translate(str.maketrans("0123456789", "ghijklmnop"))
    return json.dumps({"digest": digest, "padding": "x" * LARGE_SIZE * (b"answer at length" in payload)}).encode()


def operator(run, group="workers", version="1", respond=lambda event: answer(event.payload), **options):
    client = run.stack.enter_context(run.connect())
    client.register_operator(
        f"{run.name}-{group}-{version}", run.name, version=version, resource_limits={"max_parallel_jobs": 1}
    )

    def one(_, job):
        if run.queue_kind == "exclusive":
            with job.fire(seconds=60):
                pass
        return respond(job.event)

    def many(_, jobs):
        return [respond(job.event) for job in jobs]

    if run.queue_kind == "batched":
        options["batch_size"] = 3
    options["replay_safe"] = True
    client.subscribe(run.jobs, many if "batch_size" in options else one, group=group, labels=["gpu"], **options)
    client.start()


def task(run):
    from arqonbus import App, current_job

    def one(array=None, **fields):
        return json.loads(answer(current_job().event.payload))

    def many(case):
        return [json.loads(answer(json.dumps({"case": name}).encode())) for name in case]

    app, batching = App(), {"batch_size": 3} if run.queue_kind == "batched" else {}
    app.bus, run.group = run.stack.enter_context(run.connect()), run.name
    app.task(many if batching else one, name=run.name, parallelism=1, **batching)
    app.start(labels=["gpu"])


def command(run):
    batch = ["--batch", "3"] if run.queue_kind == "batched" else []
    script = f"'{sys.executable}' -S '{__file__}' {'lines' if batch else ''}"
    run.spawn("work", run.jobs, "--group", "workers", "--label", "gpu", "--parallelism", "1", *batch, "--exec", script)


def http_shim(run):
    from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
    from threading import Thread

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = answer(self.rfile.read(int(self.headers["content-length"])))
            self.send_response(200)
            self.send_header("content-type", "application/json")
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    server = run.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
    Thread(target=server.serve_forever).start()
    run.stack.callback(server.shutdown)
    shim(run, "http", server.server_port)


def grpc_shim(run):
    from concurrent.futures import ThreadPoolExecutor

    import grpc
    from google.protobuf.wrappers_pb2 import BytesValue

    # The payload is field 1 of both `RunRequest` and `RunResponse`, as the value is of `BytesValue`.
    method = grpc.unary_unary_rpc_method_handler(
        lambda request, _: BytesValue(value=answer(request.value)), BytesValue.FromString, BytesValue.SerializeToString
    )
    server = grpc.server(
        ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("arqonbus.v1.Operator", {"Run": method})]
    )
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    run.stack.callback(server.stop, 0)
    shim(run, "grpc", port)


def shim(run, protocol, port):
    settings = {
        "servers": [run.cluster.url],
        "operator_id": run.name,
        "operator_type": run.name,
        "version": "1",
        "jobs_topic": run.jobs,
        "group": "workers",
        "url": f"http://127.0.0.1:{port}",
        "job_schema": "",
        "parallelism": 1,
        "capabilities": ["gpu"],
    }
    if run.queue_kind == "batched":
        settings["batch_size"] = 3
    file = run.directory / "shim.toml"
    file.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items()))
    run.spawn("operator", protocol, "--config", file)


if __name__ == "__main__":
    given = sys.stdin.buffer.read()
    sys.stdout.buffer.write(b"\n".join(map(answer, given.splitlines() if sys.argv[1:] else [given])))
