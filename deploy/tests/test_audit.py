"""The audit log while its topic has no leader."""

import json
import subprocess

import pytest
from local_nodes import LocalNodes, eventually


def test_changes_work_without_the_audit_topic_and_are_recorded_when_it_returns(tmp_path):
    with LocalNodes(tmp_path / "bus", 5) as bus:
        bus.start(*bus.numbers)
        bus.run("topic", "create", "before.events", "--replication", "5")
        replicas = [number for number in bus.numbers if 'topic="system.audit",partition=' in bus.metrics(number)]
        assert len(replicas) == 3
        lost = replicas[:2]
        bus.kill(*lost)
        serving = replicas[2]
        bus.environment["ARQON_SERVER"] = bus.servers.split(",")[serving - 1]

        bus.run("topic", "alter", "before.events", "--retention", "1h")
        # It exits with 1, because no operator confirms the stop.
        with pytest.raises(subprocess.CalledProcessError):
            bus.run("operator", "stop", "lasers", "--now")
        assert "lasers" in bus.run("operator", "list", "--json")
        # This one exits with 1 because the lost nodes do not confirm it.
        with pytest.raises(subprocess.CalledProcessError):
            bus.run("token", "revoke", "--subject", "eve")

        assert "\narqon_audit_pending_records 3\n" in bus.metrics(serving)
        logged = [line for line in bus.log(serving).splitlines() if "audit record is not stored" in line]
        operations = ["AlterTopic", "StopOperator", "RevokeTokens"]
        assert len(logged) == 3 and all(operation in line for operation, line in zip(operations, logged)), logged

        bus.start(*lost)
        eventually("the records are stored", lambda: "\narqon_audit_pending_records 0\n" in bus.metrics(serving))
        # Every node serves the same history, with or without a replica.
        for server in bus.servers.split(","):
            records = [json.loads(line) for line in bus.run("audit", "--json", "--server", server).splitlines()]
            assert [record["operation"] for record in records] == ["CreateTopic", *operations]
            assert {record["outcome"] for record in records} == {"succeeded"}
