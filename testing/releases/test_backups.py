"""The current binary restores the cluster backup, the archive and the topic backups of the last release."""

import json
import shutil
import time
from types import SimpleNamespace

import pytest
from arqonbus import BusClient
from arqonbus.local import find_program
from test_mixed_cluster import NODES, TIMEOUT, Cluster

EVENT_COUNTS = {"orders": 40, "history": 8, "table": 4, "a.jobs": 5, "a.results": 3}
COPIED_TOPICS = ["orders", "history", "a.jobs"]
CONTENT = ["partition", "offset", "id", "key", "schema", "event_type", "payload", "headers"]
ARTIFACT = "artifact" * 50_000
WORK = "work a.jobs --group g --exec cat"


class Site(Cluster):
    """A cluster with an encrypted archive, whose nodes and commands are of one version."""

    def __init__(self, program, data, key):
        super().__init__(program, data)
        self.program = program
        self.configs = [data / f"node-{number}.toml" for number in NODES]
        section = f'url = "{data}-archive"\nkey_file = "{key}"\nbackup_interval_ms = 1000\nlocal_retention_ms = 1'
        for config in self.configs:
            config.write_text(f"{config.read_text()}\n[archive]\n{section}\n")

    def text(self, line):
        done = self.run(line, program=self.program)
        assert done.returncode == 0, (line, done.stderr)
        return done.stdout

    def json(self, line):
        return json.loads(self.text(f"{line} --json"))

    def events(self, topic, fields):
        with BusClient.connect(self.servers, token=self._token) as bus:
            return sorted([getattr(it, field) for field in fields] for it in bus.consume(topic, stop_at_end=True))

    def settings(self):
        """The documents of `arqon export`, as the current version writes them."""
        folder = self._data.with_name("export")
        self.succeed(f"export {folder}")
        return {document.strip() for file in folder.rglob("*.yaml") for document in file.read_text().split("---\n")}

    def wait_for_archive(self):
        """Waits until it has everything, and the first events of `history` have left the disks."""
        start = time.time()
        while True:
            status = json.loads(self.run("archive status --json", program=self.program).stdout)
            is_remote = any(it["topic"] == "history" and it["remote_events"] for it in status["topics"])
            if is_remote and status["backup"] and status["backup"]["time_ms"] > start * 1000:
                return
            assert time.time() < start + TIMEOUT, status
            time.sleep(0.3)


def fill(site, file):
    def publish(arguments, *lines):
        file.write_text("".join(f"{line}\n" for line in lines))
        site.text(f"publish {arguments} --file {file}")

    for topic in "orders --partitions 2 --retention 30d --compression zstd", "history", "table --compact", "a.jobs":
        site.text(f"topic create {topic}")
    for key in "abcd":
        publish(f"orders --key {key} --header shop=7 --schema order.v1", *range(10))
        publish(f"table --key {key}", "value")
    for number in range(8):
        publish("history", str(number) * 200_000)
    site.text("consume history --group readers --from earliest --limit 3")
    file.write_text(ARTIFACT)
    artifact = site.text(f"artifact put a.jobs {file}").strip()
    publish(f"a.jobs --artifact {artifact}", *range(3))
    site.text(f"{WORK} --limit 3")
    publish("a.jobs", 3, 4)
    site.text("schedule set yearly --topic a.jobs --cron @yearly")
    site.text("quota set --partitions 99")


@pytest.fixture(scope="module")
def old(client, tmp_path_factory):
    """The backups of a released cluster that no longer exists, and what it held."""
    folder = tmp_path_factory.mktemp("old")
    key = folder / "key"
    key.write_text("k" * 32)
    with Site(client.program, folder / "data", key) as site:
        site.start(site.program, *NODES)
        fill(site, folder / "input")
        site.wait_for_archive()
        site.text(f"cluster backup --to {folder}/backup --key-file {key}")
        for topic in COPIED_TOPICS:
            site.text(f"topic backup {topic} --out {folder}/{topic}")
        events = {topic: site.events(topic, [*CONTENT, "time_ms"]) for topic in EVENT_COUNTS}
        settings = site.settings()
    assert {topic: len(it) for topic, it in events.items()} == EVENT_COUNTS
    assert any("30d" in document for document in settings)
    shutil.rmtree(folder / "data")
    return SimpleNamespace(folder=folder, key=key, events=events, settings=settings)


def check_queue(site, open_offsets):
    references = [it for [artifacts] in site.events("a.jobs", ["artifacts"]) for it in artifacts]
    assert [site.text(f"artifact get {it}") for it in references] == [ARTIFACT] * 3
    runs = site.text(f"{WORK} --until-empty --json").splitlines()
    assert sorted(json.loads(run)["offset"] for run in runs) == open_offsets
    assert site.events("a.results", ["payload"]) == site.events("a.jobs", ["payload"])


@pytest.mark.parametrize("source", ["backup", "data-archive"])
def test_a_cluster_is_restored_whole(old, source, tmp_path):
    with Site(find_program(), tmp_path / "data", old.key) as site:
        site.text(f"archive verify {old.folder / source} --key-file {old.key}")
        for config in site.configs:
            site.text(f"cluster restore --from {old.folder / source} --config {config}")
        site.start(site.program, *NODES)
        assert {topic: site.events(topic, [*CONTENT, "time_ms"]) for topic in old.events} == old.events
        site.succeed("cluster finish-upgrade")
        site.text("schedule resume yearly")
        assert site.settings() == old.settings
        assert site.json("consume history --group readers --limit 1")["offset"] == 3
        check_queue(site, open_offsets=[3, 4])


def test_topics_are_restored_whole(old, tmp_path):
    with Site(find_program(), tmp_path / "data", old.key) as site:
        site.start(site.program, *NODES)
        for topic in COPIED_TOPICS:
            site.text(f"topic restore {old.folder / topic}")
            # An artifact gets a new reference, which is in the headers of its jobs.
            fields = CONTENT[:-1] if topic == "a.jobs" else CONTENT
            assert site.events(topic, fields) == [event[: len(fields)] for event in old.events[topic]]
        site.text("schedule resume yearly")
        assert site.settings() == {it for it in old.settings if "table" not in it and "quota" not in it.lower()}
        # A topic backup does not record which jobs are done.
        check_queue(site, open_offsets=[0, 1, 2, 3, 4])
