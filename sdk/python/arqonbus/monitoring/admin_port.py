"""A daemon's admin port, with the keys and access rules of the Rust daemons (`admin/port/src/access.rs`)."""

from __future__ import annotations

import hmac
import re
import socket
import socketserver
import ssl
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Any, Generic, Protocol, Self, TypeVar

from .._core import certificate_refusal
from ..errors import Invalid
from ..runtime.connection import logger

CONNECTION_COUNT_MAX = 32
REQUEST_TIMEOUT = 5.0
TLS_HANDSHAKE = b"\x16"
TOKEN = re.compile(r"[!-~]{16,}")
LOCALHOST = ("127.0.0.1", "::1", "::ffff:127.0.0.1")
METRICS_TYPE = "application/openmetrics-text; version=1.0.0; charset=utf-8"
HEALTH_ONLY = "the admin port serves only /healthz and /readyz; metrics need both TLS and a token file"


class Metrics(Protocol):
    def text(self) -> str: ...

    def not_ready(self) -> str: ...


M = TypeVar("M", bound=Metrics)


def _invalid(key: str, problem: str) -> Invalid:
    return Invalid(f"{key}: {problem}", "INVALID", field=key)


class Access:
    """Who may read what. Files are read for each connection, so they can be replaced without a restart."""

    def __init__(self, keys: Mapping[str, Any], directory: Path) -> None:
        """Raises `Invalid` for a bad address or file."""
        host, _, port = keys["admin_listen"].rpartition(":")
        try:
            self.ip = IPv6Address(host[1:-1]) if host.startswith("[") and host.endswith("]") else IPv4Address(host)
            self.port = range(1 << 16).index(int(port))
        except ValueError:
            raise _invalid("admin_listen", f"{keys['admin_listen']!r} is not an ip:port") from None
        self._files = {key: directory / keys[key] for key in keys if key.endswith("_file")}
        self._has_token = "admin_token_file" in keys
        if self._has_token:
            self._read_tokens()
        self._tls = self._read_certificate() if keys.get("admin_tls", "admin_certificate_file" in keys) else None
        self._tls_problem = ""
        self._is_private: bool = keys.get("dev", False) or self.ip.is_loopback
        self.is_health_only = not (self._is_private or (self._has_token and self._tls))

    def _read_tokens(self) -> list[str]:
        try:
            lines = self._files["admin_token_file"].read_text("utf-8-sig", "replace").splitlines()
        except OSError as problem:
            raise _invalid("admin_token_file", str(problem)) from None
        tokens = [line.strip() for line in lines if line.strip()]
        if not tokens or not all(map(TOKEN.fullmatch, tokens)):
            rule = "needs one token per line, of at least 16 printable ASCII characters without spaces"
            raise _invalid("admin_token_file", f"{rule}; create one with `openssl rand -hex 32`")
        return tokens

    def _read_certificate(self, *, is_replacement: bool = False) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        certificate, key = self._files["admin_certificate_file"], self._files["admin_key_file"]
        try:
            # Without a password, OpenSSL would prompt for that of an encrypted key.
            context.load_cert_chain(certificate, key, password="")
            refusal = is_replacement and certificate_refusal(certificate.read_bytes(), int(time.time()))
        except OSError as problem:
            raise _invalid("admin_certificate_file", f"cannot use {certificate} with {key}: {problem}") from None
        if refusal:
            raise _invalid("admin_certificate_file", f"cannot use {certificate}: {refusal}")
        return context

    def accept(self, connection: socket.socket) -> socket.socket:
        """Starts TLS if the caller does. Plain HTTP still reaches the health paths."""
        if self._tls is None or connection.recv(1, socket.MSG_PEEK) != TLS_HANDSHAKE:
            return connection
        try:
            self._tls, self._tls_problem = self._read_certificate(is_replacement=True), ""
        except Invalid as problem:
            if str(problem) != self._tls_problem:
                logger.warning("the admin port keeps its previous certificate: %s", problem)
            self._tls_problem = str(problem)
        return self._tls.wrap_socket(connection, server_side=True)

    def refusal(self, authorization: str, is_encrypted: bool) -> tuple[HTTPStatus, str] | None:
        """The response that refuses a request for a protected path, if it is refused."""
        if self.is_health_only:
            return HTTPStatus.FORBIDDEN, HEALTH_ONLY
        if self._tls and not is_encrypted:
            return HTTPStatus.FORBIDDEN, "this path requires TLS; use https://"
        return self._token_refusal(authorization) if self._has_token else None

    def shows_details(self, authorization: str, caller: str) -> bool:
        """Whether the caller may learn why the daemon is not ready."""
        return not self._token_refusal(authorization) if self._has_token else self._is_private or caller in LOCALHOST

    def _token_refusal(self, authorization: str) -> tuple[HTTPStatus, str] | None:
        scheme, _, given = authorization.encode().partition(b" ")
        try:
            tokens = self._read_tokens() if scheme.lower() == b"bearer" else []
        except Invalid as problem:
            logger.warning("the admin port refuses requests: %s", problem)
            return HTTPStatus.SERVICE_UNAVAILABLE, "the server cannot use its admin token file; see its log"
        if any(hmac.compare_digest(token.encode(), given.strip()) for token in tokens):
            return None
        return HTTPStatus.UNAUTHORIZED, "the token is missing or wrong; send it as `Authorization: Bearer TOKEN`"


class AdminPort(socketserver.ThreadingTCPServer, Generic[M]):
    """Answers `GET /metrics`, `/healthz` and `/readyz` inside a `with` block."""

    allow_reuse_address = daemon_threads = True
    request_queue_size = 128

    def __init__(self, access: Access, metrics: M) -> None:
        self.access, self.metrics = access, metrics
        self._connections: list[socket.socket] = []
        self.address_family = socket.AF_INET6 if access.ip.version == 6 else socket.AF_INET
        host = f"[{access.ip}]" if access.ip.version == 6 else access.ip
        try:
            super().__init__((str(access.ip), access.port), _Request)
        except OSError as problem:
            raise _invalid("admin_listen", f"cannot listen on {host}:{access.port}: {problem}") from None
        self.address = f"{host}:{self.server_address[1]}"
        if access.is_health_only:
            logger.warning(HEALTH_ONLY)

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.1,), name="arqonbus-admin", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def process_request(self, request: Any, client_address: Any) -> None:
        """When the port is full, the oldest connection is closed, so that idle sockets cannot starve probes."""
        self._connections = [*(one for one in self._connections if one.fileno() >= 0), request]
        if len(self._connections) > CONNECTION_COUNT_MAX:
            with suppress(OSError):
                self._connections.pop(0).shutdown(socket.SHUT_RDWR)
        super().process_request(request, client_address)

    def finish_request(self, request: Any, client_address: Any) -> None:
        request.settimeout(REQUEST_TIMEOUT)
        # TLS takes over its socket, so it gets a duplicate.
        with suppress(OSError), request.dup() as plain, self.access.accept(plain) as connection:
            _Request(connection, client_address, self)


class _Request(BaseHTTPRequestHandler):
    server: AdminPort[Metrics]

    def do_GET(self) -> None:
        access, metrics = self.server.access, self.server.metrics
        path, authorization = self.path.partition("?")[0], self.headers.get("Authorization", "")
        if path == "/healthz":
            self._reply(HTTPStatus.OK, "ok")
        elif path == "/readyz":
            if (reason := metrics.not_ready()) and not access.shows_details(authorization, self.client_address[0]):
                reason = "not ready; run `arqon health --config FILE` on its host for the reason"
            self._reply(HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK, reason or "ready")
        elif refusal := access.refusal(authorization, isinstance(self.connection, ssl.SSLSocket)):
            self._reply(*refusal)
        elif path == "/metrics":
            self._reply(HTTPStatus.OK, metrics.text().rstrip(), METRICS_TYPE)
        else:
            self._reply(HTTPStatus.NOT_FOUND, "not found")

    do_HEAD = do_GET

    def _reply(self, status: HTTPStatus, text: str, content_type: str = "text/plain; charset=utf-8") -> None:
        body = f"{text}\n".encode()
        self.send_response_only(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        if status == HTTPStatus.UNAUTHORIZED:
            self.send_header("WWW-Authenticate", "Bearer")
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        logger.debug(format, *args)
