//! `arqon overseer add` and `remove`.

use std::path::{Path, PathBuf};

use arqon_proto::{pack_module, wire};
use serde_json::json;

use super::{
    InputKind,
    list::{input_name, policy_document},
};
use crate::connect::ConnectControl;
use crate::files::file_failed;
use crate::{Failure, change, output};

/// Arguments of `arqon overseer add`.
#[derive(Clone, Debug, clap::Args)]
pub struct AddArgs {
    /// Bundle built by `opa build -t wasm`, the Wasm module from such a bundle, or a transform module
    #[arg(value_name = "POLICY")]
    file: PathBuf,
    /// Name of the policy [default: derived from the file name]
    #[arg(long)]
    name: Option<String>,
    /// OPA rule to evaluate, e.g. rig/pulse/deny; required if the module has several [default: that of the policy being
    /// replaced]
    #[arg(long, value_name = "NAME")]
    entrypoint: Option<String>,
    /// Input passed to the module [default: that of the policy being replaced, otherwise event]
    #[arg(long, value_enum)]
    input: Option<InputKind>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Adds a policy, or replaces the policy with the same name.
///
/// # Errors
/// The file cannot be read, or the control plane is unreachable or rejects the module.
pub async fn add(args: AddArgs) -> Result<(), Failure> {
    let name = match &args.name {
        Some(name) => name.clone(),
        None => name_of(&args.file)?,
    };
    let module = std::fs::read(&args.file).map_err(|error| file_failed(&args.file, &error))?;
    let module =
        pack_module(&module).ok_or_else(|| Failure::failed("the module is too large").at(args.file.display()))?;
    let mut control = args.connect.control().await?;
    let request = control.request(wire::ListPoliciesRequest {});
    let listed = control.client().list_policies(request).await?.into_inner();
    // Keep the settings of the policy being replaced: a `deny` rule that gets the wrong input matches nothing and
    // allows everything.
    let before = listed.policies.into_iter().find(|policy| policy.name == name).unwrap_or_default();
    let policy = wire::PolicyState {
        name: name.clone(),
        module,
        entrypoint: args.entrypoint.unwrap_or_else(|| before.entrypoint.clone()),
        input: args.input.map_or(before.input, |input| wire::PolicyInput::from(input).into()),
        ..Default::default()
    };
    let request = control.request(wire::AddPolicyRequest { policy: Some(policy) });
    let added = control.client().add_policy(request).await?.into_inner().policy.unwrap_or_default();
    let changed = (&before.hash, &before.entrypoint, before.input) != (&added.hash, &added.entrypoint, added.input);
    if args.json {
        return change::json(policy_document(&added), Some(changed));
    }
    if !changed {
        return change::unchanged(format_args!("{name} already has this module and these settings"));
    }
    let verb = if before.name.is_empty() { "added" } else { "replaced" };
    let input = input_name(&added);
    let bound = listed.bindings.iter().filter(|binding| binding.binds(&name));
    let next = match bound.map(|binding| binding.pattern.as_str()).collect::<Vec<_>>().as_slice() {
        [] => format!("attach it to a topic with `arqon overseer bind {name} TOPIC`"),
        patterns => format!("it is bound to {}", patterns.join(", ")),
    };
    output::line(format_args!("{verb} {name} (input: {input}); {next}"))
}

fn name_of(file: &Path) -> Result<String, Failure> {
    let stem = file.file_stem().and_then(|stem| stem.to_str()).filter(|stem| *stem != "-");
    stem.map(|stem| stem.trim_end_matches(".tar").to_owned())
        .ok_or_else(|| Failure::usage("cannot derive a policy name from the file name; pass --name"))
}

/// Arguments of `arqon overseer remove`.
#[derive(Clone, Debug, clap::Args)]
pub struct RemoveArgs {
    /// Name of the policy
    policy: String,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Removes a policy that is not bound to any topic.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn remove(args: RemoveArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let request = control.request(wire::RemovePolicyRequest { name: args.policy.clone() });
    control.client().remove_policy(request).await?;
    if args.json {
        return output::json(&json!({ "policy": args.policy, "removed": true }));
    }
    output::line(format_args!("removed {}", args.policy))
}
