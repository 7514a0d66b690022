//! One change of a plan: how it is shown, checked and sent.

use arqon_proto::wire::{self, metadata_command::Command};
use arqon_proto::{self as proto, Need, Needs};
use serde_json::{Map, Value, json};

use super::objects::Id;
use super::write::Fields;
use crate::Failure;
use crate::command::circuit::plan::{Change, changes};
use crate::connect::{ConnectControl, Control};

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
    /// A step that creates an object, or changes the one that has the settings `before`.
    pub fn new(id: Id, action: Action, before: Option<Fields>, after: Fields) -> Self {
        let verb = if before.is_some() { Verb::Change } else { Verb::Create };
        Self { id, verb, action, before: before.unwrap_or_default(), after, edges_before: Vec::new() }
    }

    pub fn deletion(id: Id, action: Action) -> Self {
        Self { verb: Verb::Delete, ..Self::new(id, action, None, Fields::new()) }
    }

    /// The settings that differ, each with its old and new value.
    pub fn differences(&self) -> impl Iterator<Item = (&'static str, Option<&str>, Option<&str>)> {
        fn value<'a>(fields: &'a Fields, path: &str) -> Option<&'a str> {
            fields.iter().find(|(known, _)| *known == path).map(|(_, value)| value.as_str())
        }
        let removed = self.before.iter().filter(|(path, _)| value(&self.after, path).is_none());
        let paths = self.after.iter().chain(removed).map(|(path, _)| *path);
        let all = paths.map(|path| (path, value(&self.before, path), value(&self.after, path)));
        all.filter(|(_, before, after)| before != after)
    }

    fn edge_changes(&self) -> Vec<Change<'_>> {
        match &self.action {
            Action::ApplyCircuit(request) => changes(&self.edges_before, &request.edges),
            _ => Vec::new(),
        }
    }

    pub fn lines(&self) -> Vec<String> {
        let sign = match self.verb {
            Verb::Create => '+',
            Verb::Change => '~',
            Verb::Delete => '-',
        };
        let settings = self.differences().map(|(path, before, after)| match self.verb {
            Verb::Create => format!("{path}: {}", after.unwrap_or_default()),
            _ => format!("{path}: {} -> {}", before.unwrap_or("none"), after.unwrap_or("none")),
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

macro_rules! actions {
    ($($variant:ident($request:ident) => $call:ident,)*) => {
        /// A request to the cluster.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Action {
            ApplyCircuit(wire::ApplyCircuitRequest),
            ChangeBudget(wire::ChangeBudget),
            $($variant(wire::$request),)*
        }

        impl Action {
            /// The permissions that the request requires.
            pub fn needs(&self) -> Vec<Need<'_>> {
                match self {
                    Self::ApplyCircuit(request) => circuit_needs(request),
                    Self::ChangeBudget(request) => vec![request.need()],
                    $(Self::$variant(request) => vec![request.need()],)*
                }
            }

            /// Sends the request, and returns the cluster's warnings.
            ///
            /// # Errors
            /// The cluster is unreachable or rejects it.
            pub async fn send(&self, control: &mut Control, connect: &ConnectControl) -> Result<Vec<String>, Failure> {
                match self.clone() {
                    Self::ApplyCircuit(request) => {
                        let request = control.request(request);
                        return Ok(control.client().apply_circuit(request).await?.into_inner().warnings);
                    }
                    Self::ChangeBudget(request) => {
                        connect.client().await?.budget(&request.topic, request.change).await?;
                    }
                    $(Self::$variant(request) => {
                        let request = control.request(request);
                        return Ok(Vec::from_iter(arqon_admin::warning_of(&control.client().$call(request).await?)));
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
    let topics = edges.flat_map(|edge| {
        [Need::Topic(proto::Verb::Subscribe, &edge.from), Need::Topic(proto::Verb::Publish, &edge.to)]
    });
    std::iter::once(request.need()).chain(topics).collect()
}

impl Action {
    /// The metadata command that a node makes of the request, if any. A jobs topic is assumed to be empty.
    pub fn command(&self, tenant: &str) -> Option<Command> {
        let tenant = tenant.to_owned();
        Some(match self.clone() {
            Self::ChangeBudget(_) => return None,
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
                Command::BindPolicy(wire::BindPolicyCommand { binding })
            }
            Self::Unbind(wire::UnbindPolicyRequest { pattern, shadow }) => {
                Command::UnbindPolicy(wire::UnbindPolicyCommand { tenant, pattern, shadow })
            }
            Self::CreateTopic(request) => {
                let config = Some(wire::TopicConfig { tenant, ..request.config? });
                Command::CreateTopic(wire::CreateTopicCommand { config, ..Default::default() })
            }
            Self::AlterTopic(request) => Command::AlterTopic(wire::AlterTopicCommand {
                queue: None,
                tenant,
                name: request.topic,
                topic_id: 0,
                retention_ms: request.retention_ms,
                retention_bytes: request.retention_bytes,
                attempts_max: request.attempts_max,
                partitions: request.partitions,
                empty: true,
                keeps_unworked: request.keeps_unworked,
                local_retention_ms: request.local_retention_ms,
                local_retention_bytes: request.local_retention_bytes,
            }),
            Self::DeleteTopic(request) => {
                Command::DeleteTopic(wire::DeleteTopicCommand { tenant, name: request.topic, topic_id: 0 })
            }
            Self::ApplyCircuit(wire::ApplyCircuitRequest { name, edges, .. }) => {
                Command::ApplyCircuit(wire::ApplyCircuitCommand { tenant, name, edges, ..Default::default() })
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
