//! `arqon overseer list`.

use arqon_proto::wire;
use serde_json::{Value, json};

use crate::connect::{ConnectControl, warn_if_stale};
use crate::time::format_time as time;
use crate::{Failure, output};

/// Arguments of `arqon overseer list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints the policies of the token's tenant, and their bindings.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn list(args: ListArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let request = control.request(wire::ListPoliciesRequest {});
    let response = control.client().list_policies(request).await?;
    warn_if_stale(&response);
    let listed = response.into_inner();
    if args.json {
        let policies: Vec<_> = listed.policies.iter().map(policy_document).collect();
        let mut bindings = Vec::new();
        for binding in &listed.bindings {
            bindings.extend(binding.policies().map(|policy| binding_document(binding, policy)));
        }
        return output::json(&json!({ "policies": policies, "bindings": bindings }));
    }
    let bound_patterns = |policy: &wire::PolicyState, shadow: bool| {
        let bound = listed.bindings.iter().filter(|binding| binding.binds(&policy.name) && binding.shadow == shadow);
        let shown = |binding: &wire::PolicyBinding| {
            let exempts = binding.overrides() && listed.bindings.iter().any(|other| binding.is_narrower_than(other));
            format!("{}{}", binding.pattern, if exempts { " (override)" } else { "" })
        };
        let patterns: Vec<_> = bound.map(shown).collect();
        if patterns.is_empty() { "-".to_owned() } else { patterns.join(", ") }
    };
    let row = |policy: &wire::PolicyState| {
        let entrypoint = if policy.entrypoint.is_empty() { "-" } else { &policy.entrypoint };
        let hash = hex::encode(&policy.hash).chars().take(12).collect();
        vec![
            policy.name.clone(),
            hash,
            entrypoint.to_owned(),
            input_name(policy).to_owned(),
            time(policy.time_ms),
            bound_patterns(policy, false),
            bound_patterns(policy, true),
        ]
    };
    let rows: Vec<Vec<String>> = listed.policies.iter().map(row).collect();
    output::table(&["POLICY", "SHA-256", "ENTRYPOINT", "INPUT", "ADDED", "ENFORCED ON", "SHADOW ON"], &rows)
}

pub(super) fn policy_document(policy: &wire::PolicyState) -> Value {
    json!({
        "policy": policy.name,
        "hash": hex::encode(&policy.hash),
        "entrypoint": policy.entrypoint,
        "input": input_name(policy),
        "size": policy.module_size,
        "time": time(policy.time_ms),
    })
}

pub(super) fn input_name(policy: &wire::PolicyState) -> &'static str {
    match policy.input() {
        wire::PolicyInput::Event => "event",
        wire::PolicyInput::Payload => "payload",
    }
}

pub(super) fn binding_document(binding: &wire::PolicyBinding, policy: &str) -> Value {
    json!({
        "topics": binding.pattern,
        "policy": policy,
        "override": binding.overrides(),
        "shadow": binding.shadow,
        "time": time(binding.time_ms),
    })
}
