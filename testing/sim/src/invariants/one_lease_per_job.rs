//! A job is leased to one worker at a time. Each attempt goes to one worker, no attempt starts while an earlier lease
//! is certainly valid, and none follows a confirmed acknowledgement.

use std::collections::BTreeMap;

use crate::{
    history::{Event, Fact, Lease, TopicPartition},
    invariants::Observations,
};

/// The leases of one job so far.
#[derive(Default)]
struct Job {
    /// For each attempt: the worker, and the time in ns until which its lease is certainly valid.
    leases: BTreeMap<u32, (u64, u64)>,
    /// The lowest attempt with a confirmed acknowledgement, and the confirmation time in ns.
    settled: Option<(u32, u64)>,
}

impl Job {
    /// Records the lease, and returns the conflict if `attempt` must not go to `client` at `at_ns`.
    fn take(&mut self, client: u64, attempt: u32, at_ns: u64, until_ns: u64) -> Option<String> {
        let earlier = self.leases.range(..attempt).find(|(_, (_, until_ns))| *until_ns > at_ns);
        let reason = match self.leases.get(&attempt) {
            Some((other, _)) => Some(format!("worker {other} received the same attempt")),
            None => earlier.map(|(other, (owner, until_ns))| {
                format!("worker {owner} holds the lease of attempt {other} until at least {} ms", until_ns / 1_000_000)
            }),
        };
        self.leases.insert(attempt, (client, until_ns));
        reason
    }
}

pub fn check(observations: &Observations) -> Vec<String> {
    let mut violations = Vec::new();
    let mut jobs: BTreeMap<(&TopicPartition, u64), Job> = BTreeMap::new();
    for event in &observations.history {
        let Some(lease) = event.fact.lease() else { continue };
        let job = jobs.entry((&event.topic_partition, lease.offset)).or_default();
        match event.fact {
            Fact::Leased(_, until_ns) => {
                if let Some(reason) = job.take(event.client, lease.attempt, event.at_ns, until_ns) {
                    violations.push(describe(event, lease, &reason));
                }
            }
            Fact::Renewed(_, renewed_ns) => {
                // A lease that is being settled has no guaranteed end.
                if let Some((_, until_ns)) = job.leases.get_mut(&lease.attempt).filter(|(_, until_ns)| *until_ns > 0) {
                    *until_ns = renewed_ns.max(*until_ns);
                }
            }
            Fact::Settling(_) => {
                if let Some((_, until_ns)) = job.leases.get_mut(&lease.attempt) {
                    *until_ns = 0;
                }
            }
            Fact::Settled(_) => {
                let first = job.settled.get_or_insert((lease.attempt, event.at_ns));
                *first = (*first).min((lease.attempt, event.at_ns));
            }
            _ => {}
        }
    }
    violations.extend(redelivered(observations, &jobs));
    violations
}

/// Finds attempts after an acknowledged one. They are violations regardless of when the confirmation arrived.
fn redelivered(observations: &Observations, jobs: &BTreeMap<(&TopicPartition, u64), Job>) -> Vec<String> {
    let observed = observations.history.iter().filter_map(|event| {
        let Fact::Leased(lease, _) = event.fact else { return None };
        let (settled, at_ns) = jobs.get(&(&event.topic_partition, lease.offset))?.settled?;
        let reason = format!("the acknowledgement of attempt {settled} was confirmed at {} ms", at_ns / 1_000_000);
        (lease.attempt > settled).then(|| describe(event, lease, &reason))
    });
    observed.collect()
}

fn describe(event: &Event, lease: Lease, reason: &str) -> String {
    let topic = &event.topic_partition.topic;
    let partition = event.topic_partition.partition;
    let client = event.client;
    let Lease { offset, attempt } = lease;
    let at_ms = event.at_ns / 1_000_000;
    format!("{topic}/{partition}@{offset}: worker {client} got the job as attempt {attempt} at {at_ms} ms; {reason}")
}

#[cfg(test)]
mod tests {
    use super::super::tests::{event, violations};
    use super::*;

    const NAME: &str = "one-lease-per-job";

    /// Returns the rules that one job's events violate. Each event is (time in ns, client, fact).
    fn with(events: &[(u64, u64, Fact)]) -> Vec<&'static str> {
        violations(|observations| {
            for (at_ns, client, fact) in events {
                observations.history.push(Event { at_ns: *at_ns, ..event(*client, 9, fact.clone()) });
            }
        })
    }

    fn attempt(attempt: u32) -> Lease {
        Lease { offset: 0, attempt }
    }

    #[test]
    fn detects_one_attempt_delivered_to_two_workers() {
        let first = (10, 21, Fact::Leased(attempt(1), 0));
        assert!(with(&[first.clone(), (20, 22, Fact::Leased(attempt(2), 0))]).is_empty());
        assert_eq!(with(&[first, (20, 22, Fact::Leased(attempt(1), 0))]), [NAME]);
    }

    #[test]
    fn detects_overlapping_leases() {
        let taken = (10, 21, Fact::Leased(attempt(1), 50));
        let again = |at_ns| (at_ns, 22, Fact::Leased(attempt(2), 0));
        assert_eq!(with(&[taken.clone(), again(49)]), [NAME]);
        assert!(with(&[taken.clone(), again(50)]).is_empty(), "the lease has expired");
        let renewed = (30, 21, Fact::Renewed(attempt(1), 70));
        assert_eq!(with(&[taken.clone(), renewed.clone(), again(69)]), [NAME]);
        assert!(with(&[taken.clone(), renewed, again(70)]).is_empty());
        let nacked = (30, 21, Fact::Settling(attempt(1)));
        assert!(with(&[taken, nacked, again(31)]).is_empty());
    }

    #[test]
    fn detects_redelivery_after_a_confirmed_acknowledgement() {
        let taken = (10, 21, Fact::Leased(attempt(1), 50));
        let settling = (20, 21, Fact::Settling(attempt(1)));
        let settled = (25, 21, Fact::Settled(attempt(1)));
        let again = (90, 22, Fact::Leased(attempt(2), 0));
        assert!(with(&[taken.clone(), settling.clone(), settled.clone()]).is_empty());
        assert!(
            with(&[taken.clone(), settling.clone(), again.clone()]).is_empty(),
            "the acknowledgement was not confirmed"
        );
        assert_eq!(with(&[taken.clone(), settling.clone(), settled.clone(), again.clone()]), [NAME]);
        assert_eq!(with(&[taken, settling, again, settled]), [NAME], "the confirmation arrives late");
    }

    #[test]
    fn a_delayed_earlier_attempt_is_not_a_redelivery() {
        let late = (90, 21, Fact::Leased(attempt(1), 0));
        let taken = (20, 22, Fact::Leased(attempt(2), 60));
        let settled = (30, 22, Fact::Settled(attempt(2)));
        assert!(with(&[taken, settled, late]).is_empty());
    }
}
