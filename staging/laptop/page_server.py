"""Serves the example page on loopback.

The link has a random key in its fragment, which the page exchanges for the Shield's address and a token. The token is
therefore in no URL, and a crafted link cannot send it to another address.
"""

import contextlib
import json
import secrets
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from launcher import LabError

PAGE = Path(__file__).resolve().with_name("page")
ESBUILD = PAGE.parents[2] / "sdk/browser/node_modules/.bin/esbuild"


def bundle(name: str) -> bytes:
    built = subprocess.run([ESBUILD, "--bundle", "--format=esm", PAGE / name], capture_output=True, check=False)
    if built.returncode != 0:
        raise LabError(f"cannot build the page: {built.stderr.decode()}")
    return built.stdout


def serve_page(shield: str, token: str) -> str:
    """Serves the page until this process exits, and returns its link."""
    key = secrets.token_hex(16)
    files = {
        "/": ("text/html", (PAGE / "index.html").read_bytes()),
        "/page.css": ("text/css", bundle("page.css")),
        "/page.js": ("text/javascript", bundle("page.ts")),
        "/session": ("application/json", json.dumps({"shield": shield, "token": token}).encode()),
    }
    policy = f"default-src 'self'; connect-src 'self' {shield}; img-src data:; media-src blob:; frame-ancestors 'none'"

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path not in files:
                return self.send_error(404)
            given = self.headers.get("Authorization", "")
            if self.path == "/session" and not secrets.compare_digest(given.encode(), f"Bearer {key}".encode()):
                return self.send_error(403)
            kind, content = files[self.path]
            self.send_response(200)
            self.send_header("Content-Type", f"{kind}; charset=utf-8")
            self.send_header("Content-Security-Policy", policy)
            self.send_header("Cache-Control", "no-store")
            self.end_headers()
            self.wfile.write(content)

        def handle(self) -> None:
            with contextlib.suppress(ConnectionError):
                super().handle()

        def log_message(self, format: str, *arguments: object) -> None:
            """Requests are not logged."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}/#{key}"
