"""Kafka Connect with Debezium, as docs/guides/debezium.md sets it up."""

import json
import os
import re
import secrets
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from brokers import ROOT, output_of, wait_for_line
from clients import alter, latest, written_count
from cluster import TIMEOUT, wait_until

pytestmark = [pytest.mark.full, pytest.mark.frameworks]

EXAMPLE = ROOT / "examples/kafka/debezium"
TOPIC = "shop.public.customers"
INTERNAL_TOPICS = ["connect.configs", "connect.offsets", "connect.status"]


@pytest.fixture
def postgres(stack, tmp_path):
    """Starts a server, and returns the variables that its clients need."""
    binaries = Path(shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"))).parent
    # PostgreSQL refuses to run as root, and no other user can enter tmp_path.
    data, user = stack.enter_context(TemporaryDirectory()), "nobody" if os.geteuid() == 0 else None
    if user:
        shutil.chown(data, user)
    password, log = secrets.token_hex(), tmp_path / "postgres.log"
    access = ["--username=admin", "--auth=scram-sha-256", "--pwfile=password"]
    Path(data, "password").write_text(password)
    output_of(binaries / "initdb", "--no-sync", "--no-locale", "-EUTF8", *access, "db", user=user, cwd=data)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = str(free.getsockname()[1])
    command = [binaries / "postgres", "-Ddb", "-F", "-h127.0.0.1", "-p", port, "-k", "", "--wal_level=logical"]
    with log.open("w") as output:
        server = stack.enter_context(subprocess.Popen(command, user=user, cwd=data, stderr=output))
    stack.callback(server.send_signal, signal.SIGQUIT)
    wait_for_line(server, log, "ready to accept connections")
    variables = {"PGHOST": "127.0.0.1", "PGPORT": port, "PGPASSWORD": password}
    owner = f"CREATE USER shop REPLICATION PASSWORD '{password}'"
    output_of(
        "psql", "-c", owner, "-c", "CREATE DATABASE shop OWNER shop", "postgres", "admin", env=os.environ | variables
    )
    return variables | {"PGUSER": "shop", "PGDATABASE": "shop"}


def test_a_table_is_copied_and_every_change_is_answered(postgres, own_brokers, connect, tmp_path):
    """A leader is killed while rows change. Then Connect stops, misses changes, and restarts from compacted topics."""

    def shell(script):
        return output_of("bash", "-ec", script, cwd=EXAMPLE, env=brokers.environment)

    def sql(statement):
        return output_of("psql", "-XAt", "-c", statement, env=brokers.environment)

    def insert(first, last):
        sql(f"INSERT INTO customers SELECT id, id || '@example.com' FROM generate_series({first}, {last}) id")

    def change(prefix, divisor):
        sql(f"UPDATE customers SET email = '{prefix}' || email WHERE id > 100")
        sql(f"DELETE FROM customers WHERE id > 100 AND id % {divisor} = 0")

    def start_connect(log):
        worker = brokers.spawn(["env", "--chdir", project, *shlex.split(run_connect)], log)
        wait_for_line(worker, log, "Finished starting connectors and tasks")
        return worker, re.search(r"listening at http://([\d.:]+)", wait_for_line(worker, log, "Connect started"))[1]

    def copy():
        return {json.loads(key)["id"]: json.loads(row) for key, row in latest(kafka.read_all(TOPIC)).items()}

    def catch_up():
        table = {row["id"]: row for row in json.loads(sql("SELECT json_agg(customers) FROM customers"))}
        wait_until(lambda: copy() == table, "the topic to equal the table")
        count = written_count(kafka.read_all(TOPIC))
        wait_until(lambda: len(kafka.read_all("mailing.results")) >= count, "a result for every change")
        return table

    def unchanged_rows():
        return {(it.key(), it.offset()) for it in kafka.read_all(TOPIC) if 1 <= json.loads(it.key())["id"] <= 100}

    guide = (ROOT / "docs/guides/debezium.md").read_text()
    assert re.search(r"```yaml\n([^`]*)", guide)[1] in (EXAMPLE / "circuit.yaml").read_text()
    create, register, try_out = re.findall(r"```sh\n([^`]*)", guide)
    download, run_connect = re.findall(r"^    ((?:mvn|java) .*)", guide, re.MULTILINE)
    project = shutil.copytree(EXAMPLE, tmp_path / "example")
    output_of(*shlex.split(download), cwd=project, timeout=600)
    brokers, properties = own_brokers(), project / "connect.properties"
    brokers.environment["JDK_JAVA_OPTIONS"] = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
    brokers.environment |= postgres | {"PATH": f"{Path(brokers.program).parent}:{os.environ['PATH']}"}
    overrides = f"bootstrap.servers={brokers.bootstrap}\nlisteners=http://127.0.0.1:0\noffset.flush.interval.ms=1000\n"
    properties.write_text(properties.read_text() + overrides)
    kafka = connect(brokers)

    shell(create)
    insert(1, 300)
    worker, address = start_connect(tmp_path / "first.log")
    brokers.spawn([sys.executable, EXAMPLE / "mailing.py"], tmp_path / "operator.log")
    # The second time replaces a record in Connect's configuration topic.
    shell(2 * register.replace("127.0.0.1:8083", address))
    catch_up()
    shell(try_out)
    assert 0 not in catch_up()
    snapshot = unchanged_rows()
    # A short delay gives passes and trims during the changes.
    for topic in TOPIC, *INTERNAL_TOPICS:
        alter(kafka, topic, {"max.compaction.lag.ms": "2000"})

    leader = brokers.nodes[kafka.leader(TOPIC) - 1]
    insert(301, 500)
    change("a", 7)
    leader.kill()
    change("b", 11)
    catch_up()

    worker.terminate()
    worker.wait(TIMEOUT)
    change("c", 13)
    for topic in TOPIC, *INTERNAL_TOPICS:
        brokers.run("topic", "compact", topic, "--yes")
        records = kafka.read_all(topic)
        assert len({it.key() for it in records}) == len(records) < written_count(records), topic
        print(f"{topic} at the restart: {len(records)} of {written_count(records)} records")
    start_connect(tmp_path / "second.log")
    insert(501, 600)
    table = catch_up()
    assert unchanged_rows() <= snapshot, "the connector has lost its position, and copied the table again"

    brokers.run("topic", "compact", TOPIC, "--yes")
    records, results = kafka.read_all(TOPIC), [json.loads(it.value()) for it in kafka.read_all("mailing.results")]
    assert copy() == table and len(records) == 601
    assert len(results) == written_count(records)
    actions = {json.loads(result["customer"])["id"]: result["action"] for result in results}
    assert actions == {key: f"subscribe {table[key]['email']}" if key in table else "unsubscribe" for key in range(601)}
    print(f"{len(table)} rows, {len(records)} of {written_count(records)} records, {len(results)} results")
