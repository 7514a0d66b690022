"""The examples of docs/guides/python-frameworks.md, with the real libraries."""

import json
import os
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from arqonbus import JobFailed

PAGE = Path(__file__).parents[4] / "docs/guides/python-frameworks.md"
TIMEOUT = 120


@pytest.fixture(autouse=True)
def examples(tmp_path):
    """Each example starts with the name of its file."""
    for example in re.findall(r"^```python\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE):
        file = tmp_path / example.splitlines()[0].removeprefix("# ")
        file.parent.mkdir(exist_ok=True)
        file.write_text(example)


@pytest.fixture
def python(local_bus, tmp_path):
    """Runs a caller, and returns what it prints."""

    def run(program, **variables):
        command, environment = [sys.executable, "-c", program], local_bus.environment | variables
        return subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=TIMEOUT).strip()

    return run


class Postgres:
    """Listens only on a socket in its directory."""

    def __init__(self, directory):
        self.directory = directory
        self._programs = Path(shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"))).parent
        # PostgreSQL refuses to run as root.
        self._options = {"cwd": directory, "user": "nobody" if os.geteuid() == 0 else None}
        if self._options["user"]:
            shutil.chown(directory, "nobody")
        command = [self._programs / "initdb", "--no-sync", "--no-locale", "-EUTF8", "-Atrust", "-Ushop", "data"]
        subprocess.check_output(command, **self._options)

    def start(self):
        command = [self._programs / "postgres", "-Ddata", "-F", "-h", "", "-k", self.directory]
        self._server = subprocess.Popen(command, stderr=subprocess.PIPE, text=True, **self._options)
        assert any("ready to accept" in line for line in self._server.stderr)

    def stop(self):
        self._server.send_signal(signal.SIGINT)
        self._server.communicate(timeout=TIMEOUT)


@pytest.fixture
def postgres():
    # No other user can enter tmp_path.
    with TemporaryDirectory() as directory:
        server = Postgres(directory)
        server.start()
        yield server
        server.stop()


SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes"]
LOGGING = {{"version": 1}}
DATABASES = {{"default": {{
    "ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "shop", "HOST": {directory!r},
    "CONN_MAX_AGE": 600, "CONN_HEALTH_CHECKS": True,
}}}}
"""
SIGN_UP = """
import worker
from django.core.management import call_command
from django.test import RequestFactory
from shop import tasks, views

call_command("migrate", verbosity=0)
assert views.sign_up(RequestFactory().post("/", {"name": "ada"})).status_code == 201
assert tasks.activate.job("activate.jobs/0/0").result(120) == 1
"""


@pytest.mark.full
def test_django_tasks_reconnect_after_postgresql_restarts(postgres, python, worker_command, bus, tmp_path):
    def run_jobs():
        jobs = [bus.submit("activate.jobs", {"user_id": 1}) for _ in range(12)]
        jobs += [bus.submit("count_active.jobs", {}) for _ in range(12)]
        return {(job.result(TIMEOUT).json(), job.result().cause.attempt) for job in jobs}

    (tmp_path / "mysite").mkdir()
    (tmp_path / "mysite/settings.py").write_text(SETTINGS.format(directory=postgres.directory))
    worker = worker_command("worker:app")
    worker.await_output("running activate@1, count_active@1")
    python(SIGN_UP)
    assert run_jobs() == {(1, 1)}
    postgres.stop()
    postgres.start()
    assert run_jobs() == {(1, 1)}
    assert worker.stop() == 0


@pytest.mark.full
def test_flask(python, worker_command):
    worker_command("flask_app")
    caller = """
from flask_app import greet, web
print(greet.job(web.test_client().post("/greetings/Ada").json["job"]).result(120))
"""
    assert python(caller) == "Hello, Ada"


@pytest.mark.full
def test_fastapi(python, worker_command, tmp_path):
    (tmp_path / "tea").write_text('{"price": 2.5}')
    caller = """
from fastapi.testclient import TestClient
from fastapi_app import api
print(TestClient(api).get("/prices/tea").json())
"""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as catalog:
        threading.Thread(target=catalog.serve_forever, daemon=True).start()
        try:
            worker = worker_command("fastapi_app", CATALOG_URL=f"http://127.0.0.1:{catalog.server_port}", no_proxy="*")
            assert python(caller) == "2.5"
            assert worker.stop() == 0
        finally:
            catalog.shutdown()


def test_sqlalchemy_commits_or_rolls_back(worker_command, bus, tmp_path):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        database.executescript("CREATE TABLE stock (item, units); INSERT INTO stock VALUES ('tea', 1)")
        worker_command("sqlalchemy_app", DATABASE_URL="sqlite:///shop.db").await_output("running")
        assert bus.submit("reserve.jobs", {"item": "tea"}).result(TIMEOUT).json() == 0
        with pytest.raises(JobFailed, match="sold out"):
            bus.submit("reserve.jobs", {"item": "tea"}).result(TIMEOUT)
        assert database.execute("SELECT units FROM stock").fetchall() == [(0,)]


RECORDED = """
import functools, json, sentry_sdk

class Recorder(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        with open("sentry.jsonl", "a") as file:
            file.writelines(json.dumps([item.type, item.payload.json]) + "\\n" for item in envelope.items)

sentry_sdk.init = functools.partial(sentry_sdk.init, transport=Recorder())
from sentry_app import app
"""


@pytest.mark.full
def test_sentry_gets_the_final_failure_and_a_span_for_each_attempt(worker_command, bus, tmp_path):
    (tmp_path / "recorded.py").write_text(RECORDED)
    worker = worker_command("recorded", SENTRY_DSN="")
    worker.await_output("running")
    with pytest.raises(JobFailed):
        bus.submit("divide.jobs", {"a": 1, "b": 0}).result(TIMEOUT)
    assert worker.stop() == 0
    items = [json.loads(line) for line in (tmp_path / "sentry.jsonl").read_text().splitlines()]
    [exception] = (payload["exception"]["values"][-1] for kind, payload in items if kind == "event")
    assert (exception["type"], exception["stacktrace"]["frames"][-1]["function"]) == ("ZeroDivisionError", "divide")
    spans = [span for kind, payload in items if kind == "span" for span in payload["items"]]
    assert [(span["name"], span["status"]) for span in spans] == [("divide.jobs", "error")] * 2
    assert len({span["trace_id"] for span in spans}) == 2
