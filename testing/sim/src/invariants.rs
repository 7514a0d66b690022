//! The invariants that are checked after every run, one per file.

mod acked_is_never_lost;
mod backups_are_intact;
mod derived_once;
mod group_reads_all;
mod log_start_never_back;
mod metadata_agrees;
mod no_duplicates;
mod nothing_invented;
mod offsets_consistent;
mod one_lease_per_job;
mod one_result_per_job;
mod order;
mod queue_guarantees;
mod reads_are_fresh;
mod refused_is_never_read;
mod replicas_agree;
mod writes_resume;

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    history::{Event, TopicPartition},
    workload::metadata::{Change, Listing, TrimHistory},
};

/// Replication factor, if there are enough nodes.
pub const REPLICA_COUNT: usize = 3;

/// The final read of a partition: each offset with its value, or `None` if the payload is corrupt.
pub type Records = Vec<(u64, Option<u64>)>;

/// One entry: term, index, first offset, and a hash of its contents.
pub type Entry = (u64, u64, u64, u64);

/// One replica's log on disk after the run.
#[derive(Clone, Debug, Default)]
pub struct ReplicaLog {
    /// The replica's node.
    pub node: u64,
    /// Index of the last entry that it knows to be committed, or 0.
    pub committed: u64,
    /// Its entries.
    pub entries: Vec<Entry>,
    /// Offsets and values of its records. Filled only if some partition was unreadable after the run.
    pub values: Vec<(u64, u64)>,
    /// The error that stopped reading it, if any.
    pub failed: Option<String>,
}

/// Everything that was observed in a run.
#[derive(Default)]
pub struct Observations {
    /// The client history.
    pub history: Vec<Event>,
    /// Final reads from the leaders, by partition.
    pub finals: BTreeMap<TopicPartition, Records>,
    /// Final reads from each replica, by partition and node.
    pub replicas: BTreeMap<(TopicPartition, u64), Records>,
    /// The logs on disk, by Raft group.
    pub logs: BTreeMap<u64, Vec<ReplicaLog>>,
    /// Trim history of the trimmed partitions.
    pub trims: BTreeMap<TopicPartition, TrimHistory>,
    /// Changes to temporary topics, in order.
    pub changes: Vec<Change>,
    /// Each node's final topic listing.
    pub listings: BTreeMap<u64, Listing>,
    /// The nodes that must provide a listing.
    pub nodes: Vec<u64>,
    /// Final number of members.
    pub node_count: usize,
    /// Nodes whose synced data was corrupted on purpose. Their logs may be unreadable.
    pub corrupted: BTreeSet<u64>,
    /// The values that the consumer group read, if the run has one.
    pub seen_by_group: Option<BTreeSet<u64>>,
    /// Histories of the queue checks, by topic.
    pub queues: Vec<(String, Vec<arqon_queue_checks::Event>)>,
    /// What verifying the backups found.
    pub backup_problems: Vec<String>,
    /// Liveness failures: steps that timed out after all faults were healed.
    pub late: Vec<String>,
}

/// An invariant's name and check function.
type Invariant = (&'static str, fn(&Observations) -> Vec<String>);

const INVARIANTS: [Invariant; 16] = [
    // Listed first, because a gap in the archive also makes records unreadable.
    ("backups-are-intact", backups_are_intact::check),
    ("acked-is-never-lost", acked_is_never_lost::check),
    // Listed early, because an unreadable partition may violate other invariants too.
    ("writes-resume", writes_resume::check),
    ("derived-once", derived_once::check),
    ("group-reads-all", group_reads_all::check),
    ("log-start-never-back", log_start_never_back::check),
    ("metadata-agrees", metadata_agrees::check),
    ("no-duplicates", no_duplicates::check),
    ("nothing-invented", nothing_invented::check),
    ("offsets-consistent", offsets_consistent::check),
    ("one-lease-per-job", one_lease_per_job::check),
    ("one-result-per-job", one_result_per_job::check),
    ("order", order::check),
    ("reads-are-fresh", reads_are_fresh::check),
    ("refused-is-never-read", refused_is_never_read::check),
    ("replicas-agree", replicas_agree::check),
];

/// Rules that are checked elsewhere but appear in reports.
#[cfg(test)]
const OTHERS: [&str; 3] = ["no-panic", "run-ends", "same-run-twice"];

/// The names of all rules.
#[cfg(test)]
pub fn names() -> impl Iterator<Item = &'static str> {
    let promises = arqon_queue_checks::RULES.iter().map(|(name, _)| *name);
    INVARIANTS.iter().map(|(name, _)| *name).chain(promises).chain(OTHERS)
}

/// Returns each violation with the name of its rule.
#[must_use]
pub fn check_all(observations: &Observations) -> Vec<(&'static str, String)> {
    let violations =
        INVARIANTS.iter().flat_map(|(name, check)| check(observations).into_iter().map(|what| (*name, what)));
    violations.chain(queue_guarantees::check(observations)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Fact;

    pub fn topic_partition() -> TopicPartition {
        TopicPartition { topic: "sim.log".to_owned(), partition: 0 }
    }

    pub fn event(client: u64, value: u64, fact: Fact) -> Event {
        Event { at_ns: 0, client, topic_partition: topic_partition(), value, fact }
    }

    /// A valid run: one producer, one reader, three replicas.
    pub fn valid_run() -> Observations {
        let mut observations = Observations::default();
        for value in 1..=3 {
            observations.history.push(event(1, value, Fact::Sent));
            observations.history.push(event(1, value, Fact::Acked(value - 1)));
            observations.history.push(event(2, value, Fact::Read(value - 1)));
        }
        let records: Records = (0..3).map(|offset| (offset, Some(offset + 1))).collect();
        observations.finals.insert(topic_partition(), records.clone());
        for node in 1..=3 {
            observations.replicas.insert((topic_partition(), node), records.clone());
            let entries = (1..=3).map(|index| (1, index, index - 1, 7)).collect();
            observations.logs.entry(1).or_default().push(ReplicaLog {
                node,
                committed: 3,
                entries,
                ..ReplicaLog::default()
            });
        }
        observations.trims.insert(topic_partition(), TrimHistory { starts: vec![0, 0, 1], requested_before: 0 });
        observations.nodes = vec![1, 2, 3];
        observations.listings = observations.nodes.iter().map(|node| (*node, Listing::new())).collect();
        observations.node_count = 3;
        observations
    }

    /// Returns the rules that are violated after `change` is applied to the valid run.
    pub fn violations(change: impl FnOnce(&mut Observations)) -> Vec<&'static str> {
        let mut observations = valid_run();
        change(&mut observations);
        let mut names: Vec<_> = check_all(&observations).into_iter().map(|(name, _)| name).collect();
        names.dedup();
        names
    }

    #[test]
    fn a_valid_run_has_no_violations() {
        assert!(violations(|_| {}).is_empty());
    }

    #[test]
    fn detects_missing_and_extra_derived_events() {
        let with_derived = |values: &[u64]| {
            let derived: Records = (0..).zip(values.iter().copied().map(Some)).collect();
            violations(|observations| {
                let topic_partition = TopicPartition { topic: "sim.derived".to_owned(), partition: 0 };
                (1..=3).for_each(|node| {
                    drop(observations.replicas.insert((topic_partition.clone(), node), derived.clone()))
                });
                observations.finals.insert(topic_partition, derived);
            })
        };
        assert!(with_derived(&[1, 3]).is_empty(), "the event at offset 1 is not derived");
        assert_eq!(with_derived(&[1]), ["derived-once"]);
        assert_eq!(with_derived(&[1, 2, 3]), ["derived-once"]);
        assert_eq!(with_derived(&[1, 3, 3]), ["derived-once", "no-duplicates"]);
        assert_eq!(with_derived(&[1, 3, 4]), ["derived-once", "nothing-invented"]);
    }

    #[test]
    fn detects_an_event_skipped_by_a_group() {
        let with_seen =
            |seen: &[u64]| violations(|observations| observations.seen_by_group = Some(seen.iter().copied().collect()));
        assert!(with_seen(&[1, 2, 3]).is_empty());
        assert_eq!(with_seen(&[1, 3]), ["group-reads-all"]);
    }

    #[test]
    fn detects_a_lost_value() {
        let names = violations(|observations| {
            observations.finals.insert(topic_partition(), vec![(0, Some(1)), (1, Some(2))]);
            observations.replicas.values_mut().for_each(|records| records.truncate(2));
        });
        assert_eq!(names, ["acked-is-never-lost"]);
    }

    #[test]
    fn detects_trimming_beyond_the_requested_offset() {
        let trimmed = |requested_before| {
            violations(|observations| {
                let all = std::iter::once(observations.finals.entry(topic_partition()).or_default());
                all.chain(observations.replicas.values_mut()).for_each(|records| drop(records.drain(..2)));
                observations.trims.insert(topic_partition(), TrimHistory { starts: vec![0, 2], requested_before });
            })
        };
        assert!(trimmed(2).is_empty());
        assert_eq!(trimmed(1), ["acked-is-never-lost"]);
    }

    #[test]
    fn detects_too_few_copies_in_an_unreadable_partition() {
        let on_disks = |counts: [usize; 3]| {
            violations(|observations| {
                observations.finals.clear();
                observations.replicas.clear();
                for (log, count) in observations.logs.entry(1).or_default().iter_mut().zip(counts) {
                    log.values = (0..3).map(|offset| (offset, offset + 1)).take(count).collect();
                }
            })
        };
        assert!(on_disks([3, 0, 3]).is_empty());
        assert_eq!(on_disks([3, 2, 2]), ["acked-is-never-lost"]);
    }

    #[test]
    fn detects_a_stale_linearizable_read() {
        let with_tail = |begun_ns, end| {
            violations(|observations| {
                observations.history.push(Event { at_ns: 9, ..event(7, 0, Fact::Tail(begun_ns, end)) })
            })
        };
        assert!(with_tail(9, 3).is_empty());
        assert!(with_tail(0, 2).is_empty(), "a read may miss concurrent writes");
        assert_eq!(with_tail(9, 2), ["reads-are-fresh"]);
    }

    #[test]
    fn detects_a_duplicate_of_a_trimmed_value() {
        let names = violations(|observations| {
            observations.finals.insert(topic_partition(), vec![(3, Some(1))]);
            observations.replicas.values_mut().for_each(|records| *records = vec![(3, Some(1))]);
            observations.trims.insert(topic_partition(), TrimHistory { starts: vec![0, 3], requested_before: 3 });
        });
        assert_eq!(names, ["no-duplicates"]);
    }

    #[test]
    fn detects_a_value_at_two_offsets() {
        let names = violations(|observations| {
            let all = std::iter::once(observations.finals.entry(topic_partition()).or_default());
            all.chain(observations.replicas.values_mut()).for_each(|records| records.push((3, Some(1))));
        });
        assert_eq!(names, ["no-duplicates"]);
    }

    #[test]
    fn detects_conflicting_values_and_gaps() {
        assert_eq!(
            violations(|observations| observations.history.push(event(3, 2, Fact::Read(0)))),
            ["acked-is-never-lost", "no-duplicates", "offsets-consistent"]
        );
        assert_eq!(violations(|observations| drop(observations.history.remove(5))), ["offsets-consistent"]);
    }

    #[test]
    fn detects_values_that_were_never_sent() {
        assert_eq!(violations(|observations| drop(observations.history.remove(0))), ["nothing-invented"]);
        assert_eq!(
            violations(|observations| observations.history.push(event(2, 0, Fact::ReadGarbage(1)))),
            ["nothing-invented"]
        );
    }

    #[test]
    fn detects_reordered_sends() {
        let names = violations(|observations| {
            for event in &mut observations.history {
                event.fact = match event.fact {
                    Fact::Acked(offset) => Fact::Acked(2 - offset),
                    Fact::Read(_) => Fact::Sent,
                    ref other => other.clone(),
                };
            }
            let all = std::iter::once(observations.finals.entry(topic_partition()).or_default());
            all.chain(observations.replicas.values_mut())
                .for_each(|records| *records = vec![(0, Some(3)), (1, Some(2)), (2, Some(1))]);
        });
        assert_eq!(names, ["order"]);
    }

    #[test]
    fn detects_diverged_replicas() {
        let differs = |observations: &mut Observations| {
            if let Some(log) = observations.logs.get_mut(&1).and_then(|logs| logs.last_mut()) {
                log.entries[1].3 = 8;
            }
        };
        assert_eq!(violations(differs), ["replicas-agree"]);
        let beyond_commit = |observations: &mut Observations| {
            differs(observations);
            if let Some(log) = observations.logs.get_mut(&1).and_then(|logs| logs.last_mut()) {
                log.committed = 1;
            }
        };
        assert!(violations(beyond_commit).is_empty());
        let shorter = |observations: &mut Observations| {
            observations.replicas.entry((topic_partition(), 2)).or_default().pop();
        };
        assert_eq!(violations(shorter), ["replicas-agree"]);
        assert_eq!(
            violations(|observations| drop(observations.replicas.remove(&(topic_partition(), 2)))),
            ["replicas-agree"]
        );
        assert!(
            violations(|observations| {
                observations.replicas.remove(&(topic_partition(), 2));
                observations.node_count = 2;
            })
            .is_empty()
        );
    }

    #[test]
    fn detects_missing_and_duplicate_results() {
        let with_results = |results: &[u64]| {
            let results: Records = (0..).zip(results.iter().copied().map(Some)).collect();
            violations(|observations| {
                let job = TopicPartition { topic: "sim.jobs".to_owned(), partition: 0 };
                for fact in [Fact::Sent, Fact::Acked(0)] {
                    observations.history.push(Event { topic_partition: job.clone(), ..event(5, 9, fact) });
                }
                let topic_partition = TopicPartition { topic: "sim.results".to_owned(), partition: 0 };
                (1..=3).for_each(|node| {
                    drop(observations.replicas.insert((topic_partition.clone(), node), results.clone()))
                });
                observations.finals.insert(topic_partition, results);
                let records: Records = vec![(0, Some(9))];
                (1..=3).for_each(|node| drop(observations.replicas.insert((job.clone(), node), records.clone())));
                observations.finals.insert(job, records);
            })
        };
        assert!(with_results(&[9]).is_empty());
        assert_eq!(with_results(&[]), ["one-result-per-job"]);
        assert_eq!(with_results(&[9, 9]), ["no-duplicates", "one-result-per-job"]);
        assert_eq!(with_results(&[9, 8]), ["nothing-invented", "one-result-per-job"]);
    }

    #[test]
    fn detects_violated_queue_guarantees() {
        let with = |last: arqon_queue_checks::Fact| {
            let event = |fact| arqon_queue_checks::Event { at_ns: 1, client: 1, partition: 0, fact };
            let stands = arqon_queue_checks::Fact::Stands { offset: 0, job: Some(1), first: 0, letter: None };
            let events = vec![event(stands), event(last)];
            violations(|observations| observations.queues.push(("sim.promised.jobs".to_owned(), events)))
        };
        assert_eq!(with(arqon_queue_checks::Fact::Closed), ["no-result"]);
        assert_eq!(with(arqon_queue_checks::Fact::Cancels { offset: 0 }), ["no-convergence"]);
    }

    #[test]
    fn detects_a_decreasing_log_start_and_timeouts() {
        assert_eq!(
            violations(|observations| observations.trims.entry(topic_partition()).or_default().starts.push(0)),
            ["log-start-never-back"]
        );
        assert_eq!(violations(|observations| observations.late.push("late".to_owned())), ["writes-resume"]);
    }
}
