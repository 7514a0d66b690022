//! `arqon overseer`: manages the policies that check events before they are written.

mod add;
mod backtest;
mod bind;
mod check;
mod lines;
mod list;

use arqon_overseer::{Input, Verdict};
use arqon_proto::wire::PolicyInput;

use self::add::{AddArgs, RemoveArgs};
use self::backtest::BacktestArgs;
use self::bind::{BindArgs, UnbindArgs};
use self::check::CheckArgs;
use self::list::ListArgs;
use crate::Failure;

/// Subcommands of `arqon overseer`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum OverseerCommand {
    /// Evaluate a policy against the events in a file, without a cluster
    #[command(after_help = "Examples:\n  arqon overseer check pulse_limits.wasm --input payload jobs.jsonl\n  \
        arqon consume demo.events --from 1h --stop-at-end --json | arqon overseer check prompts.wasm -\n\n\
        Each line is an event as printed by `arqon consume --json`, an event with a JSON payload, or a bare\n\
        payload.")]
    Check(CheckArgs),
    /// Add a policy to the cluster, or replace a policy's module
    #[command(after_help = "Examples:\n  arqon overseer add pulse_limits.wasm --input payload\n  \
        arqon overseer add prompts.wasm --name prompts --entrypoint studio/prompts/verdict\n\n\
        A new policy has no effect until it is bound to topics. A replacement applies immediately to the\n\
        existing bindings. Requires the admin:policies permission.")]
    Add(AddArgs),
    /// Remove a policy that is not bound to any topic
    #[command(after_help = "Example: arqon overseer remove prompts")]
    Remove(RemoveArgs),
    /// Attach a policy to topics, including matching topics created later
    #[command(after_help = "Examples:\n  arqon overseer bind pulse_limits nvm.jobs\n  \
        arqon overseer bind prompts 'genesis.*' --shadow\n  \
        arqon overseer bind allow_all genesis.artifacts --override\n\n\
        Every policy that matches a topic applies, from the widest pattern to the narrowest, and the strictest\n\
        verdict counts. With --shadow, the policy is not enforced and only reports its verdicts to the topic\n\
        overseer.verdicts.")]
    Bind(BindArgs),
    /// Detach a policy from topics
    #[command(after_help = "Example: arqon overseer unbind nvm.jobs")]
    Unbind(UnbindArgs),
    /// List policies and their bindings
    #[command(after_help = "Example: arqon overseer list --json")]
    List(ListArgs),
    /// Evaluate a policy against the events stored in a topic
    #[command(after_help = "Examples:\n  arqon overseer backtest nvm.jobs --from 7d\n  \
        arqon overseer backtest nvm.jobs --policy stricter.wasm --input payload\n\n\
        This is read-only. Events that were blocked at publish time are counted but cannot be evaluated.")]
    Backtest(BacktestArgs),
}

/// The input passed to a policy module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum InputKind {
    /// The whole event, with `payload` as JSON.
    #[default]
    Event,
    /// Only the payload.
    Payload,
}

impl From<InputKind> for Input {
    fn from(kind: InputKind) -> Self {
        match kind {
            InputKind::Event => Self::Event,
            InputKind::Payload => Self::Payload,
        }
    }
}

impl From<InputKind> for PolicyInput {
    fn from(kind: InputKind) -> Self {
        match kind {
            InputKind::Event => Self::Event,
            InputKind::Payload => Self::Payload,
        }
    }
}

fn verdict_name(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Allow => "ALLOW",
        Verdict::Redact(_) => "ALLOW_WITH_REDACTION",
        Verdict::Block => "BLOCK",
        Verdict::Quarantine => "QUARANTINE",
    }
}

/// Runs the subcommand.
///
/// # Errors
/// A file is invalid, or the cluster is unreachable or rejects the request.
pub async fn overseer(command: OverseerCommand) -> Result<(), Failure> {
    match command {
        OverseerCommand::Check(args) => check::check(&args),
        OverseerCommand::Add(args) => add::add(args).await,
        OverseerCommand::Remove(args) => add::remove(args).await,
        OverseerCommand::Bind(args) => bind::bind(args).await,
        OverseerCommand::Unbind(args) => bind::unbind(args).await,
        OverseerCommand::List(args) => list::list(args).await,
        OverseerCommand::Backtest(args) => backtest::backtest(args).await,
    }
}
