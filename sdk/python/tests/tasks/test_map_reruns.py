"""A repeated map does not repeat side effects, or the jobs that had ended before a restore."""

import pytest

from arqonbus import BusClient, Call, Invalid, NoResult


def define(app, version, way, runs, **declaration):
    """Starts a safe task that reaches `mail` in the given way, and returns it."""

    @app.task(version=version, **declaration)
    def mail(to: str) -> Call[str]:
        runs.append(to)
        return finish.call([to])

    @app.task(version=version, replay_safe=True)
    def finish(values: list[str]) -> str:
        assert "broken" not in values or version != "1"
        return version

    @app.task(version=version, replay_safe=True)
    def relay(to: str) -> Call[str]:
        return mail.call(to)

    @app.task(version=version, replay_safe=True)
    def decide(to: str) -> Call[str] | str:
        if way == "submit":
            relay.submit(to).result()
        elif way == "map":
            relay.map([to]).results()
        elif way == "join":
            return finish.join([relay.call(to)])
        else:
            return relay.call(to)
        return version

    app.start()
    return decide


@pytest.mark.full
@pytest.mark.parametrize("way", ["handover", "join", "submit"])
@pytest.mark.parametrize("declaring", ["1", "2"])
def test_an_unsafe_step_runs_again_only_for_a_named_version(app, way, declaring):
    runs = []
    for version in "12":
        decide = define(app, version, way, runs, **({"replay_safe": False} if version == declaring else {}))
        assert decide.map(["ann"], name="jan").results() == ["1"]
    assert runs == ["ann"]
    assert decide.map(["ann"], name="jan", operator_version="2").results() == ["2"]
    assert runs == ["ann", "ann"]


@pytest.mark.full
@pytest.mark.parametrize("way", ["handover", "join", "submit", "map"])
def test_safe_steps_are_recomputed(app, way):
    for version in "12":
        assert define(app, version, way, [], replay_safe=True).map(["ann"], name="jan").results() == [version]


@pytest.mark.full
@pytest.mark.parametrize("way", ["handover", "join", "submit", "map"])
def test_an_undeclared_step_runs_again_only_for_a_named_version(app, way):
    runs = []
    define(app, "1", way, runs).map(["ann"], name="jan").results()
    decide = define(app, "2", way, runs)
    with pytest.raises(Invalid, match='pass operator_version="2"'):
        decide.map(["ann"], name="jan")
    assert (decide.map(["ann"], name="jan", operator_version="*").results(), runs) == (["1"], ["ann"])
    assert (decide.map(["ann"], name="jan", operator_version="2").results(), runs) == (["2"], ["ann", "ann"])


def test_a_pipeline_that_failed_after_an_unsafe_step_is_resumed(app):
    runs = []
    assert define(app, "1", "handover", runs, replay_safe=False).map(["broken"], name="jan").rows()[0]["error"]
    assert define(app, "2", "handover", runs, replay_safe=False).map(["broken"], name="jan").results() == ["2"]
    assert runs == ["broken"]


def test_a_map_that_cannot_tell_is_refused(app):
    runs = []
    define(app, "1", "map", runs, replay_safe=False).map(["ann"], name="jan").results()
    decide = define(app, "2", "map", runs, replay_safe=False)
    with pytest.raises(Invalid, match='pass operator_version="2"'):
        decide.map(["ann"], name="jan")
    assert (decide.map(["ann"], name="jan", operator_version="*").results(), runs) == (["1"], ["ann"])


@pytest.mark.parametrize("declaring", ["1", "2"])
def test_a_sweep_keeps_the_results_of_an_unsafe_handler(local_bus, bus, topic, declaring):
    jobs, runs = bus.create_topic(f"{topic}.jobs").name, []
    for version, count in (("1", 2), ("2", 3), ("2", 3)):
        with BusClient.connect(local_bus.url, token=local_bus.token) as worker:
            worker.register_operator(topic, version=version)
            declaration = {"replay_safe": False} if version == declaring else {}
            worker.subscribe(jobs, lambda _, job: runs.append(job.payload["x"]) or {}, **declaration)
            worker.start()
            assert not any(row["error"] for row in bus.map(jobs, [{"x": x} for x in range(count)], name="s").rows())
    assert sorted(runs) == [0, 1, 2]


def test_a_restored_job_runs_again_only_on_request(app, local_bus, tmp_path):
    runs = []

    def pay(order: str) -> str:
        runs.append(order)
        return "paid"

    first = app.task(pay)
    app.start()
    first.map(["ann"], name="jan").results()
    restored = app.task(pay, name=f"{first.name}-restored")
    local_bus.run("topic", "backup", first.topic, "--out", str(tmp_path / "backup"))
    local_bus.run("topic", "restore", str(tmp_path / "backup"), "--as", restored.topic)
    app.start()
    for _ in range(2):
        with pytest.raises(NoResult, match="is gone and has no result"):
            restored.map(["ann"], name="jan").results()
    assert restored.map(["ann", "bob"], name="jan").rows()[1]["error"] is None
    assert runs == ["ann", "bob"]
    assert restored.map(["ann"], name="other").results() == ["paid"]
    assert runs == ["ann", "bob", "ann"]


def test_a_job_that_has_really_expired_is_retried(app):
    @app.task
    def double(x: int) -> int:
        return 2 * x

    first = double.map([double.options(ttl=0.001).call(1)], name="m")
    app.start()
    assert "EXPIRED" in first.rows()[0]["error"]
    assert double.map([1], name="m").results() == [2]
