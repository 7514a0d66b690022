"""Thanks a customer by mail, with a voucher if they have spent enough."""

import os
import smtplib
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from urllib.request import urlopen

from arqonbus import App

app = App("shop", version=os.environ["VERSION"])

THRESHOLD = 500
PROMPT = "Thank {name} briefly. Their voucher is worth {voucher} euros."
QUERY = "SELECT name, email, sum(total) FROM customers JOIN orders ON customer = id WHERE id = ? AND NOT refunded"


@dataclass
class Customer:
    name: str
    email: str
    spent: int


@app.step(replay_safe=True)
def customer(id: int) -> Customer:
    with closing(sqlite3.connect("shop.db")) as database:
        return Customer(*database.execute(QUERY, [id]).fetchone())


@app.step(replay_safe=True)
def draft(name: str, voucher: int) -> str:
    with urlopen(os.environ["MODEL_URL"], PROMPT.format(name=name, voucher=voucher).encode(), timeout=30) as reply:
        return str(reply.read(), "utf-8")


@app.step
def send(to: str, text: str) -> None:
    with smtplib.SMTP(os.environ["MAIL_SERVER"], local_hostname="localhost", timeout=30) as server:
        server.sendmail("shop@example.com", to, f"Subject: Thank you\r\n\r\n{text}".encode())


@app.task(replay_safe=True)
def thank(id: int) -> None:
    who = customer(id)
    voucher = 10 if who.spent >= THRESHOLD else 0
    send(who.email, draft(who.name, voucher))
