//! Tests of the public API.
#![expect(clippy::unwrap_used, reason = "tests may panic")]

mod arrays;
mod calibration;
mod cases;
mod changes;
mod coverage;
mod errors;
mod groups;
mod guide;
mod noise;
mod order;
mod reports;
mod run_time;
mod scores;
mod store;
mod tagged;
mod worst;

use arqon_compare::{Comparison, Job, Outcome, Rules, Summary};

fn succeeded(payload: &str) -> Outcome {
    Outcome { schema: "order.v1".into(), payload: payload.to_owned().into(), ..Default::default() }
}

fn failed(reason: &str) -> Outcome {
    Outcome { failure: Some(reason.into()), ..Default::default() }
}

fn job(offset: u64) -> Job {
    Job { partition: 0, offset }
}

/// Compares jobs given as (old, new, baseline) outcomes. The index is the job's offset.
fn compared(rules: &str, jobs: &[(Option<Outcome>, Option<Outcome>, Option<Outcome>)]) -> Summary {
    let mut comparison = Comparison::new(Rules::parse(rules, "rules.toml").unwrap()).unwrap();
    let jobs = || jobs.iter().zip(0..).map(|(outcomes, offset)| (job(offset), outcomes));
    for (job, (_, new, baseline)) in jobs() {
        new.iter().for_each(|new| comparison.put_new(job, new).unwrap());
        baseline.iter().for_each(|baseline| comparison.put_baseline(job, baseline).unwrap());
    }
    for (job, (old, ..)) in jobs() {
        old.iter().for_each(|old| _ = comparison.put_old(job, old).unwrap());
    }
    comparison.finish().unwrap()
}

/// Returns `equal`, or `changed: ` and the sorted paths.
fn classify(rules: &str, old: &Outcome, new: &Outcome) -> String {
    let summary = compared(rules, &[(Some(old.clone()), Some(new.clone()), None)]);
    let mut paths: Vec<_> = summary.paths.iter().map(|path| path.path.clone()).collect();
    paths.sort();
    assert_eq!(summary.counts.changed, u64::from(!paths.is_empty()));
    if paths.is_empty() { "equal".to_owned() } else { format!("changed: {}", paths.join(", ")) }
}
