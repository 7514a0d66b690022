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
    /// Exempt these topics from the policies of wider patterns
    #[arg(long = "override")]
    overrides: bool,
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
    let BindArgs { policy, pattern, shadow, overrides, connect, json } = args;
    let mut control = connect.control().await?;
    let mode = if overrides { wire::BindingMode::Override } else { wire::BindingMode::Add };
    let binding = wire::PolicyBinding { pattern, policy, shadow, mode: mode.into(), ..Default::default() };
    let matches = |known: &&wire::PolicyBinding| (&known.pattern, known.shadow) == (&binding.pattern, shadow);
    let request = control.request(wire::ListPoliciesRequest {});
    let before = control.client().list_policies(request).await.ok().map(|listed| listed.into_inner().bindings);
    let request = control.request(wire::BindPolicyRequest { binding: Some(binding.clone()), replace: false });
    let response = control.client().bind_policy(request).await?;
    let bindings = &response.get_ref().bindings;
    let stored = bindings.iter().find(matches).unwrap_or(&binding);
    let differs = |old: &wire::PolicyBinding| !old.binds(&binding.policy) || old.mode != stored.mode;
    let changed = before.map(|before| before.iter().find(matches).is_none_or(differs));
    if json {
        let mut document = binding_document(stored, &binding.policy);
        document["unconfirmed_nodes"] = arqon_admin::unconfirmed_nodes(&response).into();
        return change::json(document, changed);
    }
    if changed == Some(false) {
        return change::unchanged(format_args!("{} is already bound to {}", binding.policy, binding.pattern));
    }
    let mode = if shadow { " in shadow mode" } else { "" };
    output::line(format_args!("bound {} to {}{mode}", binding.policy, binding.pattern))?;
    if stored.overrides() && bindings.iter().any(|other| stored.is_narrower_than(other)) {
        output::line(format_args!("{} is exempt from the policies of wider patterns", binding.pattern))?;
    }
    for exempt in bindings.iter().filter(|other| other.overrides() && other.is_narrower_than(stored)) {
        output::line(format_args!("{} is exempt from it, because its binding is an override", exempt.pattern))?;
    }
    Ok(())
}

/// Arguments of `arqon overseer unbind`.
#[derive(Clone, Debug, clap::Args)]
pub struct UnbindArgs {
    /// Topic name or pattern, exactly as passed to `bind`
    #[arg(value_name = "TOPICS")]
    pattern: String,
    /// Detach only this policy, and end the pattern's --override [default: all policies of the pattern]
    #[arg(long, value_name = "NAME")]
    policy: Option<String>,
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
    let UnbindArgs { pattern, policy, shadow, connect, json } = args;
    let mut control = connect.control().await?;
    let only = policy.clone().unwrap_or_default();
    let request = control.request(wire::UnbindPolicyRequest { pattern: pattern.clone(), shadow, policy: only });
    let bindings = control.client().unbind_policy(request).await?.into_inner().bindings;
    if json {
        return output::json(&json!({ "topics": pattern, "shadow": shadow, "unbound": true }));
    }
    let Some(policy) = policy else { return output::line(format_args!("removed the policy binding for {pattern}")) };
    output::line(format_args!("unbound {policy} from {pattern}"))?;
    let kept = bindings.iter().find(|binding| binding.pattern == pattern && binding.shadow == shadow);
    if kept.is_some_and(|kept| bindings.iter().any(|other| kept.is_narrower_than(other))) {
        output::line(format_args!("the policies of wider patterns apply to {pattern}; `bind --override` exempts it"))?;
    }
    Ok(())
}
