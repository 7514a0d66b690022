"""Submits the questions of questions.csv as live jobs, which gives the bus a history to replay."""

import csv
from pathlib import Path

from search import chunk

HERE = Path(__file__).parent

with (HERE / "questions.csv").open(newline="", encoding="utf-8") as file:
    rows = list(csv.DictReader(file))
articles = {path.stem: path.read_text(encoding="utf-8") for path in (HERE / "articles").iterdir()}
jobs = [chunk.options(job_id=row["id"]).submit(row["question"], articles[row["article"]]) for row in rows]
found_count = sum(row["answer"] in job.result(timeout=600) for row, job in zip(rows, jobs, strict=True))
print(f"{found_count} of {len(rows)} passages contain the answer")
