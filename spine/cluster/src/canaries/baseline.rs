//! Chooses which of several old versions a canary is compared with.

use arqon_proto::wire::{Canary, OutcomeCounts};
use arqon_spine_core::error::{Error, ErrorKind, error};
use futures_util::future::join_all;

use super::{counts::PRIOR_JOB_COUNT, pipelines::Pipelines};
use crate::routing::Router;

/// Results of each partition that the choice is based on.
const RESULT_COUNT: u64 = 256;
/// A round has a time limit, so it may read only some of them.
const ROUND_COUNT_MAX: usize = 4;

/// The one of `versions` that has recently succeeded most often, so that a broken one does not lower the bar.
///
/// # Errors
/// OVERLOADED: the queue's results are unavailable.
pub async fn healthiest_version(router: &Router, canary: &Canary, versions: Vec<String>) -> Result<String, Error> {
    let mut reads = Vec::new();
    for version in &versions {
        reads.push(recent_outcomes(router, Canary { baseline: version.clone(), ..canary.clone() }));
    }
    let outcomes: Option<Vec<OutcomeCounts>> = join_all(reads).await.into_iter().collect();
    let Some(outcomes) = outcomes else {
        let topic = &canary.promotion().topic;
        return Err(error(ErrorKind::Overloaded, format!("cannot read the recent results of {topic}; retry shortly")));
    };
    let best = outcomes.iter().map(success_rate).zip(versions).max_by(|one, other| one.0.total_cmp(&other.0));
    Ok(best.map(|(_, version)| version).unwrap_or_default())
}

/// Of the canary's baseline, before its start.
async fn recent_outcomes(router: &Router, canary: Canary) -> Option<OutcomeCounts> {
    let mut pipelines = Pipelines::new(&canary);
    pipelines.collect(router, &canary).await;
    let mut pipelines = pipelines.rewound(RESULT_COUNT)?;
    for _ in 0..ROUND_COUNT_MAX {
        if pipelines.collect(router, &canary).await {
            break;
        }
    }
    Some(pipelines.counts()[0])
}

/// Few results count against a version, since attempts that crash or hang leave none.
fn success_rate(counts: &OutcomeCounts) -> f64 {
    (counts.succeeded + 1) as f64 / ((counts.succeeded + counts.failed + counts.unknown) as f64 + PRIOR_JOB_COUNT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_without_results_ranks_between_a_broken_and_a_working_one() {
        let rates = [(0, 9), (0, 0), (1, 0), (90, 90), (20, 1)]
            .map(|(succeeded, failed)| success_rate(&OutcomeCounts { succeeded, failed, ..Default::default() }));
        assert!(rates.is_sorted(), "{rates:?}");
    }
}
