//! Keeps an edge that starts in the past from sending jobs to a rig a second time.

use std::collections::BTreeSet;

use arqon_proto::wire::{self, EdgeSpec, EdgeStart};
use tonic::Code;

use super::plan::{Change, Plan};
use crate::{Control, Error, Progress, ProgressFn};

/// Part of the problem of an edge that a restore or an unsafe recovery has stopped.
const RECOVERED: &str = "was recovered from a lost quorum";
/// Part of the problem of an edge that `topic undelete` has stopped.
const UNDELETED: &str = "needs review after a restore";

/// Whether edges may repeat jobs that may have fired.
#[derive(Clone, Copy)]
pub struct Refire<'a> {
    pub is_allowed: bool,
    /// Gets a warning with the count if they are allowed to.
    pub progress: ProgressFn<'a>,
}

impl Refire<'_> {
    /// # Errors
    /// As [`Self::check_changes`].
    pub async fn check_plans(self, control: &mut Control, plans: &[Plan]) -> Result<(), Error> {
        let changes: Vec<_> = plans.iter().flat_map(Plan::changes).collect();
        self.check_changes(control, &changes).await
    }

    /// # Errors
    /// An edge would start at past events that lead to a rig that has had jobs, and that is not allowed.
    pub async fn check_changes(self, control: &mut Control, changes: &[Change<'_>]) -> Result<(), Error> {
        let mut started = Vec::new();
        for change in changes {
            match *change {
                Change::Added(edge) => started.push(edge.clone()),
                Change::Changed { before, after } if (&before.from, &before.to) != (&after.from, &after.to) => {
                    started.push(after.clone());
                }
                _ => {}
            }
        }
        for edge in &started {
            if edge.earliest
                && let Some(rig) = rig_behind(control, edge, &started, false).await?
            {
                self.check(edge, &rig, retained_count(control, &edge.from).await?)?;
            }
        }
        Ok(())
    }

    /// Checks a resume of one edge, or of all if `edge` is empty.
    ///
    /// # Errors
    /// As [`Self::check_changes`].
    pub async fn check_resume(
        self,
        control: &mut Control,
        circuit: &str,
        edge: &str,
        from: EdgeStart,
    ) -> Result<(), Error> {
        for known in super::edges_before(control, circuit, edge).await? {
            self.check_resumed_edge(control, &known, from).await?;
        }
        Ok(())
    }

    async fn check_resumed_edge(
        self,
        control: &mut Control,
        (edge, status): &(EdgeSpec, wire::EdgeStatus),
        from: EdgeStart,
    ) -> Result<(), Error> {
        let is_undeleted = status.problems.iter().any(|problem| problem.contains(UNDELETED));
        let is_recovered = is_undeleted || status.problems.iter().any(|problem| problem.contains(RECOVERED));
        let count = match from {
            // The repeated events may not have reached its source yet.
            EdgeStart::Cursor | EdgeStart::Earliest if is_undeleted => None,
            EdgeStart::Earliest if status.stopped || !status.silent.is_empty() => {
                retained_count(control, &edge.from).await?
            }
            EdgeStart::Cursor if is_recovered => status.silent.is_empty().then_some(status.lag),
            _ => return Ok(()),
        };
        rig_behind(control, edge, &[], is_recovered).await?.map_or(Ok(()), |rig| self.check(edge, &rig, count))
    }

    fn check(self, edge: &EdgeSpec, rig: &str, count: Option<u64>) -> Result<(), Error> {
        let count = match count {
            Some(0) => return Ok(()),
            Some(count) => format!("up to {count}"),
            None => "an unknown number of".to_owned(),
        };
        let EdgeSpec { name, from, .. } = edge;
        let problem =
            format!("edge {name:?} sends {count} past events of {from} to {rig}, where their jobs may have fired");
        if !self.is_allowed {
            let advice = "start it at `latest`, or pass --refire to fire them again";
            return Err(Error::failed(format!("{problem}; {advice}; nothing was changed")));
        }
        (self.progress)(Progress::Warning(problem));
        Ok(())
    }
}

/// An exclusive queue that the outputs of `edge` reach through edges and results, and that may have had jobs.
async fn rig_behind(
    control: &mut Control,
    edge: &EdgeSpec,
    planned: &[EdgeSpec],
    may_lack_jobs: bool,
) -> Result<Option<String>, Error> {
    let request = control.request(wire::ListCircuitsRequest {});
    let circuits = control.client().list_circuits(request).await?.into_inner().circuits;
    let edges: Vec<_> = circuits.iter().flat_map(|circuit| &circuit.edges).chain(planned).collect();
    let mut next = vec![edge.to.clone()];
    let mut seen = BTreeSet::new();
    while let Some(name) = next.pop() {
        if name.is_empty() || !seen.insert(name.clone()) {
            continue;
        }
        let status = topic_status(control, &name).await?;
        let topic = status.description.unwrap_or_default();
        if topic.exclusive && (may_lack_jobs || status.leaders.first().is_none_or(|leader| leader.log_end > 0)) {
            return Ok(Some(name));
        }
        next.extend(edges.iter().filter(|edge| edge.from == name).map(|edge| edge.to.clone()));
        next.push(topic.results_topic);
    }
    Ok(None)
}

/// `None` if a leader does not respond.
async fn retained_count(control: &mut Control, topic: &str) -> Result<Option<u64>, Error> {
    let status = topic_status(control, topic).await?;
    let count = status.leaders.iter().map(|leader| leader.log_end.saturating_sub(leader.log_start)).sum();
    Ok((status.leaders.len() == status.description.unwrap_or_default().partitions.len()).then_some(count))
}

/// Empty for a topic that is yet to be created, or that the token cannot see.
async fn topic_status(control: &mut Control, topic: &str) -> Result<wire::TopicStatus, Error> {
    let request = control.request(wire::DescribeTopic { topic: topic.to_owned() });
    match control.client().describe_topic(request).await {
        Err(status) if matches!(status.code(), Code::NotFound | Code::PermissionDenied) => Ok(Default::default()),
        described => Ok(described?.into_inner()),
    }
}
