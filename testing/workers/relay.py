"""A relay between a worker and its node, which can refuse the worker's results as an overloaded server does."""

import socket
import struct
from contextlib import ExitStack, suppress
from itertools import cycle
from socketserver import StreamRequestHandler, ThreadingTCPServer
from threading import Lock, Thread

# From frame.proto.
ERROR_TAG = 0x22
CODE_TAG = 0x08
RATE_LIMIT_EXCEEDED = 4
OVERLOADED = 17


def frames(stream):
    """Yields the header and the body of each frame, until the connection ends."""
    with suppress(OSError):
        while len(sizes := stream.read(8)) == 8:
            size, header_size = struct.unpack("<II", sizes)
            yield stream.read(header_size), stream.read(size - 4 - header_size)


def frame(header, body=b""):
    return struct.pack("<II", 4 + len(header) + len(body), len(header)) + header + body


def refusal(request, code):
    """The response to `request`, a header that starts with the tag and the varint of its id."""
    end = next(index for index in range(1, len(request)) if request[index] < 0x80) + 1
    return frame(request[:end] + bytes([ERROR_TAG, 2, CODE_TAG, code]))


class Relay(ExitStack):
    def __init__(self, node_address, results_topic):
        super().__init__()
        self.is_overloaded = False
        self.refusal_count = 0
        self._node_address = node_address
        self._results_topic = results_topic.encode()
        relay = self

        class Handler(StreamRequestHandler):
            def handle(self):
                relay._serve(self.connection, self.rfile)

        server = self.enter_context(ThreadingTCPServer(("127.0.0.1", 0), Handler))
        server.daemon_threads = True
        self.address = f"127.0.0.1:{server.server_address[1]}"
        assert len(self.address) == len(node_address), "the address in a response is replaced in place"
        Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)

    def _serve(self, worker, requests):
        host, port = self._node_address.split(":")
        lock = Lock()
        codes = cycle([OVERLOADED, RATE_LIMIT_EXCEEDED])

        def respond(response):
            with lock, suppress(OSError):
                worker.sendall(response)

        def pass_responses(node):
            with node.makefile("rb") as responses:
                for header, body in frames(responses):
                    # Otherwise the worker would connect to the leader directly.
                    respond(frame(header.replace(self._node_address.encode(), self.address.encode()), body))

        with socket.create_connection((host, port)) as node, suppress(OSError):
            Thread(target=pass_responses, args=[node], daemon=True).start()
            for header, body in frames(requests):
                if self.is_overloaded and body and self._results_topic in header:
                    self.refusal_count += 1
                    respond(refusal(header, next(codes)))
                else:
                    node.sendall(frame(header, body))
            node.shutdown(socket.SHUT_RDWR)
