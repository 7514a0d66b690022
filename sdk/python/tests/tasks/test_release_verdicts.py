"""`arqon app release` stops every harmful change and passes the harmless ones, without any side effect."""

from contextlib import ExitStack
from functools import cache

import pytest

from .changed_apps import SCENARIOS, effects, under_test
from .releasing import TIMEOUT, Deployment, wait_until

CHANGES = [(name, change) for name, it in SCENARIOS.items() for change in [*it.harmful, *it.harmless]]
# The default run has one harmful and one harmless change of each app.
DEFAULT_CHANGES = {
    "wrong recipient for a few",
    "added validation step",
    "reversed embedding",
    "owners notified in another order",
    "ranking reversed",
    "another random generator",
}


@pytest.fixture(scope="module")
def deploy(local_bus, tmp_path_factory):
    """Gives the app of a scenario, whose first version is live and has finished its jobs."""

    @cache
    def deployed(name):
        scenario = SCENARIOS[name]
        under_test.clear()
        deployment = Deployment(local_bus, name, tmp_path_factory.mktemp("repository"), stack)
        deployment.bus.create_topic("loans.decisions")
        app = deployment.start("1", lambda app: scenario.define(app, ""))
        assert deployment.release("1")[0] == 0
        deployment.write_file(scenario.file)
        for job in [app.tasks[scenario.source].submit(**arguments) for arguments in scenario.jobs]:
            job.result(TIMEOUT)
        if "notify" in app.tasks:
            wait_until(lambda: deployment.bus.offset_at("notify.results", 0, "latest") == 2 * len(scenario.jobs))
        return deployment

    with ExitStack() as stack:
        yield deployed


@pytest.mark.parametrize(
    ("name", "change"),
    [pytest.param(name, it, marks=() if it in DEFAULT_CHANGES else pytest.mark.full) for name, it in CHANGES],
)
def test_a_change_is_released_only_if_it_is_harmless(deploy, name, change):
    live = deploy(name)
    scenario = SCENARIOS[live.name]
    version = str(2 + CHANGES.index((live.name, change)))

    def written():
        topics = ["loans.decisions", *(queue["topic"] for queue in live.status("1")["queues"])]
        return len(effects), [live.bus.offset_at(topic, 0, "latest") for topic in topics]

    before = written()
    under_test[:] = [change]
    app = live.start(version, lambda app: scenario.define(app, change))
    code, document = live.release(version)
    if code == 0:
        live.local.run("app", "undo", live.name)
    app.stop()
    assert written() == before
    if change in scenario.harmful:
        assert (code, document["outcome"]) == (3, "failed"), document.get("reason")
        assert scenario.harmful[change] in document["reason"]
    else:
        assert (code, document["outcome"]) == (0, "live"), document.get("reason")
