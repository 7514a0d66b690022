//! Finds the events that a change to a circuit would skip or repeat, so that the user can confirm it.

use std::time::Duration;

use arqon_proto::Feature;
use arqon_proto::wire::{self, EdgeSpec, EdgeStatus};
use tokio::time::{Instant, sleep};

use crate::{Control, Error};

/// A running edge always lags a little. What it processes within this time is no backlog.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One sentence for each edge that would skip or repeat events if the circuit changed from `before` to `after`.
pub(crate) async fn risks(
    control: &mut Control,
    circuit: &str,
    before: &[EdgeSpec],
    after: &[EdgeSpec],
) -> Result<Vec<String>, Error> {
    let mut risks = Vec::new();
    for old in before.iter().filter(|old| old.operator.is_empty()) {
        let is_successor = |new: &&EdgeSpec| new.name == old.name || new.renamed_from(before, after) == Some(old);
        let EdgeSpec { name, from, .. } = old;
        match after.iter().find(is_successor) {
            Some(new) if new.name == old.name && new.has_topics_of(old) => continue,
            Some(new) if new.earliest && new.from == old.from => {
                // If the edge had that start already, the user may have meant only to rename it.
                if old.earliest && new.has_topics_of(old) {
                    risks.push(format!(
                        "edge {circuit}/{name} is renamed with `start: earliest`, so it sends all events of {from} \
                         again (without `start`, it continues)"
                    ));
                }
                continue;
            }
            Some(new) if new.has_topics_of(old) && keeps_renamed_edges(control).await? => continue,
            _ => {}
        }
        let count = match backlog(control, circuit, name).await? {
            Some(0) => continue,
            Some(count) => count.to_string(),
            None => "an unknown number".to_owned(),
        };
        risks.push(format!("edge {circuit}/{name} ends, and drops its backlog: {count} of the events of {from}"));
    }
    Ok(risks)
}

async fn keeps_renamed_edges(control: &mut Control) -> Result<bool, Error> {
    let request = control.request(wire::ClusterStatusRequest {});
    Ok(control.client().cluster_status(request).await?.into_inner().format >= Feature::EdgeRenames.format())
}

/// The number of events that wait for an edge. `None` if a leader of its source does not respond.
async fn backlog(control: &mut Control, circuit: &str, edge: &str) -> Result<Option<u64>, Error> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let mut goal = None;
    loop {
        let (_, edges) = super::describe(control, circuit).await?;
        let status: EdgeStatus = edges.into_iter().find(|status| status.name == edge).unwrap_or_default();
        let lag = status.silent.is_empty().then_some(status.lag);
        if let Some(lag) = lag {
            if lag == 0 || status.paused || status.stopped {
                return Ok(Some(lag));
            }
            if status.problems.is_empty() && status.passed >= *goal.get_or_insert(status.passed + lag) {
                return Ok(Some(0));
            }
        }
        if Instant::now() >= deadline {
            return Ok(lag);
        }
        sleep(POLL_INTERVAL).await;
    }
}
