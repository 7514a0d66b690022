"""Matches a partition's records with their copies. Offsets differ, and each side deletes and compacts on its own."""

from bisect import bisect_left
from collections import defaultdict
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple


class Different(Exception):
    """The target is not a copy of the source."""


class Record(NamedTuple):
    offset: int
    time_ms: int
    key: bytes | None
    is_tombstone: bool
    # Covers the key, value, headers and timestamp.
    digest: bytes


@dataclass
class Log:
    start: int
    end: int
    records: list[Record]

    def latest(self) -> list[Record]:
        """The last record of each key, in log order."""
        return sorted({record.key: record for record in self.records}.values())

    def live(self) -> "Log":
        """What is left after a complete compaction."""
        return Log(self.start, self.end, [record for record in self.latest() if not record.is_tombstone])

    def index(self, offset: int) -> int:
        """The index of the first record at or after `offset`."""
        return bisect_left(self.records, offset, key=lambda record: record.offset)


class Policy(NamedTuple):
    compacts: bool
    deletes: bool
    # Records with an earlier timestamp are past their retention time.
    expired_before_ms: float


class Alignment:
    """Raises `Different` unless retention and compaction explain every record that only one side has."""

    def __init__(self, source: Log, target: Log, policy: Policy) -> None:
        self.source = source
        self.target = target
        if policy.compacts:
            require_same_keys(source, target, policy)
        self.copies = match_versions(source, target) if policy.compacts else match_ends(source, target, policy)
        needed = source.latest() if policy.compacts else source.records
        self.last_missing = max((it.offset for it in needed if it.offset not in self.copies), default=-1)

    def translate(self, position: int) -> int:
        """The target's offset of the next record for a group at `position` in the source."""
        if position > self.source.end:
            raise Different(f"its offset {position} is beyond the source's end, {self.source.end}; reset it")
        if position <= self.last_missing:
            raise Different(f"it has not read offset {self.last_missing}, which the target lacks; let it catch up")
        unread = self.source.records[self.source.index(position) :]
        return next((self.copies[it.offset] for it in unread if it.offset in self.copies), self.target.end)


def match_ends(source: Log, target: Log, policy: Policy) -> dict[int, int]:
    """Maps offsets to those of their copies, from the end, because retention removes the start."""
    unit = "keys" if policy.compacts else "records"
    counts = f"the source has {len(source.records)} {unit} and the target {len(target.records)}"
    copies = {}
    for record, copy in zip(reversed(source.records), reversed(target.records), strict=False):
        if record.digest != copy.digest:
            raise Different(f"{counts}; offset {record.offset} differs from the target's offset {copy.offset}")
        copies[record.offset] = copy.offset
    missing = source.records[: len(source.records) - len(copies)]
    extra = target.records[: len(target.records) - len(copies)]
    if len(missing) > target.start or any(record.time_ms >= policy.expired_before_ms for record in missing):
        raise Different(f"{counts}; the target lacks offsets {missing[0].offset} to {missing[-1].offset}")
    repeats = source.records and any(record.digest == source.records[0].digest for record in extra)
    if repeats or len(extra) > (source.start if policy.deletes else 0):
        raise Different(f"{counts}; the target's offsets {extra[0].offset} to {extra[-1].offset} are extra")
    return copies


def require_same_keys(source: Log, target: Log, policy: Policy) -> None:
    deleted = {record.key for record in source.latest() if record.is_tombstone}
    live = target.live()
    if kept := next((copy for copy in live.records if copy.key in deleted), None):
        raise Different(f"the key at the target's offset {kept.offset} is deleted in the source")
    match_ends(source.live(), live, policy)


def match_versions(source: Log, target: Log) -> dict[int, int]:
    """Maps offsets to those of their copies, in a compacted topic. Of identical records, the last ones survive."""
    candidates = defaultdict(list)
    for copy in target.records:
        candidates[copy.digest].append(copy.offset)
    copies = {it.offset: candidates[it.digest].pop() for it in reversed(source.records) if candidates.get(it.digest)}
    for later, earlier in pairwise(copies.values()):
        if later < earlier:
            raise Different(f"the target's offsets {later} and {earlier} are in the wrong order")
    for name, log, other in ("source", source, target), ("target", target, source):
        unmatched_count = len(log.records) - len(copies)
        if unmatched_count > other.end - len(other.records):
            raise Different(f"{unmatched_count} records are only in the {name}, more than compaction explains")
    return copies
