//! The SDK's executor, which runs the jobs of `subscribe` and of tasks. Python only calls the handlers.

mod attempt;
mod call;
mod queue;
mod shutdown;
mod steps;

use std::sync::Arc;

use antidote::Mutex;
use arqon_sdk::{
    WorkerOptions,
    executor::{self as sdk, Backoff, HandlerSettings, QueueSettings, Stage},
};
use futures_util::future::{join_all, select_all};
use pyo3::prelude::*;
use tokio::sync::Semaphore;

pub use self::{
    attempt::Attempt,
    call::{Call, Lane},
    queue::Queue,
    steps::{StepCall, Steps},
};
use self::{queue::Served, shutdown::Shutdown};
use crate::{
    client::{Client, replays_of},
    error,
    event::{Provenance, provenance_headers},
    gateway::{Gateway, Rig},
    pending::{Pending, seconds_of},
    presence::Presence,
    process::{Process, ProcessLocal},
    silence::Silence,
    wakeup::{self, AsyncSocket, Socket},
};

/// A schema, and its handler's timeout, first and longest backoff, and result schema.
type Handler = (String, f64, f64, f64, String);

/// Serves queues until it is stopped, by a call or by a signal.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Executor {
    /// The wakeup fd, which Python's C-level signal handlers write to.
    signals: Socket,
    shared: ProcessLocal<Arc<Shared>>,
}

struct Shared {
    client: arqon_sdk::Client,
    executor: sdk::Executor,
    queues: Mutex<Vec<Arc<Served>>>,
    shared_slots: Option<Arc<Semaphore>>,
    shutdown: Shutdown,
}

impl Shared {
    fn queues(&self) -> Vec<Arc<Served>> {
        self.queues.lock().clone()
    }

    /// Resolves once it has stopped, returned its jobs and silenced its hardware.
    async fn closed(&self) {
        self.executor.closed().await;
        join_all(self.queues().iter().map(|served| served.closed())).await;
    }

    /// Set for an exclusive queue.
    fn rig_of(&self, queue: &sdk::Queue) -> Option<Arc<Served>> {
        let description = queue.description();
        let is_it = |served: &&Arc<Served>| served.queue.description().topic == description.topic;
        description.exclusive.then(|| self.queues.lock().iter().find(is_it).cloned()).flatten()
    }
}

fn handler_of((schema, timeout, first, max, result_schema): Handler) -> PyResult<(String, HandlerSettings)> {
    let timeout = Some(seconds_of("job_timeout", timeout)?);
    let backoff = Some(Backoff::new(seconds_of("backoff", first)?, seconds_of("backoff_max", max)?));
    Ok((schema, HandlerSettings { timeout, backoff, result_schema }))
}

#[pymethods]
impl Executor {
    #[new]
    fn new(client: &Client, shared_slot_count: Option<usize>, exits_when_stuck: bool) -> PyResult<Self> {
        let client = client.inner()?.clone();
        let shared = Arc::new(Shared {
            executor: sdk::Executor::new(&client),
            client,
            queues: Mutex::default(),
            shared_slots: shared_slot_count.map(|count| Arc::new(Semaphore::new(count))),
            shutdown: Shutdown::new(exits_when_stuck),
        });
        let (signals, signal_reader) = wakeup::pair()?;
        let runtime = &Process::current().runtime;
        let _runtime = runtime.enter();
        runtime.spawn(shutdown::run(shared.clone(), AsyncSocket::from_std(signal_reader)?));
        Ok(Self { signals, shared: ProcessLocal::new(shared) })
    }

    #[pyo3(signature = (stall_reason = None))]
    fn lane(&self, stall_reason: Option<String>) -> PyResult<Lane> {
        let shared = self.shared.get()?;
        let lane = shared.executor.lane();
        if let Some(reason) = stall_reason {
            let watched = lane.clone();
            Process::current().runtime.spawn(async move { watched.postpone_stalled(&reason).await });
        }
        Ok(Lane::new(lane, shared.clone()))
    }

    #[pyo3(signature = (
        topic, presence, lane, *, group, parallelism, lease, replays, labels, schemas, handler, other_handlers, batch_size,
        linger, drain, provenance, silence, in_turns
    ))]
    #[expect(clippy::too_many_arguments, reason = "Python passes them as keyword arguments")]
    fn serve(
        &self,
        topic: String,
        presence: &Presence,
        lane: &Lane,
        group: String,
        parallelism: usize,
        lease: f64,
        replays: &str,
        labels: Vec<String>,
        schemas: Vec<String>,
        handler: Handler,
        other_handlers: Vec<Handler>,
        batch_size: usize,
        linger: f64,
        drain: f64,
        provenance: Provenance,
        silence: Option<&Silence>,
        in_turns: bool,
    ) -> PyResult<Pending> {
        let shared = self.shared.get()?.clone();
        let presence = presence.inner()?.clone();
        let worker = WorkerOptions {
            group,
            worker: presence.instance().to_owned(),
            operator_id: Some(presence.operator_id().to_owned()),
            parallelism,
            lease: seconds_of("lease", lease)?,
            // Each handler of the topic has its own declaration, which Python enforces.
            replay_safe: true,
            ..WorkerOptions::default()
        };
        let settings = QueueSettings {
            replays: replays_of(replays)?,
            schemas,
            labels,
            handler: handler_of(handler)?.1,
            handlers_by_schema: other_handlers.into_iter().map(handler_of).collect::<PyResult<_>>()?,
            batch_size,
            linger: seconds_of("linger", linger)?,
            drain: seconds_of("drain", drain)?,
            provenance: provenance_headers(provenance),
            prefetches: true,
            abandons_calls: true,
            retries_alone: true,
            records_calls: true,
            shared_slots: shared.shared_slots.clone(),
            in_turns,
            lane: Some(lane.inner()?.clone()),
            ..QueueSettings::new(topic, worker)
        };
        let hook = silence.and_then(Silence::take);
        Ok(Pending::uncancellable(async move {
            let QueueSettings { topic, worker, replays, .. } = &settings;
            let gateway = match shared.client.describe_topic(topic).await?.exclusive {
                true => Some(Gateway::open(shared.client.clone(), topic, worker, *replays, hook).await?),
                false => None,
            };
            let served = Arc::new(Served { queue: shared.executor.serve(settings, Some(presence)).await?, gateway });
            if served.gateway.is_some() {
                Process::current().gateways.add(&(served.clone() as Arc<dyn Rig>));
            }
            shared.queues.lock().push(served.clone());
            Ok(Queue::new(served, shared))
        }))
    }

    fn first_wanted(&self, queues: Vec<Bound<'_, Queue>>) -> PyResult<Pending> {
        let shared = self.shared.get()?.clone();
        let mut waits = Vec::new();
        for queue in queues {
            let queue = queue.get().inner()?.clone();
            waits.push(Box::pin(async move {
                if !queue.wanted().await {
                    std::future::pending::<()>().await;
                }
            }));
        }
        Ok(Pending::new(async move {
            tokio::select! {
                biased;
                () = shared.executor.stopping() => Ok(None),
                ((), index, _) = select_all(waits) => Ok(Some(index)),
            }
        }))
    }

    fn fileno(&self) -> i64 {
        wakeup::fileno(&self.signals)
    }

    fn exit_on(&self, signals: Vec<i32>) -> PyResult<()> {
        *self.shared.get()?.shutdown.fatal_signals.lock() = signals;
        Ok(())
    }

    fn stop(&self) -> PyResult<()> {
        self.shared.get()?.executor.stop();
        Ok(())
    }

    fn end_drain(&self) -> PyResult<()> {
        self.shared.get()?.executor.advance(Stage::Overdue);
        Ok(())
    }

    #[getter]
    fn is_stopping(&self) -> PyResult<bool> {
        Ok(self.shared.get()?.executor.stage() != Stage::Running)
    }

    #[getter]
    fn is_stuck(&self) -> PyResult<bool> {
        Ok(self.shared.get()?.shutdown.is_stuck())
    }

    #[getter]
    fn fatal_error(&self, py: Python<'_>) -> PyResult<Option<PyErr>> {
        Ok(self.shared.get()?.executor.error().map(|fatal_error| error::exception_for(py, &fatal_error)))
    }

    fn closed(&self) -> PyResult<Pending> {
        let shared = self.shared.get()?.clone();
        Ok(Pending::new(async move {
            shared.closed().await;
            Ok(())
        }))
    }

    fn next_probe(&self) -> PyResult<Pending> {
        let shared = self.shared.get()?.clone();
        shared.shutdown.answered.notify_waiters();
        Ok(Pending::new(async move {
            tokio::select! {
                () = shared.shutdown.probed.notified() => Ok(true),
                () = shared.closed() => Ok(false),
            }
        }))
    }

    fn finish(&self) -> PyResult<Pending> {
        let shared = self.shared.get()?.clone();
        shared.executor.stop();
        Ok(Pending::uncancellable(async move {
            shared.closed().await;
            let queues = shared.queues();
            join_all(queues.iter().filter_map(|served| served.queue.presence()).map(|presence| presence.leave())).await;
            Ok(())
        }))
    }

    fn disarm(&self) -> PyResult<()> {
        self.shared.get()?.shutdown.disarmed.send_replace(true);
        Ok(())
    }
}
