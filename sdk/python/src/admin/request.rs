//! The operations of `Circuits` and `Replays`. Each returns what its `arqon` command prints with `--json`.

use std::{
    fs::File,
    io::{BufWriter, Write},
    num::NonZeroU64,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use arqon_admin::circuit::{self, Refire, Source, circuit_document};
use arqon_admin::{Connector, Error, Progress, ProgressFn, STALE_WARNING, is_stale, parse_point};
use arqon_proto::wire;
use arqon_replay::pipeline::{self, PipelineOptions, PlanOptions, Selection};
use arqon_replay::{
    CanaryOptions, Check, DiffOptions, PromoteError, PromoteOptions, Replay, ScoreSettings, Scorer, Scoring,
    StartOptions,
};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    ApplyCircuits {
        file: Option<PathBuf>,
        text: String,
        dry_run: bool,
        refire: bool,
        confirm: bool,
    },
    ListCircuits {},
    LiveWorkers {},
    ListTopics {},
    DeleteTopic {
        name: String,
    },
    DescribeCircuit {
        name: String,
    },
    PauseCircuit {
        name: String,
        edge: String,
    },
    ResumeCircuit {
        name: String,
        edge: String,
        start: String,
        refire: bool,
    },
    DeleteCircuit {
        name: String,
    },
    StartReplay(Box<Start>),
    StartPipeline {
        jobs: Box<Start>,
        steps: Box<Steps>,
    },
    ReplayStatus {
        name: String,
        wait: bool,
    },
    CancelReplay {
        name: String,
    },
    Diff {
        name: String,
        compare: Compare,
        rows_file: Option<PathBuf>,
    },
    Promote {
        name: String,
        compare: Compare,
        retire: Vec<String>,
        condition: Option<String>,
        min_jobs: Option<u64>,
        accept: Vec<String>,
        overrides: Option<String>,
        canary: Option<Box<Canary>>,
    },
    Undo {
        name: String,
    },
    Canary {
        name: String,
    },
}

#[derive(Deserialize)]
pub struct Compare {
    rules: Option<PathBuf>,
    group: Option<String>,
    score: Option<Box<Score>>,
}

#[derive(Deserialize)]
struct Score {
    #[serde(flatten)]
    settings: ScoreSettings,
    is_function: bool,
    expected: Option<PathBuf>,
}

impl Compare {
    fn options(self, function: Arc<dyn Scorer>) -> Result<DiffOptions, Error> {
        let score = self.score.map(|score| {
            Scoring::new(score.settings, score.is_function.then_some(function), score.expected.as_deref())
        });
        Ok(DiffOptions { score: score.transpose()?, ..DiffOptions::read(self.rules.as_deref(), self.group)? })
    }
}

#[derive(Deserialize)]
pub struct Canary {
    share: f64,
    max_extra_failures: Option<f64>,
    max_latency_ratio: Option<f64>,
    min_jobs: Option<u64>,
    grace_ms: Option<u64>,
    retry: bool,
    score: Option<String>,
    score_queue: Option<String>,
    not_worse_by: Option<f64>,
    #[serde(default)]
    lower_is_better: bool,
}

impl Canary {
    fn options(&self) -> CanaryOptions {
        let Self { share, max_extra_failures, max_latency_ratio, min_jobs, grace_ms, retry, not_worse_by, .. } = *self;
        let score = self.score.clone().map(|expression| wire::CanaryScore {
            expression,
            lower_is_better: self.lower_is_better,
            topic: self.score_queue.clone().unwrap_or_default(),
            ..Default::default()
        });
        let grace = grace_ms.map(Duration::from_millis);
        CanaryOptions { share, max_extra_failures, max_latency_ratio, min_jobs, grace, score, not_worse_by, retry }
    }
}

#[derive(Deserialize)]
pub struct Start {
    topic: String,
    operator: String,
    name: String,
    start: Option<String>,
    end: Option<String>,
    filter: String,
    sample: Option<f64>,
    limit: Option<NonZeroU64>,
    rate: String,
    /// A version, or whether to use the other running one.
    baseline: Value,
    allow_effects: bool,
}

#[derive(Deserialize)]
pub struct Steps {
    app: Option<(String, String)>,
    circuit: Option<String>,
    operators: Vec<String>,
    recorded: Vec<String>,
    group: Option<String>,
    seed: u64,
}

impl Steps {
    async fn start(
        self,
        cluster: &dyn Connector,
        jobs: StartOptions,
        progress: ProgressFn<'_>,
    ) -> Result<Replay, Error> {
        let Self { app, circuit, operators, recorded, group, seed } = self;
        let StartOptions { source, from, to, name, filter, sample, rate, limit_jobs, baseline, .. } = jobs;
        let rate = match rate {
            arqon_replay::Rate::Max => 0,
            arqon_replay::Rate::PerSecond(rate) => rate,
            arqon_replay::Rate::Original => {
                return Err(Error::invalid_argument("rate: a pipeline needs a number or `max`"));
            }
        };
        let selection = Selection { source, filter, sample, seed, limit_jobs, group, ..Default::default() };
        let steps = PlanOptions { app, operators, recorded, baseline: baseline.is_some(), ..Default::default() };
        let plan = PipelineOptions { selection, circuit, from, to, steps }.plan(cluster).await?;
        pipeline::start(cluster, &plan, wire::ReplaySpec { name, rate, ..Default::default() }, progress).await
    }
}

impl Request {
    pub async fn run(
        self,
        cluster: &dyn Connector,
        function: Arc<dyn Scorer>,
        progress: ProgressFn<'_>,
    ) -> Result<Value, Error> {
        // Connects only when it is awaited, after the arguments are checked.
        let control = cluster.control();
        Ok(match self {
            Self::ApplyCircuits { file, text, dry_run, refire, confirm } => {
                let mut files = circuit::Files::default();
                let mut documents = Vec::new();
                let inline = Source { name: "standard input".into(), text, lines_before: 0 };
                files.add(&file.as_deref().map_or(Ok(inline), Source::read)?)?;
                let control = &mut control.await?;
                let plans = files.plans(control).await?;
                Refire { is_allowed: refire || dry_run, progress }.check_plans(control, &plans).await?;
                for plan in &plans {
                    for risk in plan.risks(control).await? {
                        if !confirm && !dry_run {
                            let advice = "pass confirm=True to accept that; nothing was changed";
                            return Err(arqon_admin::Error::failed(format!("{risk}; {advice}")));
                        }
                        progress(arqon_admin::Progress::Warning(risk));
                    }
                }
                for plan in plans {
                    documents.push(plan.document(if dry_run {
                        None
                    } else {
                        Some(files.apply(control, &plan).await?)
                    }));
                }
                documents.into()
            }
            Self::ListCircuits {} => {
                let mut control = control.await?;
                let request = control.request(wire::ListCircuitsRequest {});
                let response = control.client().list_circuits(request).await?;
                if is_stale(&response) {
                    progress(Progress::Warning(STALE_WARNING.to_owned()));
                }
                circuit::list_document(&response.get_ref().circuits, is_stale(&response))
            }
            Self::LiveWorkers {} => live_workers(&mut control.await?).await?,
            Self::ListTopics {} => {
                let mut control = control.await?;
                let request = control.request(wire::ListTopicsRequest {});
                let topics = control.client().list_topics(request).await?.into_inner().topics;
                let document = |it: wire::TopicDescription| json!({ "name": it.topic, "class": it.class, "has_artifacts": !it.artifacts_of.is_empty() });
                topics.into_iter().map(document).collect()
            }
            Self::DeleteTopic { name } => {
                let mut control = control.await?;
                let request = control.request(wire::DeleteTopicRequest { topic: name });
                control.client().delete_topic(request).await.map(|_| json!({}))?
            }
            Self::DescribeCircuit { name } => {
                let (circuit, edges) = circuit::describe(&mut control.await?, &name).await?;
                circuit::status_document(&circuit, &edges)
            }
            Self::PauseCircuit { name, edge } => {
                let (circuit, is_changed) = circuit::pause(&mut control.await?, name, edge).await?;
                changed(circuit_document(&circuit), is_changed)
            }
            Self::ResumeCircuit { name, edge, start, refire } => {
                let from = wire::EdgeStart::from_str_name(&format!("EDGE_START_{}", start.to_uppercase()));
                let from = named("start", from.ok_or("expected cursor, earliest or latest".to_owned()))?;
                let resumed =
                    circuit::resume(&mut control.await?, name, edge, from, Refire { is_allowed: refire, progress })
                        .await?;
                changed(circuit_document(&resumed.circuit), resumed.is_changed)
            }
            Self::DeleteCircuit { name } => {
                let mut control = control.await?;
                let request = control.request(wire::DeleteCircuitRequest { name });
                control.client().delete_circuit(request).await.map(|_| json!({}))?
            }
            Self::StartReplay(start) => {
                let (request, baseline) = start.options()?.resolve(cluster).await?;
                arqon_replay::document(
                    &arqon_replay::start::<Error>(cluster, request, baseline, |_| Ok(()), progress).await?[0],
                )
            }
            Self::StartPipeline { jobs, steps } => {
                arqon_replay::document(&steps.start(cluster, jobs.options()?, progress).await?)
            }
            Self::ReplayStatus { name, wait } => {
                let (replay, current) = arqon_replay::status(cluster, &name, wait, progress).await?;
                arqon_replay::status_document(&replay, current)
            }
            Self::CancelReplay { name } => {
                let (replay, is_changed) =
                    Replay::change(&mut control.await?, &name, wire::ReplayChange::Cancel, progress).await?;
                changed(arqon_replay::document(&replay), is_changed)
            }
            Self::Diff { name, compare, rows_file } => {
                diff(cluster, &name, compare.options(function)?, rows_file, progress).await?
            }
            Self::Promote { name, compare, retire, condition, min_jobs, accept, overrides, canary } => {
                let canary = canary.as_deref().map(Canary::options);
                let check = Check { diff: compare.options(function)?, condition, min_jobs };
                let options = PromoteOptions { check, accept, overrides, retire, canary, ..Default::default() };
                let promoted =
                    arqon_replay::promote(&cluster.client().await?, &mut control.await?, &name, options, progress)
                        .await
                        .map_err(with_accept_advice)?;
                let mut document = arqon_replay::promotion_document(&promoted.promotion);
                document["rule_warnings"] = json!(promoted.rule_warnings);
                document["canary"] = json!(promoted.canary.as_ref().map(arqon_replay::canary_document));
                changed(document, promoted.is_new)
            }
            Self::Canary { name } => {
                json!(
                    arqon_replay::canary_of(&mut control.await?, &name)
                        .await?
                        .as_ref()
                        .map(arqon_replay::canary_document)
                )
            }
            Self::Undo { name } => arqon_replay::undo_promotion(&mut control.await?, &name).await?.document(),
        })
    }
}

fn with_accept_advice(refused: PromoteError) -> Error {
    match refused.to_accept().map(|names| format!("if this is intended, pass accept={names:?}")) {
        Some(advice) => refused.error.with_advice(&advice),
        None => refused.error,
    }
}

impl Start {
    fn options(self) -> Result<StartOptions, Error> {
        Ok(StartOptions {
            source: self.topic,
            operator: self.operator,
            from: named("start", self.start.as_deref().map(parse_point).transpose())?,
            to: named("end", self.end.as_deref().map(parse_point).transpose())?,
            name: self.name,
            filter: named("filter", arqon_replay::parse_filter(&self.filter))?,
            sample: self.sample.map(|share| ((share * 1e6).round() as u32).max(1)),
            rate: named("rate", arqon_replay::parse_rate(&self.rate))?,
            limit_jobs: self.limit.map(NonZeroU64::get),
            hold_bytes: 0,
            allow_effects: self.allow_effects,
            baseline: self.baseline.as_bool().unwrap_or(true).then(|| self.baseline.as_str().map(str::to_owned)),
        })
    }
}

/// Compares a replay, and writes a line of JSON for each job to `rows_file`, because they may not fit in memory.
async fn diff(
    cluster: &dyn Connector,
    name: &str,
    options: DiffOptions,
    rows_file: Option<PathBuf>,
    progress: ProgressFn<'_>,
) -> Result<Value, Error> {
    let client = cluster.client().await?;
    let mut diff = arqon_replay::diff(&client, &mut cluster.control().await?, name, options, progress).await?;
    diff.summary.rule_warnings.iter().for_each(|warning| progress(Progress::Warning(warning.to_string())));
    if let Some(path) = rows_file {
        let mut rows = BufWriter::new(File::create(path).map_err(Error::failed)?);
        let write =
            |job| writeln!(rows, "{}", serde_json::to_string(&job).map_err(Error::failed)?).map_err(Error::failed);
        diff.for_each_job(&client, write).await?;
        rows.flush().map_err(Error::failed)?;
    }

    Ok(json!({ "about": diff.about, "summary": diff.summary }))
}

fn changed(mut document: Value, is_changed: bool) -> Value {
    document["changed"] = is_changed.into();
    document
}

fn named<T>(argument: &str, parsed: Result<T, String>) -> Result<T, Error> {
    parsed.map_err(|problem| Error::invalid_argument(format!("{argument}: {problem}")))
}

/// The type and task options of each live worker, or `null` if the node cannot tell which are live.
async fn live_workers(control: &mut arqon_admin::Control) -> Result<Value, Error> {
    let request = control.request(wire::ListOperatorsRequest {});
    let response = control.client().list_operators(request).await?;
    if is_stale(&response) {
        return Ok(Value::Null);
    }
    let live = response.into_inner().operators.into_iter().filter(|it| it.live).filter_map(|it| it.registration);
    Ok(live.map(|it| json!({ "type": it.operator_type, "options": it.task_options })).collect())
}
