"""A named map looks only at its own jobs."""

from arqonbus.sweeps import base as sweep_base
from arqonbus.tasks import mapping


def test_a_repeated_map_retries_its_failures_without_listing_all_results(app, monkeypatch):
    runs = []

    @app.task
    def double(x: int) -> int:
        runs.append(x)
        if x == 2 and runs.count(x) < 3:
            raise ValueError("not yet")
        return 2 * x

    scan = sweep_base.SweepBase._scan_outcomes

    async def checked_scan(sweep):
        # A slow broker may list a job without its result.
        assert not sweep._listed_outdated.keys() >= set(sweep._listed.values())
        return await scan(sweep)

    monkeypatch.setattr(sweep_base.SweepBase, "_scan_outcomes", checked_scan)
    app.start()
    for _ in range(2):
        assert [bool(row["error"]) for row in double.map([1, 2], name="m").rows()] == [False, True]
    assert double.map([1, 2, 3], name="m").results() == [2, 4, 6]
    assert double.map([1, 2, 3], name="m").results() == [2, 4, 6]
    assert sorted(runs) == [1, 2, 2, 2, 3]


def test_attach_seeks_past_the_jobs_of_other_maps(app, monkeypatch):
    @app.task
    def double(x: int) -> int:
        return 2 * x

    monkeypatch.setattr(mapping, "GAP_COUNT_MAX", 3)
    name = 'a "quoted" \\ é'
    double.map([1, 2], name=name)
    other = double.map(range(10))
    double.map([1, 2, 3, 4], name=name)
    app.start()
    assert double.attach(name).results() == [2, 4, 6, 8]
    assert double.attach(other.name).results() == list(range(0, 20, 2))


def test_a_repeated_map_retries_the_jobs_of_a_key_in_order(app):
    runs = []

    @app.task
    def step(number: int) -> int:
        runs.append(number)
        if runs.count(number) < 4:
            raise ValueError("not yet")
        return number

    app.start()
    calls = [step.options(key="k", in_order=True).call(number) for number in range(12)]
    for _ in range(3):
        assert all(row["error"] for row in step.map(calls, name="ordered").rows())
    assert step.map(calls, name="ordered").results() == list(range(12))
    assert runs == 4 * list(range(12))
