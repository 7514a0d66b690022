//! `arqon operator approve` and `arqon operator withdraw`.

use std::time::Duration;

use arqon_admin::Control;
use arqon_proto::lifecycle::MILLION;
use arqon_proto::wire::{self, Stage};
use arqon_replay::lifecycle::{VersionName, list_versions};

use super::records::{document, evidence_lines, latency_text, slo_text};
use crate::connect::ConnectControl;
use crate::time::{millis, parse_duration};
use crate::{Failure, change, output};

/// The share of jobs that must meet an SLO's latency, unless `--slo-latency-share` says otherwise.
const LATENCY_PPM_DEFAULT: u32 = 990_000;

/// Arguments of `arqon operator approve`.
#[derive(Clone, Debug, clap::Args)]
pub struct ApproveArgs {
    /// Worker type and version, e.g. genesis@2
    #[arg(value_name = "TYPE@VERSION")]
    operator: VersionName,
    /// Stage to approve the version for
    #[arg(long, value_enum)]
    stage: ApprovedStage,
    /// SLO: share of jobs that must succeed, e.g. 99.9% [default: unchanged]
    #[arg(long, value_name = "PERCENT", value_parser = parse_share)]
    slo_success: Option<u32>,
    /// SLO: time that a job may run, without its time in the queue, e.g. 2s [default: unchanged]
    #[arg(long, value_name = "TIME", value_parser = parse_latency)]
    slo_latency: Option<Duration>,
    /// SLO: share of jobs that must meet --slo-latency [default: unchanged, or 99%]
    #[arg(long, value_name = "PERCENT", value_parser = parse_share)]
    slo_latency_share: Option<u32>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum ApprovedStage {
    Staging,
    Production,
}

/// Arguments of `arqon operator withdraw`.
#[derive(Clone, Debug, clap::Args)]
pub struct WithdrawArgs {
    /// Worker type and version, e.g. genesis@2
    #[arg(value_name = "TYPE@VERSION")]
    operator: VersionName,
    /// Also delete the version's SLO and load-test record
    #[arg(long)]
    forget: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Parses a percentage into parts per million. The sign is required, since `0.99` could mean 99%.
fn parse_share(text: &str) -> Result<u32, String> {
    let percent = text.strip_suffix('%').and_then(|number| number.trim().parse::<f64>().ok());
    let ppm = percent.map(|percent| (percent * 1e4).round()).filter(|ppm| (1.0..f64::from(MILLION)).contains(ppm));
    ppm.map(|ppm| ppm as u32).ok_or_else(|| "expected a percentage above 0% and below 100%, such as 99.9%".to_owned())
}

fn parse_latency(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?).filter(|time| millis(*time) > 0).ok_or_else(|| "expected at least 1ms".to_owned())
}

impl ApproveArgs {
    /// `known` with the SLO flags applied; `None` if there are none.
    fn slo(&self, known: Option<wire::Slo>) -> Result<Option<wire::Slo>, Failure> {
        if self.slo_success.is_none() && self.slo_latency.is_none() && self.slo_latency_share.is_none() {
            return Ok(None);
        }
        let known = known.unwrap_or_default();
        let success_ppm = self.slo_success.unwrap_or(known.success_ppm);
        let latency_ms = self.slo_latency.map_or(known.latency_ms, millis);
        let latency_ppm = match (self.slo_latency_share, latency_ms) {
            (Some(_), 0) => return Err(Failure::usage("--slo-latency-share needs --slo-latency, such as 2s")),
            (Some(ppm), _) => ppm,
            (None, 1..) if known.latency_ppm == 0 => LATENCY_PPM_DEFAULT,
            (None, _) => known.latency_ppm,
        };
        if success_ppm == 0 {
            return Err(Failure::usage(format!("{} has no SLO yet; add --slo-success, such as 99.9%", self.operator)));
        }
        Ok(Some(wire::Slo { success_ppm, latency_ms, latency_ppm }))
    }
}

/// The version's record, if it has one, and whether the cluster requires approval.
async fn look_up(control: &mut Control, name: &VersionName) -> Result<(Option<wire::OperatorVersion>, bool), Failure> {
    let listed = list_versions(control, &name.operator_type).await?;
    Ok((listed.versions.into_iter().find(|known| known.version == name.version), listed.require_approval))
}

/// Returns the changed record, and the document that `--json` prints.
async fn change_and_warn(
    control: &mut Control,
    change: wire::ChangeOperatorVersionRequest,
) -> Result<(wire::OperatorVersion, serde_json::Value), Failure> {
    let request = control.request(change);
    let response = control.client().change_operator_version(request).await?;
    arqon_admin::warning_of(&response).iter().for_each(|warning| eprintln!("arqon: warning: {warning}"));
    let mut document = document(response.get_ref());
    document["unconfirmed_nodes"] = arqon_admin::unconfirmed_nodes(&response).into();
    Ok((response.into_inner(), document))
}

fn warn_unless_enforced(require_approval: bool) {
    if !require_approval {
        eprintln!("arqon: auth.require_approval is off on this cluster, so unapproved versions get live jobs too");
    }
}

/// Approves a version for a stage.
///
/// # Errors
/// The version lacks a requirement of production, or the control plane is unreachable or rejects the request.
pub async fn approve(args: ApproveArgs) -> Result<(), Failure> {
    let name = &args.operator;
    let mut control = args.connect.control().await?;
    let (before, require_approval) = look_up(&mut control, name).await?;
    let stage = match args.stage {
        ApprovedStage::Staging => Stage::Staging,
        ApprovedStage::Production => Stage::Production,
    };
    let slo = args.slo(before.as_ref().and_then(|known| known.slo))?;
    let change = wire::ChangeOperatorVersionRequest { stage: Some(stage.into()), slo, ..name.change() };
    let (record, document) = change_and_warn(&mut control, change).await?;
    if let (Some(slo), Some(test)) = (&record.slo, &record.load_test)
        && (1..test.latency_p99_us.div_ceil(1_000)).contains(&slo.latency_ms)
    {
        eprintln!(
            "arqon: warning: the load test's p99 of {} exceeds the SLO's latency",
            latency_text(test.latency_p99_us)
        );
    }
    if stage == Stage::Production {
        warn_unless_enforced(require_approval);
    }
    let is_changed = before.as_ref() != Some(&record);
    let slo = record.slo.map(|slo| format!("; SLO: {}", slo_text(&slo))).unwrap_or_default();
    let is_demoted = stage == Stage::Staging && before.is_some_and(|known| known.stage() == Stage::Production);
    let demoted = if is_demoted { " and no longer for production" } else { "" };
    match is_changed {
        _ if args.json => return change::json(document, Some(is_changed)),
        true => output::line(format_args!("approved {name} for {}{demoted}{slo}", stage.name()))?,
        false => change::unchanged(format_args!("{name} is already approved for {}{slo}", stage.name()))?,
    }
    evidence_lines(&record).iter().try_for_each(|line| output::line(format_args!("{line}")))
}

/// Returns a version to the prototype stage.
///
/// # Errors
/// The version has no record, or the control plane is unreachable or rejects the request.
pub async fn withdraw(args: WithdrawArgs) -> Result<(), Failure> {
    let name = &args.operator;
    let mut control = args.connect.control().await?;
    let (before, require_approval) = look_up(&mut control, name).await?;
    if before.is_none() && !args.forget {
        return Err(Failure::failed(format!("{name} has no record; `arqon operator describe` lists the versions")));
    }
    let stage = before.as_ref().map_or(Stage::Prototype, wire::OperatorVersion::stage);
    let is_changed = stage != Stage::Prototype || (args.forget && before.is_some());
    let new_stage = (!args.forget).then_some(Stage::Prototype.into());
    let change = wire::ChangeOperatorVersionRequest { stage: new_stage, delete: args.forget, ..name.change() };
    let (_, document) = change_and_warn(&mut control, change).await?;
    if stage == Stage::Production {
        warn_unless_enforced(require_approval);
    }
    match is_changed {
        _ if args.json => change::json(document, Some(is_changed)),
        true if args.forget => output::line(format_args!("deleted the approval, SLO and load test of {name}")),
        true => {
            output::line(format_args!("withdrew the approval of {name} for {}; running jobs may finish", stage.name()))
        }
        false => {
            change::unchanged(format_args!("{name} is not approved; `arqon operator describe` lists the versions"))
        }
    }
}
