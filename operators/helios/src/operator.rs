//! Runs one job: loads its input, computes, stores the output, and keeps its deadline.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arqon_daemon::{Artifacts, Kind, json_result};
use arqon_operators::{AttemptError, JobError, Rig, RigJob};
use arqon_proto::quantity;
use arqon_sdk::{Artifact, NewEvent};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use crate::{
    Grid, Model, Pace, Solution, Stop,
    checkpoint::{Checkpoint, Store, blocking, invalid, now_ms},
    grid::CELL_COUNT_MAX,
    job::{Delta, Job, Task, Values},
    npy,
};

/// The operator type `helios`.
pub const KIND: Kind = Kind { operator_type: "helios", hardware_profile: "cpu" };
/// An output up to this size is also in the result's payload.
const INLINE_CELL_COUNT_MAX: usize = 256;

/// The table `[settings]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Memory for recent checkpoints.
    #[serde(deserialize_with = "quantity::bytes")]
    cache_bytes: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self { cache_bytes: 512 << 20 }
    }
}

/// The payload of a result, as in `result.schema.json`.
#[derive(Serialize)]
struct Report {
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(flatten)]
    answer: Option<Answer>,
    latency_ms: f64,
    queued_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    deadline_met: Option<bool>,
}

#[derive(Serialize)]
struct Answer {
    #[serde(flatten)]
    output: Output,
    sha256: String,
    checkpoint: String,
    shape: [usize; 2],
    #[serde(skip_serializing_if = "Option::is_none")]
    values: Option<Vec<Vec<f64>>>,
    recomputed_share: f64,
    compute_ms: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    base_cached: Option<bool>,
    #[serde(skip)]
    attachments: Vec<Artifact>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Output {
    #[serde(rename = "output")]
    Whole(String),
    Changes(String),
}

struct Computed {
    solution: Solution,
    share: f64,
    duration: Duration,
}

/// The operator. It uses no hardware, so it never fires.
pub struct Helios {
    store: Store,
}

impl Rig for Helios {
    fn replay_safe(&self) -> bool {
        true
    }

    async fn run(&self, job: RigJob<'_>) -> Result<NewEvent, AttemptError> {
        let event = job.event();
        let started = Instant::now();
        // A replayed job has the time of the original.
        let queued_ms = if job.is_replay() { 0 } else { now_ms().saturating_sub(event.time_ms) };
        let queued = Duration::from_millis(queued_ms);
        let Job { task, deadline } = Job::parse(event)?;
        let answer = match deadline.map(|deadline| started + deadline.saturating_sub(queued)) {
            None => self.answer(task, None).await?,
            Some(due) if due == started => None,
            Some(due) => timeout_at(due, self.answer(task, Some(due))).await.unwrap_or(Ok(None))?,
        };
        let latency = queued + started.elapsed();
        let error = deadline.filter(|_| answer.is_none()).map(|deadline| {
            let deadline_ms = deadline.as_millis();
            let latency_ms = latency.as_millis();
            format!("DEADLINE_EXCEEDED: cannot finish within {deadline_ms} ms; stopped after {latency_ms} ms, {queued_ms} of them in the queue")
        });
        let deadline_met = deadline.map(|deadline| answer.is_some() && latency <= deadline);
        let report = Report { error, answer, latency_ms: milliseconds(latency), queued_ms, deadline_met };
        let attachments = report.answer.iter().flat_map(|answer| &answer.attachments);
        Ok(attachments.fold(json_result(event, &report)?, NewEvent::artifact))
    }
}

impl Helios {
    /// # Errors
    /// Artifacts cannot be stored.
    pub async fn new(artifacts: Artifacts, settings: &Settings) -> Result<Self, arqon_sdk::Error> {
        Ok(Self { store: Store::open(artifacts, settings.cache_bytes).await? })
    }

    /// `None` if the computation cannot finish by `due`.
    async fn answer(&self, task: Task, due: Option<Instant>) -> Result<Option<Answer>, AttemptError> {
        match task {
            Task::Full { model, state } => self.full(model, state, due).await,
            Task::Delta(delta) => self.delta(delta, due).await,
        }
    }

    async fn full(&self, model: Model, state: Values, due: Option<Instant>) -> Result<Option<Answer>, AttemptError> {
        let layers = match &state {
            Values::Artifact(name) => vec![name.parse().map_err(|problem| invalid("state", problem))?],
            Values::Inline(_) => Vec::new(),
        };
        let input = self.grid("state", state).await?;
        model.check_work(&input).map_err(JobError::failed)?;
        let work = move |pace: &mut Pace| Ok((Solution::full(model, input, pace)?, 1.0));
        let Some(computed) = compute(due, work).await? else { return Ok(None) };
        self.save(computed, layers, Vec::new()).await.map(Some)
    }

    async fn delta(&self, delta: Delta, due: Option<Instant>) -> Result<Option<Answer>, AttemptError> {
        let (base, is_cached) = self.store.load(&delta.base).await?;
        let changes_only = delta.changes_only;
        let input = self.patched(base.solution.input.clone(), delta).await?;
        let old = base.clone();
        let Some(computed) = compute(due, move |pace| old.solution.delta(input, pace)).await? else { return Ok(None) };
        let new = &computed.solution;
        let old = &base.solution;
        let input = [&base.input[..], &[self.store.write_changes(&new.input, &old.input).await?]].concat();
        let output = match changes_only {
            true => [&base.output[..], &[self.store.write_changes(&new.output, &old.output).await?]].concat(),
            false => Vec::new(),
        };
        Ok(Some(Answer { base_cached: Some(is_cached), ..self.save(computed, input, output).await? }))
    }

    async fn grid(&self, field: &str, values: Values) -> Result<Grid, AttemptError> {
        match values {
            Values::Artifact(name) => self.store.read_grid(field, &name).await,
            Values::Inline(rows) => Grid::new(rows).map_err(|problem| invalid(field, problem)),
        }
    }

    /// Applies the patches in order, and then the cells.
    async fn patched(&self, mut input: Grid, delta: Delta) -> Result<Grid, AttemptError> {
        let mut cell_count = 0;
        for (index, patch) in delta.patches.into_iter().enumerate() {
            let field = format!("patches[{index}]");
            let values = self.grid(&format!("{field}.values"), patch.values).await?;
            cell_count += values.cell_count();
            if cell_count > CELL_COUNT_MAX {
                return Err(invalid(
                    &field,
                    format!("makes {cell_count} patched cells, the limit is {CELL_COUNT_MAX}"),
                ));
            }
            input.paste(patch.row, patch.column, &values).map_err(|problem| invalid(&field, problem))?;
        }
        for (index, (row, column, value)) in delta.cells.into_iter().enumerate() {
            let pasted = Grid::new([[value]]).and_then(|cell| input.paste(row, column, &cell));
            pasted.map_err(|problem| invalid(&format!("cells[{index}]"), problem))?;
        }
        Ok(input)
    }

    /// Completes the checkpoint from the layers that are stored so far. If the output has some, the last one is the
    /// job's output, instead of the whole array.
    async fn save(
        &self,
        computed: Computed,
        input: Vec<Artifact>,
        output: Vec<Artifact>,
    ) -> Result<Answer, AttemptError> {
        let Computed { solution, share, duration } = computed;
        let changes = output.last().cloned();
        let grid = solution.output.clone();
        let (input, output) = tokio::try_join!(
            self.store.keep_or_flatten(input, &solution.input),
            self.store.keep_or_flatten(output, &grid)
        )?;
        let checkpoint = Arc::new(Checkpoint { solution, input, output });
        let manifest = self.store.save(&checkpoint).await?;
        let shape = grid.shape();
        let is_small = grid.cell_count() <= INLINE_CELL_COUNT_MAX;
        let values = is_small.then(|| grid.rows().map(<[f64]>::to_vec).collect());
        let whole = &checkpoint.output[0];
        let (output, sha256) = match &changes {
            Some(changes) => (Output::Changes(changes.to_string()), blocking(move || npy::sha256(&grid)).await?),
            None => (Output::Whole(whole.to_string()), whole.sha256()),
        };
        let mut attachments = vec![changes.unwrap_or_else(|| whole.clone()), manifest.clone()];
        for layer in checkpoint.input.iter().chain(&checkpoint.output) {
            if !attachments.contains(layer) {
                attachments.push(layer.clone());
            }
        }
        Ok(Answer {
            output,
            sha256,
            checkpoint: manifest.to_string(),
            shape,
            values,
            recomputed_share: share,
            compute_ms: milliseconds(duration),
            base_cached: None,
            attachments,
        })
    }
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}

struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `work` on its own thread. It stops when this future is dropped, as it is for a cancelled or lost job. `None` if
/// it cannot finish by `due`.
async fn compute(
    due: Option<Instant>,
    work: impl FnOnce(&mut Pace) -> Result<(Solution, f64), Stop> + Send + 'static,
) -> Result<Option<Computed>, JobError> {
    let started = Instant::now();
    let cancel = CancelOnDrop(Arc::default());
    let mut pace = Pace::new(due.map(|due| due.saturating_duration_since(started)), cancel.0.clone());
    match blocking(move || work(&mut pace)).await? {
        Ok((solution, share)) => Ok(Some(Computed { solution, share, duration: started.elapsed() })),
        Err(Stop::Deadline | Stop::Cancelled) => Ok(None),
        Err(Stop::Diverged) => {
            Err(JobError::failed("steps: the output overflows float64; use fewer steps, or smaller weights or values"))
        }
    }
}
