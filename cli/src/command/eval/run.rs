//! `arqon eval run`.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use arqon_admin::{Connector, Progress, format_duration};
use arqon_compare::ReasonKind;
use arqon_proto::wire::OperatorRegistration;
use arqon_replay::eval::Set;
use arqon_replay::pipeline::{Action, MissingWorker, NotRun, Plan, PlanOptions, StepOptions};
use arqon_replay::{Check, Diff, DiffOptions, PromoteOptions, list_operators, parse_filter};
use tokio::time::{Instant, sleep};

use super::bus::{Bus, BusArgs};
use super::until_stopped;
use super::workers::{Workers, command_count};
use crate::command::release_file::ReleaseFile;
use crate::command::replay::{ScoreArgs, exit_for};
use crate::command::reports::{Report, ReportArgs};
use crate::progress::warn;
use crate::{Failure, output};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);
/// A worker registers its steps one by one, and the set may not know them all. So the plan must stay the same for
/// this many polls.
const STABLE_POLL_COUNT: u32 = 5;

/// Arguments of `arqon eval run`.
#[derive(Clone, Debug, clap::Args)]
pub struct RunArgs {
    /// Directory of the set
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Shell command of a worker that accepts replays; it finds the bus in ARQON_SERVER and ARQON_TOKEN; repeatable
    #[arg(long = "worker", value_name = "COMMAND", required_unless_present = "bus")]
    workers: Vec<String>,
    /// How long to wait for the workers to start
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = humantime::parse_duration)]
    worker_timeout: Duration,
    /// Worker to wait for and run; repeatable [default: for each queue, the only version that accepts replays]
    #[arg(long = "operator", value_name = "[QUEUE=]NAME[@VERSION]")]
    operators: Vec<String>,
    /// Use the recorded results of this queue, task or worker instead of running it; repeatable
    #[arg(long, value_name = "TASK")]
    recorded: Vec<String>,
    /// Also run the recorded version, to measure how much its results vary; start it with another --worker
    #[arg(long)]
    baseline: bool,
    /// Allow external side effects, such as email or payments; tasks whose recorded results are used, such as those
    /// with replay_safe=False, still do not run
    #[arg(long)]
    allow_effects: bool,
    /// TOML file of comparison rules [default: every difference counts]
    #[arg(long, value_name = "FILE")]
    rules: Option<PathBuf>,
    #[command(flatten)]
    score: ScoreArgs,
    /// Pass only if the comparison satisfies this expression, as for `arqon replay promote`, e.g.
    /// 'data.changed_rate < 0.01'
    #[arg(long = "if", value_name = "EXPRESSION", value_parser = parse_filter)]
    condition: Option<String>,
    /// Accept this finding, as for `arqon app release`; repeatable
    #[arg(long, value_name = "NAME")]
    accept: Vec<String>,
    /// Release file whose rules, score, condition and recorded steps apply where no argument sets them [default:
    /// arqon-release.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The set need not have these queues.
    #[arg(skip)]
    recorded_by_file: Vec<String>,
    #[arg(skip)]
    step_options: BTreeMap<String, StepOptions>,
    #[command(flatten)]
    reports: ReportArgs,
    #[command(flatten)]
    target: BusArgs,
}

pub(super) async fn run(mut args: RunArgs) -> Result<(), Failure> {
    args.reports.clear()?;
    let file = ReleaseFile::read(args.file.as_deref())?;
    let mut score = args.score.scoring_for_set()?;
    let rules = if args.rules.is_some() { DiffOptions::read(args.rules.as_deref(), None)? } else { file.rules()? };
    let set = Set::open(&args.directory)?;
    if let Some(from_file) = file.score(Some(&set.shape().source))?.filter(|_| score.is_none()) {
        score = from_file.scoring_for_set().map_err(|failure| failure.at(file.name()))?;
    }
    let options = DiffOptions { score, ..rules };
    args.recorded_by_file = file.recorded_queues();
    args.step_options.clone_from(&file.steps);
    if args.allow_effects && file.steps.values().any(|step| step.max_calls.is_some()) {
        return Err(Failure::usage(format!("--allow-effects runs every step, but {} sets max_calls", file.name())));
    }
    if args.baseline && set.is_imported() {
        return Err(Failure::usage("--baseline needs recorded results; judge an imported set with --score"));
    }
    let is_unscored = options.score.is_none() && !set.is_imported();
    let diff = until_stopped(supervise(&args, &set, options)).await?;
    let check = Check { condition: args.condition.or(file.condition), ..Check::default() };
    let judgement = PromoteOptions { check, accept: args.accept, ..PromoteOptions::default() }.judge(&diff)?;
    let mut report = Report::new(&diff, &judgement.findings);
    let has_changed =
        judgement.open().any(|finding| matches!(finding.kind, ReasonKind::Changed | ReasonKind::ChangedCalls));
    report.about.warnings.extend((is_unscored && has_changed && !args.baseline).then(|| noise_advice(&set)));
    report.about.warnings[diff.about.warnings.len()..].iter().for_each(|it| warn(Progress::Warning(it.clone())));
    args.reports.write(std::slice::from_ref(&report))?;
    if args.reports.json {
        report.summary.rule_warnings.iter().for_each(|warning| warn(Progress::Warning(warning.to_string())));
        output::ignore_closed(output::json(&serde_json::json!(report)))?;
    } else {
        output::ignore_closed(output::line(report.terminal()))?;
    }
    exit_for(&report.summary.verdict)
}

/// Runs the bus and the workers for the duration of the comparison.
async fn supervise(args: &RunArgs, set: &Set, options: DiffOptions) -> Result<Diff, Failure> {
    let (bus, mut temporary) = args.target.open().await?;
    let client = bus.client().await?;
    set.create_topics(&client).await?;
    let mut workers = Workers::start(&args.workers, &bus)?;
    let replayed = async {
        let plan = wait_for_workers(args, set, &bus).await?;
        let app = app_of(&plan, &live_operators(&bus).await?);
        Ok::<_, Failure>((set.run(&bus, &plan, args.allow_effects, &warn).await?, app))
    };
    let bus_exited = async {
        match &mut temporary {
            Some(temporary) => temporary.cluster.exited().await.1,
            None => std::future::pending().await,
        }
    };
    let replay = tokio::select! {
        replay = replayed => replay,
        failure = workers.exited() => Err(failure),
        failure = bus_exited => Err(failure.at("the temporary bus")),
    };
    workers.stop().await;
    let (replay, app) = replay?;
    let mut diff = arqon_replay::diff(&client, &mut bus.control().await?, &replay.spec.name, options, &warn).await?;
    if let Some(app) = app {
        for versions in [&mut diff.about.old_version, &mut diff.about.new_version] {
            *versions = versions.replace(&format!("{}@", replay.spec.operator_type), &format!("{app}@"));
        }
    }
    if args.target.is_temporary() {
        diff.about.replay = args.directory.display().to_string();
    }
    Ok(diff)
}

async fn wait_for_workers(args: &RunArgs, set: &Set, bus: &Bus) -> Result<Plan, Failure> {
    let started = Instant::now();
    let mut notice_at = started + NOTICE_INTERVAL;
    let mut previous = None;
    let mut stable_count = 0;
    loop {
        match ready_plan(args, set, bus).await {
            Ok(plan) => {
                let lines = Some(plan.lines());
                stable_count = if lines == previous { stable_count + 1 } else { 0 };
                if stable_count == STABLE_POLL_COUNT {
                    return Ok(plan);
                }
                previous = lines;
            }
            Err(failure) if started.elapsed() >= args.worker_timeout => {
                let timeout = format_duration(args.worker_timeout);
                return Err(failure.at(format_args!("not ready after {timeout} (--worker-timeout)")).with_code(1));
            }
            Err(failure) => {
                previous = None;
                if notice_at <= Instant::now() {
                    warn(Progress::Notice(format!("waiting for the workers: {failure}")));
                    notice_at = Instant::now() + NOTICE_INTERVAL;
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn live_operators(bus: &Bus) -> Result<Vec<OperatorRegistration>, Failure> {
    let known = list_operators(&mut bus.control().await?).await?;
    Ok(known.into_iter().filter(|status| status.live).filter_map(|status| status.registration).collect())
}

/// The app's name, if one version of one app runs all steps.
fn app_of(plan: &Plan, live: &[OperatorRegistration]) -> Option<String> {
    let mut apps = BTreeSet::new();
    for action in plan.steps.values() {
        let Action::Run { operator, version, .. } = action else { continue };
        let mut named = live.iter().filter(|it| it.operator_type == *operator || it.operator_id == *operator);
        apps.insert((named.find(|it| it.version == *version)?.app.clone(), version));
    }
    apps.pop_first().map(|(app, _)| app).filter(|app| apps.is_empty() && !app.is_empty())
}

/// The plan, if every step that it runs has a worker.
async fn ready_plan(args: &RunArgs, set: &Set, bus: &Bus) -> Result<Plan, Failure> {
    let live = live_operators(bus).await?;
    let registered = command_count(live.iter());
    if registered < args.workers.len() {
        return Err(Failure::failed(format!(
            "{registered} of {} --worker commands registered an operator; each must connect to ARQON_SERVER",
            args.workers.len()
        )));
    }
    if args.baseline && args.target.is_temporary() {
        require_distinct_versions(&live)?;
    }
    let options = PlanOptions {
        app: new_app(set, &live).filter(|_| args.baseline),
        operators: args.operators.clone(),
        recorded: args.recorded.clone(),
        baseline: args.baseline,
        step_options: args.step_options.clone(),
    };
    let mut shape = set.shape().clone();
    for topic in &args.recorded_by_file {
        shape.queues.entry(topic.clone()).or_default().not_run.get_or_insert(NotRun::Listed);
    }
    let plan = Plan::new(bus, shape, None, &options).await?;
    let missing = Vec::from_iter(plan.missing_workers(bus).await?.iter().map(MissingWorker::with_advice));
    if missing.is_empty() { Ok(plan) } else { Err(Failure::failed(missing.join("; "))) }
}

/// If old and new code shared a version, each would get jobs of both runs, and their differences would count as noise.
fn require_distinct_versions(live: &[OperatorRegistration]) -> Result<(), Failure> {
    for OperatorRegistration { operator_id, version, .. } in live {
        if command_count(live.iter().filter(|it| it.operator_id == *operator_id && it.version == *version)) > 1 {
            return Err(Failure::failed(format!(
                "--baseline: two --worker commands run {operator_id}@{version}; give the new code its own version"
            )));
        }
    }
    Ok(())
}

/// The only running version of an app that the set did not record. Its steps must not fall back to the baseline's.
fn new_app(set: &Set, live: &[OperatorRegistration]) -> Option<(String, String)> {
    let is_recorded = |version: &str| set.shape().queues.values().any(|queue| queue.version == version);
    let new = live.iter().filter(|it| !it.app.is_empty() && !is_recorded(&it.version));
    let mut apps: BTreeSet<_> = new.map(|it| (it.app.clone(), it.version.clone())).collect();
    apps.pop_first().filter(|_| apps.is_empty())
}

fn noise_advice(set: &Set) -> String {
    let queues = set.shape().queues.values().filter(|queue| queue.not_run.is_none());
    let versions: BTreeSet<_> = queues.map(|queue| queue.version.as_str()).collect();
    format!(
        "if the results also vary between runs of the same code, add --baseline and a --worker of the recorded version \
         ({}), or judge them with --score or --rules",
        Vec::from_iter(versions).join(", ")
    )
}
