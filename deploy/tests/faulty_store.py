"""A small S3 service on loopback, without DeleteObjects, behind a proxy whose faults a test chooses."""

import ssl
import threading
import time
import urllib.parse
import zlib
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class Request(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: "FaultyStore"

    def log_message(self, format: str, *arguments: Any) -> None:
        pass

    def reply(self, status: int, body: str | bytes = b"", **headers: object) -> bool:
        body = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        for name, value in (headers | {"content_length": len(body), "last_modified": self.date_time_string()}).items():
            self.send_header(name.replace("_", "-"), str(value))
        self.end_headers()
        if self.command != "HEAD":
            self.close_connection |= len(body) > self.server.response_size_max
            self.wfile.write(body[: self.server.response_size_max])
        return True

    def error(self, status: int, code: str, **headers: object) -> bool:
        return self.reply(status, f"<Error><Code>{code}</Code><Message>injected</Message></Error>", **headers)

    def serve(self) -> None:
        url, self.body = urllib.parse.urlsplit(self.path), bytearray()
        self.query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        self.key = url.path.removeprefix("/" if self.headers["host"].startswith("bus.") else "/bus/")
        while left := int(self.headers.get("content-length", 0)) - len(self.body):
            if not (part := self.rfile.read(min(left, 16384))):
                raise ConnectionError
            self.body += part
            time.sleep(len(part) / self.server.upload_rate)
        self.server.requests.append((self.command, self.query.get("prefix", self.key)))
        if not self.server.proxy(self):
            self.execute()

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def execute(self) -> bool:
        objects = self.server.objects
        if "list-type" in self.query:
            return self.list_objects()
        if self.command == "POST":
            return self.error(501, "NotImplemented")
        if self.command == "DELETE":
            objects.pop(self.key, None)
            return self.reply(204, x_amz_delete_marker=str(self.server.is_versioned).lower())
        if self.command == "PUT":
            if self.headers["if-none-match"] and self.key in objects:
                return self.error(412, "PreconditionFailed")
            objects[self.key] = bytes(self.body), time.time()
            return self.reply(200, etag=zlib.crc32(self.body))
        if not (found := objects.get(self.key)):
            return self.error(404, "NoSuchKey")
        body = found[0]
        if start := int(self.headers.get("range", "0").removeprefix("bytes=").rstrip("-")):
            return self.reply(206, body[start:], content_range=f"bytes {start}-{len(body) - 1}/{len(body)}")
        return self.reply(200, body, etag=zlib.crc32(body))

    def list_objects(self) -> bool:
        after = self.query.get("continuation-token", self.query.get("start-after", ""))
        objects = self.server.objects.copy().items()
        found = sorted(item for item in objects if item[0] > after and item[0].startswith(self.query["prefix"]))
        rows = "".join(
            f"<Contents><Key>{key}</Key><Size>{len(body)}</Size>"
            f"<LastModified>{time.strftime('%FT%TZ', time.gmtime(at))}</LastModified></Contents>"
            for key, (body, at) in found[:1000]
        )
        more = f"<NextContinuationToken>{found[999][0]}</NextContinuationToken>" if found[1000:] else ""
        return self.reply(200, f"<ListBucketResult>{rows}{more}</ListBucketResult>")


class FaultyStore(ThreadingHTTPServer):
    """The bucket `bus`. `proxy` sees each request first, and returns whether it has responded."""

    request_queue_size = 256
    is_versioned = False
    # The connection breaks after this many bytes of a response.
    response_size_max = 1 << 30
    # Bytes a second on each connection.
    upload_rate = float("inf")

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.objects: dict[str, tuple[bytes, float]] = {}
        self.requests: list[tuple[str, str]] = []
        self.proxy: Callable[[Request], object] = lambda _: False
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def backups(self) -> list[str]:
        return sorted(key for key in self.objects.copy() if key.startswith("a/backups/"))
