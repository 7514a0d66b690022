//! Checks the linearizability of one partition in linear time after sorting, for histories of any length.
//!
//! The object is a log. An append adds its value at the end and returns its offset. A tail read returns the end of the
//! log, `hw`, and the values before it. A history is linearizable if each operation can be assigned a point in time
//! between its invocation and its completion such that executing the operations in that order produces the observed
//! responses.
//!
//! In general this needs a search. Here the responses determine the order:
//!
//! - Appends are ordered by offset. (Two values at one offset, or one value at two, are separate anomalies; only the
//!   first one is used here.)
//! - A read that returned `hw` comes after every append below `hw` and before every append at or above it. Reads with
//!   the same `hw` change nothing and may come in any order.
//!
//! So the operations form a chain of groups, and it remains to choose points that do not decrease along the chain.
//! *Claim:* such points exist if and only if no operation begins after an operation of a later group has ended.
//! *Proof.* If X is in an earlier group than Y and begins after Y has ended, X's point would have to be both before and
//! after Y's. Otherwise, assign each operation the maximum of its own invocation time and those of all earlier groups.
//! Points then never decrease from group to group. Each is at or after the operation's invocation. Each is also at or
//! before its end, because the maximum is either its own invocation or that of an operation in an earlier group, which
//! by assumption does not begin after it has ended. ∎
//!
//! Three details. An append with an unknown outcome that no read returned may never have taken effect, and is ignored.
//! Any append that a read returned has ended by the time of the first such read. And the values of a read are compared
//! directly with the log: it must contain exactly the values from `offset` up to `hw`.
//!
//! One pass from the end of the chain, tracking the earliest end so far, finds every violation. The anomaly's name
//! depends on the two operations:
//!
//! | begins too late | has already ended | anomaly |
//! |---|---|---|
//! | a read | an append that it does not return | `stale-read` |
//! | a read | a read that returns more | `tail-went-back` |
//! | an append | an append at a higher offset | `real-time-order` |
//! | an append | a read that returns it | `future-read` |
//!
//! `tail-hole`: a tail read is missing a value below its `hw`, or has one that is not in the log.

use super::{Anomaly, Key};

/// One operation of the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// Twice the offset, plus one for an append, so that a read sorts before the append at its `hw`.
    pub(super) position: u64,
    pub(super) invoked: u64,
    /// `u64::MAX` if the operation is not known to have ended.
    pub(super) ended: u64,
    /// The value of an append, or the index of a read in the history.
    pub(super) id: u64,
}

impl Step {
    pub(super) fn is_append(&self) -> bool {
        self.position % 2 == 1
    }

    /// The offset of an append, or the `hw` of a read.
    pub(super) fn offset(&self) -> u64 {
        self.position / 2
    }
}

/// A key's operations in the order determined by their responses.
pub(super) fn chain(key: &Key<'_>) -> Vec<Step> {
    // When each value was first read, indexed like `entries`.
    let entries = &key.order.entries;
    let mut seen = vec![u64::MAX; entries.len()];
    for read in key.reads {
        let mut hint = 0;
        for (offset, value) in read.values.iter() {
            let Some(value) = value else { continue };
            let index = match entries.get(hint) == Some(&(offset, value)) {
                true => hint,
                false => match entries.binary_search(&(offset, value)) {
                    Ok(index) => index,
                    Err(_) => continue,
                },
            };
            seen[index] = seen[index].min(read.time);
            hint = index + 1;
        }
    }
    let mut invoked: Vec<(u64, u64, u64)> = Vec::with_capacity(key.appends.len());
    for append in key.appends {
        let ended = append.acked().map_or(u64::MAX, |(_, time)| time);
        invoked.push((append.value, append.invoked, ended));
    }
    invoked.sort_unstable();
    let mut steps = Vec::with_capacity(entries.len());
    for (index, (offset, value)) in entries.iter().enumerate() {
        if index > 0 && entries[index - 1].0 == *offset {
            continue;
        }
        let at = invoked.partition_point(|(known, _, _)| known < value);
        let Some((_, begun, ended)) = invoked.get(at).filter(|(known, _, _)| known == value) else { continue };
        steps.push(Step { position: offset * 2 + 1, invoked: *begun, ended: (*ended).min(seen[index]), id: *value });
    }
    for (index, read) in key.reads.iter().enumerate() {
        if let Some(hw) = read.hw.filter(|_| read.tail && read.node.is_none()) {
            steps.push(Step { position: hw * 2, invoked: read.invoked, ended: read.time, id: index as u64 });
        }
    }
    steps.sort_unstable_by_key(|step| (step.position, step.invoked));
    steps
}

/// Pairs of steps where the first is ordered before the second but begins after the second has ended.
pub(super) fn violations(chain: &[Step]) -> Vec<(Step, Step)> {
    let mut found = Vec::new();
    // The step in any later group that ended first. Ties go to the nearest, which is the most informative.
    let mut earliest: Option<Step> = None;
    for group in chain.chunk_by(|one, other| one.position == other.position).rev() {
        if let Some(later) = earliest {
            found.extend(group.iter().filter(|step| step.invoked > later.ended).map(|step| (*step, later)));
        }
        let first = group.iter().min_by_key(|step| step.ended).copied();
        earliest = [first, earliest].into_iter().flatten().min_by_key(|step| step.ended);
    }
    found.reverse();
    found
}

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    // Several workers may try to write the same result; the queue checker covers results.
    if key.jobs.is_some() {
        return Vec::new();
    }
    let mut found: Vec<Anomaly> =
        violations(&chain(key)).into_iter().map(|(late, early)| to_anomaly(key, late, early)).collect();
    found.extend(holes(key));
    found
}

fn to_anomaly(key: &Key<'_>, late: Step, early: Step) -> Anomaly {
    let process = |step: Step| key.reads.get(step.id as usize).map_or(0, |read| read.process);
    let name = key.name;
    let begun = late.invoked;
    let ended = early.ended;
    match (late.is_append(), early.is_append()) {
        (false, true) => {
            let detail = format!(
                "process {} began a tail read of {name} at {begun} ns that ended at offset {}, but value {} at \
                 offset {} was already known to be committed at {ended} ns",
                process(late),
                late.offset(),
                early.id,
                early.offset()
            );
            Anomaly::new("stale-read", name, detail).at(early.id, early.offset())
        }
        (false, false) => {
            let detail = format!(
                "process {} began a tail read of {name} at {begun} ns that ended at offset {}, but process {} had \
                 already read up to {} at {ended} ns",
                process(late),
                late.offset(),
                process(early),
                early.offset()
            );
            Anomaly { offset: Some(late.offset()), ..Anomaly::new("tail-went-back", name, detail) }
        }
        (true, true) => {
            let detail = format!(
                "value {} of {name} was sent after value {} was acknowledged at offset {}, but is stored before \
                 it at offset {}",
                late.id,
                early.id,
                early.offset(),
                late.offset()
            );
            Anomaly::new("real-time-order", name, detail).at(late.id, late.offset())
        }
        (true, false) => {
            let detail = format!(
                "value {} of {name} at offset {} was sent at {begun} ns, after process {} had read the tail up to \
                 offset {}",
                late.id,
                late.offset(),
                process(early),
                early.offset()
            );
            Anomaly::new("future-read", name, detail).at(late.id, late.offset())
        }
    }
}

/// Finds values between `offset` and `hw` that are missing from tail reads.
fn holes(key: &Key<'_>) -> Vec<Anomaly> {
    let entries = &key.order.entries;
    let mut found = Vec::new();
    for read in key.reads.iter().filter(|read| read.tail && read.node.is_none()) {
        let (Some(offset), Some(hw)) = (read.offset, read.hw) else { continue };
        let from = entries.partition_point(|(known, _)| *known < offset);
        let to = entries.partition_point(|(known, _)| *known < hw).max(from);
        let shown = read.values.iter().filter_map(|(offset, value)| value.map(|value| (offset, value)));
        // Fast path: nearly every read matches.
        if shown.clone().eq(entries[from..to].iter().copied()) {
            continue;
        }
        let mut shown: Vec<_> = shown.collect();
        shown.sort_unstable();
        let lacking = |entry: &&(u64, u64)| shown.binary_search(entry).is_err() && !key.is_exempt(entry.0);
        for (offset, value) in entries[from..to].iter().filter(lacking) {
            let detail = format!(
                "process {} read the tail of {} from offset {:?} to {hw}, but value {value} at offset {offset} is \
                 missing",
                read.process,
                key.name,
                read.offset.unwrap_or_default()
            );
            found.push(Anomaly::new("tail-hole", key.name, detail).at(*value, *offset));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};
    use crate::history::{Append, KeyHistory, Outcome, Read};

    fn tail(process: u64, offset: u64, hw: u64, invoked: u64, time: u64, values: &[(u64, u64)]) -> Read {
        Read { tail: true, offset: Some(offset), hw: Some(hw), invoked, time, ..fixtures::poll(process, values) }
    }

    fn kinds(appends: Vec<Append>, reads: Vec<Read>) -> Vec<&'static str> {
        let history = KeyHistory { appends, reads, ..KeyHistory::default() };
        fixtures::run(check, &history).iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn later_append_must_not_precede_an_acknowledged_one() {
        let concurrent = vec![fixtures::acked(1, 5, 0, 100), fixtures::acked(2, 4, 50, 200)];
        assert_eq!(kinds(concurrent, vec![]), [""; 0]);
        let later = vec![fixtures::acked(1, 5, 0, 100), fixtures::acked(2, 4, 101, 200)];
        assert_eq!(kinds(later, vec![]), ["real-time-order"]);
    }

    #[test]
    fn tail_read_must_include_earlier_acknowledged_writes() {
        let appends = || vec![fixtures::acked(1, 0, 0, 10), fixtures::acked(2, 1, 20, 30)];
        assert_eq!(kinds(appends(), vec![tail(9, 0, 2, 31, 40, &[(0, 1), (1, 2)])]), [""; 0]);
        assert_eq!(
            kinds(appends(), vec![tail(9, 0, 1, 29, 40, &[(0, 1)])]),
            [""; 0],
            "the read began before the acknowledgement"
        );
        assert_eq!(kinds(appends(), vec![tail(9, 0, 1, 31, 40, &[(0, 1)])]), ["stale-read"]);
        assert_eq!(kinds(appends(), vec![tail(9, 0, 2, 31, 40, &[(1, 2)])]), ["tail-hole"]);
    }

    #[test]
    fn tail_read_must_include_previously_read_values() {
        let unknown =
            || vec![fixtures::acked(1, 0, 0, 10), Append { process: 2, ..fixtures::append(2, 20, Outcome::Unknown) }];
        let both = [(0, 1), (1, 2)];
        let one = [(0, 1)];
        let reads = vec![tail(8, 0, 2, 30, 40, &both), tail(9, 0, 1, 41, 50, &one)];
        // The first read proves that the value is committed, so the second read is stale.
        assert_eq!(kinds(unknown(), reads), ["stale-read"]);
        let reads = vec![tail(8, 0, 3, 30, 40, &one), tail(9, 0, 2, 41, 50, &one)];
        assert_eq!(kinds(vec![fixtures::acked(1, 0, 0, 10)], reads), ["tail-went-back"]);
        let polled = vec![fixtures::poll(7, &both), tail(9, 0, 1, 1_001, 1_050, &one)];
        assert_eq!(kinds(unknown(), polled), ["stale-read"], "a poll also proves that a value is committed");
    }

    #[test]
    fn read_must_not_return_unsent_values() {
        let appends = vec![fixtures::acked(1, 0, 0, 10), fixtures::acked(2, 1, 60, 70)];
        let reads = vec![tail(9, 0, 2, 20, 30, &[(0, 1), (1, 2)])];
        assert_eq!(kinds(appends, reads), ["future-read"]);
    }
}
