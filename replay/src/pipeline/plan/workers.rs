//! The running workers, and the queues whose replays they accept.

use std::time::Duration;

use arqon_admin::{Connector, Control, Error};
use arqon_proto::wire;
use tokio::time::{Instant, sleep};

use super::Operator;
use crate::{list_operators, live_versions};

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A version that cannot run the steps of a queue now.
#[derive(Clone, Debug)]
pub struct MissingWorker {
    pub topic: String,
    pub problem: String,
}

impl MissingWorker {
    /// The problem and its remedy, for a command that has `--recorded`.
    #[must_use]
    pub fn with_advice(&self) -> String {
        format!("{}; start one with replays = \"only\" or \"also\", or pass --recorded {}", self.problem, self.topic)
    }
}

/// The queues whose replays a worker of `operator` accepts. `None` if the token may not know.
pub(super) async fn replay_queues(control: &mut Control, operator: &Operator) -> Result<Option<Vec<String>>, Error> {
    let Operator { name: operator_type, version: queues_of_version } = operator.clone();
    let request = control.request(wire::ListOperatorVersionsRequest { operator_type, queues_of_version });
    match control.client().list_operator_versions(request).await {
        Err(status) if status.code() == tonic::Code::PermissionDenied => Ok(None),
        listed => Ok(Some(listed?.into_inner().queues)),
    }
}

/// Those of `runs`, each a queue and a version, that are known to have no worker after `timeout`.
pub(crate) async fn missing_workers(
    connect: &dyn Connector,
    runs: Vec<(String, Operator)>,
    timeout: Duration,
) -> Result<Vec<MissingWorker>, Error> {
    let deadline = Instant::now() + timeout;
    let mut control = connect.control().await?;
    let known = list_operators(&mut control).await?;
    let mut missing = Vec::new();
    for (topic, operator) in runs {
        let problem = loop {
            if operator.version.is_empty() {
                break Some(format!("no worker accepts replays of {topic}"));
            } else if replay_queues(&mut control, &operator).await?.is_none_or(|it| it.contains(&topic)) {
                break None;
            } else if Instant::now() < deadline {
                sleep(RETRY_DELAY).await;
            } else if live_versions(&known, &operator.name).contains(&operator.version) {
                break Some(format!("{operator} is running, but none of its workers accepts replays of {topic}"));
            } else {
                break Some(format!("no worker of {operator} is running for {topic}"));
            }
        };
        missing.extend(problem.map(|problem| MissingWorker { topic, problem }));
    }
    Ok(missing)
}
