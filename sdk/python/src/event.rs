//! Events to write, and events as they were read.

use std::{
    borrow::Cow,
    collections::HashMap,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use arqon_proto::CONTENT_HEADER;
use arqon_proto::{OUTCOME_HEADER, limits::HEADER_COUNT_MAX, provenance::CALLS_HEADER};
use arqon_sdk::{
    CALIBRATION_HEADER, COMMIT_HEADER, EventType, INSTRUMENT_HEADER, Outcome, PACKED_HEADER, Parent, TOMBSTONE_HEADER,
    wire,
};
use bytes::Bytes;
use prost::Message;
use pyo3::{
    exceptions::PyUnicodeDecodeError,
    prelude::*,
    sync::PyOnceLock,
    types::{PyByteArray, PyBytes, PyDict, PyString},
};

use crate::{
    artifacts::artifact_of,
    error,
    finalization::call_python,
    packed::{Failed, Packed, Payload},
    pending::seconds_of,
};

const TYPE_PREFIX: &str = "EVENT_TYPE_";

/// Calibration, instrument and commit.
pub type Provenance = (Option<String>, Option<String>, Option<String>);

/// The headers for the values that are set.
pub fn provenance_headers((calibration, instrument, commit): Provenance) -> Vec<(&'static str, String)> {
    let all = [(CALIBRATION_HEADER, calibration), (INSTRUMENT_HEADER, instrument), (COMMIT_HEADER, commit)];
    all.into_iter().filter_map(|(header, value)| Some((header, value?))).collect()
}

/// An event to publish. The producer validates it.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct NewEvent {
    event: Arc<arqon_sdk::NewEvent>,
    /// The value of [`CONTENT_HEADER`].
    content: Option<String>,
}

impl From<arqon_sdk::NewEvent> for NewEvent {
    fn from(event: arqon_sdk::NewEvent) -> Self {
        Self { event: Arc::new(event), content: None }
    }
}

impl NewEvent {
    pub fn event(&self) -> &arqon_sdk::NewEvent {
        &self.event
    }

    /// For the events of a map, which are checked and then kept until they are stored.
    pub fn shared(&self) -> Arc<arqon_sdk::NewEvent> {
        self.event.clone()
    }

    /// The event as a job's result.
    pub fn result(&self) -> arqon_sdk::NewEvent {
        let mut result = self.event().clone();
        result.headers.retain(|(name, _)| name != CONTENT_HEADER);
        // One header is left for the trace context.
        let content = self.content.clone().filter(|_| result.headers.len() + 1 < HEADER_COUNT_MAX);
        result.headers.extend(content.map(|content| (CONTENT_HEADER.to_owned(), content)));
        result
    }
}

#[pymethods]
impl NewEvent {
    #[new]
    #[pyo3(signature = (
        payload, *, schema = None, key = None, headers = None, event_type = None, traceparent = None, event_id = None,
        delay = None, due_ms = None, time_to_live = None, expires_ms = None, priority = None, job_id = None, in_order = false,
        artifacts = Vec::new(), outcome = None, calibration = None, instrument = None, commit = None, needs = None,
        fairness_key = None, content = None, tombstone = None
    ))]
    #[expect(clippy::too_many_arguments, reason = "Python passes them as keyword arguments")]
    fn new(
        payload: Payload<'_>,
        schema: Option<String>,
        key: Option<&[u8]>,
        headers: Option<&Bound<'_, PyDict>>,
        event_type: Option<&str>,
        traceparent: Option<String>,
        event_id: Option<[u8; 16]>,
        delay: Option<f64>,
        due_ms: Option<u64>,
        time_to_live: Option<f64>,
        expires_ms: Option<u64>,
        priority: Option<i32>,
        job_id: Option<String>,
        in_order: bool,
        artifacts: Vec<String>,
        outcome: Option<&str>,
        calibration: Option<String>,
        instrument: Option<String>,
        commit: Option<String>,
        needs: Option<Vec<String>>,
        fairness_key: Option<String>,
        content: Option<String>,
        tombstone: Option<bool>,
    ) -> PyResult<Self> {
        let mut event = payload.into_event();
        event.schema = schema.unwrap_or_default();
        event.key = key.map(Bytes::copy_from_slice).unwrap_or_default();
        event.traceparent = traceparent.unwrap_or_default();
        event.id = event_id;
        if let Some(headers) = headers {
            for (name, value) in headers {
                event.headers.push((name.extract()?, value.extract()?));
            }
        }
        // Headers that are copied from another event must not state the outcome of this one.
        event.headers.retain(|(name, _)| name != OUTCOME_HEADER);
        for (header, value) in provenance_headers((calibration, instrument, commit)) {
            event.headers.retain(|(name, _)| name != header);
            event = event.header(header, value);
        }
        match tombstone {
            Some(true) if !event.payload.is_empty() => {
                return Err(error::invalid("payload", "must be empty in a tombstone"));
            }
            Some(true) => event = event.header(TOMBSTONE_HEADER, "true"),
            Some(false) if event.is_tombstone() => event.headers.retain(|(name, _)| name != TOMBSTONE_HEADER),
            _ => {}
        }
        if let Some(name) = outcome {
            let stated = Outcome::from_name(name).filter(|known| matches!(known, Outcome::Succeeded | Outcome::Failed));
            let invalid = || error::invalid("outcome", &format!("is {name:?}, it must be \"succeeded\" or \"failed\""));
            event = event.outcome(stated.ok_or_else(invalid)?);
        }
        if let Some(name) = event_type {
            let known = EventType::from_str_name(&format!("{TYPE_PREFIX}{}", name.to_uppercase()));
            event.event_type = known.ok_or_else(|| error::invalid("event_type", &format!("{name:?} is not known")))?;
        }
        let time = |time_ms| UNIX_EPOCH + Duration::from_millis(time_ms);
        if let Some(seconds) = delay {
            event = event.delay(seconds_of("delay", seconds)?);
        }
        if let Some(time_ms) = due_ms {
            event = event.due(time(time_ms));
        }
        if let Some(seconds) = time_to_live {
            event = event.time_to_live(seconds_of("time_to_live", seconds)?);
        }
        if let Some(time_ms) = expires_ms {
            event = event.expires(time(time_ms));
        }
        if let Some(priority) = priority {
            event = event.priority(priority);
        }
        if let Some(id) = job_id {
            event = event.job_id(id);
        }
        if in_order {
            event = event.in_order();
        }
        if let Some(labels) = needs {
            // In the header, a comma would split the label in two.
            let check = |label: &String| arqon_proto::check_label(label);
            labels.iter().try_for_each(check).map_err(|problem| error::invalid("needs", &problem))?;
            event = event.needs(labels);
        }
        if let Some(key) = fairness_key {
            event = event.fairness_key(key);
        }
        for name in artifacts {
            event = event.artifact(&artifact_of(&name)?);
        }
        Ok(Self { event: event.into(), content })
    }

    fn pinned_to(&self, app_version: &str) -> Self {
        Self { event: self.event().clone().pinned_to(app_version).into(), content: None }
    }

    fn with_parent(&self, job: &Event) -> Self {
        Self { event: self.event().clone().parent(&Parent::new(&job.event)).into(), content: None }
    }

    #[getter]
    fn payload(&self) -> Result<Cow<'_, [u8]>, Failed> {
        Ok(match self.event.packed_payload() {
            Some(packed) => packed.json()?.into(),
            None => self.event.payload[..].into(),
        })
    }

    #[getter]
    fn schema(&self) -> &str {
        &self.event.schema
    }

    #[getter]
    fn key(&self) -> &[u8] {
        &self.event.key
    }

    #[getter]
    fn headers(&self) -> HashMap<String, String> {
        self.event.headers.iter().filter(|(name, _)| name != PACKED_HEADER).cloned().collect()
    }

    /// The event as a consumer of `topic` would read it, for tests without a bus.
    fn as_event(&self, topic: String) -> PyResult<Event> {
        let new = self.event().clone();
        let event = wire::Event {
            id: new.id.unwrap_or_else(|| uuid::Uuid::now_v7().into_bytes()).to_vec().into(),
            r#type: new.event_type.into(),
            topic,
            schema: new.schema,
            payload: new.payload,
            key: new.key,
            traceparent: new.traceparent,
            headers: new.headers.into_iter().collect(),
            ..Default::default()
        };
        Event::new(&event.encode_to_vec(), false)
    }
}

/// A consumed event.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Event {
    event: arqon_sdk::Event,
    /// Created on first access.
    payload: PyOnceLock<Py<PyBytes>>,
    /// Whether the payload is large and the token may not read it.
    is_denied: bool,
}

impl Event {
    /// An event from a reader. Unless it was asked for `references`, it returns one only if access is denied.
    pub fn consumed(event: arqon_sdk::Event, references: bool) -> Self {
        let is_denied = !references && event.payload_reference().is_some();
        Self { is_denied, ..event.into() }
    }

    fn readable_payload(&self, py: Python<'_>) -> PyResult<Cow<'_, [u8]>> {
        let arqon_sdk::Event { topic, partition, offset, payload, .. } = &self.event;
        if self.is_denied
            && let Some(artifact) = self.event.payload_reference()
        {
            let message = format!(
                "the token may not read the large payload of {topic}/{partition}/{offset}; it needs read access to the \
                 topic of {artifact}"
            );
            return Err(error::denied(py, &message));
        }
        Ok(match self.event.packed_payload() {
            Some(packed) => py.detach(|| packed.json()).map_err(Failed::from)?.into(),
            None => payload[..].into(),
        })
    }

    pub fn inner(&self) -> &arqon_sdk::Event {
        &self.event
    }
}

impl From<arqon_sdk::Event> for Event {
    fn from(event: arqon_sdk::Event) -> Self {
        Self { event, payload: PyOnceLock::new(), is_denied: false }
    }
}

#[pymethods]
impl Event {
    /// For `pickle`, with `__getnewargs__`.
    #[new]
    #[pyo3(signature = (encoded, is_denied = false))]
    fn new(encoded: &[u8], is_denied: bool) -> PyResult<Self> {
        let event = wire::Event::decode(encoded).ok().filter(|event| event.id.len() == 16);
        let event = event.map(arqon_sdk::Event::from).ok_or_else(|| error::invalid("event", "cannot be decoded"))?;
        Ok(Self { is_denied, ..event.into() })
    }

    fn __getnewargs__(&self) -> (Vec<u8>, bool) {
        (wire::Event::from(self.event.clone()).encode_to_vec(), self.is_denied)
    }

    #[getter]
    fn topic(&self) -> &str {
        &self.event.topic
    }

    #[getter]
    fn partition(&self) -> u32 {
        self.event.partition
    }

    #[getter]
    fn offset(&self) -> u64 {
        self.event.offset
    }

    #[getter]
    fn time_ms(&self) -> u64 {
        self.event.time_ms
    }

    #[getter]
    fn id(&self) -> &[u8] {
        &self.event.id
    }

    #[getter]
    fn schema(&self) -> &str {
        &self.event.schema
    }

    #[getter]
    fn key(&self) -> &[u8] {
        &self.event.key
    }

    #[getter]
    fn payload(&self, py: Python<'_>) -> PyResult<Py<PyBytes>> {
        let create = || self.readable_payload(py).map(|payload| PyBytes::new(py, &payload).unbind());
        Ok(self.payload.get_or_try_init(py, create)?.clone_ref(py))
    }

    #[getter(_content)]
    fn content(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        match self.event.packed_payload() {
            Some(packed) => Ok(Py::new(py, Packed(packed))?.into_any()),
            None => Ok(self.payload(py)?.into_any()),
        }
    }

    #[getter]
    fn headers(&self) -> HashMap<String, String> {
        let mut headers = self.event.headers.clone();
        // It is for replays. Programs compare and copy the headers of results.
        headers.remove(CALLS_HEADER);
        headers.remove(PACKED_HEADER);
        headers
    }

    /// Faster than `headers`, which copies all of them.
    #[pyo3(name = "_header")]
    fn header(&self, name: &str) -> Option<&str> {
        self.event.headers.get(name).map(String::as_str)
    }

    #[getter(_given_id)]
    fn given_id(&self) -> Option<String> {
        arqon_sdk::executor::given_job_id(&self.event)
    }

    #[getter(_calls)]
    fn calls(&self) -> Option<&str> {
        self.event.headers.get(CALLS_HEADER).map(String::as_str)
    }

    #[getter]
    fn traceparent(&self) -> &str {
        &self.event.traceparent
    }

    #[getter]
    fn event_type(&self) -> String {
        self.event.r#type.as_str_name().trim_start_matches(TYPE_PREFIX).to_lowercase()
    }

    #[getter]
    fn job_id(&self) -> Option<&str> {
        self.event.job_id()
    }

    #[getter]
    fn cause<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let Some(cause) = &self.event.cause else { return Ok(None) };
        let text = |text: &String| (!text.is_empty()).then(|| text.clone());
        let fields = (
            &cause.topic,
            cause.partition,
            cause.first_offset.unwrap_or(cause.offset),
            cause.attempt,
            text(&cause.group),
            text(&cause.operator_id),
            text(&cause.operator_version),
            text(&cause.replay_id),
            text(&cause.circuit),
            text(&cause.edge),
            (cause.circuit_revision > 0).then_some(cause.circuit_revision),
        );
        call_python(|| py.import("arqonbus.values.event")?.call_method1("Cause", fields).map(Some))
    }

    #[getter]
    fn operator_version(&self) -> Option<&str> {
        self.event.operator_version()
    }

    #[getter]
    fn calibration(&self) -> Option<&str> {
        self.event.headers.get(CALIBRATION_HEADER).map(String::as_str)
    }

    #[getter]
    fn instrument(&self) -> Option<&str> {
        self.event.headers.get(INSTRUMENT_HEADER).map(String::as_str)
    }

    #[getter]
    fn commit(&self) -> Option<&str> {
        self.event.headers.get(COMMIT_HEADER).map(String::as_str)
    }

    #[getter]
    fn outcome(&self) -> Option<&'static str> {
        // A result that was restored under another name has its outcome in a header.
        (self.event.is_result() || self.event.headers.contains_key("arqonbus-outcome"))
            .then(|| self.event.outcome().as_str())
    }

    #[getter]
    fn job_error(&self) -> Option<String> {
        self.event.job_error()
    }

    #[getter]
    fn artifacts(&self) -> Vec<String> {
        self.event.artifacts().iter().map(ToString::to_string).collect()
    }

    #[getter]
    fn is_cancelled(&self) -> bool {
        self.event.is_cancelled()
    }

    #[getter]
    fn is_tombstone(&self) -> bool {
        self.event.is_tombstone()
    }

    fn text(&self, py: Python<'_>) -> PyResult<Py<PyString>> {
        let payload = self.readable_payload(py)?;
        let text =
            str::from_utf8(&payload).map_err(|invalid| PyUnicodeDecodeError::new_err_from_utf8(py, &payload, invalid));
        Ok(PyString::new(py, text?).unbind())
    }

    #[pyo3(signature = (kind = None, /, *, raw = false))]
    fn json(&self, py: Python<'_>, kind: Option<&Bound<'_, PyAny>>, raw: bool) -> PyResult<Py<PyAny>> {
        static DECODE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        call_python(|| {
            DECODE
                .import(py, "arqonbus.values.typed", "decode")?
                .call1((self.content(py)?, kind, raw))
                .map(Bound::unbind)
        })
    }

    fn array<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let bytes = PyByteArray::new(py, &self.readable_payload(py)?);
        call_python(|| py.import("arqonbus.values.arrays")?.call_method1("decode", (bytes, self.headers())))
    }

    fn __repr__(&self) -> String {
        let arqon_sdk::Event { topic, partition, offset, schema, payload, .. } = &self.event;
        let schema = if schema.is_empty() { String::new() } else { format!(", schema={schema:?}") };
        let content = if self.is_tombstone() {
            "tombstone".to_owned()
        } else if self.event.payload_reference().is_some() {
            "large payload".to_owned()
        } else {
            format!("{} bytes", payload.len())
        };
        format!("Event({topic:?}, partition={partition}, offset={offset}{schema}, {content})")
    }
}
