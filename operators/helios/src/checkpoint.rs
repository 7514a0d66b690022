//! Checkpoints: everything that a later delta needs, as artifacts that any worker can read.
//!
//! ```text
//!   checkpoint (JSON) ── model
//!                     ├─ input:  whole array, changed cells, changed cells, ...
//!                     └─ output: whole array, changed cells, ...
//! ```
//!
//! A checkpoint never refers to another one, and its result attaches all of its layers. So it is usable for as long as
//! that result is retained, whatever happens to the earlier results of a chain.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arqon_daemon::Artifacts;
use arqon_operators::{AttemptError, JobError};
use arqon_proto::limits::ARTIFACT_REFERENCE_MS_MAX;
use arqon_sdk::{Artifact, Error, wire::ErrorCode};
use serde::{Deserialize, Serialize};

use crate::{Grid, Model, Solution, cache::Cache, npy};

/// The version of the manifest and of the kernels' arithmetic.
const FORMAT: u32 = 1;
const MANIFEST_SIZE_MAX: u64 = 64 << 10;
/// Bounds what a worker reads on a cache miss, and what a result attaches.
const LAYER_COUNT_MAX: usize = 16;
/// A result can only attach artifacts from the last 24 hours. Half of that is a margin for clock skew.
const LAYER_AGE_MS_MAX: u64 = ARTIFACT_REFERENCE_MS_MAX / 2;
const RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct Manifest {
    helios_checkpoint: u32,
    model: Model,
    input: Vec<String>,
    output: Vec<String>,
}

/// A solution, and the layers that store its grids.
pub(crate) struct Checkpoint {
    pub(crate) solution: Solution,
    pub(crate) input: Vec<Artifact>,
    pub(crate) output: Vec<Artifact>,
}

pub(crate) struct Store {
    artifacts: Artifacts,
    /// The only topic whose artifacts a result can attach.
    topic: String,
    cache: Cache<Arc<Checkpoint>>,
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis() as u64)
}

/// Runs `work` off the async runtime, which must keep renewing leases.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JobError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| JobError::failed(error.to_string()))
}

pub(crate) fn invalid(field: &str, problem: impl std::fmt::Display) -> AttemptError {
    JobError::failed(format!("{field}: {problem}")).into()
}

impl Store {
    /// Stores a small artifact, to check the permissions and to learn the topic.
    pub(crate) async fn open(artifacts: Artifacts, cache_size: u64) -> Result<Self, Error> {
        let topic = artifacts.store(b"\n").await?.topic;
        Ok(Self { artifacts, topic, cache: Cache::new(cache_size) })
    }

    /// Reads a whole array, which a job names in `field`.
    pub(crate) async fn read_grid(&self, field: &str, name: &str) -> Result<Grid, AttemptError> {
        let file = self.artifacts.read(field, name, npy::FILE_SIZE_MAX).await?;
        blocking(move || npy::decode(&file)).await?.map_err(|problem| invalid(field, problem))
    }

    /// The checkpoint `name`, and whether it was cached.
    pub(crate) async fn load(&self, name: &str) -> Result<(Arc<Checkpoint>, bool), AttemptError> {
        if let Some(checkpoint) = self.cache.get(name) {
            return Ok((checkpoint, true));
        }
        let hint = "use the field `checkpoint` of a result";
        let file = match self.artifacts.read("base", name, MANIFEST_SIZE_MAX).await {
            Err(AttemptError::Ended(error)) => return Err(JobError::failed(format!("{error}; {hint}")).into()),
            read => read?,
        };
        let Manifest { helios_checkpoint: format, model, input, output } =
            serde_json::from_slice(&file).map_err(|_| invalid("base", format!("is not a checkpoint; {hint}")))?;
        if format != FORMAT {
            return Err(invalid("base", format!("has format {format}, this version needs {FORMAT}; run a full job")));
        }
        model.check().map_err(|problem| invalid("base", problem))?;
        let (input, output) = tokio::try_join!(self.read_layers(&input), self.read_layers(&output))?;
        if input.0.shape() != output.0.shape() {
            return Err(invalid("base", "its input and output differ in shape"));
        }
        model.check_work(&input.0).map_err(|problem| invalid("base", problem))?;
        let solution = Solution { model, input: input.0, output: output.0 };
        let checkpoint = Arc::new(Checkpoint { solution, input: input.1, output: output.1 });
        self.remember(name.to_owned(), checkpoint.clone());
        Ok((checkpoint, false))
    }

    async fn read_layers(&self, names: &[String]) -> Result<(Grid, Vec<Artifact>), AttemptError> {
        if !(1..=LAYER_COUNT_MAX).contains(&names.len()) {
            return Err(invalid("base", format!("has {} layers, must have 1 to {LAYER_COUNT_MAX}", names.len())));
        }
        let mut grid = self.read_grid("base", &names[0]).await?;
        for name in &names[1..] {
            let file = self.artifacts.read("base", name, npy::FILE_SIZE_MAX).await?;
            let applied = blocking(move || grid.apply(&npy::decode_changes(&file)?).map(|()| grid)).await?;
            grid = applied.map_err(|problem| invalid("base", problem))?;
        }
        let layers = names.iter().map(|name| name.parse()).collect::<Result<_, _>>();
        Ok((grid, layers.map_err(|problem| invalid("base", problem))?))
    }

    /// Stores the cells in which `grid` differs from `base`.
    pub(crate) async fn write_changes(&self, grid: &Grid, base: &Grid) -> Result<Artifact, AttemptError> {
        let grid = grid.clone();
        let base = base.clone();
        self.write(&blocking(move || npy::encode_changes(&grid.changes_since(&base))).await?).await
    }

    /// Returns `layers`, which add up to `grid`, if there are some and a result can attach them. Otherwise stores
    /// `grid` as one new layer.
    pub(crate) async fn keep_or_flatten(
        &self,
        layers: Vec<Artifact>,
        grid: &Grid,
    ) -> Result<Vec<Artifact>, AttemptError> {
        let is_attachable =
            |layer: &Artifact| layer.topic == self.topic && now_ms().saturating_sub(layer.time_ms) < LAYER_AGE_MS_MAX;
        if (1..=LAYER_COUNT_MAX).contains(&layers.len()) && layers.iter().all(is_attachable) {
            return Ok(layers);
        }
        let grid = grid.clone();
        Ok(vec![self.write(&blocking(move || npy::encode(&grid)).await?).await?])
    }

    /// Stores the manifest of a checkpoint whose layers are stored.
    pub(crate) async fn save(&self, checkpoint: &Arc<Checkpoint>) -> Result<Artifact, AttemptError> {
        let [input, output] =
            [&checkpoint.input, &checkpoint.output].map(|layers| layers.iter().map(Artifact::to_string).collect());
        let manifest = Manifest { helios_checkpoint: FORMAT, model: checkpoint.solution.model.clone(), input, output };
        let artifact =
            self.write(&serde_json::to_vec(&manifest).map_err(|error| invalid("checkpoint", error))?).await?;
        self.remember(artifact.to_string(), checkpoint.clone());
        Ok(artifact)
    }

    /// Counts shared rows in every checkpoint that has them, so the cache usually holds less than its limit.
    fn remember(&self, name: String, checkpoint: Arc<Checkpoint>) {
        let size = 2 * checkpoint.solution.input.cell_count() * size_of::<f64>();
        self.cache.insert(name, size as u64, checkpoint);
    }

    async fn write(&self, content: &[u8]) -> Result<Artifact, AttemptError> {
        self.artifacts.store(content).await.map_err(|error| {
            let message = format!("cannot store the result: {error}");
            if error.is_transient() || error.code() == Some(ErrorCode::AuthorizationDenied) {
                tracing::warn!(%error, "cannot store an artifact; the job waits");
                return AttemptError::postponed(RETRY_DELAY, message);
            }
            JobError::failed(message).into()
        })
    }
}
