"""`bus.history`. The feature matrix also checks it on every path, including the archive."""

import json
from datetime import UTC, datetime
from itertools import islice

import duckdb
import numpy
import polars
import pyarrow
import pytest

from arqonbus import BusClient


def test_each_job_has_one_row_however_it_ended(bus, local_bus, jobs, tmp_path):
    assert pyarrow.table(bus.history(jobs)).num_rows == 0
    for name in "good", "good", "bad", "acked":
        bus.submit(jobs, {"name": name}, job_id=name)
    bus.submit(jobs, {"name": "cancelled"}, delay=600).cancel()
    bus.submit(jobs, {"name": "scheduled"}, delay=600)
    bus.submit(jobs, {"name": "delayed"}, delay=0.01)
    bus.register_operator("historian", version="4")
    for group in "first", "second":
        local_bus.run("group", "create", jobs, group, "--all-jobs")
        with bus.worker(jobs, group=group, operator_id="historian") as worker:
            for job in islice(worker, 4):
                name = job.json()["name"]
                job.ack() if name == "acked" else job.complete({"error" if name == "bad" else "by": group})
    bus.failed_jobs(jobs).retry()
    history = bus.history(jobs)
    table = history.to_pandas()
    assert [(row.offset, row.input["name"], row.outcome, row.result) for row in table.itertuples()] == [
        (0, "good", "succeeded", {"by": "first"}),
        (2, "bad", "failed", None),
        (3, "acked", "unknown", None),
        (4, "cancelled", "cancelled", None),
        (5, "scheduled", "unfinished", None),
        (6, "delayed", "succeeded", {"by": "first"}),
        (8, "bad", "unfinished", None),
    ]
    assert (table.error[1], table.attempts[0], table.retry_of[6], table.version[0]) == ("first", 1, 2, "4")
    assert table.run_seconds[0] > 0 and table.wait_seconds[0] > 0
    history.to_parquet(tmp_path / "jobs.parquet")
    assert (tmp_path / "jobs.parquet").stat().st_mode & 0o077 == 0
    assert polars.read_parquet(tmp_path / "jobs.parquet").equals(polars.DataFrame(history))
    assert duckdb.sql("select count(*) from history").fetchall() == [(7,)]
    retried = datetime.fromtimestamp(next(bus.list_jobs(jobs)).time_ms / 1_000, UTC)
    assert [len(bus.history(jobs, **{bound: retried}).to_pandas()) for bound in ("since", "until")] == [1, 6]


@pytest.mark.full
def test_results_in_reverse_order_find_their_jobs_in_bounded_batches(bus, jobs):
    padding = "x" * 900_000
    bus.publish_many(jobs, [{"n": n, "padding": padding * (n < 20)} for n in range(45)])
    with bus.worker(jobs, parallelism=45) as worker:
        for job in reversed(list(islice(worker, 45))):
            job.complete({"n": job.event.offset, "padding": padding * (job.event.offset >= 20)})
    batches = list(bus.history(jobs))
    rows = [row for batch in batches for row in batch.to_pylist()]
    assert sorted((json.loads(row["input"])["n"], json.loads(row["result"])["n"]) for row in rows) == [
        (n, n) for n in range(45)
    ]
    assert max(batch.nbytes for batch in batches) < 20 << 20


def test_no_value_fails_a_history(bus, local_bus, jobs):
    bus.configure_queue(jobs, large_payloads=True)
    structured = numpy.array([(1, (2.5,))], [("id", "i4"), ("point", [("x", "f8")])])
    long_number = "1" * 5_000
    deep = "[" * 100_000 + "]" * 100_000
    odd = [numpy.ones(2, kind) for kind in ("g", "G", "D", "S2", "U2")] + [numpy.empty((10**12, 0))]
    odd += [b'["\\ud800", NaN]', b'"\\ud800"', b'{"$dataframe": 1}', b'{"$arrow": "AA=="}', b"\xff", b""]
    for payload in structured, long_number, deep, b"x" * (2 << 20), *odd:
        bus.submit(jobs, payload)
    with bus.worker(jobs, parallelism=1) as worker:
        worker.next(30).complete(structured)
    permissions = [f"--permission=read:{topic}" for topic in (jobs, jobs.replace(".jobs", ".results"))]
    key = f"--key={local_bus.info['data']}/token.pem"
    token = local_bus.run("token", key, "--tenant=local", "--subject=no-artifacts", *permissions)
    with BusClient.connect(local_bus.url, token=token.strip()) as reader:
        table = reader.history(jobs).to_pandas()
    assert len(table) == 4 + len(odd)
    assert (table.input[0]["id"].tolist(), table.result[0]["point"]["x"].tolist()) == ([1], [2.5])
    assert table.input[1:3].tolist() == [long_number, deep]
    assert list(table.input[3]) == ["$unreadable"]
