//! A reader of a compacted topic gets the last record of each key, at its original offset.
//!
//! Acknowledgements and reads together give the log. After every read, the reader's copy of the keys is compared with
//! the log up to its position. A write with an unknown outcome counts once any reader has seen it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Violation, restored};
use crate::{Event, Fact};

pub(super) fn check(events: &[Event]) -> Vec<Violation> {
    let partitions: BTreeSet<u32> = events.iter().map(|event| event.partition).collect();
    // A restore may reuse the last offsets of the lost cluster, so that cluster's reads are also checked on their own.
    let lost_count = events.iter().position(|event| matches!(event.fact, Fact::Restored { .. })).unwrap_or(0);
    let surviving = restored::surviving(events);
    let mut violations = Vec::new();
    for events in [&events[..lost_count], &surviving[..]] {
        for partition in partitions.iter().copied() {
            let events: Vec<&Event> = events.iter().filter(|event| event.partition == partition).collect();
            let mut log = Log { partition, ..Log::default() };
            events.iter().for_each(|event| log.add(event));
            log.check_readers(&events);
            violations.append(&mut log.violations);
        }
    }
    violations
}

#[derive(Default)]
struct Write<'a> {
    key: &'a str,
    is_tombstone: bool,
    sent_ns: u64,
    /// `None` if it was neither acknowledged nor read.
    offset: Option<u64>,
}

#[derive(Default)]
struct Reader<'a> {
    /// The offset of the last record that it has read of each key, and whether that is a tombstone.
    copy: BTreeMap<&'a str, (u64, bool)>,
    next: u64,
    record_count: u64,
    /// The first offset at which it read a key for the second time.
    first_repeat: Option<u64>,
    node: Option<u64>,
}

#[derive(Default)]
struct Log<'a> {
    partition: u32,
    expires_tombstones: bool,
    /// By number.
    writes: BTreeMap<u64, Write<'a>>,
    /// The number of the write at each offset.
    numbers: BTreeMap<u64, u64>,
    acked_end: u64,
    /// Of the pass before the final reads.
    compacted_end: u64,
    violations: Vec<Violation>,
}

impl<'a> Log<'a> {
    /// Reports each rule once per offset, however many readers notice it.
    fn report(&mut self, rule: &'static str, offset: u64, what: String) {
        if !self.violations.iter().any(|known| (known.rule, known.offset) == (rule, Some(offset))) {
            self.violations.push(Violation::new(rule, (self.partition, offset), what));
        }
    }

    fn add(&mut self, event: &'a Event) {
        match &event.fact {
            Fact::Compacts { expires_tombstones } => self.expires_tombstones = *expires_tombstones,
            Fact::Compacted { end } => self.compacted_end = *end,
            Fact::Publishes { job, options } => {
                let key = options.key.as_deref().unwrap_or_default();
                self.writes.insert(*job, Write { key, sent_ns: event.at_ns, ..Write::default() });
            }
            Fact::Deletes { job } => self.writes.entry(*job).or_default().is_tombstone = true,
            Fact::Published { job, offset, .. } => {
                self.acked_end = self.acked_end.max(offset + 1);
                self.locate(*offset, Some(*job));
            }
            Fact::Read { records, .. } => records.iter().for_each(|(offset, number)| self.locate(*offset, *number)),
            Fact::ReadFailed { error } => self.report("read-error", 0, error.clone()),
            _ => {}
        }
    }

    fn locate(&mut self, offset: u64, number: Option<u64>) {
        let Some(number) = number.filter(|number| self.writes.contains_key(number)) else {
            return self.report("phantom-read", offset, "no client wrote this record".to_owned());
        };
        let first_offset = *self.writes.entry(number).or_default().offset.get_or_insert(offset);
        if first_offset != offset {
            self.report("duplicate", offset, format!("write {number} was also at offset {first_offset}"));
        }
        let other = *self.numbers.entry(offset).or_insert(number);
        if other != number {
            self.report("inconsistent-offsets", offset, format!("writes {other} and {number} have this offset"));
        }
    }

    fn check_readers(&mut self, events: &[&Event]) {
        let mut readers: BTreeMap<u64, Reader<'a>> = BTreeMap::new();
        let mut are_compacted = Vec::new();
        for event in events {
            let reader = readers.entry(event.client).or_default();
            match &event.fact {
                Fact::Read { node, records } => {
                    for (offset, number) in records {
                        (reader.next, reader.record_count, reader.node) = (offset + 1, reader.record_count + 1, *node);
                        if let Some(write) = number.and_then(|number| self.writes.get(&number))
                            && reader.copy.insert(write.key, (*offset, write.is_tombstone)).is_some()
                        {
                            reader.first_repeat.get_or_insert(*offset);
                        }
                    }
                }
                Fact::CaughtUp { .. } => are_compacted.push(
                    reader.record_count < reader.next
                        && reader.first_repeat.is_none_or(|offset| offset >= self.compacted_end),
                ),
                _ => continue,
            }
            self.check_copy(reader, event);
        }
        // One replica is enough, because the followers may not have applied the last pass yet.
        if !are_compacted.is_empty() && !are_compacted.contains(&true) {
            let what = "no record was removed, or a key has two records before this offset".to_owned();
            self.report("not-compacted", self.compacted_end, what);
        }
    }

    fn check_copy(&mut self, reader: &Reader<'a>, event: &Event) {
        let is_final = matches!(event.fact, Fact::CaughtUp { .. });
        let may_miss_tombstones = self.expires_tombstones && event.fact != Fact::CaughtUp { has_lagged: false };
        let end = if is_final { reader.next.max(self.acked_end) } else { reader.next };
        let mut expected = BTreeMap::new();
        let mut maybe_replaced = BTreeSet::new();
        let mut maybe_deleted = BTreeSet::new();
        for write in self.writes.values().filter(|write| write.sent_ns <= event.at_ns) {
            match write.offset {
                Some(offset) if offset < end => {
                    let last = expected.entry(write.key).or_insert((offset, write.is_tombstone));
                    *last = (offset, write.is_tombstone).max(*last);
                }
                // The final reads would have found it, unless it is a tombstone that has expired.
                None if is_final => maybe_deleted.extend(write.is_tombstone.then_some(write.key)),
                _ => _ = maybe_replaced.insert(write.key),
            }
        }
        for (key, last @ (offset, is_tombstone)) in expected {
            let found = reader.copy.get(key).copied();
            let has_value = found.is_some_and(|(_, is_tombstone)| !is_tombstone);
            let may_have_expired = self.expires_tombstones
                && (is_tombstone || maybe_deleted.contains(key))
                && (!has_value || may_miss_tombstones);
            if found == Some(last) || maybe_replaced.contains(key) || may_have_expired {
                continue;
            }
            let source = reader.node.map_or("the leader".to_owned(), |node| format!("node {node}"));
            let kept = found.map_or("no record".to_owned(), |(offset, _)| format!("offset {offset}"));
            let what =
                format!("client {} read {source} up to offset {end}, and has {kept} for key {key}", event.client);
            self.report(if is_tombstone { "tombstone-lost" } else { "key-lost" }, offset, what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::*, *};
    use crate::JobOptions;

    const FINAL: Fact = Fact::CaughtUp { has_lagged: false };
    const LAGGED: Fact = Fact::CaughtUp { has_lagged: true };

    fn sent(job: u64, key: &str) -> Fact {
        Fact::Publishes { job, options: JobOptions { key: Some(key.to_owned()), ..JobOptions::default() } }
    }

    fn acked(job: u64) -> Fact {
        Fact::Published { job, offset: job, known: None }
    }

    fn read(offsets: &[u64]) -> Fact {
        Fact::Read { node: None, records: offsets.iter().map(|offset| (*offset, Some(*offset))).collect() }
    }

    /// The log has the keys a, b, c, a tombstone of b, and a. Each of `readers` follows it with its facts.
    fn broken(expires_tombstones: bool, readers: &[&[Fact]]) -> Vec<&'static str> {
        let writes = (0..).zip(["a", "b", "c", "b", "a"]).flat_map(|(job, key)| [sent(job, key), acked(job)]);
        let rest = [Fact::Deletes { job: 3 }, Fact::Compacts { expires_tombstones }, Fact::Compacted { end: 5 }];
        let mut events: Vec<Event> = writes.chain(rest).map(|fact| at(1, 1, fact)).collect();
        for (client, facts) in (2..).zip(readers) {
            events.extend(facts.iter().map(|fact| at(client, client, fact.clone())));
        }
        violations(events)
    }

    #[test]
    fn a_pass_removes_exactly_the_replaced_records() {
        let after = |offsets: &[u64]| broken(false, &[&[read(offsets), FINAL]]);
        assert!(after(&[2, 3, 4]).is_empty());
        assert_eq!(after(&[3, 4]), ["key-lost"]);
        assert_eq!(after(&[0, 2, 3]), ["key-lost"]);
        assert_eq!(after(&[2, 4]), ["tombstone-lost"]);
        assert_eq!(after(&[0, 2, 3, 4]), ["not-compacted"]);
    }

    #[test]
    fn a_partial_read_may_lack_only_keys_that_follow() {
        assert!(broken(false, &[&[read(&[2])]]).is_empty());
        assert_eq!(broken(false, &[&[read(&[3])]]), ["key-lost"]);
    }

    #[test]
    fn survivors_keep_their_offsets_and_contents() {
        let first = |number| broken(false, &[&[Fact::Read { node: None, records: vec![(0, number)] }]]);
        assert_eq!(first(Some(2)), ["duplicate", "inconsistent-offsets"]);
        assert_eq!(first(None), ["phantom-read"]);
    }

    #[test]
    fn only_a_lagging_reader_may_keep_a_value_whose_tombstone_has_expired() {
        let keeps = |expires, last| broken(expires, &[&[read(&[1]), read(&[2, 4]), last]]);
        assert!(keeps(true, LAGGED).is_empty());
        assert_eq!([keeps(false, LAGGED), keeps(true, FINAL)], [["tombstone-lost"]; 2]);
    }

    #[test]
    fn an_unknown_write_may_be_stored_but_excuses_no_loss() {
        let after = |offsets: &[u64]| broken(false, &[&[sent(5, "c"), read(offsets), FINAL]]);
        assert!(after(&[2, 3, 4]).is_empty() && after(&[3, 4, 5]).is_empty());
        assert_eq!(after(&[3, 4]), ["key-lost"]);
    }

    #[test]
    fn a_restore_may_lose_only_the_writes_after_its_backup() {
        let after = |offsets: &[u64]| {
            let restored = [Fact::Restored { complete_ns: 2 * SECOND }, read(offsets), FINAL];
            broken(false, &[&[sent(5, "c"), acked(5), read(&[3, 4, 5])], &restored])
        };
        assert!(after(&[2, 3, 4]).is_empty());
        assert_eq!(after(&[3, 4]), ["key-lost"]);
    }
}
