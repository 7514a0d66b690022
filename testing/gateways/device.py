"""A device whose output stays on when its gateway dies. It runs in a process of its own, and is the only witness.

It takes two calls, over HTTP or gRPC, whose header `gateway` names the caller:

- `pulse` switches the output on. It succeeds when the test finishes the pulse, and fails if `off` comes first.
- `off` switches the output off.
"""

import json
import socket
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.managers import BaseManager
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import RLock, Thread


class Device:
    def __init__(self, protocol):
        self._lock = RLock()
        self._is_on = self._is_jammed = False
        self._pulses, self._connections, self._log = [], [], []
        self._server = {"http": self._http_server, "grpc": self._grpc_server}[protocol]()
        Thread(target=self._server.serve_forever, args=[None], daemon=True).start()

    def port(self):
        return self._server.server_address[1]

    def is_on(self):
        return self._is_on

    def log(self):
        """Every touch: `WHO on JOB`, `WHO off`, `WHO off again` if it was off already, or `WHO refused`."""
        with self._lock:
            return list(self._log)

    def finish(self):
        """Completes the pulse in progress."""
        self.off("timer", is_complete=True)

    def jam(self, is_jammed):
        """A jammed device refuses to switch off."""
        self._is_jammed = is_jammed

    def drop_connections(self):
        for connection in list(self._connections):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def off(self, who, is_complete=False):
        with self._lock:
            if self._is_jammed:
                self._log.append(f"{who} refused")
                return False
            self._log.append(f"{who} off" if self._is_on else f"{who} off again")
            self._is_on = False
            while self._pulses:
                self._pulses.pop().set_result(is_complete)
            return True

    def _pulse(self, who, payload):
        with self._lock:
            self._log.append(f"{who} on {json.loads(payload)['number']}")
            self._pulses.append(pulse := Future())
            self._is_on = True
        return pulse.result()

    def _http_server(self):
        device = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                device._connections.append(self.connection)
                who, payload = self.headers["gateway"], self.rfile.read(int(self.headers.get("content-length", 0)))
                has_succeeded = device._pulse(who, payload) if self.path == "/pulse" else device.off(who)
                status = b"200 OK" if has_succeeded else b"500 Failed"
                with suppress(OSError):
                    self.wfile.write(b"HTTP/1.0 %s\r\ncontent-type: application/json\r\n\r\n{}" % status)

        return ThreadingHTTPServer(("127.0.0.1", 0), Handler)

    def _grpc_server(self):
        import grpc
        from google.protobuf.wrappers_pb2 import BytesValue

        def method(action):
            def handle(request, context):
                if not action(dict(context.invocation_metadata())["gateway"], request.value):
                    context.abort(grpc.StatusCode.INTERNAL, "failed")
                return BytesValue(value=b"{}")

            # The payload is field 1 of both `RunRequest` and `RunResponse`, as the value is of `BytesValue`.
            return grpc.unary_unary_rpc_method_handler(handle, BytesValue.FromString, BytesValue.SerializeToString)

        methods = {"Run": method(self._pulse), "Off": method(lambda who, _: self.off(who))}
        service = grpc.method_handlers_generic_handler("arqonbus.v1.Operator", methods)
        self._grpc = grpc.server(ThreadPoolExecutor(8), [service])
        port, connections = self._grpc.add_insecure_port("127.0.0.1:0"), self._connections
        self._grpc.start()

        class Relay(BaseRequestHandler):
            """gRPC gives no access to its sockets, so this holds the connections that can be dropped."""

            def handle(self):
                connections.append(self.request)
                with socket.create_connection(("127.0.0.1", port)) as server:
                    Thread(target=copy, args=[server, self.request], daemon=True).start()
                    copy(self.request, server)

        return ThreadingTCPServer(("127.0.0.1", 0), Relay)


def copy(source, target):
    with suppress(OSError):
        while data := source.recv(65_536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


class DeviceProcess(BaseManager):
    """`Device(protocol)` creates a device in this process, and returns its proxy."""


DeviceProcess.register("Device", Device)
