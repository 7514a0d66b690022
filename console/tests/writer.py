"""An app with a task that streams items and fails once, and with a question."""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from arqonbus import App, Call, current_job

app = App("writer", version="1")


@dataclass
class Review:
    approved: bool
    tone: Literal["formal", "casual"]
    words: int
    tags: list[str]
    note: str | None = None


def wait_for(path: str) -> None:
    while not Path(path).exists():
        time.sleep(0.02)


@app.task(retries=1)
def draft(gate: str) -> Iterator[str | int]:
    if current_job().attempt == 1:
        yield "stale"
        wait_for(f"{gate}.fail")
        raise ConnectionError("the model is gone")
    current_job().log("drafting")
    current_job().progress(1, 2, "half")
    yield "<b>one</b>\n"
    wait_for(f"{gate}.finish")
    yield 2**64 - 1


@app.task
def outline(gate: str) -> Call[Iterator[str | int]]:
    return draft.call(gate)


@app.question
def review(text: str) -> Review:
    raise NotImplementedError
