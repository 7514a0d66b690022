"""The differences that are allowed, from differences.toml."""

import reprlib
import tomllib
from itertools import zip_longest
from pathlib import Path

BY_ROW = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
ALLOWED = {label: seen for row in BY_ROW.values() for label, seen in row.items()}

short = reprlib.Repr()
short.maxlist = short.maxdict = 20
short.maxstring = short.maxother = 80


def unexpected(scenario, expected, actual):
    """Describes each difference that is not allowed, and each allowed one that did not occur."""
    missing = {label for label in ALLOWED if label.startswith(f"{scenario}: ")}
    for (step, kafka), (own_step, arqonbus) in zip_longest(expected, actual, fillvalue=("the end", None)):
        label = f"{scenario}: {step}"
        if step != own_step:
            yield f"{label}: ArqonBus is at {own_step} instead"
            return
        if kafka != arqonbus:
            missing.discard(label)
            if ALLOWED.get(label) != str(arqonbus):
                yield f"{label}\n    Kafka:    {short.repr(kafka)}\n    ArqonBus: {short.repr(arqonbus)}"
    yield from (f"{label}: no longer differs; remove it from differences.toml" for label in sorted(missing))
