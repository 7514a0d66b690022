"""An app whose pipelines have a join. A line fails for as long as a file with that name exists."""

import os

from arqonbus import App, Call

app = App("books", version=os.environ["VERSION"], replay_safe=True)


@app.task
def count(line: str) -> int:
    if os.path.exists(line):
        raise ValueError("the line is a file name")
    return len(line.split())


@app.task
def total(counts: list[int]) -> int:
    return sum(counts)


@app.task
def book(text: str) -> Call[int]:
    lines = text.splitlines()
    return total.join(book.call(line) for line in lines) if len(lines) > 1 else count.call(text)
