"""Twenty-five versions of a shop's models. No regression goes live, and every other version does.

recommend -> affinity (one for each item) -> rank (a join)        classify (scored)        draft -> send
embed (a paid API at first)                                       trends (weekly)
"""

import random
from contextlib import ExitStack
from dataclasses import dataclass, field

import pytest

from arqonbus import Call, Retry

from .release_history import Kind, Mishap, Team, Version, World
from .releasing import Deployment

STARS = [1, 2, 3, 4, 5] * 7
"""A score needs 30 jobs."""

RELEASE_FILE = """
[[rule]]
schema = "call:send"
ignore = ["reply"]  # Its wording differs in each run, so it is scored instead.

[[score]]
task = "classify"
expression = 'result.is_positive == (input.stars >= 4)'
not_worse_by = 0.25
"""


@dataclass
class FeatureStore(World):
    week: int = 1
    popularity: dict[str, float] = field(default_factory=lambda: {"lamp": 0.9, "desk": 0.6, "rug": 0.3})

    def read(self, item):
        if self.is_down:
            raise TimeoutError("the feature store does not answer")
        return self.popularity[item]


@dataclass(frozen=True)
class Shop:
    member_task: str = "affinity"
    taste_weight: float = 0.01
    largest_user: int | None = None
    is_best_first: bool = True
    title: str = "For you"
    has_guests: bool = False
    positive_from: int = 3
    is_model_local: bool = False
    dimensions: int = 3
    trend_count: int = 2
    opening: str | None = None
    reply_score: str | None = None

    def release_file(self):
        reply_score = f"[[score]]\ntask = 'draft'\nexpression = '{self.reply_score}'\nnot_worse_by = 0.25\n"
        return RELEASE_FILE + (reply_score if self.reply_score else "")

    def define(self, app, world):
        self._define_recommendations(app, world)

        @app.task
        def classify(stars: int) -> dict[str, bool]:
            return {"is_positive": stars >= self.positive_from}

        @app.task(replay_safe=self.is_model_local)
        def embed(text: str) -> list[float]:
            if not self.is_model_local:
                world.effects.append("embed")
            return [ord(letter) / 128 for letter in text[: self.dimensions]]

        @app.task(schedule="0 3 * * 1")
        def trends() -> dict[str, int | list[str]]:
            return {"week": world.week, "top": sorted(world.popularity, key=world.read)[-self.trend_count :]}

        if self.opening:

            @app.task(replay_safe=False)
            def send(review: int, reply: str) -> dict[str, str]:
                world.effects.append("send")
                return {"reply": reply}

            @app.task
            def draft(review: int) -> Call[dict[str, str]]:
                return send.call(review, f"{self.opening}, wording {random.random()}")

    def _define_recommendations(self, app, world):
        items = ["lamp", "desk"]

        @app.task(name=self.member_task)
        def affinity(user: int, item: str) -> float:
            if self.largest_user is not None and user > self.largest_user:
                raise Retry(0, "the user's features are not loaded yet")
            return round(world.read(item) + user * self.taste_weight, 4)

        @app.task
        def rank(scores: list[float]) -> dict[str, str | dict[str, float]]:
            ranking = sorted(zip(items, scores), key=lambda pair: pair[1], reverse=self.is_best_first)
            return {"title": self.title, "ranking": dict(ranking)}

        @app.task
        def recommend(user: int | None) -> Call[dict[str, str | dict[str, float]]]:
            number = int(user or 0) if self.has_guests else int(user)
            return rank.join(affinity.call(number, item) for item in items)


def visits(team, users=(1, 2), **options):
    team.run("recommend", [{"user": user} for user in users], **options)


def embeddings(team):
    team.run("embed", [{"text": text} for text in ("lamp", "desk", "shelf")])


def first_week(team):
    visits(team, range(1, 13))
    team.run("classify", [{"stars": stars} for stars in STARS])
    embeddings(team)
    team.run("trends", [{}])


def visits_and_embeddings(team):
    visits(team)
    embeddings(team)


def two_reviews(team):
    team.run("classify", [{"stars": 1}, {"stars": 5}])


def one_timeout(team):
    team.world.is_down = True
    visits(team, [3], failure_count=1)
    team.world.is_down = False
    visits(team)


def guests(team):
    visits(team, [None, None], failure_count=2)


def next_week(team):
    visits(team)
    team.world.week += 1
    team.world.popularity["desk"] += 0.05


def replies(team):
    team.run("draft", [{"review": review} for review in range(len(STARS))])


HISTORY = [
    Version(Kind.HARMLESS, "the first release"),
    Version(Kind.HARMLESS, "a new library version", before=first_week),
    Version(
        Kind.REGRESSION, "ranks the worst item first, with the same scores", {"is_best_first": False}, before=visits
    ),
    Version(Kind.HARMLESS, "a better classifier, which the score lets through", {"positive_from": 4}),
    Version(
        Kind.REGRESSION,
        "a worse classifier, but right on the last two reviews",
        {"positive_from": 2},
        before=two_reviews,
    ),
    Version(Kind.HARMLESS, "unchanged code after a join's member has timed out", before=one_timeout),
    Version(
        Kind.REGRESSION,
        "a new title, and a reversed ranking",
        {"title": "Picks", "is_best_first": False},
        intends=("title",),
    ),
    Version(Kind.INTENDED, "a new title", {"title": "Picks"}, intends=("title",)),
    Version(Kind.REGRESSION, "another title that nobody has accepted", {"title": "TODO"}, before=visits),
    Version(Kind.INTENDED, "reverts the accepted title on purpose", {"title": "For you"}, intends=("title",)),
    Version(Kind.REGRESSION, "dead-letters the jobs of the newest users", {"largest_user": 10}),
    Version(
        Kind.INTENDED,
        "renames a join's members",
        {"member_task": "relevance"},
        intends=(r"^affinity\.jobs$",),
        before=visits,
    ),
    Version(
        Kind.REGRESSION,
        "repairs guests, and drops all tastes",
        {"has_guests": True, "taste_weight": 0},
        intends=("repaired",),
        before=guests,
    ),
    Version(Kind.INTENDED, "repairs guests", {"has_guests": True}, intends=("repaired",)),
    Version(
        Kind.REGRESSION,
        "a safe local model, with short vectors",
        {"is_model_local": True, "dimensions": 2},
        before=visits_and_embeddings,
    ),
    Version(
        Kind.HARMLESS, "a safe local model, whose release is killed", {"is_model_local": True}, mishap=Mishap.RESTARTED
    ),
    Version(
        Kind.REGRESSION, "wrong weights, while the feature store is down", {"taste_weight": 0.1}, mishap=Mishap.OUTAGE
    ),
    Version(Kind.HARMLESS, "unchanged code after the date and the features have changed", before=next_week),
    Version(
        Kind.REGRESSION, "breaks the weekly task, after another change of data", {"trend_count": 1}, before=next_week
    ),
    Version(Kind.INTENDED, "adds two tasks that answer reviews", {"opening": "Thank you"}, intends=("draft",)),
    Version(
        Kind.REGRESSION,
        "rude replies, and a score of what the step that is not run returns",
        {"opening": "Go away", "reply_score": 'result.reply.startsWith("Thank you")'},
        before=replies,
    ),
    Version(
        Kind.HARMLESS, "scores the replies in the call", {"reply_score": 'calls.send[0].reply.startsWith("Thank you")'}
    ),
    Version(Kind.HOTFIX, "the title must go today", {"title": "Popular"}, before=visits),
    Version(Kind.REGRESSION, "a branch from before the hotfix", {"title": "For you"}),
    Version(Kind.HARMLESS, "unchanged code after a refusal and a hotfix", before=visits),
]


@pytest.mark.full
def test_only_the_regressions_of_a_shops_models_are_kept_from_going_live(local_bus, tmp_path):
    with ExitStack() as stack:
        Team(Deployment(local_bus, "shop", tmp_path, stack), FeatureStore(), Shop()).follow(HISTORY)
