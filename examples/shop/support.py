"""Streams a model's reply to a customer, and pays a refund once a person has approved it."""

import json
import os
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from datetime import timedelta
from urllib.request import urlopen

from arqonbus import App, Call

app = App()

APPROVAL_THRESHOLD = 100


@dataclass
class Refund:
    customer: str
    euros: int


@app.task(lease=3)
def reply(message: str) -> Iterator[str]:
    with urlopen(f"{os.environ['MODEL_URL']}/stream", message.encode(), timeout=30) as tokens:
        for line in tokens:
            yield json.loads(line)


@app.question(ttl=timedelta(days=3))
def approve(refund: Refund) -> bool: ...  # type: ignore[empty-body]


@app.step
def transfer(refund: Refund) -> None:
    urlopen(os.environ["PAYMENTS_URL"], json.dumps(asdict(refund)).encode(), timeout=30).close()


@app.task
def pay(approvals: list[bool], refund: Refund) -> str:
    if not all(approvals):
        return "declined"
    transfer(refund)
    return "paid"


@app.task
def review(refund: Refund) -> Call[str]:
    if refund.euros < APPROVAL_THRESHOLD:
        return pay.call([], refund)
    return pay.join([approve.call(refund)], refund)
