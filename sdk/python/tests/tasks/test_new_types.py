"""The types of recent versions of Python and numpy. Where the test runs on 3.11, `typing_extensions` has them."""

import sys
from typing import Annotated, Any, NotRequired, Required, TypeVar

import numpy as np
import pytest
from numpy.typing import NDArray
from typing_extensions import ReadOnly, TypeAliasType, TypedDict

from arqonbus import Call, Invalid, JobFailed, new_event

if sys.version_info >= (3, 12):
    from typing import TypeAliasType

K = TypeVar("K")
V = TypeVar("V")
Numbers = TypeAliasType("Numbers", list[int])
Inverse = TypeAliasType("Inverse", dict[V, K], type_params=(K, V))
Many = TypeAliasType("Many", list[V], type_params=(V,))
Step = TypeAliasType("Step", Call[V], type_params=(V,))
Outcome = TypeAliasType("Outcome", tuple[int, int] | Step[tuple[int, int]] | ValueError)


class Limits(TypedDict):
    low: ReadOnly[int]
    high: ReadOnly[NotRequired[int]]
    step: "NotRequired[ReadOnly[int]]"
    span: "ReadOnly[NotRequired[tuple[int, int]]]"
    unit: Annotated[ReadOnly[Required[str]], "a note"]


def test_aliases_work_in_batches_and_handovers(app):
    @app.task
    def pair(names: Inverse[int, str]) -> tuple[int, int]:
        return names["n"], names["n"]

    @app.task(batch_size=4, retries=0)
    def route(numbers: Numbers) -> Many[Outcome]:
        return [[ValueError("zero"), (1, 1), pair.call({"n": 2})][number] for number in numbers]

    app.start()
    assert [route.submit(number).result(60) for number in (1, 2)] == [(1, 1), (2, 2)]
    with pytest.raises(JobFailed, match="zero"):
        route.submit(0).result(60)
    with pytest.raises(Invalid, match="numbers is 'a'"):
        route.submit("a")


def test_read_only_keys_keep_their_type_and_may_be_optional(app):
    @app.task
    def echo(limits: Limits) -> Limits:
        return limits

    app.start()
    for limits in {"low": 1, "unit": "m"}, {"low": 1, "high": 2, "step": 3, "span": (4, 5), "unit": "m"}:
        assert echo.submit(limits).result(60) == limits
    for limits, error in ({"unit": "m"}, "low is missing"), ({"low": 1, "high": "2", "unit": "m"}, "high is '2'"):
        with pytest.raises(Invalid, match=error):
            echo.submit(limits)


def test_an_array_of_variable_length_strings_keeps_its_type(app):
    @app.task
    def echo(typed: NDArray[Any], untyped):
        return untyped if np.array_equal(typed, untyped) else None

    app.start()
    words = np.array([["a", "straße"], ["", "NaN"]], np.dtypes.StringDType())
    received = echo.submit(words, words).result(60)
    assert (received.dtype, received.tolist()) == (words.dtype, words.tolist())
    with pytest.raises(Invalid, match="StringDType with missing values"):
        echo.submit(words, np.array([None], np.dtypes.StringDType(na_object=None)))
    with pytest.raises(Invalid, match=r"array of StringDType\(\), which has no raw form"):
        new_event(words)


@pytest.mark.filterwarnings("ignore:The 'generic' unit")
def test_missing_times_need_no_unit():
    assert new_event({"times": np.array([None], "datetime64")}).payload == b'{"times":[null]}'
