"""A queue belongs to one app, and code removes the settings that code has set."""

import pytest

from arqonbus import App, BusClient, Invalid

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
