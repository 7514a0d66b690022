"""A model service, a payment service and a mail server, on free loopback ports.

It writes their addresses to `services.env`, and a line for each call to `calls.log`.
"""

import itertools
import json
import sys
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from threading import Thread

CALLS = Path("calls.log")
TICKETS = itertools.count(1)
TOKEN_INTERVAL_S = 0.05


def log_call(line: str) -> None:
    with CALLS.open("a") as log:
        log.write(f"{line}\n")


class Model(BaseHTTPRequestHandler):
    """Stands in for a paid language model. It has no weights, and its reply quotes the prompt."""

    def do_POST(self) -> None:
        prompt = self.rfile.read(int(self.headers["Content-Length"])).decode()
        log_call(f"model {prompt}")
        self.send_response_only(200)
        self.end_headers()
        if self.path == "/stream":
            self.stream(f"Ticket {next(TICKETS)}. Thank you for your message: {prompt}")
        else:
            self.wfile.write(f"A letter for the prompt: {prompt}".encode())

    def stream(self, reply: str) -> None:
        """Sends one token at a time, each as a line of JSON."""
        with suppress(ConnectionError):
            for word in reply.split():
                self.wfile.write(json.dumps(f"{word} ").encode() + b"\n")
                time.sleep(TOKEN_INTERVAL_S)


class Payments(BaseHTTPRequestHandler):
    """Stands in for a payment service, and moves no money."""

    def do_POST(self) -> None:
        log_call(f"payment {self.rfile.read(int(self.headers['Content-Length'])).decode()}")
        self.send_response_only(204)
        self.end_headers()


class Mail(StreamRequestHandler):
    """Accepts mail over SMTP (RFC 5321), and delivers none."""

    def handle(self) -> None:
        self.wfile.write(b"220 localhost\r\n")
        recipient = ""
        for line in self.rfile:
            match line[:4].upper():
                case b"RCPT":
                    recipient = line.decode().partition(":")[2].strip()
                case b"DATA":
                    self.wfile.write(b"354 go on\r\n")
                    if b".\r\n" in self.rfile:
                        log_call(f"mail {recipient}")
                case b"QUIT":
                    self.wfile.write(b"221 bye\r\n")
                    return
            self.wfile.write(b"250 ok\r\n")


if __name__ == "__main__":
    with (
        ThreadingHTTPServer(("127.0.0.1", 0), Model) as model,
        ThreadingHTTPServer(("127.0.0.1", 0), Payments) as payments,
        ThreadingTCPServer(("127.0.0.1", 0), Mail) as mail,
    ):
        CALLS.write_text("")
        Path("services.env").write_text(
            f"export MODEL_URL=http://127.0.0.1:{model.server_port} MAIL_SERVER=127.0.0.1:{mail.server_address[1]}\n"
            f"export PAYMENTS_URL=http://127.0.0.1:{payments.server_port}\n"
        )
        Thread(target=payments.serve_forever, daemon=True).start()
        Thread(target=mail.serve_forever, daemon=True).start()
        print("running", file=sys.stderr)
        model.serve_forever()
