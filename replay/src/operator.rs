//! Resolves operator references (a type or ID, and a version) against the registered operators.

use std::collections::BTreeSet;

use arqon_admin::{Control, Error};
use arqon_proto::wire::{self, OperatorStatus};

use super::Replay;
use crate::safety::running;

/// The most live operators that a message lists.
const LISTED_COUNT_MAX: usize = 10;

/// Lists the registered operators. The list is empty if the token may not read it.
///
/// # Errors
/// The control plane is unreachable, or rejects the request for another reason.
pub async fn list_operators(control: &mut Control) -> Result<Vec<OperatorStatus>, Error> {
    let request = control.request(wire::ListOperatorsRequest {});
    match control.client().list_operators(request).await {
        Err(status) if status.code() == tonic::Code::PermissionDenied => Ok(Vec::new()),
        listed => Ok(listed?.into_inner().operators),
    }
}

/// Splits `NAME@VERSION`.
///
/// # Errors
/// The name or the version is missing.
pub fn split_operator(operator: &str) -> Result<(String, String), Error> {
    let named = operator.split_once('@').filter(|(name, version)| !name.is_empty() && !version.is_empty());
    let (name, version) = named.ok_or_else(|| {
        Error::invalid_argument(format!(
            "--operator {operator:?} must be TYPE@VERSION or ID@VERSION, such as genesis@2"
        ))
    })?;
    Ok((name.to_owned(), version.to_owned()))
}

/// Resolves `NAME` or `NAME@VERSION` to a name and a version.
///
/// # Errors
/// The reference is malformed, or it has no version and the number of running versions is not exactly one.
pub fn resolve_operator(operator: &str, known: &[OperatorStatus]) -> Result<(String, String), Error> {
    if operator.contains('@') {
        return split_operator(operator);
    }
    let versions = Vec::from_iter(live_versions(known, operator));
    let found = match &versions[..] {
        [version] => return Ok((operator.to_owned(), version.clone())),
        [] => format!("no running operator has that type or ID{}", listed(known)),
        _ => format!("versions {versions:?} are running"),
    };
    Err(Error::invalid_argument(format!(
        "--operator {operator:?} needs a version (TYPE@VERSION or ID@VERSION): {found}"
    )))
}

/// The versions of the live operators with this type or ID.
pub fn live_versions(known: &[OperatorStatus], name: &str) -> BTreeSet<String> {
    running(known).filter(|operator| operator.is_named(name)).map(|operator| operator.version.clone()).collect()
}

/// Why no worker accepts the jobs of an unfinished replay, if that is known.
pub fn waiting_reason(replay: &Replay, known: &[OperatorStatus]) -> Option<String> {
    let operator = replay.operator();
    let source = &replay.spec.source;
    if replay.has_ended() {
        return None;
    }
    if replay.spec.is_pipeline() {
        return replay.pipeline_waits_for();
    }
    if replay.operators.is_empty() {
        return Some(format!("no worker of {operator} is running{}", listed(known)));
    }
    if let Some(needs) = replay.waits_for() {
        return Some(format!("no worker of {operator} has the labels that its next job needs: {needs}"));
    }
    if replay.worker_count == Some(0) {
        return Some(format!(
            "{operator} is running, but none of its workers accepts replays of {source}; set replays = \"only\" \
             or \"also\" in its configuration"
        ));
    }
    replay.operators.iter().find_map(capacity_wait)
}

/// What the operator's next job lacks on its machine, such as a GPU.
pub(crate) fn capacity_wait(operator: &OperatorStatus) -> Option<String> {
    let known = operator.registration.as_ref().filter(|_| !operator.waits_for.is_empty())?;
    Some(format!("{}@{} waits for {}", known.operator_id, known.version, operator.waits_for))
}

/// The live operators, in parentheses. Empty if there are none or the token may not list them.
pub(crate) fn listed(known: &[OperatorStatus]) -> String {
    let names: BTreeSet<_> = running(known)
        .map(|one| format!("{}@{} of type {}", one.operator_id, one.version, one.operator_type))
        .collect();
    let more = if names.len() > LISTED_COUNT_MAX { ", …" } else { "" };
    let names: Vec<_> = names.into_iter().take(LISTED_COUNT_MAX).collect();
    if names.is_empty() { String::new() } else { format!(" (running: {}{more})", names.join(", ")) }
}

#[cfg(test)]
pub(super) mod tests {
    use arqon_proto::wire::OperatorRegistration;

    use super::*;

    pub(in super::super) fn status(id: &str, operator_type: &str, version: &str, live: bool) -> OperatorStatus {
        let operator_id = id.into();
        let operator_type = operator_type.into();
        let version = version.into();
        let registration = OperatorRegistration { operator_id, operator_type, version, ..Default::default() };
        OperatorStatus { registration: Some(registration), live, ..Default::default() }
    }

    #[test]
    fn the_version_is_optional_when_only_one_is_running() {
        let known = [
            status("embedder", "generic", "1", false),
            status("embedder", "generic", "2", true),
            status("ranker", "generic", "3", true),
        ];
        let resolved = |operator| resolve_operator(operator, &known).map_err(|error| error.to_string());
        assert_eq!(resolved("embedder"), Ok(("embedder".into(), "2".into())));
        assert_eq!(resolved("later@7"), Ok(("later".into(), "7".into())));
        assert!(resolved("generic").unwrap_err().contains(r#"["2", "3"]"#));
        assert!(resolved("embeder").unwrap_err().contains("running: embedder@2 of type generic, ranker@3"));
        assert!(resolved("@2").is_err() && resolved("embedder@").is_err());
    }
}
