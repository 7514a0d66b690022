"""The list of allowed differences. These tests need no Kafka."""

import re

import differences
from brokers import ROOT


def test_each_allowed_difference_is_documented_with_its_consequence():
    table = (ROOT / "docs/reference/kafka.md").read_text().partition("\n| Difference | Consequence |\n")[2]
    documented = re.findall(r"^\| (.+) \| .+\. \|$", table, re.MULTILINE)
    assert set(differences.BY_ROW) <= set(documented)


def test_only_the_listed_outcome_is_allowed(monkeypatch):
    def passes(**actual):
        return not list(differences.unexpected("scenario", {"listed": 1, "other": 1}.items(), actual.items()))

    monkeypatch.setattr(differences, "ALLOWED", {"scenario: listed": "2"})
    assert passes(listed=2, other=1)
    assert not passes(listed=1, other=1)
    assert not passes(listed=3, other=1)
    assert not passes(listed=2, other=2)
    assert not passes(listed=2)
