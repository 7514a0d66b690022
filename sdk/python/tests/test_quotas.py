from __future__ import annotations

import os
import subprocess

import pytest

from arqonbus import QuotaExceeded
from arqonbus.testing import LocalBus


def test_refusals_name_the_quota_its_use_and_its_limit() -> None:
    with LocalBus() as local, local.connect() as bus:
        bus.create_topic("a.events", partitions=1)
        limits = ["--partitions", "1", "--stored-bytes", "0", "--connections", "1"]
        command = [local.program, "quota", "set", *limits]
        environment = os.environ | {"ARQON_SERVER": local.url, "ARQON_TOKEN": local.token}
        subprocess.run(command, env=environment, check=True)
        with pytest.raises(QuotaExceeded, match="it uses 1 and this would add 1, the limit is 1") as refused:
            bus.create_topic("b.events", partitions=1)
        assert (refused.value.code, refused.value.field) == ("QUOTA_EXCEEDED", "partitions")
        with pytest.raises(QuotaExceeded, match="stored_bytes"):
            bus.publish("a.events", b"x")
        with pytest.raises(QuotaExceeded, match="connections"):
            local.connect(timeout=5)
