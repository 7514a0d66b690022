"""The Kafka clients of the fault tests."""

import json
import runpy
from pathlib import Path
from types import SimpleNamespace

import pytest

CLIENTS = Path(__file__).parents[2] / "jepsen/src/workload/kafka/clients.py"


@pytest.mark.parametrize(("reported", "checked"), [(0, 0), (7, 7), (None, 5)])
def test_every_acknowledged_record_has_an_offset_to_check(capsys, reported, checked):
    delivered = runpy.run_path(str(CLIENTS))["delivered"]
    delivered(571, 5, None, SimpleNamespace(offset=lambda: reported))
    assert json.loads(capsys.readouterr().out) == {"delivered": {"value": 571, "outcome": {"Ok": checked}}}
