//! The running workers, and the queues whose replays they accept.

use std::fmt;

use arqon_admin::{Connector, Control, Error};
use arqon_proto::wire::{self, OperatorStatus};

use super::Operator;
use crate::list_operators;
use crate::safety::running;

/// A version that cannot run the steps of a queue now.
#[derive(Clone, Debug)]
pub struct MissingWorker {
    pub topic: String,
    /// Its version is empty if none has started yet.
    operator: Operator,
    /// It has workers, but none of them accepts replays of the queue.
    pub is_running: bool,
}

impl MissingWorker {
    /// The problem and its remedy, for a command that has `--recorded`.
    #[must_use]
    pub fn with_advice(&self) -> String {
        format!("{self}; start one with replays = \"only\" or \"also\", or pass --recorded {}", self.topic)
    }
}

impl fmt::Display for MissingWorker {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, operator, is_running } = self;
        if operator.version.is_empty() {
            write!(formatter, "no worker accepts replays of {topic}")
        } else if *is_running {
            write!(formatter, "{operator} is running, but none of its workers accepts replays of {topic}")
        } else {
            write!(formatter, "no worker of {operator} is running for {topic}")
        }
    }
}

pub(crate) struct Workers {
    pub control: Control,
    /// Empty if the token may not list operators.
    pub known: Vec<OperatorStatus>,
}

impl Workers {
    pub(crate) async fn list(connect: &dyn Connector) -> Result<Self, Error> {
        let mut control = connect.control().await?;
        let known = list_operators(&mut control).await?;
        Ok(Self { control, known })
    }

    /// The queues whose replays a worker of `operator` accepts. `None` if the token may not know.
    pub(super) async fn replay_queues(&mut self, operator: &Operator) -> Result<Option<Vec<String>>, Error> {
        let request = self.control.request(wire::ListOperatorVersionsRequest {
            operator_type: operator.name.clone(),
            queues_of_version: operator.version.clone(),
        });
        match self.control.client().list_operator_versions(request).await {
            Err(status) if status.code() == tonic::Code::PermissionDenied => Ok(None),
            listed => Ok(Some(listed?.into_inner().queues)),
        }
    }

    /// Those of `runs`, each a queue and a version, that are known to have no worker.
    pub(crate) async fn missing(
        &mut self,
        runs: impl IntoIterator<Item = (String, Operator)>,
    ) -> Result<Vec<MissingWorker>, Error> {
        let mut missing = Vec::new();
        for (topic, operator) in runs {
            if operator.version.is_empty()
                || self.replay_queues(&operator).await?.is_some_and(|it| !it.contains(&topic))
            {
                let is_running =
                    running(&self.known).any(|it| it.is_named(&operator.name) && it.version == operator.version);
                missing.push(MissingWorker { topic, operator, is_running });
            }
        }
        Ok(missing)
    }
}
