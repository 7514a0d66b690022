"""A queue belongs to one app, and code removes the settings that code has set."""

import threading
import time

import pytest

from arqonbus import App, BusClient, Invalid
from arqonbus.tasks import takeover
from arqonbus.worker import background

YEARLY = "0 0 1 1 *"


def deploy(bus, topic, **options):
    app = App()
    app.bus = bus
    app.task(name=topic.removesuffix(".jobs"), **options)(lambda: None)
    app.start()
    app.stop()
    settings = bus.queue_settings(topic)
    return settings.rate, settings.concurrency, [it.cron for it in bus.schedules() if it.topic == topic]


def test_code_removes_what_code_has_set(bus, jobs):
    assert deploy(bus, jobs, rate="60/60s", concurrency=2, schedule=YEARLY) == ("60/m", 2, [YEARLY])
    assert deploy(bus, jobs, concurrency=2) == (None, 2, [])
    assert deploy(bus, jobs) == (None, None, [])


def test_code_keeps_what_an_administrator_has_set(bus, jobs):
    name = jobs.removesuffix(".jobs")
    deploy(bus, jobs, rate="5/s", schedule=YEARLY)
    bus.configure_queue(jobs, rate="7/s", concurrency=3)
    bus.set_schedule(name, jobs, cron="0 0 2 1 *")
    assert deploy(bus, jobs) == ("7/s", 3, ["0 0 2 1 *"])
    bus.configure_queue(jobs, rate="5/s")
    bus.set_schedule(name, jobs, cron=YEARLY)
    assert deploy(bus, jobs) == ("5/s", 3, [YEARLY])
    bus.delete_schedule(name)


@pytest.mark.parametrize("role", ["worker", "submitter"])
def test_a_queue_belongs_to_the_first_app_that_uses_it(local_bus, bus, jobs, role):
    name = jobs.removesuffix(".jobs")

    def define(app_name, client):
        app = App(f"{app_name}-{name}", version="1")
        app.bus = client
        return app.task(name=name)(lambda: app_name)

    needs = {
        "worker": [f"subscribe:{jobs}", f"publish:{name}.results", f"execute:{name}"],
        "submitter": [f"publish:{jobs}"],
    }
    identity = "--key", f"{local_bus.info['data']}/token.pem", "--tenant", "local", "--subject", role
    token = local_bus.run("token", *identity, *(f"--permission={it}" for it in needs[role])).strip()
    with BusClient.connect(local_bus.url, token=token) as restricted:
        first = define("first", restricted)
        if role == "worker":
            first.app.start()
            first.app.stop()
        else:
            first.submit()
    other = define("other", bus)
    for use in (other.submit, other.app.start):
        with pytest.raises(Invalid, match=f"belongs to the app first-{name}.*namespace=True"):
            use()
    local_bus.run("app", "forget", first.app.name, "--yes")
    other.submit()


def app_of(bus, tasks, name=None, version="1"):
    app = App(name, version=version) if name else App()
    app.bus = bus
    for task, options in tasks.items():
        app.task(name=task, version=version, **options)(lambda: name)
    return app


@pytest.mark.parametrize("exists", [False, True])
def test_a_queue_that_a_named_app_used_first_refuses_an_app_without_a_name(local_bus, bus, topic, exists):
    if exists:
        bus.create_topic(f"{topic}.jobs")
    app_of(bus, {topic: {}}, f"app-{topic}", "1").tasks[topic].submit()
    unnamed = app_of(bus, {topic: {}})
    for use in (unnamed.tasks[topic].submit, unnamed.start):
        with pytest.raises(Invalid, match=f"belongs to the app app-{topic}, and this App has no name"):
            use()
    local_bus.run("app", "forget", f"app-{topic}", "--yes")
    unnamed.tasks[topic].submit()


@pytest.mark.parametrize("earlier", ["worker", "job"])
def test_the_old_code_of_an_app_that_gets_a_name_keeps_working(bus, jobs, earlier):
    name = jobs.removesuffix(".jobs")
    if earlier == "worker":
        deploy(bus, jobs)
    else:
        bus.submit(jobs, {})
    app_of(bus, {name: {}}, f"app-{name}", "2").tasks[name].submit()
    app_of(bus, {name: {}}).tasks[name].submit()
    deploy(bus, jobs)


@pytest.fixture
def await_checks(bus, monkeypatch):
    """Waits until the workers of an app have had enough checks to take over."""
    check, changed, starts = takeover.Takeover._check, threading.Condition(), []

    def counted(self):
        started = time.monotonic()
        check(self)
        with changed:
            starts.append((self._app, started))
            changed.notify_all()

    def wait(app):
        since = time.monotonic()
        with changed:
            assert changed.wait_for(lambda: sum(it is app and started > since for it, started in starts) >= 5, 60)

    # Otherwise a task replaces the one with its name in this process.
    monkeypatch.setattr(background, "hand_over", lambda *_: None)
    monkeypatch.setattr(takeover, "CHECK_SECONDS", 0.2)
    monkeypatch.setattr(takeover.Takeover, "_check", counted)
    return wait


@pytest.mark.full
@pytest.mark.parametrize("is_named", [False, True])
def test_the_running_code_wins_once_the_other_is_gone(bus, topic, await_checks, is_named):
    kept, dropped, added, foreign = (f"{topic}-{it}" for it in ("kept", "dropped", "added", "foreign"))
    scheduled, name = {"schedule": YEARLY}, f"app-{topic}" if is_named else None

    def state():
        names = {it.name for it in bus.schedules()} & {kept, dropped, added, foreign}
        settings = bus.queue_settings(f"{kept}.jobs")
        return names, settings.rate, settings.concurrency

    deploy(bus, f"{foreign}.jobs", **scheduled)
    old = app_of(bus, {kept: {"rate": "1/m", **scheduled}, dropped: scheduled}, name, "1")
    new = app_of(bus, {kept: {"concurrency": 2}, added: scheduled}, name, "2")
    try:
        for app in (old, new, old):
            app.start()
            await_checks(app)
        await_checks(new)
        assert state() == ({kept, dropped, added, foreign}, "1/m", None)
        old.stop()
        await_checks(new)
        assert state() == ({added, foreign}, None, 2)
    finally:
        old.stop()
        new.stop()


def test_old_code_keeps_a_later_schedule_whose_worker_has_stopped(bus, topic, await_checks):
    added = f"{topic}-added"
    old, new = app_of(bus, {topic: {}}), app_of(bus, {topic: {}, added: {"schedule": YEARLY}}, version="2")
    old.start()
    await_checks(old)
    new.start()
    new.stop()
    await_checks(old)
    old.stop()
    assert added in {it.name for it in bus.schedules()}
