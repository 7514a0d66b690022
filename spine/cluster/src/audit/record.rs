//! The JSON of an audit record (docs/operating/audit.md). The event's key is the caller's tenant.

use std::net::IpAddr;

use arqon_proto::{EventType, NodeId, Record, Session, code_name, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind},
    state::truncated,
};
use serde::Serialize;
use serde_json::{Value, json};

use super::{Change, budget::Summary};

const SCHEMA: &str = "arqonbus.audit.v1";
/// Limits in bytes: of names and error messages, and of the parameters of a change and of a rejected attempt.
const TEXT_SIZE_MAX: usize = 256;
const PARAMETERS_SIZE_MAX: usize = 16 << 10;
const REJECTED_PARAMETERS_SIZE_MAX: usize = 512;

/// Where a request came from.
#[derive(Clone, Copy, Debug, Default)]
pub struct Origin {
    /// `None` if the client's Shield did not report it.
    pub client: Option<IpAddr>,
    pub shield: Option<IpAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    Succeeded,
    Denied,
    Failed,
    /// The change may have been made.
    Unknown,
}

impl Outcome {
    pub(super) fn of(status: &Result<(), Error>) -> Self {
        match status.as_ref().map_err(|error| &error.kind) {
            Ok(()) => Self::Succeeded,
            Err(ErrorKind::Denied) => Self::Denied,
            Err(ErrorKind::UnknownOutcome) => Self::Unknown,
            Err(_) => Self::Failed,
        }
    }
}

/// A record without its id, time and node.
pub(super) struct AuditRecord {
    tenant: String,
    document: Value,
}

pub(super) fn short_name(text: &str) -> &str {
    truncated(text, TEXT_SIZE_MAX)
}

impl AuditRecord {
    pub(super) fn of_change(session: &Session, origin: Origin, change: Change, status: Result<(), Error>) -> Self {
        let outcome = Outcome::of(&status);
        let is_rejected = matches!(outcome, Outcome::Denied | Outcome::Failed);
        let size_max = if is_rejected { REJECTED_PARAMETERS_SIZE_MAX } else { PARAMETERS_SIZE_MAX };
        let parameters = match change.parameters.to_string() {
            text if text.len() > size_max => {
                let mut kept = json!({ "truncated": truncated(&text, size_max) });
                // The queues of a large app must not hide a hotfix or an override.
                if let Some(verdict) = change.parameters.get("verdict").filter(|_| !is_rejected) {
                    kept["verdict"] = json!({ "outcome": verdict["outcome"], "reason": verdict["reason"] });
                }
                kept
            }
            _ => change.parameters,
        };
        let error = status.err().map(wire::Error::from);
        let document = json!({
            "subject": short_name(&session.subject),
            "token_id": (!session.id.is_empty()).then(|| short_name(&session.id)),
            "client": origin.client.map(|address| address.to_canonical()),
            "shield": origin.shield.map(|address| address.to_canonical()),
            "operation": change.operation,
            "object": short_name(&change.object),
            "parameters": parameters,
            "outcome": outcome,
            "error": error.map(|error| format!("{}: {}", code_name(exact_code(&error)), short_name(&error.message))),
        });
        Self { tenant: session.tenant.clone(), document }
    }

    pub(super) fn of_rollback(canary: &wire::Canary, reason: &str) -> Self {
        let wire::Promotion { topic, operator_type, version, .. } = canary.promotion();
        let document = json!({
            "subject": "(cluster)",
            "operation": "RollBackCanary",
            "object": short_name(&format!("{operator_type}/{version}")),
            "parameters": { "topic": topic, "share": canary.share, "reason": reason },
            "outcome": Outcome::Succeeded,
        });
        Self { tenant: canary.tenant.clone(), document }
    }

    pub(super) fn of_drain_end(end: &wire::EndDrainCommand) -> Self {
        let document = json!({
            "subject": "(cluster)",
            "operation": "RetireAppVersion",
            "object": short_name(&format!("{}/{}", end.app, end.version)),
            "parameters": { "reason": end.reason },
            "outcome": Outcome::Succeeded,
        });
        Self { tenant: end.tenant.clone(), document }
    }

    pub(super) fn of_summary(Summary { tenant, subject, outcome, count }: Summary) -> Self {
        let document = json!({
            "subject": subject,
            "operation": "Summary",
            "object": "",
            "parameters": { "count": count },
            "outcome": outcome,
        });
        Self { tenant, document }
    }

    pub(super) fn encode(self, node: NodeId, time_ms: u64) -> Record {
        let Self { tenant, mut document } = self;
        #[expect(clippy::disallowed_methods, reason = "event ids must be unique")]
        let id = uuid::Uuid::now_v7();
        document["id"] = id.to_string().into();
        document["time_ms"] = time_ms.into();
        document["node"] = node.0.into();
        document["tenant"] = tenant.as_str().into();
        Record {
            id: id.into_bytes(),
            event_type: EventType::Event as u8,
            schema: SCHEMA.to_owned(),
            key: tenant.into(),
            payload: document.to_string().into(),
            ..Record::default()
        }
    }
}

/// The record that shows `tenant` that the cluster was restored.
pub(crate) fn restore_record(tenant: &str, parameters: &Value, node: NodeId, time_ms: u64) -> Record {
    let document = json!({
        "subject": "(cluster)",
        "operation": "RestoreCluster",
        "object": "",
        "parameters": parameters,
        "outcome": Outcome::Succeeded,
    });
    AuditRecord { tenant: tenant.to_owned(), document }.encode(node, time_ms)
}

/// The most specific code of an error.
#[expect(clippy::disallowed_types, reason = "a record names the code that the client saw")]
fn exact_code(error: &wire::Error) -> wire::ErrorCode {
    if error.exact == 0 { error.code() } else { error.exact() }
}
