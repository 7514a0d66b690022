//! One change of a plan: how it is shown, checked and sent.

use std::time::UNIX_EPOCH;

use arqon_proto::Verb::{Admin, Publish, Subscribe};
use arqon_proto::wire::{self, metadata_command::Command, schedule_command};
use arqon_proto::{Need, Needs};
use serde_json::{Map, Value, json};

use super::objects::Id;
use super::write::Fields;
use crate::circuit::plan::{Change, changes};
use crate::settings::Schedule;
use crate::{Connector, Control, Error, millis};

/// A plan shows this many characters of a value, such as a payload.
const SHOWN_SIZE_MAX: usize = 256;

/// What a step does to its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Create,
    Change,
    Delete,
}

/// A request, and what it changes.
#[derive(Clone, Debug)]
pub struct Step {
    pub id: Id,
    pub verb: Verb,
    pub action: Action,
    pub before: Fields,
    pub after: Fields,
    /// Of a circuit.
    pub edges_before: Vec<wire::EdgeSpec>,
}

impl Step {
    /// The JSON Schemas that the step's topic has afterwards, if it changes them.
    pub fn schemas(&self) -> Option<&[wire::Schema]> {
        let Action::AlterTopic(request) = &self.action else { return None };
        request.schemas.as_ref().map(|change| &*change.add)
    }

    /// A step that creates an object, or changes the one that has the settings `before`.
    pub fn new(id: Id, action: Action, before: Option<Fields>, after: Fields) -> Self {
        let verb = if before.is_some() { Verb::Change } else { Verb::Create };
        Self { id, verb, action, before: before.unwrap_or_default(), after, edges_before: Vec::new() }
    }

    pub fn deletion(id: Id, action: Action) -> Self {
        Self { verb: Verb::Delete, ..Self::new(id, action, None, Fields::new()) }
    }

    /// The settings that differ, each with its old and new value.
    pub fn differences(&self) -> impl Iterator<Item = (&str, Option<&str>, Option<&str>)> {
        fn value<'a>(fields: &'a Fields, path: &str) -> Option<&'a str> {
            fields.iter().find(|(known, _)| *known == path).map(|(_, value)| value.as_str())
        }
        let removed = self.before.iter().filter(|(path, _)| value(&self.after, path).is_none());
        let paths = self.after.iter().chain(removed).map(|(path, _)| path.as_str());
        let all = paths.map(|path| (path, value(&self.before, path), value(&self.after, path)));
        all.filter(|(_, before, after)| before != after)
    }

    pub fn edge_changes(&self) -> Vec<Change<'_>> {
        match &self.action {
            Action::ApplyCircuit(request) => changes(&self.edges_before, &request.edges),
            _ => Vec::new(),
        }
    }

    /// As [`crate::circuit::Plan::risks`].
    ///
    /// # Errors
    /// The control plane is unreachable or rejects a request.
    pub async fn edge_risks(&self, control: &mut Control) -> Result<Vec<String>, Error> {
        let Action::ApplyCircuit(request) = &self.action else { return Ok(Vec::new()) };
        crate::circuit::backlog::risks(control, &request.name, &self.edges_before, &request.edges).await
    }

    pub fn lines(&self) -> Vec<String> {
        let sign = match self.verb {
            Verb::Create => '+',
            Verb::Change => '~',
            Verb::Delete => '-',
        };
        let settings = self.differences().map(|(path, before, after)| match self.verb {
            Verb::Create => format!("{path}: {}", shown(after)),
            _ => format!("{path}: {} -> {}", shown(before), shown(after)),
        });
        let edges = self.edge_changes();
        let details = settings.chain(edges.iter().flat_map(Change::lines)).map(|line| format!("    {line}"));
        std::iter::once(format!("{sign} {}", self.id)).chain(details).collect()
    }

    pub fn document(&self) -> Value {
        let action = match self.verb {
            Verb::Create => "create",
            Verb::Change => "change",
            Verb::Delete => "delete",
        };
        let settings = self.differences();
        let settings =
            settings.map(|(path, before, after)| (path.to_owned(), json!({ "before": before, "after": after })));
        json!({
            "action": action,
            "kind": self.id.kind.word(),
            "name": self.id.name,
            "settings": settings.collect::<Map<_, _>>(),
            "edges": self.edge_changes().iter().map(Change::document).collect::<Vec<_>>(),
        })
    }
}

fn shown(value: Option<&str>) -> String {
    let value = value.unwrap_or("none").replace(char::is_control, " ");
    value.char_indices().nth(SHOWN_SIZE_MAX).map(|(end, _)| format!("{}...", &value[..end])).unwrap_or(value)
}

macro_rules! actions {
    ($($variant:ident($request:ident) => $call:ident,)*) => {
        /// A request to the cluster.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Action {
            ApplyCircuit(wire::ApplyCircuitRequest),
            ChangeBudget(wire::ChangeBudget),
            ConfigureQueue(wire::ConfigureQueue),
            PauseQueue(wire::PauseQueueRequest),
            /// `from` is the topic that has the schedule now, or else `topic`.
            SetSchedule { name: String, topic: String, from: String, schedule: Schedule },
            DeleteSchedule { name: String, topic: String },
            $($variant(wire::$request),)*
        }

        impl Action {
            /// The permissions that the request requires.
            pub fn needs(&self) -> Vec<Need<'_>> {
                match self {
                    Self::ApplyCircuit(request) => circuit_needs(request),
                    Self::ChangeBudget(request) => vec![request.need()],
                    Self::ConfigureQueue(request) => vec![request.need()],
                    Self::PauseQueue(request) => vec![request.need()],
                    Self::SetSchedule { topic, from, .. } => {
                        vec![Need::Topic(Admin, topic), Need::Topic(Publish, topic), Need::Topic(Admin, from)]
                    }
                    Self::DeleteSchedule { topic, .. } => vec![Need::Topic(Admin, topic)],
                    $(Self::$variant(request) => vec![request.need()],)*
                }
            }

            /// Sends the request, and returns the cluster's warnings.
            ///
            /// # Errors
            /// The cluster is unreachable or rejects it.
            pub async fn send(&self, control: &mut Control, connect: &dyn Connector) -> Result<Vec<String>, Error> {
                match self.clone() {
                    Self::ApplyCircuit(request) => {
                        let request = control.request(request);
                        let response = control.client().apply_circuit(request).await?;
                        let unconfirmed = crate::unconfirmed_warning(&response);
                        return Ok(response.into_inner().warnings.into_iter().chain(unconfirmed).collect());
                    }
                    Self::ChangeBudget(request) => {
                        connect.client().await?.budget(&request.topic, request.change).await?;
                    }
                    Self::ConfigureQueue(wire::ConfigureQueue { topic, change: Some(change), .. }) => {
                        connect.client().await?.configure_queue(&topic, change).await?;
                    }
                    Self::ConfigureQueue(wire::ConfigureQueue { topic, answer_schema, .. }) => {
                        connect.client().await?.set_answer_schema(&topic, &answer_schema).await?;
                    }
                    Self::PauseQueue(request) => {
                        // The queue may be new.
                        super::tenant::leaders(control, &request.topic).await?;
                        let request = control.request(request);
                        control.client().pause_queue(request).await?;
                    }
                    Self::SetSchedule { name, topic, from, mut schedule } => {
                        let client = connect.client().await?;
                        if from != topic {
                            let was_paused = client.schedule(&name).await?.schedule.map(|old| old.paused);
                            schedule.paused = schedule.paused.or(was_paused);
                            client.delete_schedule(&name).await?;
                        }
                        schedule.set(&client, &name, &topic).await?;
                    }
                    Self::DeleteSchedule { name, .. } => connect.client().await?.delete_schedule(&name).await?,
                    $(Self::$variant(request) => {
                        let request = control.request(request);
                        let response = control.client().$call(request).await?;
                        let unconfirmed = crate::unconfirmed_warning(&response);
                        return Ok(crate::warning_of(&response).into_iter().chain(unconfirmed).collect());
                    })*
                }
                Ok(Vec::new())
            }
        }
    };
}

actions! {
    SetQuota(SetQuotaRequest) => set_quota,
    AddPolicy(AddPolicyRequest) => add_policy,
    RemovePolicy(RemovePolicyRequest) => remove_policy,
    Bind(BindPolicyRequest) => bind_policy,
    Unbind(UnbindPolicyRequest) => unbind_policy,
    CreateTopic(CreateTopicRequest) => create_topic,
    AlterTopic(AlterTopicRequest) => alter_topic,
    DeleteTopic(DeleteTopicRequest) => delete_topic,
    DeleteCircuit(DeleteCircuitRequest) => delete_circuit,
    ChangeOperator(ChangeOperatorVersionRequest) => change_operator_version,
}

fn circuit_needs(request: &wire::ApplyCircuitRequest) -> Vec<Need<'_>> {
    let edges = request.edges.iter().filter(|edge| edge.operator.is_empty());
    let topics = edges.flat_map(|edge| [Need::Topic(Subscribe, &edge.from), Need::Topic(Publish, &edge.to)]);
    std::iter::once(request.need()).chain(topics).collect()
}

impl Action {
    /// The metadata command that a node makes of the request, if any. `empty`: whether a queue never had a job.
    pub fn command(&self, tenant: &str, empty: bool) -> Option<Command> {
        let tenant = tenant.to_owned();
        Some(match self.clone() {
            Self::ChangeBudget(_) | Self::PauseQueue(_) => return None,
            Self::ConfigureQueue(wire::ConfigureQueue { topic: name, change: queue, answer_schema, task: _ }) => {
                Command::AlterTopic(wire::AlterTopicCommand {
                    tenant,
                    name,
                    queue,
                    answer_schema,
                    ..Default::default()
                })
            }
            Self::SetSchedule { name, topic, from, schedule } => {
                let change = Some(schedule_command::Change::Set(schedule.into_wire(name.clone(), topic)));
                let time_ms = UNIX_EPOCH.elapsed().map_or(0, millis);
                Command::Schedule(wire::ScheduleCommand { tenant, name, time_ms, topic: from, change })
            }
            Self::DeleteSchedule { name, topic } => {
                let change = Some(schedule_command::Change::Delete(true));
                Command::Schedule(wire::ScheduleCommand { tenant, name, time_ms: 0, topic, change })
            }
            Self::SetQuota(mut request) => {
                request.quota.as_mut()?.tenant = tenant;
                Command::SetQuota(request)
            }
            Self::AddPolicy(request) => {
                let policy = Some(wire::PolicyState { tenant, ..request.policy? });
                Command::AddPolicy(wire::AddPolicyCommand { policy })
            }
            Self::RemovePolicy(request) => {
                Command::RemovePolicy(wire::RemovePolicyCommand { tenant, name: request.name })
            }
            Self::Bind(request) => {
                let binding = Some(wire::PolicyBinding { tenant, ..request.binding? });
                Command::BindPolicy(wire::BindPolicyCommand { binding, append: !request.replace })
            }
            Self::Unbind(wire::UnbindPolicyRequest { pattern, shadow, policy }) => {
                Command::UnbindPolicy(wire::UnbindPolicyCommand { tenant, pattern, shadow, policy })
            }
            Self::CreateTopic(request) => {
                let config = Some(wire::TopicConfig { tenant, ..request.config? });
                Command::CreateTopic(wire::CreateTopicCommand { config, ..Default::default() })
            }
            Self::AlterTopic(request) => Command::AlterTopic(wire::AlterTopicCommand {
                // Only `ConfigureQueue` changes these three.
                queue: None,
                task: None,
                answer_schema: String::new(),
                tenant,
                name: request.topic,
                topic_id: 0,
                retention_ms: request.retention_ms,
                retention_bytes: request.retention_bytes,
                attempts_max: request.attempts_max,
                partitions: request.partitions,
                empty,
                keeps_unworked: request.keeps_unworked,
                strict_retention: request.strict_retention,
                local_retention_ms: request.local_retention_ms,
                local_retention_bytes: request.local_retention_bytes,
                keep_key_order: request.keep_key_order,
                compression: request.compression,
                compaction: request.compaction,
                kafka_settings: request.kafka_settings,
                message_size_max: request.message_size_max,
                schemas: request.schemas,
                replication: request.replication,
                without_companions: request.without_companions,
                spread_keys: request.spread_keys,
                forget_job_ids: request.forget_job_ids,
                release_retention: request.release_retention,
            }),
            Self::DeleteTopic(request) => {
                Command::DeleteTopic(wire::DeleteTopicCommand { tenant, name: request.topic, topic_id: 0, group: 0 })
            }
            Self::ApplyCircuit(wire::ApplyCircuitRequest { name, edges, start_paused, .. }) => {
                Command::ApplyCircuit(wire::ApplyCircuitCommand {
                    tenant,
                    name,
                    edges,
                    start_paused,
                    ..Default::default()
                })
            }
            Self::DeleteCircuit(request) => {
                Command::DeleteCircuit(wire::DeleteCircuitCommand { tenant, name: request.name, circuit_id: 0 })
            }
            Self::ChangeOperator(change) => Command::ChangeOperatorVersion(wire::ChangeOperatorVersionCommand {
                tenant,
                change: Some(change),
                ..Default::default()
            }),
        })
    }
}
