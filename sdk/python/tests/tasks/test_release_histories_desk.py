"""Twenty-five versions of a refund desk. No regression goes live, and every other version does.

intake -> fraud_check (a paid API) -> decide -> mail        quote        lookup        audit (rare)
"""

import time
from contextlib import ExitStack
from dataclasses import dataclass, field

import pytest

from arqonbus import Call, Retry

from .release_history import Kind, Mishap, Team, Version, World
from .releasing import Deployment

AMOUNTS = range(50, 1001, 50)


@dataclass
class Suppliers(World):
    rates: dict[str, float] = field(default_factory=lambda: {"EUR": 1.0, "USD": 0.9})
    rates_api: int = 1
    """The only version of the rates service that answers."""

    def rate(self, currency, api):
        if self.is_down or api != self.rates_api:
            raise ConnectionError("the rates service does not answer")
        return self.rates.get(currency)


@dataclass(frozen=True)
class Desk:
    amount_fields: tuple[str, ...] = ("amount",)
    decision_task: str = "decide"
    limit: int = 500
    is_inverted: bool = False
    passes_channel: bool = False
    greeting: str = "Hello"
    language: str | None = None
    rates_api: int = 1
    fallback_rate: float | None = None
    fee: int = 2
    is_lookup_safe: bool = False
    return_days: int = 30
    audit_threshold: int = 800
    has_vouchers: bool = False

    def release_file(self):
        return '[[rule]]\nschema = "call:mail"\nignore = ["sent_at"]\n'

    def define(self, app, world):
        self._define_refunds(app, world)

        @app.task
        def quote(amount: int, currency: str) -> dict[str, float]:
            rate = world.rate(currency, self.rates_api) or self.fallback_rate
            if rate is None:
                raise Retry(0, f"no rate for {currency} yet")
            return {"refund": round(amount * rate, 2), "fee": self.fee}

        @app.task(replay_safe=self.is_lookup_safe)
        def lookup(age_days: int) -> dict[str, bool]:
            if not self.is_lookup_safe:
                world.effects.append("lookup")
            return {"is_returnable": age_days <= self.return_days}

        @app.task
        def audit(amounts: list[int]) -> dict[str, list[int]]:
            return {"flagged": [amount for amount in amounts if amount > self.audit_threshold]}

        if self.has_vouchers:

            @app.task
            def voucher(amount: int) -> int:
                return amount + amount // 10

    def _define_refunds(self, app, world):
        @app.task(replay_safe=False)
        def mail(to: str, approved: bool, greeting: str, sent_at: float, extras: dict[str, str]) -> None:
            world.effects.append("mail")

        def answer(email, amount, risk):
            is_approved = (amount <= self.limit and risk < 0.9) != self.is_inverted
            extras = {"language": self.language} if self.language else {}
            return mail.call(email, is_approved, self.greeting, time.time(), extras)

        if self.passes_channel:

            @app.task(name=self.decision_task)
            def decide(email: str, amount: int, risk: float, channel: str) -> Call[None]:
                return answer(email, amount, risk)
        else:

            @app.task(name=self.decision_task)
            def decide(email: str, amount: int, risk: float) -> Call[None]:
                return answer(email, amount, risk)

        @app.task(replay_safe=False)
        def fraud_check(email: str, amount: int) -> Call[None]:
            world.effects.append("fraud_check")
            return decide.call(email, amount, amount % 7 / 10, *(["web"] if self.passes_channel else []))

        @app.task
        def intake(email: str, order: dict[str, int]) -> Call[None]:
            amounts = [order[name] for name in self.amount_fields if name in order]
            return fraud_check.call(email.lower(), amounts[0])


def tickets(team, amounts=(100, 900), name="amount", **options):
    team.run("intake", [{"email": f"User{n}@example.com", "order": {name: n}} for n in amounts], **options)


def quotes(team, amounts=(120, 340), currency="USD", **options):
    team.run("quote", [{"amount": amount, "currency": currency} for amount in amounts], **options)


def lookups(team):
    team.run("lookup", [{"age_days": days} for days in (3, 20, 25, 40)])


def first_month(team):
    tickets(team, AMOUNTS)
    quotes(team, AMOUNTS[:12])
    lookups(team)
    team.run("audit", [{"amounts": list(AMOUNTS)}])


def tickets_and_lookups(team):
    tickets(team)
    lookups(team)


def one_timeout(team):
    team.world.is_down = True
    quotes(team, [75], failure_count=1)
    team.world.is_down = False
    quotes(team)


def dead_letters(team):
    quotes(team, currency="XTS", failure_count=2)
    quotes(team)


def shop_renames_a_field(team):
    tickets(team, AMOUNTS[::2], "total", failure_count=10)


def rates_api_is_switched_off(team):
    team.world.rates_api = 2
    quotes(team, failure_count=2)


def new_rates(team):
    quotes(team)
    team.world.rates["USD"] = 0.95


HISTORY = [
    Version(Kind.HARMLESS, "the first release"),
    Version(Kind.HARMLESS, "a refactoring", before=first_month),
    Version(Kind.HARMLESS, "a second release with no job in between"),
    Version(
        Kind.REGRESSION,
        "a limit that is wrong for 30% of the tickets, but not the last two",
        {"limit": 200},
        before=tickets,
    ),
    Version(Kind.INTENDED, "a new greeting", {"greeting": "Good day"}, intends=("mail.*greeting",)),
    Version(
        Kind.REGRESSION,
        "a bad merge brings the old greeting back, before any job has the new one",
        {"greeting": "Hello"},
    ),
    Version(
        Kind.REGRESSION, "inverts every decision, after a change was accepted", {"is_inverted": True}, before=tickets
    ),
    Version(Kind.HARMLESS, "unchanged code after one transient failure", before=one_timeout),
    Version(
        Kind.REGRESSION,
        "mails name a language, and a lower limit",
        {"language": "en", "limit": 450},
        intends=("language",),
    ),
    Version(Kind.INTENDED, "mails name a language", {"language": "en"}, intends=("language",)),
    # No retained job reaches the new name, so only an author who accepts it untested could release this.
    Version(
        Kind.REGRESSION,
        "renames the task after the paid step, and inverts it",
        {"decision_task": "route", "is_inverted": True},
        intends=(r"^decide\.jobs$",),
        before=tickets,
    ),
    Version(
        Kind.INTENDED,
        "renames the task after the paid step",
        {"decision_task": "route"},
        intends=("decide", "route", "not-evaluated"),
    ),
    Version(Kind.HARMLESS, "its release is killed and run again", before=tickets, mishap=Mishap.RESTARTED),
    Version(
        Kind.REGRESSION,
        "declares lookup safe, and breaks it",
        {"is_lookup_safe": True, "return_days": 14},
        before=tickets_and_lookups,
    ),
    Version(Kind.HARMLESS, "declares lookup safe", {"is_lookup_safe": True}),
    Version(
        Kind.REGRESSION,
        "quotes unknown currencies, which were dead-lettered",
        {"fallback_rate": 1.0},
        before=dead_letters,
    ),
    Version(
        Kind.INTENDED,
        "repairs an outage in which every recent ticket failed",
        {"amount_fields": ("amount", "total")},
        intends=("repaired",),
        before=shop_renames_a_field,
    ),
    Version(Kind.HOTFIX, "the old rates API is gone", {"rates_api": 2}, before=rates_api_is_switched_off),
    Version(Kind.HARMLESS, "unchanged code right after the hotfix"),
    Version(Kind.REGRESSION, "a tenfold fee, whose release is cancelled", {"fee": 20}, mishap=Mishap.CANCELLED),
    Version(Kind.HARMLESS, "unchanged code after the exchange rates have changed", before=new_rates),
    Version(Kind.REGRESSION, "breaks the audit, whose only job ran on version 1", {"audit_threshold": 900}),
    Version(Kind.INTENDED, "adds a task", {"has_vouchers": True}, intends=("voucher",), before=tickets),
    # The recorded inputs of `route` lack the argument, so the report may ask to accept that as not evaluated.
    Version(
        Kind.HARMLESS,
        "a new required argument after the paid step",
        {"passes_channel": True},
        intends=("route", "not-evaluated"),
    ),
    Version(Kind.HARMLESS, "unchanged code, with old and new arguments retained", before=tickets),
]


@pytest.mark.full
def test_only_the_regressions_of_a_refund_desk_are_kept_from_going_live(local_bus, tmp_path):
    with ExitStack() as stack:
        Team(Deployment(local_bus, "desk", tmp_path, stack), Suppliers(), Desk()).follow(HISTORY)
