//! The running workers, and the queues whose replays they accept.

use arqon_admin::{Connector, Control, Error};
use arqon_proto::wire::{self, OperatorRegistration, OperatorStatus};

use super::Operator;
use crate::list_operators;

pub(super) struct Workers {
    control: Control,
    /// Empty if the token may not list operators.
    pub known: Vec<OperatorStatus>,
}

impl Workers {
    pub(super) async fn list(connect: &dyn Connector) -> Result<Self, Error> {
        let mut control = connect.control().await?;
        let known = list_operators(&mut control).await?;
        Ok(Self { control, known })
    }

    pub(super) fn live(&self) -> Vec<OperatorRegistration> {
        self.known.iter().filter(|status| status.live).filter_map(|status| status.registration.clone()).collect()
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

    /// Why `operator` cannot run the steps of `topic` now, if that is known.
    pub(super) async fn why_missing(&mut self, topic: &str, operator: &Operator) -> Result<Option<String>, Error> {
        let is_missing = operator.version.is_empty()
            || self.replay_queues(operator).await?.is_some_and(|queues| queues.iter().all(|queue| queue != topic));
        if !is_missing {
            return Ok(None);
        }
        let problem = if operator.version.is_empty() {
            format!("no worker accepts replays of {topic}")
        } else if self.live().iter().any(|it| it.is_named(&operator.name) && it.version == operator.version) {
            format!("{operator} is running, but none of its workers accepts replays of {topic}")
        } else {
            format!("no worker of {operator} is running for {topic}")
        };
        Ok(Some(format!("{problem}; start one with replays = \"only\" or \"also\", or pass --recorded {topic}")))
    }
}
