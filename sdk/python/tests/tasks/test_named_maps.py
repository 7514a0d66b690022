"""A named map looks only at its own jobs."""

from arqonbus import sweep_base
from arqonbus.tasks import mapping


def test_a_repeated_map_retries_its_failures_without_listing_all_results(app, monkeypatch):
    runs = []

    @app.task
    def double(x: int) -> int:
        runs.append(x)
        if x == 2 and runs.count(x) < 3:
            raise ValueError("not yet")
        return 2 * x

    scan = sweep_base.SweepBase._retry_candidates

    async def checked_scan(sweep):
        # A slow broker may list a job without its result.
        assert not sweep._listed_outdated.keys() >= set(sweep._listed.values())
        return await scan(sweep)

    monkeypatch.setattr(sweep_base.SweepBase, "_retry_candidates", checked_scan)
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
