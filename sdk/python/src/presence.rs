//! Registers an operator and sends its heartbeats, independently of the GIL.

use std::{
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::{Duration, SystemTime},
};

use arqon_proto::limits::OPERATOR_HEARTBEAT_MS;
use arqon_sdk::{Client, Error, EventType, NewEvent, Producer, ProducerOptions};
use prost::Message;
use pyo3::prelude::*;
use tokio::{task::AbortHandle, time::sleep};
use uuid::Uuid;

use crate::{
    pending::{Pending, within},
    process::ProcessLocal,
    worker::{self, Worker},
};

const TOPIC: &str = "system.control.operators";
/// Every nth heartbeat is a full registration, because retention deletes old events from the topic.
const REGISTRATION_EVERY: u64 = 12;
/// After a longer silence, the bus may have removed the operator.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Timeout for deregistering, so that an unavailable bus does not delay the shutdown.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A copy of `OperatorRegistration` in control.proto, which is not built without the `control` feature.
#[derive(Clone, PartialEq, Message)]
pub struct Registration {
    #[prost(string, tag = "1")]
    pub operator_id: String,
    #[prost(string, tag = "2")]
    pub operator_type: String,
    #[prost(string, tag = "3")]
    pub version: String,
    #[prost(string, repeated, tag = "4")]
    pub supported_schemas: Vec<String>,
    #[prost(message, optional, tag = "5")]
    pub resource_limits: Option<ResourceLimits>,
    #[prost(string, tag = "6")]
    pub hardware_profile: String,
    #[prost(string, tag = "7")]
    pub stage: String,
    #[prost(string, repeated, tag = "8")]
    pub capabilities: Vec<String>,
    #[prost(string, tag = "9")]
    pub instance: String,
    #[prost(string, tag = "10")]
    pub host: String,
    #[prost(uint32, tag = "11")]
    pub pid: u32,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct ResourceLimits {
    #[prost(uint32, tag = "1")]
    pub max_parallel_jobs: u32,
    #[prost(double, tag = "2")]
    pub max_energy_joules: f64,
    #[prost(uint64, tag = "3")]
    pub max_runs: u64,
}

/// `OperatorHeartbeat`.
#[derive(Clone, PartialEq, Message)]
struct Heartbeat {
    #[prost(string, tag = "1")]
    operator_id: String,
    #[prost(uint32, tag = "2")]
    running_jobs: u32,
    #[prost(bool, tag = "3")]
    leaving: bool,
    #[prost(string, tag = "4")]
    instance: String,
}

/// An operator's registration. A background task sends heartbeats until `leave` is called or this is dropped.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Presence(ProcessLocal<Heartbeater>);

struct Heartbeater {
    operator: Arc<Operator>,
    heartbeats: AbortHandle,
}

impl Drop for Heartbeater {
    fn drop(&mut self) {
        self.heartbeats.abort();
    }
}

struct Operator {
    producer: Producer,
    registration: Registration,
    /// The number of jobs in handlers.
    running: AtomicU32,
    /// Workers that the application drives itself. The jobs that it holds count as running.
    workers: Mutex<Vec<Weak<worker::Shared>>>,
    /// The last announcement was not written: the bus may have forgotten this operator.
    needs_registration: AtomicBool,
    /// Announcements that were not written.
    failure_count: AtomicU32,
}

impl Operator {
    async fn announce(&self, schema: &str, payload: Vec<u8>) -> Result<(), Error> {
        let event = NewEvent::new(payload).schema(schema).key(self.registration.operator_id.clone());
        let written = self.producer.publish(event.event_type(EventType::Control)).await;
        self.needs_registration.store(written.is_err(), Ordering::Relaxed);
        self.failure_count.fetch_add(written.is_err().into(), Ordering::Relaxed);
        written.map(drop)
    }

    fn running_count(&self) -> u32 {
        let workers = self.workers.lock().unwrap_or_else(PoisonError::into_inner);
        let held_count: usize = workers.iter().filter_map(Weak::upgrade).map(|worker| worker.running_count()).sum();
        self.running.load(Ordering::Relaxed) + held_count as u32
    }

    async fn register(&self) -> Result<(), Error> {
        self.announce("arqonbus.operator.registration.v1", self.registration.encode_to_vec()).await
    }

    async fn send_heartbeat(&self, leaving: bool) -> Result<(), Error> {
        let Registration { operator_id, instance, .. } = self.registration.clone();
        let heartbeat = Heartbeat { operator_id, running_jobs: self.running_count(), leaving, instance };
        self.announce("arqonbus.operator.heartbeat.v1", heartbeat.encode_to_vec()).await
    }

    async fn run(&self) {
        for count in 1u64.. {
            // Use the wall clock, because the monotonic clock stops while the machine is suspended.
            let silent_since = SystemTime::now();
            sleep(Duration::from_millis(OPERATOR_HEARTBEAT_MS)).await;
            let was_suspended = silent_since.elapsed().is_ok_and(|time| time > SILENCE_MAX);
            let may_have_expired = was_suspended || self.needs_registration.load(Ordering::Relaxed);
            let is_registration = may_have_expired || count % REGISTRATION_EVERY == 0;
            let written = if is_registration { self.register().await } else { self.send_heartbeat(false).await };
            if let Err(error) = written {
                tracing::warn!(operator = self.registration.operator_id, %error, "cannot publish the heartbeat");
            }
        }
    }
}

impl Presence {
    /// Registers the operator. Generates a unique instance name if none is set.
    pub async fn begin(client: Client, mut registration: Registration) -> Result<Self, Error> {
        if registration.instance.is_empty() {
            let start: String = registration.operator_id.chars().take(100).collect();
            registration.instance = format!("{start}-{}", &Uuid::new_v4().simple().to_string()[..12]);
        }
        let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
        let (running, needs_registration) = (AtomicU32::new(0), AtomicBool::new(false));
        let operator = Arc::new(Operator {
            producer,
            registration,
            running,
            workers: Mutex::default(),
            needs_registration,
            failure_count: 0.into(),
        });
        operator.register().await?;
        let heartbeater = operator.clone();
        let heartbeats = tokio::spawn(async move { heartbeater.run().await }).abort_handle();
        Ok(Self(ProcessLocal::new(Heartbeater { operator, heartbeats })))
    }
}

#[pymethods]
impl Presence {
    #[getter]
    fn instance(&self) -> PyResult<&str> {
        Ok(&self.0.get()?.operator.registration.instance)
    }

    #[getter]
    fn failure_count(&self) -> PyResult<u32> {
        Ok(self.0.get()?.operator.failure_count.load(Ordering::Relaxed))
    }

    fn set_running(&self, count: u32) -> PyResult<()> {
        self.0.get()?.operator.running.store(count, Ordering::Relaxed);
        Ok(())
    }

    fn count_jobs_of(&self, worker: &Worker) -> PyResult<()> {
        let mut workers = self.0.get()?.operator.workers.lock().unwrap_or_else(PoisonError::into_inner);
        workers.retain(|worker| worker.strong_count() > 0);
        workers.push(Arc::downgrade(worker.shared()?));
        Ok(())
    }

    /// Publishes the registration again, unconditionally. Call it when the bus no longer knows the operator.
    fn register(&self) -> PyResult<Pending> {
        let operator = self.0.get()?.operator.clone();
        Ok(Pending::new(async move { operator.register().await }))
    }

    fn leave(&self) -> PyResult<Pending> {
        let heartbeater = self.0.get()?;
        heartbeater.heartbeats.abort();
        let operator = heartbeater.operator.clone();
        Ok(Pending::new(async move {
            match within(LEAVE_TIMEOUT, operator.send_heartbeat(true)).await {
                Some(Ok(())) => {}
                Some(Err(error)) => tracing::warn!(%error, "cannot deregister the operator"),
                None => tracing::warn!("deregistering the operator timed out"),
            }
            Ok(())
        }))
    }
}
