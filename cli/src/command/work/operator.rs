//! `arqon work` as a registered operator, which can be load-tested, approved and stopped.

use arqon_operators::{check_registration, platform::host_name};
use arqon_proto::{provenance::REPLAY_UNSAFE_CAPABILITY, wire};
use arqon_replay::lifecycle::VersionName;
use arqon_sdk::{Job, Replays};

use super::WorkArgs;
use crate::Failure;

/// The values of `--replays`.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum ReplayMode {
    /// Live jobs only
    No,
    /// Also replay jobs, when no live jobs are waiting
    Also,
    /// Replay jobs only, until this version is promoted
    Only,
}

pub(super) fn replays(args: &WorkArgs) -> Replays {
    match args.replays {
        None if args.replay_safe => Replays::Also,
        None | Some(ReplayMode::No) => Replays::No,
        Some(ReplayMode::Also) => Replays::Also,
        Some(ReplayMode::Only) => Replays::Only,
    }
}

/// The worker is an operator if it has `--operator` or its queue is exclusive, since only an operator may fire.
pub(super) fn registration(args: &WorkArgs, is_exclusive: bool) -> Result<Option<wire::OperatorRegistration>, Failure> {
    let first_segment = args.topic.split('.').next().unwrap_or_default();
    let (flag, operator_type, version) = match &args.operator {
        Some(VersionName { operator_type, version }) => ("--operator", operator_type.as_str(), version.as_str()),
        None if is_exclusive => {
            ("--operator-type", args.operator_type.as_deref().unwrap_or(first_segment), env!("CARGO_PKG_VERSION"))
        }
        None => return Ok(None),
    };
    let refuses_replays = replays(args) != Replays::No && !args.replay_safe;
    let mut capabilities = args.labels.clone();
    capabilities.extend(refuses_replays.then(|| REPLAY_UNSAFE_CAPABILITY.to_owned()));
    let registration = wire::OperatorRegistration {
        operator_id: format!("{operator_type}-work"),
        operator_type: operator_type.to_owned(),
        version: version.to_owned(),
        hardware_profile: args.hardware_profile.as_deref().unwrap_or("cpu").to_owned(),
        capabilities,
        stage: "staging".to_owned(),
        app: args.app.clone().unwrap_or_default(),
        host: host_name(),
        ..Default::default()
    };
    check_registration(&registration).map_err(|error| Failure::usage(format!("{flag}: {error}")))?;
    Ok(Some(registration))
}

/// `APP@VERSION`, to which the jobs that the command submits are pinned. Empty without `--app`.
pub(super) fn app_version(args: &WorkArgs) -> String {
    args.app.as_ref().zip(args.operator.as_ref()).map(|(app, it)| format!("{app}@{}", it.version)).unwrap_or_default()
}

/// Why the command must not run for `job`, if it must not.
pub(super) fn replay_refusal(job: &Job, args: &WorkArgs) -> Option<&'static str> {
    (!job.has_effects() && !args.replay_safe).then_some(
        "the command may have external side effects, which this replay does not allow; pass --replay-safe to `arqon work` \
         if it has none while ARQON_JOB_EFFECTS is 0, or use `arqon replay start --allow-effects`",
    )
}
