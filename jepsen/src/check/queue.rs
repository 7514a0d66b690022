//! Queues: every job has exactly one result.
//!
//! | anomaly | meaning |
//! |---|---|
//! | `no-result` | a stored or acknowledged job has no result at the end |
//! | `two-results` | a job has two results |
//! | `result-without-job` | a result belongs to no job of its partition |
//! | `redelivered` | a job was leased with a later attempt than the one whose ack was confirmed |
//! | `lease-twice` | two workers received the same attempt of a job, so the lease was not fenced |
//!
//! Other checkers report a lost result as `lost-write` on the results topic, and differing replicas as `lost-on-node`.

use std::collections::{HashMap, HashSet};

use super::{Anomaly, Key, order::Order};
use crate::history::{History, KeyHistory, Take};

/// The jobs key for the key `results`, following the broker's naming convention.
pub(super) fn jobs_of(results: &str) -> Option<String> {
    let (topic, partition) = results.rsplit_once('/')?;
    Some(format!("{}.jobs/{partition}", topic.strip_suffix(".results")?))
}

/// The results key for the key `jobs`.
fn results_of(jobs: &str) -> Option<String> {
    let (topic, partition) = jobs.rsplit_once('/')?;
    Some(format!("{}.results/{partition}", topic.strip_suffix(".jobs")?))
}

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    let mut found = Vec::new();
    for (name, jobs) in &history.keys {
        let Some(results_name) = results_of(name) else { continue };
        let none = KeyHistory::default();
        let results = history.keys.get(&results_name).unwrap_or(&none);
        let jobs_order = Order::of(jobs);
        let results_order = Order::of(results);
        let jobs_key = Key::new(name, jobs, history, &jobs_order);
        let results_key = Key::new(&results_name, results, history, &results_order);
        found.extend(one_result(&jobs_key, &results_key));
        found.extend(leases(name, jobs));
    }
    found
}

fn one_result(jobs: &Key<'_>, results: &Key<'_>) -> Vec<Anomaly> {
    let value_offsets = results.order.value_offsets();
    let mut found = Vec::new();
    let mut known: HashSet<u64> = HashSet::with_capacity(jobs.order.entries.len());
    for (offset, value) in jobs.order.entries.iter().filter(|(_, value)| known.insert(*value)) {
        let from = value_offsets.partition_point(|(known, _)| known < value);
        let of_job = value_offsets[from..].iter().take_while(|(known, _)| known == value).collect::<Vec<_>>();
        // A result that was read once but is missing from the final read is reported as `lost-write`.
        let detail = match of_job.as_slice() {
            [] => format!("job {value} of {} at offset {offset} has no result in {}", jobs.name, results.name),
            [_] => continue,
            [first, second, ..] => format!(
                "job {value} of {} at offset {offset} has results at offsets {} and {} of {}",
                jobs.name, first.1, second.1, results.name
            ),
        };
        let kind = if of_job.is_empty() { "no-result" } else { "two-results" };
        if !jobs.is_exempt(*offset) {
            found.push(Anomaly::new(kind, jobs.name, detail).at(*value, *offset));
        }
    }
    for (value, offset) in value_offsets.iter().filter(|(value, _)| !known.contains(value)) {
        let detail =
            format!("the result at offset {offset} of {} belongs to job {value}, which does not exist", results.name);
        found.push(Anomaly::new("result-without-job", results.name, detail).at(*value, *offset));
    }
    found
}

fn leases(name: &str, jobs: &KeyHistory) -> Vec<Anomaly> {
    let mut found = Vec::new();
    // For each job, the lowest attempt whose ack was confirmed.
    let mut acked: HashMap<u64, (u64, u64)> = HashMap::new();
    for ack in &jobs.acks {
        if let Some(time) = ack.confirmed {
            let first = acked.entry(ack.offset).or_insert((ack.attempt, time));
            *first = (*first).min((ack.attempt, time));
        }
    }
    let mut taken: HashMap<(u64, u64), Take> = HashMap::with_capacity(jobs.takes.len());
    for take in &jobs.takes {
        let Take { process, offset, attempt, .. } = *take;
        let to_anomaly = |kind, detail| {
            let anomaly = Anomaly::new(kind, name, detail);
            Anomaly { value: take.value, offset: Some(offset), ..anomaly }
        };
        // A lower attempt may reach its worker late.
        if let Some((settled, time)) = acked.get(&offset)
            && attempt > *settled
        {
            let detail = format!(
                "the job at offset {offset} of {name} was leased to process {process} as attempt {attempt}, but \
                 the ack of attempt {settled} was confirmed at {time} ns"
            );
            found.push(to_anomaly("redelivered", detail));
        }
        if let Some(other) = taken.insert((offset, attempt), *take) {
            let detail = format!(
                "attempt {attempt} of the job at offset {offset} of {name} was leased to both process {} and \
                 process {process}",
                other.process
            );
            found.push(to_anomaly("lease-twice", detail));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{super::fixtures, *};
    use crate::history::{Ack, Append, Outcome};

    fn take(process: u64, offset: u64, attempt: u64) -> Take {
        Take { process, value: Some(11 + offset), offset, attempt, time: 0 }
    }

    fn ack(offset: u64, attempt: u64, confirmed: Option<u64>) -> Ack {
        Ack { process: 1, offset, attempt, confirmed }
    }

    /// Two jobs, completed on the first and on the second attempt.
    fn good() -> History {
        let mut history = History { nodes: vec![1, 2], ..History::default() };
        let values = [(0, 11), (1, 12)];
        let jobs = KeyHistory {
            appends: vec![fixtures::acked(11, 0, 0, 1), fixtures::acked(12, 1, 0, 1)],
            reads: vec![fixtures::drain(1, &values), fixtures::drain(2, &values)],
            takes: vec![take(1, 0, 1), take(2, 1, 1), take(3, 1, 2)],
            acks: vec![ack(0, 1, Some(50)), ack(1, 2, Some(90))],
            ..KeyHistory::default()
        };
        let results = KeyHistory {
            appends: vec![
                fixtures::acked(11, 0, 40, 45),
                fixtures::append(12, 60, Outcome::Unknown),
                Append { process: 3, ..fixtures::acked(12, 1, 70, 80) },
            ],
            reads: vec![fixtures::drain(1, &values), fixtures::drain(2, &values)],
            ..KeyHistory::default()
        };
        history.keys.insert("q.jobs/0".into(), jobs);
        history.keys.insert("q.results/0".into(), results);
        history
    }

    fn kinds(change: impl FnOnce(&mut History)) -> Vec<&'static str> {
        let mut history = good();
        change(&mut history);
        check(&history).iter().map(|anomaly| anomaly.kind).collect()
    }

    fn read_results(history: &mut History, values: &[(u64, u64)]) {
        let results = history.keys.get_mut("q.results/0").unwrap();
        results.reads = vec![fixtures::drain(1, values), fixtures::drain(2, values)];
        results.appends.retain(|append| append.value == 11);
    }

    #[test]
    fn a_good_queue_has_no_anomaly_with_any_checker() {
        assert_eq!(kinds(|_| ()), [""; 0]);
        let history = good();
        for (name, key) in &history.keys {
            let order = Order::of(key);
            let key = Key::new(name, key, &history, &order);
            for check in super::super::KEY_CHECKS {
                assert_eq!(check(&key), [], "{name}");
            }
        }
    }

    #[test]
    fn job_must_have_exactly_one_result() {
        assert_eq!(kinds(|history| read_results(history, &[(0, 11)])), ["no-result"]);
        assert_eq!(kinds(|history| read_results(history, &[(0, 11), (1, 12), (2, 12)])), ["two-results"]);
        assert_eq!(kinds(|history| read_results(history, &[(0, 11), (1, 12), (2, 99)])), ["result-without-job"]);
    }

    #[test]
    fn acknowledged_job_must_not_be_redelivered() {
        let jobs = |history: &mut History, take| history.keys.get_mut("q.jobs/0").unwrap().takes.push(take);
        assert_eq!(kinds(|history| jobs(history, take(4, 0, 2))), ["redelivered"]);
        let unconfirmed = |history: &mut History| {
            let key = history.keys.get_mut("q.jobs/0").unwrap();
            key.acks[0].confirmed = None;
            key.takes.push(take(4, 0, 2));
        };
        assert_eq!(kinds(unconfirmed), [""; 0], "an unconfirmed ack may not have taken effect");
    }

    #[test]
    fn attempt_must_be_leased_to_only_one_worker() {
        let twice = |history: &mut History| history.keys.get_mut("q.jobs/0").unwrap().takes.push(take(4, 1, 2));
        assert_eq!(kinds(twice), ["lease-twice"]);
    }

    #[test]
    fn jobs_and_results_keys_map_to_each_other() {
        assert_eq!(jobs_of("a.b.results/3").as_deref(), Some("a.b.jobs/3"));
        assert_eq!(results_of("a.b.jobs/3").as_deref(), Some("a.b.results/3"));
        assert_eq!((jobs_of("t/0"), results_of("t/0")), (None, None));
    }
}
