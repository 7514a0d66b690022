//! Operator metrics and readiness.

use std::{
    fmt::Write as _,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_sdk::executor::Queue;
use prometheus_client::{
    encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder, text::encode},
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};
use tokio::time::{Instant, sleep};

/// How often [`Metrics::wait_ready`] checks.
const READINESS_INTERVAL: Duration = Duration::from_millis(10);

/// How a job ended in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum JobEnd {
    /// The result was published and the job acknowledged.
    Done,
    /// A result with `error` was published and the job acknowledged.
    Failed,
    /// The operator requested a retry.
    Retried,
    /// The job was returned to the queue because of shutdown, or because its result could not be published.
    Returned,
    /// The lease was lost while the job ran; another worker has the job.
    Lost,
}

impl JobEnd {
    fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Retried => "retried",
            Self::Returned => "returned",
            Self::Lost => "lost",
        }
    }
}

impl EncodeLabelValue for JobEnd {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> std::fmt::Result {
        encoder.write_str(self.name())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct EndLabel {
    end: JobEnd,
}

/// The metrics and readiness of one operator. Clones share the same values.
#[derive(Clone)]
pub struct Metrics {
    inner: Arc<Inner>,
}

struct Inner {
    registry: Registry,
    jobs: Family<EndLabel, Counter>,
    running: Gauge<i64, AtomicI64>,
    duration: Histogram,
    heartbeat_failures: Counter,
    credential_rejected: Gauge<i64, AtomicI64>,
    credential_rejections: Counter,
    is_operator_ready: AtomicBool,
    /// Set while the operator runs.
    queue: Mutex<Option<Queue>>,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Metrics(running {})", self.running())
    }
}

impl Metrics {
    /// Creates metrics with all values at zero.
    #[must_use]
    pub fn new() -> Self {
        let mut registry = Registry::with_prefix("arqon_operator");
        let jobs = Family::<EndLabel, Counter>::default();
        let running = Gauge::<i64, AtomicI64>::default();
        // 1 ms to about 35 minutes.
        let duration = Histogram::new(prometheus_client::metrics::histogram::exponential_buckets(0.001, 2.0, 22));
        let heartbeat_failures = Counter::default();
        registry.register("jobs", "Jobs finished by this process, by outcome", jobs.clone());
        registry.register("running_jobs", "Jobs running now", running.clone());
        registry.register("job_duration_seconds", "Time from lease to ack or nack", duration.clone());
        registry.register("heartbeat_failures", "Registrations and heartbeats that failed", heartbeat_failures.clone());
        let credential_rejected = Gauge::<i64, AtomicI64>::default();
        let credential_rejections = Counter::default();
        let help = "1 while the service behind a shim rejects the shim's credential";
        registry.register("credential_rejected", help, credential_rejected.clone());
        let help = "Requests that the service behind a shim rejected for their credential";
        registry.register("credential_rejections", help, credential_rejections.clone());
        for end in [JobEnd::Done, JobEnd::Failed, JobEnd::Retried, JobEnd::Returned, JobEnd::Lost] {
            // Export each label from the start, with value zero.
            drop(jobs.get_or_create(&EndLabel { end }));
        }
        let inner = Inner {
            registry,
            jobs,
            running,
            duration,
            heartbeat_failures,
            credential_rejected,
            credential_rejections,
            is_operator_ready: AtomicBool::new(false),
            queue: Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Number of jobs that have ended with `end`.
    #[must_use]
    pub fn jobs(&self, end: JobEnd) -> u64 {
        self.inner.jobs.get_or_create(&EndLabel { end }).get()
    }

    /// Jobs running now.
    #[must_use]
    pub fn running(&self) -> u32 {
        u32::try_from(self.inner.running.get()).unwrap_or(0)
    }

    /// The reason the operator is not taking jobs, or `None` if it is ready.
    #[must_use]
    pub fn not_ready(&self) -> Option<&'static str> {
        let queue = self.inner.queue.lock();
        if !queue.as_ref().and_then(Queue::presence).is_some_and(|presence| presence.is_registered()) {
            Some("not registered")
        } else if self.inner.credential_rejected.get() > 0 {
            Some("the worker rejects the shim's credential")
        } else if !self.inner.is_operator_ready.load(Ordering::Relaxed)
            || !queue.as_ref().is_some_and(Queue::is_leasing)
        {
            Some("not taking jobs")
        } else {
            None
        }
    }

    /// Why the operator gets no live jobs although it asks for them.
    pub(crate) fn not_approved(&self) -> Option<String> {
        self.inner.queue.lock().as_ref()?.approval().refusal()
    }

    /// Resolves when the operator takes jobs, that is, when [`Metrics::not_ready`] is `None`.
    pub async fn wait_ready(&self) {
        while self.not_ready().is_some() {
            sleep(READINESS_INTERVAL).await;
        }
    }

    /// All values in the Prometheus (OpenMetrics) text format.
    #[must_use]
    pub fn text(&self) -> String {
        if let Some(presence) = self.inner.queue.lock().as_ref().and_then(Queue::presence) {
            self.inner.heartbeat_failures.inner().fetch_max(presence.failure_count().into(), Ordering::Relaxed);
        }
        let mut out = String::new();
        // Writing to a String cannot fail.
        let _ = encode(&mut out, &self.inner.registry);
        out
    }

    /// Takes readiness and heartbeat failures from `queue`, until the returned value is dropped.
    pub(super) fn observe(&self, queue: &Queue) -> Observation<'_> {
        *self.inner.queue.lock() = Some(queue.clone());
        Observation(&self.inner)
    }

    pub(super) fn start(&self, job_count: usize) -> RunningJobs<'_> {
        self.inner.running.inc_by(job_count as i64);
        RunningJobs { metrics: &self.inner, started: Instant::now(), count: job_count.into() }
    }

    pub(super) fn set_operator_ready(&self, is_ready: bool) {
        self.inner.is_operator_ready.store(is_ready, Ordering::Relaxed);
    }

    pub(crate) fn count_credential_rejection(&self) {
        self.inner.credential_rejections.inc();
    }

    pub(crate) fn set_credential_rejected(&self, is_rejected: bool) {
        self.inner.credential_rejected.set(is_rejected.into());
    }
}

/// Releases the queue, which refers to the operator and so possibly to these metrics.
pub(super) struct Observation<'a>(&'a Inner);

impl Drop for Observation<'_> {
    fn drop(&mut self) {
        self.0.queue.lock().take();
    }
}

/// The jobs of one call. They count as running until they end or this is dropped.
pub(super) struct RunningJobs<'a> {
    metrics: &'a Inner,
    started: Instant,
    count: AtomicUsize,
}

impl RunningJobs<'_> {
    pub(super) fn ended(&self, end: JobEnd) {
        self.count.fetch_sub(1, Ordering::Relaxed);
        self.metrics.running.dec();
        self.metrics.jobs.get_or_create(&EndLabel { end }).inc();
        self.metrics.duration.observe(self.started.elapsed().as_secs_f64());
    }
}

impl Drop for RunningJobs<'_> {
    fn drop(&mut self) {
        self.metrics.running.dec_by(*self.count.get_mut() as i64);
    }
}
