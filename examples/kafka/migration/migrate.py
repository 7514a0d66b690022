"""Compare the two clusters of a MirrorMaker configuration, or move the consumer groups to the target.

Exit codes: 0 equal, 1 different, 2 unknown.
"""

import argparse
import math
import sys
import time
from collections import Counter, defaultdict
from pathlib import Path

from alignment import Alignment, Different, Policy
from confluent_kafka import KafkaException
from endpoint import Endpoint, Partition, Position, Settings, Unknown
from mirror_config import MirrorConfig, matches

# Each level includes those before it.
LEVELS = ["settings", "records", "groups"]
# These belong to one cluster, and MirrorMaker does not copy them.
LOCAL_SETTINGS = r"arqonbus\..*, .*\.throttled\.replicas, min\.insync\.replicas, unclean\.leader\.election\.enable"

Positions = dict[str, dict[Partition, Position]]


def policy_of(settings: Settings) -> Policy:
    policy = settings.values["cleanup.policy"]
    retention_ms = int(settings.values["retention.ms"]) if "delete" in policy else -1
    expired_before_ms = time.time() * 1000 - retention_ms if retention_ms >= 0 else -math.inf
    return Policy("compact" in policy, "delete" in policy, expired_before_ms)


class Comparison:
    def __init__(self, config: MirrorConfig, timeout_s: float) -> None:
        self.config = config
        self.source = Endpoint(config.source, config.connection(config.source), timeout_s)
        self.target = Endpoint(config.target, config.connection(config.target), timeout_s)
        self.counts: Counter[str] = Counter()
        self.differences: list[str] = []
        # The differences that a switch removes.
        self.misplaced: list[str] = []
        self.policies: dict[Partition, Policy] = {}
        self.ends: dict[Endpoint, dict[Partition, int]] = {self.source: {}, self.target: {}}
        self.translated: Positions = defaultdict(dict)

    def run(self, level: str) -> None:
        topics = self.topics(self.source)
        if not topics:
            raise Unknown(f"no topic on {self.source.name} is selected; check `topics` and the permissions")
        copies = self.topics(self.target)
        for topic, count in sorted(topics.items()):
            self.compare_topic(topic, count, copies.get(topic))
        if level == "settings":
            return
        positions = {side: self.positions(side) if level == "groups" else {} for side in self.ends}
        for partition in self.policies:
            if alignment := self.compare_records(partition):
                self.compare_groups(partition, alignment, positions[self.source], positions[self.target])
        for partition in self.policies:
            self.require_unchanged(partition)
        if topics != self.topics(self.source):
            raise Unknown(f"the topics on {self.source.name} changed during the comparison; try again")
        if level == "groups":
            if any(positions[side] != self.positions(side) for side in positions):
                raise Unknown("a group moved during the comparison; stop the consumers and MirrorMaker")
            self.counts["groups"] = len(positions[self.source])

    def topics(self, side: Endpoint) -> dict[str, int]:
        return {name: count for name, count in side.partition_counts().items() if self.config.selects("topics", name)}

    def positions(self, side: Endpoint) -> Positions:
        positions = {}
        for group, is_idle in side.groups().items():
            committed = side.positions(group) if self.config.selects("groups", group) else {}
            if selected := {partition: at for partition, at in committed.items() if partition in self.policies}:
                if not is_idle:
                    raise Unknown(f"group {group} is active on {side.name}; stop its consumers")
                positions[group] = selected
        return positions

    def compare_topic(self, topic: str, count: int, target_count: int | None) -> None:
        if count != target_count:
            self.differences.append(f"{topic}: {self.both(f'{count} partitions', target_count or 'missing')}")
            return
        if self.source.topic_id(topic) == self.target.topic_id(topic):
            raise Unknown(f"both sides have the same id for {topic}; check that the addresses are of two clusters")
        source = self.source.settings(topic)
        target = self.target.settings(topic)
        policy = policy_of(source)
        # These decide which data is kept or returned, so they count even if they come from a broker's defaults.
        names = {"cleanup.policy", "max.message.bytes", "message.timestamp.type"}
        if policy.deletes:
            names |= {"retention.ms", "retention.bytes"}
        if policy.compacts:
            names |= {"delete.retention.ms", "min.compaction.lag.ms"}
        excluded = f"{LOCAL_SETTINGS}, {self.config.of_flow('config.properties.exclude', '')}"
        names |= {name for name in source.set_on_topic | target.set_on_topic if not matches(excluded, name)}
        for name in sorted(names):
            values = source.values.get(name, "unset"), target.values.get(name, "unset")
            if values[0] != values[1]:
                self.differences.append(f"{topic}: {name} is {self.both(*values)}")
        self.counts.update(topics=1, partitions=count, settings=len(names))
        self.policies |= {Partition(topic, number): policy for number in range(count)}

    def compare_records(self, partition: Partition) -> Alignment | None:
        logs = {side: side.read(partition) for side in self.ends}
        for side, log in logs.items():
            self.ends[side][partition] = log.end
        try:
            alignment = Alignment(logs[self.source], logs[self.target], self.policies[partition])
        except Different as difference:
            self.require_unchanged(partition)
            self.differences.append(f"{partition}: {difference}")
            return None
        self.counts["records"] += len(alignment.copies)
        for side, log in logs.items():
            if count := len(log.records) - len(alignment.copies):
                print(f"note: {partition}: {side.name} still has {count} records that the other side has cleaned up")
        return alignment

    def compare_groups(self, partition: Partition, alignment: Alignment, source: Positions, target: Positions) -> None:
        for group, positions in source.items():
            subject = f"{partition}: group {group}"
            actual = target.get(group, {}).get(partition)
            if not (position := positions.get(partition)):
                if actual:
                    self.differences.append(f"{subject} has an offset only on {self.target.name}; delete it there")
                continue
            try:
                offset = alignment.translate(position.offset)
            except Different as difference:
                self.differences.append(f"{subject}: {difference}")
                continue
            self.counts["group positions"] += 1
            self.translated[group][partition] = Position(offset, position.metadata)
            log = alignment.target
            if not actual or not log.start <= actual.offset <= log.end or log.index(actual.offset) != log.index(offset):
                found = f"offset {actual.offset}" if actual else "no offset"
                self.misplaced.append(f"{subject} has {found} on {self.target.name}, and needs {offset}")
            elif actual.metadata != position.metadata:
                self.misplaced.append(f"{subject} has other commit metadata on {self.target.name}")

    def require_unchanged(self, partition: Partition) -> None:
        for side, ends in self.ends.items():
            if side.end(partition) != ends[partition]:
                raise Unknown(f"{partition} is still growing on {side.name}; stop its producers, and try again")

    def switch(self) -> None:
        # MirrorMaker would overwrite the exact positions with its own.
        for side, other in (self.source, self.target), (self.target, self.source):
            if not side.groups().get(f"{other.name}-mm2", True):
                raise Unknown(f"MirrorMaker is still connected to {side.name}; stop it, and try again")
        self.run("groups")
        if self.differences:
            return
        self.source.mark_copied(self.target.name, self.ends[self.target])
        for group, positions in self.translated.items():
            self.target.commit(group, positions)
            print(f"moved group {group} to {self.target.name}")
        self.misplaced.clear()

    def both(self, source: object, target: object) -> str:
        return f"{source} on {self.source.name}, {target} on {self.target.name}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    compare = commands.add_parser("compare", help="compare settings, records and group positions; change nothing")
    compare.add_argument("--up-to", choices=LEVELS, default="groups", help="the last thing to compare")
    switch = commands.add_parser("switch", help="if settings and records are equal, move the groups to the target")
    for command in compare, switch:
        command.add_argument("config", type=Path, help="MirrorMaker's properties file")
        command.add_argument("--timeout", type=float, default=60, help="seconds to wait for a response (default: 60)")
    arguments = parser.parse_args()
    try:
        comparison = Comparison(MirrorConfig(arguments.config), arguments.timeout)
        if arguments.command == "switch":
            comparison.switch()
        else:
            comparison.run(arguments.up_to)
    except (Unknown, KafkaException, OSError, ValueError) as error:
        print(f"unknown: {str(error) or 'a request timed out; check both clusters, or raise --timeout'}")
        return 2
    if differences := comparison.differences + comparison.misplaced:
        print(*differences, f"different: {len(differences)} found; nothing was changed", sep="\n")
        return 1
    print("equal:", ", ".join(f"{count} {name}" for name, count in comparison.counts.items()))
    return 0


if __name__ == "__main__":
    sys.exit(main())
