//! The payload of a job, as in `job.schema.json`.

use std::{fmt, time::Duration};

use arqon_daemon::parse_job;
use arqon_operators::JobError;
use arqon_sdk::Event;
use serde::{
    Deserialize, Deserializer,
    de::{self, IgnoredAny, SeqAccess, value::SeqAccessDeserializer},
};

use crate::{Boundary, KIND, Kernel, Model};

const DEADLINE_MS_MAX: u64 = 24 * 3_600_000;
const PATCH_COUNT_MAX: usize = 1_000;
const CHANGED_CELL_COUNT_MAX: usize = 100_000;

/// A job that has passed the checks that need no artifact.
pub(crate) struct Job {
    pub(crate) task: Task,
    pub(crate) deadline: Option<Duration>,
}

pub(crate) enum Task {
    Full { model: Model, state: Values },
    Delta(Delta),
}

pub(crate) struct Delta {
    pub(crate) base: String,
    pub(crate) patches: Vec<Patch>,
    /// Row, column and value.
    pub(crate) cells: Vec<(usize, usize, f64)>,
    pub(crate) changes_only: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with row, column and values")]
pub(crate) struct Patch {
    pub(crate) row: usize,
    pub(crate) column: usize,
    pub(crate) values: Values,
}

pub(crate) enum Values {
    Artifact(String),
    Inline(Vec<Vec<f64>>),
}

/// Unlike an untagged enum, this reports which element is wrong.
impl<'de> Deserialize<'de> for Values {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl<'de> de::Visitor<'de> for Visitor {
            type Value = Values;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an artifact name or a list of rows")
            }

            fn visit_str<E>(self, name: &str) -> Result<Values, E> {
                Ok(Values::Artifact(name.to_owned()))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, rows: A) -> Result<Values, A::Error> {
                Vec::deserialize(SeqAccessDeserializer::new(rows)).map(Values::Inline)
            }
        }
        from.deserialize_any(Visitor)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Payload {
    #[serde(rename = "job_id")]
    _job_id: Option<IgnoredAny>,
    #[serde(rename = "repeatable")]
    _repeatable: Option<bool>,
    deadline_ms: Option<u64>,
    state: Option<Values>,
    kernel: Option<String>,
    alpha: Option<f64>,
    weights: Option<Vec<Vec<f64>>>,
    steps: Option<u32>,
    boundary: Option<String>,
    boundary_value: Option<f64>,
    base: Option<String>,
    patches: Option<Vec<Patch>>,
    cells: Option<Vec<(usize, usize, f64)>>,
    changes_only: Option<bool>,
}

impl Job {
    pub(crate) fn parse(event: &Event) -> Result<Self, JobError> {
        let mut payload: Payload = parse_job(KIND, event)?;
        if let Some(ms) = payload.deadline_ms.filter(|ms| !(1..=DEADLINE_MS_MAX).contains(ms)) {
            return Err(JobError::failed(format!("deadline_ms: is {ms}, must be 1 to {DEADLINE_MS_MAX}")));
        }
        let deadline = payload.deadline_ms.map(Duration::from_millis);
        let task = match payload.base.take() {
            Some(base) => payload.delta(base),
            None => payload.full(event),
        };
        Ok(Self { task: task.map_err(JobError::failed)?, deadline })
    }
}

/// Rejects the first of `fields` that is set.
fn refuse(fields: &[(&str, bool)], reason: &str) -> Result<(), String> {
    fields.iter().find(|(_, is_set)| *is_set).map_or(Ok(()), |(field, _)| Err(format!("{field}: {reason}")))
}

impl Payload {
    fn full(self, event: &Event) -> Result<Task, String> {
        let delta_fields = [
            ("patches", self.patches.is_some()),
            ("cells", self.cells.is_some()),
            ("changes_only", self.changes_only.is_some()),
        ];
        refuse(&delta_fields, "needs `base`, the checkpoint of an earlier result")?;
        let kernel = match (self.kernel.as_deref(), self.alpha, self.weights) {
            (Some("heat"), Some(alpha), None) => Kernel::Heat { alpha },
            (Some("heat"), ..) => return Err("kernel: heat needs `alpha` and takes no `weights`".into()),
            (Some("stencil"), None, Some(weights)) => Kernel::Stencil { weights },
            (Some("stencil"), ..) => return Err("kernel: stencil needs `weights` and takes no `alpha`".into()),
            (Some(other), ..) => return Err(format!("kernel: is {other:?}, must be heat or stencil")),
            (None, ..) => return Err("kernel: is missing; give heat or stencil, or `base` for a delta".into()),
        };
        let boundary = match (self.boundary.as_deref().unwrap_or("insulated"), self.boundary_value) {
            ("insulated", None) => Boundary::Insulated,
            ("periodic", None) => Boundary::Periodic,
            ("fixed", value) => Boundary::Fixed(value.unwrap_or(0.0)),
            ("insulated" | "periodic", _) => return Err("boundary_value: needs the boundary fixed".into()),
            (other, _) => return Err(format!("boundary: is {other:?}, must be insulated, periodic or fixed")),
        };
        let model = Model { kernel, boundary, steps: self.steps.unwrap_or(1) };
        model.check()?;
        let state = match (self.state, &event.artifacts()[..]) {
            (Some(state), _) => state,
            (None, [attached]) => Values::Artifact(attached.to_string()),
            (None, attached) => {
                let count = attached.len();
                return Err(format!("state: is missing, and {count} artifacts are attached; set it, or attach one"));
            }
        };
        Ok(Task::Full { model, state })
    }

    fn delta(self, base: String) -> Result<Task, String> {
        let full_fields = [
            ("state", self.state.is_some()),
            ("kernel", self.kernel.is_some()),
            ("alpha", self.alpha.is_some()),
            ("weights", self.weights.is_some()),
            ("steps", self.steps.is_some()),
            ("boundary", self.boundary.is_some()),
            ("boundary_value", self.boundary_value.is_some()),
        ];
        refuse(&full_fields, "a delta takes it from `base`; to change it, submit a full job")?;
        let patches = self.patches.unwrap_or_default();
        let cells = self.cells.unwrap_or_default();
        for (field, count, limit) in
            [("patches", patches.len(), PATCH_COUNT_MAX), ("cells", cells.len(), CHANGED_CELL_COUNT_MAX)]
        {
            if count > limit {
                return Err(format!("{field}: has {count} entries, the limit is {limit}"));
            }
        }
        Ok(Task::Delta(Delta { base, patches, cells, changes_only: self.changes_only.unwrap_or(false) }))
    }
}
