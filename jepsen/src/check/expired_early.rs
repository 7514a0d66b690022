//! expired-early: records were deleted, or a job's lease expired, too early.
//!
//! - A record must be kept for the topic's retention, counted from its timestamp by the clock that most nodes agree on.
//!   It got its timestamp after it was sent, and a trusted clock is at most 5 s off.
//! - A lease must last for its duration, counted from its grant by a monotonic clock. It was granted after it was
//!   requested.
//!
//! A worker that nacks a job ends its own lease.

use std::collections::HashMap;

use super::{Anomaly, Key};

/// Maximum skew between the leader that timestamped a record and the leader that deleted it.
const CLOCK_SKEW_MS_MAX: u64 = 10_000;
const NANOS_PER_MS: u64 = 1_000_000;

pub(super) fn check(key: &Key<'_>) -> Vec<Anomaly> {
    let mut found = records(key);
    found.extend(leases(key));
    found
}

fn records(key: &Key<'_>) -> Vec<Anomaly> {
    let Some(retention_ms) = key.whole.retention_ms else { return Vec::new() };
    // For each offset, the latest send time of any record up to it.
    let acked = key.appends.iter().filter_map(|append| append.acked().map(|(offset, _)| (offset, append.invoked)));
    let mut sent: Vec<(u64, u64)> = acked.collect();
    sent.sort_unstable();
    let mut latest = 0;
    for (_, invoked) in &mut sent {
        latest = latest.max(*invoked);
        *invoked = latest;
    }
    let mut reads: Vec<_> = key.reads.iter().filter_map(|read| read.log_start.map(|start| (start, read))).collect();
    // Keep only the first read that reported each log start.
    reads.sort_by_key(|(start, read)| (*start, read.time));
    reads.dedup_by_key(|(start, _)| *start);
    let mut found = Vec::new();
    for (start, read) in reads {
        let dropped = sent.partition_point(|(offset, _)| *offset < start).checked_sub(1).map(|at| sent[at]);
        let Some((offset, invoked)) = dropped else { continue };
        // The record sent last is the youngest, because timestamps never decrease within a partition.
        let age_ms = read.time.saturating_sub(invoked) / NANOS_PER_MS;
        if age_ms.saturating_add(CLOCK_SKEW_MS_MAX) < retention_ms {
            let detail = format!(
                "{} starts at offset {start} at {} ns; the youngest deleted record, up to offset {offset}, was at \
                 most {age_ms} ms old, but retention is {retention_ms} ms",
                key.name, read.time
            );
            let anomaly = Anomaly::new("expired-early", key.name, detail);
            found.push(Anomaly { offset: Some(offset), node: read.node, ..anomaly });
        }
    }
    found
}

fn leases(key: &Key<'_>) -> Vec<Anomaly> {
    // The time of the first nack of each lease.
    let mut nacks: HashMap<(u64, u64), u64> = HashMap::new();
    for nack in &key.whole.nacks {
        let first = nacks.entry((nack.offset, nack.attempt)).or_insert(nack.invoked);
        *first = nack.invoked.min(*first);
    }
    let mut leases: Vec<_> = key.whole.leases.iter().collect();
    leases.sort_by_key(|lease| (lease.offset, lease.attempt, lease.time));
    let mut found = Vec::new();
    for pair in leases.windows(2) {
        let [before, after] = pair else { continue };
        // Two workers with the same attempt are reported as `lease-twice`.
        if before.offset != after.offset || before.attempt == after.attempt {
            continue;
        }
        let end = before.invoked.saturating_add(before.lease_ms.saturating_mul(NANOS_PER_MS));
        let is_nacked = nacks.get(&(before.offset, before.attempt)).is_some_and(|invoked| *invoked < after.time);
        if after.time < end && !is_nacked {
            let detail = format!(
                "the job at offset {} of {} was leased to process {} as attempt {} at {} ns, but process {} \
                 requested attempt {} at {} ns with a lease of {} ms",
                before.offset,
                key.name,
                after.process,
                after.attempt,
                after.time,
                before.process,
                before.attempt,
                before.invoked,
                before.lease_ms
            );
            let anomaly = Anomaly::new("expired-early", key.name, detail);
            found.push(Anomaly { offset: Some(before.offset), ..anomaly });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};
    use crate::history::{KeyHistory, Lease, Nack, Read};

    const SECOND: u64 = 1_000_000_000;

    /// Records at offsets 0 to 9, sent one per second, with 30 minutes of retention. A tail read then reports `start`
    /// as the log start.
    fn dropped(start: u64, at_second: u64) -> usize {
        let append = |offset: u64| fixtures::acked(offset + 1, offset, offset * SECOND, offset * SECOND + 1);
        let tail_read = |log_start, time| Read { log_start: Some(log_start), time, invoked: time, ..Read::default() };
        let history = KeyHistory {
            appends: (0..10).map(append).collect(),
            reads: vec![
                tail_read(0, SECOND),
                tail_read(start, at_second * SECOND),
                tail_read(start, at_second * SECOND + 5),
            ],
            retention_ms: Some(1_800_000),
            ..KeyHistory::default()
        };
        let found = fixtures::run(check, &history);
        assert!(found.iter().all(|anomaly| anomaly.kind == "expired-early" && anomaly.offset == Some(start - 1)));
        found.len()
    }

    #[test]
    fn records_must_not_be_deleted_before_their_retention() {
        assert_eq!(dropped(5, 60), 1, "reported once, however often it is seen");
        assert_eq!(dropped(5, 1_700), 1);
        assert_eq!(dropped(5, 1_810), 0, "the newest deleted record was sent at 4 s");
        // The clocks of two leaders may differ by 10 s.
        assert_eq!(dropped(5, 1_795), 0);
    }

    #[test]
    fn retention_is_not_checked_unless_recorded() {
        let read = Read { log_start: Some(1), time: SECOND, ..Read::default() };
        let history =
            KeyHistory { appends: vec![fixtures::acked(1, 0, 0, 1)], reads: vec![read], ..KeyHistory::default() };
        assert_eq!(fixtures::run(check, &history), []);
    }

    fn lease(attempt: u64, invoked: u64, time: u64) -> Lease {
        Lease { process: attempt, offset: 7, attempt, invoked, time, lease_ms: 2_000 }
    }

    fn ended(leases: Vec<Lease>, nacks: Vec<Nack>) -> usize {
        fixtures::run(check, &KeyHistory { leases, nacks, ..KeyHistory::default() }).len()
    }

    #[test]
    fn lease_must_last_its_duration_unless_nacked() {
        let first = lease(1, 10, 20);
        assert_eq!(ended(vec![first, lease(2, 15, 2 * SECOND + 10)], vec![]), 0);
        assert_eq!(ended(vec![first, lease(2, 15, 2 * SECOND + 9)], vec![]), 1);
        // No worker received the second attempt.
        assert_eq!(ended(vec![lease(3, 15, SECOND), first], vec![]), 1);
        let back = Nack { offset: 7, attempt: 1, invoked: SECOND / 2 };
        assert_eq!(ended(vec![first, lease(2, 15, SECOND)], vec![back]), 0);
        assert_eq!(ended(vec![first, lease(2, 15, SECOND)], vec![Nack { attempt: 2, ..back }]), 1);
        assert_eq!(ended(vec![first, lease(2, 15, SECOND)], vec![Nack { invoked: 2 * SECOND, ..back }]), 1);
        let other = Lease { offset: 8, ..lease(2, 15, SECOND) };
        assert_eq!(ended(vec![first, other], vec![]), 0, "a different job");
    }
}
