//! Tries metadata commands on a private copy of the state, so that a client can check a series of changes with the
//! broker's own rules before it sends the first.

use std::sync::Arc;

use arqon_proto::{DecodeError, wire};
use arqon_spine_core::error::Error;
use arqon_spine_metadata::MetadataState;
use prost::Message;
use wire::{metadata_command::Command, schedule_command::Change};

use crate::{check_schedule, job_options, restore_warnings, schemas};

/// A copy of the metadata that no node uses.
#[derive(Clone, Debug)]
pub struct DryRun(MetadataState);

/// Why a node would reject a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Rejection {
    /// A one-line, human-readable message.
    pub message: String,
    /// The offending field or name; empty if there is none.
    pub field: String,
}

impl DryRun {
    /// Starts from `state`, which needs only the objects that the commands concern. Each circuit needs a revision.
    ///
    /// # Errors
    /// A topic has no settings.
    pub fn new(state: &wire::MetadataState) -> Result<Self, DecodeError> {
        MetadataState::decode(&state.encode_to_vec()).map(Self)
    }

    /// Applies a command, and returns its warnings. Ids of topics and circuits are looked up by name.
    ///
    /// # Errors
    /// The command is rejected, and changes nothing.
    pub fn apply(&mut self, command: Command) -> Result<Vec<String>, Rejection> {
        self.try_apply(command).map_err(|Error { message, field, .. }| Rejection { message, field })
    }

    fn try_apply(&mut self, mut command: Command) -> Result<Vec<String>, Error> {
        let mut warnings = Vec::new();
        match &mut command {
            Command::AlterTopic(alter) => {
                let topic = self.0.topic(&alter.tenant, &alter.name);
                alter.topic_id = topic.map_or(0, |topic| topic.id);
                if let Some((topic, change)) = topic.zip(alter.schemas.as_mut()) {
                    schemas::prepare(topic, change)?;
                }
            }
            Command::DeleteCircuit(delete) => {
                delete.circuit_id = self.0.circuit(&delete.tenant, &delete.name)?.circuit_id;
            }
            Command::ApplyCircuit(circuit) => {
                let known = self.0.circuit(&circuit.tenant, &circuit.name).ok();
                warnings.extend(restore_warnings(&self.0, known, circuit));
                for edge in &circuit.edges {
                    self.0.check_edge_deletions(&circuit.tenant, edge)?;
                    self.0.check_edge_sizes(&circuit.tenant, edge)?;
                    job_options::check(&self.0, &circuit.tenant, edge)?;
                    warnings.extend(job_options::warning(&self.0, &circuit.tenant, edge));
                }
            }
            Command::Schedule(wire::ScheduleCommand { tenant, time_ms, change: Some(Change::Set(set)), .. }) => {
                check_schedule(set, self.0.schedule(tenant, &set.name), *time_ms)?;
                schemas::check_schedule(self.0.topic(tenant, &set.topic).and_then(|it| it.schemas.as_deref()), set)?;
            }
            _ => {}
        }
        self.0.apply(wire::MetadataCommand { command: Some(command) })?;
        Ok(warnings)
    }

    /// The settings of a topic, and whether it keeps unprocessed jobs at its size limit.
    #[must_use]
    pub fn topic(&self, tenant: &str, name: &str) -> Option<(Arc<wire::TopicConfig>, bool)> {
        self.0.topic(tenant, name).map(|topic| (topic.config.clone(), topic.keeps_unworked))
    }

    /// The names of a tenant's topics, with their partition counts.
    pub fn topics(&self, tenant: &str) -> impl Iterator<Item = (&str, usize)> {
        self.0.topics_of(tenant).map(|topic| (&*topic.config.name, topic.partitions.len()))
    }
}
