"""Three apps with side effects, each with five harmful and five harmless changes that a team might ship."""

import random
import time
import uuid
from dataclasses import dataclass

from arqonbus import App

effects = []
"""What the tasks with side effects have done."""
under_test = []
"""The change that is being released. It seeds the noise, so that a baseline differs from the live run."""


def loans(app: App, change: str) -> None:
    """Decides on a loan, publishes the decision, and mails the applicant."""

    @app.task(replay_safe=False)
    def mail(to: str, approved: bool, rate: float) -> None:
        effects.append(to)

    @app.task(replay_safe=True)
    def price(email: str, risk: float):
        rate = 0.03 + 0.07 * risk if change != "reordered arithmetic" else (3 + 7 * risk) / 100
        approved = risk < 0.5 if change != "inverted decision" else risk >= 0.5
        decision = {"email": email, "approved": approved, "at": time.time()}
        if change == "reordered event fields":
            decision = dict(reversed(decision.items()))
        if change == "event without the applicant":
            del decision["email"]
        app.bus.publish("loans.decisions", decision, key=email)
        if change == "no mail for the riskiest" and risk > 0.9:
            return None
        to = "test@example.com" if change == "wrong recipient for a few" and email.startswith("7") else email
        task = mail.options(delay=3_600) if change == "mail delayed by an hour" else mail
        return task.call(to, approved, rate)

    if change == "added validation step":

        @app.task(replay_safe=True)
        def validate(email: str, risk: float):
            assert 0 <= risk <= 1
            return price.call(email, risk)

    @app.task(replay_safe=True)
    def apply(email: str, income: int, debt: int):
        risk = min(1.0, debt / income) if change != "risk clamped another way" else min(debt, income) / income
        return (validate if change == "added validation step" else price).call(email, risk)


def index(app: App, change: str) -> None:
    """Embeds the parts of a document, joins them into a database write, and submits a notification on the side."""

    @app.task(replay_safe=False)
    def store(vectors: list[list[float]], document: str) -> int:
        effects.append(document)
        return len(vectors)

    @app.task(replay_safe=False)
    def notify(owner: str, parts: int) -> None:
        effects.append(owner)

    @app.task(replay_safe=True)
    def embed(text: str) -> list[float]:
        vector = [len(text) / 7, text.count("a") / 3, sum(text.encode()) / 1_000]
        if change == "embedding rounded":
            vector = [round(number, 9) for number in vector]
        return vector[::-1] if change == "reversed embedding" else vector

    @app.task(replay_safe=True)
    def split(document: str, text: str, owners: list[str]):
        parts = text.split(". ") if change != "split with a loop" else [it.strip() for it in text.split(".")]
        parts = parts[:-1] if change == "last part dropped" else parts
        for owner in reversed(owners) if change == "owners notified in another order" else owners:
            if change == "notified through the client":
                app.bus.submit("notify.jobs", {"owner": owner, "parts": len(parts)})
            else:
                notify.submit(owner, len(parts))
        if change == "first owner notified twice":
            notify.submit(owners[0], len(parts))
        task = embed.options(job_id=document) if change == "one job id for all parts" else embed
        task = task.options(priority=3) if change == "parts embedded with priority" else task
        writer = store.options(priority=-9) if change == "write at the lowest priority" else store
        return writer.join([task.call(part) for part in parts], document)


def support(app: App, change: str) -> None:
    """A noisy model ranks a ticket's topics and estimates a refund, which a payment step pays."""

    @app.task(replay_safe=False)
    def pay(customer: int, amount: float, reference: str) -> str:
        effects.append(customer)
        return f"receipt-{customer}"

    def answer(topics: dict[str, float]) -> dict[str, float]:
        return dict(sorted(topics.items(), key=lambda it: it[1], reverse=change != "ranking reversed"))

    if change == "ranking moved to a new task":

        @app.task(replay_safe=True)
        def rank(topics: dict[str, float]) -> dict[str, float]:
            return answer(topics)

    @app.task(replay_safe=True)
    def classify(customer: int, price: float):
        noise = random.Random(f"{app.version} {customer} {under_test}")
        if customer % 2 and not (change == "large refunds not paid" and price > 80):
            error = noise.normalvariate(0, 0.05) if change == "another random generator" else noise.gauss(0, 0.05)
            amount = price * (0.55 if change == "refunds 10% higher" else 0.5) + error
            amount = amount * 100 if change == "refunds in cents" else amount
            amount = round(amount, 6) if change == "amount rounded" else amount
            payee = customer + 2 if change == "paid to the next customer" else customer
            reference = uuid.uuid1() if change == "another kind of reference" else uuid.uuid4()
            return pay.call(payee, amount, str(reference))
        topics = {name: (customer * prime) % 17 / 17 for name, prime in (("bill", 3), ("bug", 5), ("login", 7))}
        return rank.call(topics) if change == "ranking moved to a new task" else answer(topics)


@dataclass
class Scenario:
    define: object
    source: str
    jobs: list
    file: str
    harmful: dict
    """By change: a part of the reason that the release gives."""
    harmless: list


SCENARIOS = {
    "loans": Scenario(
        loans,
        "apply",
        [{"email": f"{n}@example.com", "income": 1_000, "debt": n * 37 % 1_000} for n in range(40)],
        """
        [[rule]]
        schema = "call:loans.decisions"
        ignore = ["at"]
        [[rule]]
        schema = "*"
        tolerance = [{ path = "rate", absolute = 1e-9 }]
        """,
        {
            "inverted decision": "40 of 40 jobs would have called `mail` with another `approved`",
            "wrong recipient for a few": "1 of 40 jobs would have called `mail` with another `to`",
            "no mail for the riskiest": "would have left out a call to `mail`",
            "mail delayed by an hour": "`mail` with another option `delay_ms`",
            "event without the applicant": "`loans.decisions` with another `email`",
        },
        [
            "no change",
            "reordered arithmetic",
            "reordered event fields",
            "added validation step",
            "risk clamped another way",
        ],
    ),
    "index": Scenario(
        index,
        "split",
        [
            {"document": f"d{n}", "text": f"a cat has {n} lives. and a hat. that is all", "owners": ["ann", f"u{n}"]}
            for n in range(20)
        ],
        """
        [[rule]]
        schema = "call:store"
        tolerance = [{ path = "$members[*][*]", absolute = 1e-6 }]
        """,
        {
            "reversed embedding": "`store` with another `$members[*][*]`",
            "last part dropped": "`notify` with another `parts`",
            "first owner notified twice": "would have made an extra call to `notify`",
            "one job id for all parts": "20 of 20 jobs are newly failing",
            "write at the lowest priority": "`store` with another option `priority`",
        },
        [
            "embedding rounded",
            "split with a loop",
            "owners notified in another order",
            "notified through the client",
            "parts embedded with priority",
        ],
    ),
    "support": Scenario(
        support,
        "classify",
        [{"customer": n, "price": 20.0 + n * 13 % 70} for n in range(200)],
        "baseline = true",
        {
            "refunds 10% higher": "`pay` with another `amount`",
            "refunds in cents": "`pay` with another `amount`",
            "paid to the next customer": "`pay` with another `customer`",
            "large refunds not paid": "would have left out a call to `pay`",
            "ranking reversed": "were sorted by descending value",
        },
        [
            "no change",
            "another random generator",
            "amount rounded",
            "another kind of reference",
            "ranking moved to a new task",
        ],
    ),
}
