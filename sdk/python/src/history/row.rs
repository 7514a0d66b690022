//! One job with its result, and the columns that Python turns into an Arrow batch.

use arqon_proto::{
    CONTENT_HEADER, DTYPE_HEADER, JOB_ID_HEADER, Outcome, payload_error,
    provenance::{HANDOVER_HEADER, HANDOVER_SCHEMA, JobLink, PARENT_HEADER},
};
use arqon_sdk::wire::{Pipeline, PipelineState};
use pyo3::{IntoPyObjectExt, prelude::*};
use serde::de::IgnoredAny;

use super::Stored;
use crate::event::Event;

const SWEEP_HEADER: &str = "arqonbus-sweep";

/// JSON text, or an event whose payload Python must load or convert.
enum Payload {
    Json(String),
    Other(Box<arqon_sdk::Event>),
}

/// The payload, if it is JSON that needs no conversion.
pub(super) fn json_text(payload: &[u8], has_header: impl Fn(&str) -> bool) -> Option<&str> {
    str::from_utf8(payload).ok().filter(|text| {
        !has_header(DTYPE_HEADER)
            && (text.starts_with('{') || !has_header(CONTENT_HEADER))
            && serde_json::from_str::<IgnoredAny>(text).is_ok()
    })
}

impl Payload {
    fn new(Stored { log, offset, record, .. }: &Stored<'_>) -> Self {
        if let Some(text) = json_text(record.payload, |name| record.header(name).is_some()) {
            return Self::Json(text.to_owned());
        }
        Self::Other(Box::new(arqon_sdk::Event {
            topic: log.topic.topic.as_str().into(),
            partition: log.partition,
            offset: *offset,
            payload: record.payload.to_vec().into(),
            headers: record.headers().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            ..Default::default()
        }))
    }
}

impl<'py> IntoPyObject<'py> for Payload {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        match self {
            Self::Json(text) => text.into_bound_py_any(py),
            Self::Other(event) => Event::from(*event).into_bound_py_any(py),
        }
    }
}

/// Defines `Row` and `Columns` from one list of fields. `history.py` describes them.
macro_rules! columns {
    ($($visibility:vis $name:ident: $kind:ty,)*) => {
        #[derive(Default)]
        pub(super) struct Row {
            /// Whether it waits at this offset, and is appended again when it is due.
            pub is_scheduled: bool,
            pub is_handover: bool,
            $($visibility $name: $kind,)*
        }

        #[derive(Default, IntoPyObject)]
        pub(super) struct Columns {
            $($name: Vec<$kind>,)*
        }

        impl FromIterator<Row> for Columns {
            fn from_iter<I: IntoIterator<Item = Row>>(rows: I) -> Self {
                let mut columns = Self::default();
                for row in rows {
                    $(columns.$name.push(row.$name);)*
                }
                columns
            }
        }
    };
}

columns! {
    partition: u32,
    pub offset: u64,
    job_id: Option<String>,
    submitted: u64,
    input: Option<Payload>,
    result: Option<Payload>,
    outcome: &'static str,
    error: Option<String>,
    version: Option<String>,
    attempts: u32,
    wait_seconds: Option<f64>,
    run_seconds: Option<f64>,
    sweep: Option<String>,
    parent: Option<String>,
    handed_to: Option<String>,
    retry_of: Option<u64>,
    final_outcome: Option<&'static str>,
    final_result: Option<Payload>,
    final_error: Option<String>,
    last_step: Option<String>,
}

impl Row {
    pub(super) fn new(job: &Stored<'_>) -> Self {
        let stamp = job.stamp.and_then(|stamp| stamp.job);
        let header = |name| job.record.header(name);
        // An edge copies the parent of its source.
        let is_derived = job.stamp.is_some_and(|stamp| stamp.source.edge_id != 0);
        Self {
            is_scheduled: stamp.is_some_and(|stamp| stamp.due_ms > 0),
            partition: job.log.partition,
            offset: stamp.and_then(|stamp| stamp.origin).map_or(job.offset, |origin| origin.first),
            job_id: header(JOB_ID_HEADER).map(str::to_owned),
            submitted: job.time_ms,
            input: Some(Payload::new(job)),
            sweep: header(SWEEP_HEADER).map(str::to_owned),
            parent: header(PARENT_HEADER).filter(|_| !is_derived).and_then(position),
            retry_of: stamp.and_then(|stamp| stamp.retry_of),
            ..Self::default()
        }
    }

    pub(super) fn with_result(self, result: &Stored<'_>) -> Self {
        let Stored { record, stamp, .. } = result;
        let outcome = Outcome::of(stamp.map(|stamp| stamp.outcome).unwrap_or_default(), record.schema, record.payload);
        let handed_to = record.header(HANDOVER_HEADER).filter(|_| record.schema == HANDOVER_SCHEMA).and_then(position);
        let run_seconds = result.run_us.map(|run_us| run_us as f64 / 1e6);
        let total_seconds = result.time_ms.saturating_sub(self.submitted) as f64 / 1e3;
        Self {
            result: (outcome.is_success() && handed_to.is_none()).then(|| Payload::new(result)),
            outcome: if handed_to.is_some() { "handed-over" } else { outcome.as_str() },
            error: (!outcome.is_success()).then(|| payload_error(record.payload)).flatten(),
            version: stamp.map(|stamp| stamp.source.operator_version.clone()).filter(|version| !version.is_empty()),
            attempts: stamp.map_or(0, |stamp| stamp.attempt),
            wait_seconds: run_seconds.map(|run_seconds| (total_seconds - run_seconds).max(0.0)),
            run_seconds,
            handed_to,
            is_handover: outcome.is_success() && record.schema == HANDOVER_SCHEMA,
            ..self
        }
    }

    pub(super) fn with_pipeline(self, pipeline: &Pipeline) -> Self {
        let last = pipeline.steps.last();
        let (outcome, error) = match (pipeline.state(), last.and_then(|step| step.result.as_ref())) {
            (PipelineState::Open, _) => ("unfinished", ""),
            (PipelineState::Unknown, _) | (_, None) => ("unknown", pipeline.reason.as_str()),
            (_, Some(result)) => (Outcome::of(result.outcome(), "", b"").as_str(), result.error.as_str()),
        };
        Self {
            final_outcome: Some(outcome),
            final_error: (!error.is_empty()).then(|| error.to_owned()),
            last_step: last.map(|step| format!("{}/{}/{}", step.topic, step.partition, step.offset)),
            ..self
        }
    }

    pub(super) fn with_final_result(self, result: &Stored<'_>) -> Self {
        Self { final_result: Some(Payload::new(result)), ..self }
    }

    pub(super) fn without_final_result(self, reason: &str) -> Self {
        Self { final_error: Some(format!("final_result cannot be read: {reason}")), ..self }
    }

    pub(super) fn without_result(self, has_ended: bool, attempts: u32) -> Self {
        Self { outcome: if has_ended { "unknown" } else { "unfinished" }, attempts, ..self }
    }
}

fn position(link: &str) -> Option<String> {
    JobLink::parse(link).map(|JobLink { topic, partition, offset, .. }| format!("{topic}/{partition}/{offset}"))
}
