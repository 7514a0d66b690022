//! `arqon topic undelete`: brings a deleted topic back from a cluster backup. The cluster does the work.

use std::error::Error as _;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use arqon_proto::wire::{self, TopicRestorePhase as Phase, TopicRestoreStatus};
use indicatif::HumanBytes;
use serde_json::json;
use tokio::time::sleep;
use tonic::{Code, Status};

use crate::connect::{ConnectControl, Control};
use crate::time::{format_time, millis, parse_past_time};
use crate::{Failure, confirm, output, progress};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the cluster may be unavailable, or a restored partition without a leader.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);

/// Arguments of `arqon topic undelete`.
#[derive(Clone, Debug, clap::Args)]
pub struct UndeleteArgs {
    /// Name of the deleted topic; a queue returns with its results, dead letters and artifacts
    topic: String,
    /// Restore the backup with this number [default: the newest that has the topic]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..), conflicts_with = "before")]
    backup: Option<u64>,
    /// Restore the last backup before TIME, e.g. 20m or 2031-05-01T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    before: Option<SystemTime>,
    /// A target of `arqon cluster backup` that all nodes can read; needs admin:cluster [default: the archive]
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Check and show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// Return once the restore has started
    #[arg(long)]
    no_wait: bool,
    /// Cancel the running restore of the topic
    #[arg(long, conflicts_with_all = ["backup", "before", "from", "dry_run", "no_wait"])]
    cancel: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Starts a restore or attaches to the running one, and waits for it.
///
/// # Errors
/// The user did not confirm, the cluster refuses the restore, it has failed, or its outcome is unknown.
pub async fn undelete(args: UndeleteArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let name = &args.topic;
    if args.cancel {
        let request = control.request(wire::CancelTopicRestoreRequest { topic: name.clone() });
        let status = control.client().cancel_topic_restore(request).await?.into_inner();
        if status.phase() == Phase::Done {
            return Err(Failure::failed(format!("{name} is already restored")));
        }
        return report(&args, &status, "cancelled", &format!("cancelled the restore of {name}"));
    }
    let running = running(&mut control, &args).await?;
    let mut plan = match &running {
        Some(status) => status.clone(),
        None => {
            let request = control.request(wire::RestoreTopicRequest { dry_run: true, ..request_of(&args)? });
            control.client().restore_topic(request).await?.into_inner()
        }
    };
    print_plan(&args, &plan)?;
    if args.dry_run {
        return report(&args, &plan, "planned", "nothing was changed");
    }
    if running.is_none() {
        if !args.yes {
            confirm::confirm(&format!("Restore {name} as of {}?", format_time(plan.backup_time_ms)))?;
        }
        let backup_number = plan.backup_number;
        start(&mut control, wire::RestoreTopicRequest { backup_number, before_ms: None, ..request_of(&args)? }).await?;
    }
    if args.no_wait && plan.phase() != Phase::Done {
        return report(&args, &plan, "running", &format!("restoring; `arqon topic undelete {name}` waits for it"));
    }
    let edge_reports = wait_until_done(&mut control, name, &plan).await?;
    update_warnings(&mut plan, edge_reports);
    for topic in &plan.topics {
        wait_for_leaders(&mut control, topic).await?;
    }
    report(&args, &plan, "restored", &format!("restored {name} as of {}", format_time(plan.backup_time_ms)))
}

/// Prints the edges whose outcome differs from the plan, and replaces their lines in it.
fn update_warnings(plan: &mut TopicRestoreStatus, edge_reports: Vec<String>) {
    for report in &edge_reports {
        if !plan.warnings.contains(report) {
            eprintln!("arqon: warning: {report}");
            let edge = report.split_inclusive(')').next().unwrap_or_default();
            plan.warnings.retain(|planned| !planned.starts_with(edge) || edge_reports.contains(planned));
            plan.warnings.push(report.clone());
        }
    }
}

fn request_of(args: &UndeleteArgs) -> Result<wire::RestoreTopicRequest, Failure> {
    let url = match &args.from {
        // The nodes have other working directories.
        Some(path) if !path.contains("://") => {
            std::path::absolute(path).map_err(|cause| Failure::usage(cause).at("--from"))?.display().to_string()
        }
        url => url.clone().unwrap_or_default(),
    };
    Ok(wire::RestoreTopicRequest {
        topic: args.topic.clone(),
        backup_number: args.backup.unwrap_or(0),
        before_ms: args.before.map(|time| millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())),
        url,
        dry_run: false,
        request_id: rand::random::<[u8; 16]>().to_vec().into(),
    })
}

fn is_transient(status: &Status) -> bool {
    status.code() == Code::Unavailable || status.source().is_some()
}

async fn describe(control: &mut Control, topic: &str) -> Result<TopicRestoreStatus, Status> {
    let request = control.request(wire::DescribeTopicRestoreRequest { topic: topic.to_owned() });
    Ok(control.client().describe_topic_restore(request).await?.into_inner())
}

/// The restore to attach to, which may have just finished. There is none if the command chooses a backup.
async fn running(control: &mut Control, args: &UndeleteArgs) -> Result<Option<TopicRestoreStatus>, Failure> {
    if args.dry_run || args.backup.is_some() || args.before.is_some() || args.from.is_some() {
        return Ok(None);
    }
    let began = Instant::now();
    let latest = loop {
        match describe(control, &args.topic).await {
            Err(status) if is_transient(&status) && began.elapsed() < ELECTION_TIMEOUT => sleep(POLL_INTERVAL).await,
            Err(status) if status.code() == Code::NotFound => return Ok(None),
            outcome => break outcome?,
        }
    };
    match latest.phase() {
        Phase::Running => Ok(Some(latest)),
        Phase::Done => {
            let topics = held_topics(control, &args.topic).await?;
            Ok((!topics.is_empty()).then_some(TopicRestoreStatus { topics, ..latest }))
        }
        _ => {
            eprintln!("arqon: warning: the last restore of {} did not finish: {}", args.topic, latest.failure);
            Ok(None)
        }
    }
}

/// The topic and its companions, if they exist and are held since a restore.
async fn held_topics(control: &mut Control, name: &str) -> Result<Vec<String>, Failure> {
    let request = control.request(wire::ListTopicsRequest {});
    let mut held = control.client().list_topics(request).await?.into_inner().topics;
    held.retain(|topic| topic.restore_hold);
    let Some(topic) = held.iter().find(|topic| topic.topic == name) else { return Ok(Vec::new()) };
    let names = [name.to_owned(), topic.results_topic.clone(), format!("{name}.dead"), topic.artifacts_topic.clone()];
    Ok(names.into_iter().filter(|name| held.iter().any(|topic| topic.topic == *name)).collect())
}

/// The request id makes it safe to repeat.
async fn start(control: &mut Control, request: wire::RestoreTopicRequest) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let attempt = control.request(request.clone());
        match control.client().restore_topic(attempt).await {
            Err(status) if is_transient(&status) && began.elapsed() < OUTAGE_TIMEOUT => sleep(POLL_INTERVAL).await,
            outcome => return outcome.map(drop).map_err(Failure::from),
        }
    }
}

/// Returns one line for each edge.
async fn wait_until_done(control: &mut Control, name: &str, plan: &TopicRestoreStatus) -> Result<Vec<String>, Failure> {
    let bar = progress::bar(plan.partition_count.into(), "partitions copied");
    let mut answered = Instant::now();
    let mut noticed = Instant::now();
    let outcome = loop {
        match describe(control, name).await {
            Ok(status) if status.phase() == Phase::Running => {
                answered = Instant::now();
                bar.set_position(status.copied_count.into());
            }
            Err(status) if is_transient(&status) && answered.elapsed() < OUTAGE_TIMEOUT => {}
            outcome => break outcome,
        }
        if noticed.elapsed() >= NOTICE_INTERVAL {
            noticed = Instant::now();
            let counts = format!("{} of {} partitions are copied", bar.position(), plan.partition_count);
            bar.suspend(|| eprintln!("arqon: {counts}; if this stalls, check `arqon archive status`"));
        }
        sleep(POLL_INTERVAL).await;
    };
    bar.finish_and_clear();
    let unknown = format!("; the restore may still finish, and `arqon topic undelete {name}` waits for it");
    let status = outcome.map_err(|status| Failure::from(status).followed_by(unknown))?;
    match status.phase() {
        Phase::Done if status.backup_time_ms == plan.backup_time_ms => Ok(status.warnings),
        Phase::Done => Err(Failure::failed(format!("another command has restored backup {}", status.backup_number))),
        _ => Err(Failure::failed(format!("{name} was not restored: {}", status.failure))),
    }
}

async fn wait_for_leaders(control: &mut Control, topic: &str) -> Result<(), Failure> {
    let began = Instant::now();
    while began.elapsed() < OUTAGE_TIMEOUT {
        let request = control.request(wire::DescribeTopic { topic: topic.to_owned() });
        let status =
            control.client().describe_topic(request).await.map(tonic::Response::into_inner).unwrap_or_default();
        if status.description.as_ref().is_some_and(|it| it.partitions.len() == status.leaders.len()) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Failure::failed(format!(
        "{topic} exists again, but not all partitions have a leader; see `arqon cluster status`"
    )))
}

fn print_plan(args: &UndeleteArgs, plan: &TopicRestoreStatus) -> Result<(), Failure> {
    if plan.phase() == Phase::Done {
        eprintln!("arqon: {} is already restored; nothing was changed", args.topic);
    } else if !args.json {
        output::line(format_args!("backup {}, taken at {}", plan.backup_number, format_time(plan.backup_time_ms)))?;
        output::line(format_args!("topics: {}", plan.topics.join(", ")))?;
        let work = match plan.phase() {
            Phase::Running => format!("{} copied", plan.copied_count),
            _ => format!("{} to copy", HumanBytes(plan.size)),
        };
        output::line(format_args!("partitions: {} ({work})", plan.partition_count))?;
        if !plan.groups.is_empty() {
            output::line(format_args!("consumer groups: {}", plan.groups.join(", ")))?;
        }
    }
    plan.warnings.iter().for_each(|warning| eprintln!("arqon: warning: {warning}"));
    Ok(())
}

fn report(args: &UndeleteArgs, plan: &TopicRestoreStatus, state: &str, text: &str) -> Result<(), Failure> {
    if !args.json {
        return output::line(text);
    }
    // The cluster reports these only with the plan.
    let planned = Some(plan).filter(|plan| plan.phase() == Phase::Unspecified);
    output::json(&json!({
        "topic": args.topic,
        "state": state,
        "backup": plan.backup_number,
        "backup_time_ms": plan.backup_time_ms,
        "topics": plan.topics,
        "partitions": (plan.partition_count > 0).then_some(plan.partition_count),
        "bytes": planned.map(|plan| plan.size),
        "groups": planned.map(|plan| &plan.groups),
        "warnings": (planned.is_some() || !plan.warnings.is_empty()).then_some(&plan.warnings),
    }))
}
