//! poll-skip and nonmonotonic-poll: a consumer skips existing values or moves backwards, within a poll or between
//! polls. Also covers values skipped between the requested offset and the first value returned.

use std::{cmp::Ordering, collections::HashMap};

use super::{Anomaly, Key};
use crate::history::Read;

/// The position of a process.
#[derive(Clone, Copy)]
struct Position {
    offset: u64,
    rank: usize,
}

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    let mut positions: HashMap<u64, Position> = HashMap::new();
    let mut found = Vec::new();
    for read in key.reads {
        let mut position = positions.get(&read.process).copied();
        found.extend(begins(key, read));
        for (offset, value) in read.values.iter() {
            let hint = position.map_or_else(|| key.order.rank_from(offset), |at| at.rank + 1);
            let before = position;
            let rank = key.order.rank(offset, hint);
            // A corrupt payload has no rank and is reported as `phantom-read`.
            let (Some(rank), Some(value)) = (rank, value) else { continue };
            position = Some(Position { offset, rank });
            let Some(before) = before else { continue };
            let kind = match rank.cmp(&(before.rank + 1)) {
                Ordering::Equal => continue,
                Ordering::Greater if is_exempt(key, before.rank + 1, rank) => continue,
                Ordering::Greater => "poll-skip",
                Ordering::Less => "nonmonotonic-poll",
            };
            let detail = format!(
                "process {} went from offset {} to offset {offset} (value {value}) of {}{}",
                read.process,
                before.offset,
                key.name,
                on(read)
            );
            found.push(Anomaly { node: read.node, ..Anomaly::new(kind, key.name, detail).at(value, offset) });
        }
        if let Some(position) = position {
            positions.insert(read.process, position);
        }
    }
    found
}

/// Checks for values skipped before a read's first value. A read may stop before the end of the log.
fn begins(key: &Key<'_>, read: &Read) -> Option<Anomaly> {
    let asked = read.offset?;
    let (first, value) = read.values.iter().next()?;
    let rank_asked = key.order.rank_from(asked.max(read.log_start.unwrap_or(0)));
    let rank_first = key.order.rank(first, rank_asked)?;
    let value = value?;
    if rank_first <= rank_asked || is_exempt(key, rank_asked, rank_first) {
        return None;
    }
    let detail = format!(
        "process {} requested offset {asked} of {} and got offset {first} (value {value}) first, skipping offset \
         {}{}",
        read.process,
        key.name,
        key.order.offset(rank_asked).unwrap_or(asked),
        on(read)
    );
    Some(Anomaly { node: read.node, ..Anomaly::new("poll-skip", key.name, detail).at(value, first) })
}

fn on(read: &Read) -> String {
    read.node.map_or(String::new(), |node| format!(" on node {node}"))
}

/// Whether all ranks in `from..to` were corrupted on all replicas.
fn is_exempt(key: &Key<'_>, from: usize, to: usize) -> bool {
    (from..to).all(|rank| key.order.offset(rank).is_some_and(|offset| key.is_exempt(offset)))
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};
    use crate::history::KeyHistory;

    fn polls(polls: &[&[(u64, u64)]]) -> Vec<(&'static str, Option<u64>)> {
        let all = [(0, 11), (1, 12), (2, 13)];
        let mut reads = vec![fixtures::drain(1, &all), fixtures::drain(2, &all)];
        reads.extend(polls.iter().map(|values| fixtures::poll(7, values)));
        let appends = all.iter().map(|(offset, value)| fixtures::acked(*value, *offset, 0, 1)).collect();
        let found = fixtures::run(check, &KeyHistory { appends, reads, ..KeyHistory::default() });
        found.iter().map(|anomaly| (anomaly.kind, anomaly.offset)).collect()
    }

    #[test]
    fn skips_are_detected_within_and_between_polls() {
        assert_eq!(polls(&[&[(0, 11), (1, 12)], &[], &[(2, 13)]]), []);
        assert_eq!(polls(&[&[(0, 11), (2, 13)]]), [("poll-skip", Some(2))]);
        assert_eq!(polls(&[&[(0, 11)], &[(2, 13)]]), [("poll-skip", Some(2))]);
        assert_eq!(polls(&[&[(1, 12), (0, 11)]]), [("nonmonotonic-poll", Some(0))]);
        assert_eq!(polls(&[&[(0, 11), (1, 12)], &[(1, 12)]]), [("nonmonotonic-poll", Some(1))]);
    }

    #[test]
    fn a_consumer_may_start_anywhere() {
        assert_eq!(polls(&[&[(1, 12), (2, 13)]]), []);
    }

    #[test]
    fn read_must_start_at_the_requested_offset() {
        let all = [(0, 11), (1, 12), (2, 13)];
        let asked = |offset| crate::history::Read { offset: Some(offset), ..fixtures::poll(7, &[(2, 13)]) };
        for (offset, kinds) in [(2, vec![]), (1, vec!["poll-skip"]), (0, vec!["poll-skip"])] {
            let history = KeyHistory {
                appends: all.iter().map(|(offset, value)| fixtures::acked(*value, *offset, 0, 1)).collect(),
                reads: vec![fixtures::drain(1, &all), fixtures::drain(2, &all), asked(offset)],
                ..KeyHistory::default()
            };
            let found = fixtures::run(check, &history);
            assert_eq!(found.iter().map(|anomaly| anomaly.kind).collect::<Vec<_>>(), kinds, "offset {offset}");
        }
    }
}
