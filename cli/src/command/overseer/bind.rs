//! `arqon overseer bind` and `unbind`.

use arqon_proto::wire;
use serde_json::json;

use super::list::binding_document;
use crate::connect::ConnectControl;
use crate::{Failure, change, output};

/// Arguments of `arqon overseer bind`.
#[derive(Clone, Debug, clap::Args)]
pub struct BindArgs {
    /// Name of the policy
    policy: String,
    /// Topic name, or a prefix followed by *, e.g. 'nvm.*'
    #[arg(value_name = "TOPICS")]
    pattern: String,
    /// Report verdicts without enforcing them
    #[arg(long)]
    shadow: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Attaches a policy to topics.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn bind(args: BindArgs) -> Result<(), Failure> {
    let BindArgs { policy, pattern, shadow, connect, json } = args;
    let mut control = connect.control().await?;
    let binding = wire::PolicyBinding { pattern, policy, shadow, ..Default::default() };
    let matches = |known: &&wire::PolicyBinding| (&known.pattern, known.shadow) == (&binding.pattern, shadow);
    let request = control.request(wire::ListPoliciesRequest {});
    let before = control.client().list_policies(request).await.ok().map(|listed| listed.into_inner().bindings);
    let changed = before.map(|before| before.iter().find(matches).is_none_or(|old| old.policy != binding.policy));
    let request = control.request(wire::BindPolicyRequest { binding: Some(binding.clone()) });
    let response = control.client().bind_policy(request).await?;
    if json {
        let mut document = binding_document(response.get_ref().bindings.iter().find(matches).unwrap_or(&binding));
        document["unconfirmed_nodes"] = arqon_admin::unconfirmed_nodes(&response).into();
        return change::json(document, changed);
    }
    if changed == Some(false) {
        return change::unchanged(format_args!("{} is already bound to {}", binding.policy, binding.pattern));
    }
    let mode = if shadow { " in shadow mode" } else { "" };
    output::line(format_args!("bound {} to {}{mode}", binding.policy, binding.pattern))
}

/// Arguments of `arqon overseer unbind`.
#[derive(Clone, Debug, clap::Args)]
pub struct UnbindArgs {
    /// Topic name or pattern, exactly as passed to `bind`
    #[arg(value_name = "TOPICS")]
    pattern: String,
    /// Remove the binding that was created with --shadow
    #[arg(long)]
    shadow: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Detaches a policy from topics.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn unbind(args: UnbindArgs) -> Result<(), Failure> {
    let UnbindArgs { pattern, shadow, connect, json } = args;
    let mut control = connect.control().await?;
    let request = control.request(wire::UnbindPolicyRequest { pattern: pattern.clone(), shadow });
    control.client().unbind_policy(request).await?;
    if json {
        return output::json(&json!({ "topics": pattern, "shadow": shadow, "unbound": true }));
    }
    output::line(format_args!("removed the policy binding for {pattern}"))
}
