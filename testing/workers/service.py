"""The service that every job calls, over HTTP or gRPC. Work on a job goes on for as long as its call is open."""

import json
import select
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from types import SimpleNamespace

ABORT_SECONDS = 2
"""gRPC reports an aborted call from another thread."""


class Service(ExitStack):
    def __init__(self, is_grpc):
        super().__init__()
        self.calls = []
        self.port = self._serve_grpc() if is_grpc else self._serve_http()

    def _record(self, worker, payload, is_open, answer):
        number = json.loads(payload)["number"]
        overlaps = any(call.number == number and call.is_open() for call in self.calls)
        self.calls.append(
            SimpleNamespace(worker=worker, number=number, overlaps=overlaps, is_open=is_open, answer=answer)
        )

    def _serve_http(self):
        service = self
        closed = Event()

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                payload = self.rfile.read(int(self.headers["content-length"]))
                service._record(self.headers["worker"], payload, self.is_open, self.answer)
                closed.wait()

            def is_open(self):
                return not select.select([self.connection], [], [], 0)[0]

            def answer(self, status=200):
                self.wfile.write(b"HTTP/1.0 %d Done\r\ncontent-type: application/json\r\n\r\n{}" % status)
                if status == 200:
                    # The caller may have closed the connection already.
                    with suppress(OSError):
                        self.connection.shutdown(socket.SHUT_WR)

        server = self.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        self.callback(closed.set)
        return server.server_port

    def _serve_grpc(self):
        import grpc
        from google.protobuf.wrappers_pb2 import BytesValue

        def run(request, context):
            ended = Event()
            if context.add_callback(ended.set):
                worker = dict(context.invocation_metadata())["worker"]
                self._record(worker, request.value, lambda: not ended.wait(ABORT_SECONDS), ended.set)
                ended.wait()
            return BytesValue(value=b"{}")

        # The payload is field 1 of both `RunRequest` and `RunResponse`, as the value is of `BytesValue`.
        method = grpc.unary_unary_rpc_method_handler(run, BytesValue.FromString, BytesValue.SerializeToString)
        service = grpc.method_handlers_generic_handler("arqonbus.v1.Operator", {"Run": method})
        server = grpc.server(ThreadPoolExecutor(8), [service])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        self.callback(server.stop, 0)
        return port
