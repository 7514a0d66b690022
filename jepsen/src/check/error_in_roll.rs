//! error-in-roll: an append or read failed in a run whose only faults were rolling restarts or upgrades.
//!
//! Clients retry for the 10 s request timeout, and a graceful restart, including the leader election, takes far less.
//! So every failure is an anomaly, with these exceptions:
//!
//! | operation | why it may fail |
//! |---|---|
//! | a read from one node's replica | it uses only that node, which is down for a while |
//! | a final read | it is retried until its deadline, and other checkers report what it misses |
//! | a result | workers let their leases expire on purpose |
//!
//! Topic changes, topic listings and token checks are not covered: each goes to one node and is never retried.

use super::{Anomaly, queue, verdict};
use crate::history::{Append, History, Outcome};

/// Faults that client retries must hide completely.
const ROLLING: [&str; 2] = ["roll", "upgrade"];

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    if !verdict::has_only(history, &ROLLING) {
        return Vec::new();
    }
    let mut found = Vec::new();
    for (name, key) in &history.keys {
        if queue::jobs_of(name).is_none() {
            found.extend(key.appends.iter().filter_map(|append| failed(name, append)));
        }
        let reads = key.failed_reads.iter().filter(|read| read.node.is_none() && !read.last);
        found.extend(reads.map(|read| {
            let from = read.offset.map_or(String::new(), |offset| format!(" from offset {offset}"));
            let detail = format!("process {} reading {name}{from} failed: {}", read.process, read.error);
            Anomaly { offset: read.offset, ..Anomaly::new("error-in-roll", name, detail) }
        }));
    }
    found
}

fn failed(name: &str, append: &Append) -> Option<Anomaly> {
    let how = match append.outcome {
        Outcome::Ok { .. } => return None,
        Outcome::Fail => "failed",
        Outcome::Unknown => "had an unknown outcome",
    };
    let Append { process, value, invoked, .. } = append;
    let detail = format!("process {process} appending value {value} to {name} at {invoked} ns {how} after all retries");
    Some(Anomaly { value: Some(*value), ..Anomaly::new("error-in-roll", name, detail) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A rolling restart during which an append and a leader read time out, as do an exempt read and a result.
    const BAD: &str = r#"
{"process":"nemesis","type":"info","f":"start","nodes":[1,2],"keys":["q.jobs/0","q.results/0"],"time":0}
{"process":"nemesis","type":"invoke","f":"roll","node":0,"leads":["q.jobs/0"],"time":1}
{"process":1,"type":"invoke","f":"append","key":"q.jobs/0","value":7,"time":2}
{"process":2,"type":"invoke","f":"append","key":"q.jobs/0","value":8,"time":2}
{"process":3,"type":"invoke","f":"read","key":"q.jobs/0","offset":4,"time":3}
{"process":4,"type":"invoke","f":"read","key":"q.jobs/0","offset":4,"node":2,"time":3}
{"process":5,"type":"invoke","f":"result","key":"q.results/0","value":6,"time":3}
{"process":"nemesis","type":"info","f":"restart","node":1,"time":4}
{"process":1,"type":"info","f":"append","key":"q.jobs/0","value":7,"error":"TIMED_OUT: produce","time":5}
{"process":2,"type":"ok","f":"append","key":"q.jobs/0","value":8,"offset":0,"time":5}
{"process":3,"type":"fail","f":"read","key":"q.jobs/0","offset":4,"error":"TIMED_OUT: fetch","time":6}
{"process":4,"type":"info","f":"read","key":"q.jobs/0","offset":4,"node":2,"error":"TIMED_OUT: fetch","time":6}
{"process":5,"type":"info","f":"result","key":"q.results/0","value":6,"error":"LEASE_LOST: gone","time":6}
{"process":"nemesis","type":"info","f":"roll","node":0,"proven":true,"time":7}
{"process":"nemesis","type":"info","f":"heal","time":8}
"#;

    fn found(text: &str) -> Vec<Anomaly> {
        check(&History::read(text.as_bytes()).unwrap())
    }

    #[test]
    fn failures_during_a_rolling_restart_are_reported() {
        let reported = found(BAD);
        assert!(
            reported.iter().all(|anomaly| anomaly.kind == "error-in-roll" && anomaly.key == "q.jobs/0"),
            "{reported:?}"
        );
        assert_eq!(reported.iter().map(|anomaly| anomaly.value).collect::<Vec<_>>(), [Some(7), None]);
        assert!(reported[0].detail.contains("had an unknown outcome"), "{}", reported[0].detail);
        assert!(
            reported[1].detail.ends_with("reading q.jobs/0 from offset 4 failed: TIMED_OUT: fetch"),
            "{}",
            reported[1].detail
        );
    }

    #[test]
    fn upgrades_are_checked_too_and_other_faults_excuse_errors() {
        assert_eq!(found(&BAD.replace("\"roll\"", "\"upgrade\"")).len(), 2);
        assert_eq!(found(&BAD.replace("\"roll\"", "\"kill\"")), []);
        let mixed = format!("{BAD}{}\n", r#"{"process":"nemesis","type":"invoke","f":"loss","node":0,"time":9}"#);
        assert_eq!(found(&mixed), []);
    }

    #[test]
    fn successful_roll_and_fault_free_run_have_no_anomaly() {
        let answered = BAD
            .replace(
                r#""info","f":"append","key":"q.jobs/0","value":7"#,
                r#""ok","f":"append","key":"q.jobs/0","value":7,"offset":1"#,
            )
            .replace(
                r#""fail","f":"read","key":"q.jobs/0","offset":4"#,
                r#""ok","f":"read","key":"q.jobs/0","offset":4,"value":[]"#,
            );
        assert_eq!(found(&answered), []);
        let quiet: String =
            BAD.lines().filter(|line| !line.contains("\"roll\"")).map(|line| format!("{line}\n")).collect();
        assert_eq!(found(&quiet), []);
    }
}
