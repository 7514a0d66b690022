//! Operator metrics and readiness.

use std::{
    fmt::Write as _,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_sdk::Approval;
use prometheus_client::{
    encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder, text::encode},
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};
use tokio::sync::Notify;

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
    registered: AtomicBool,
    leasing: AtomicBool,
    approval: Mutex<Approval>,
    readiness_changed: Notify,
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
            registered: AtomicBool::new(false),
            leasing: AtomicBool::new(false),
            approval: Mutex::default(),
            readiness_changed: Notify::new(),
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
        if !self.inner.registered.load(Ordering::Relaxed) {
            Some("not registered")
        } else if self.inner.credential_rejected.get() > 0 {
            Some("the worker rejects the shim's credential")
        } else if !self.inner.leasing.load(Ordering::Relaxed) {
            Some("not taking jobs")
        } else {
            None
        }
    }

    /// Why the operator gets no live jobs although it asks for them.
    pub(crate) fn not_approved(&self) -> Option<String> {
        self.inner.approval.lock().refusal()
    }

    pub(crate) fn set_approval(&self, approval: Approval) {
        *self.inner.approval.lock() = approval;
    }

    /// Resolves when the operator takes jobs, that is, when [`Metrics::not_ready`] is `None`.
    pub async fn wait_ready(&self) {
        loop {
            let changed = self.inner.readiness_changed.notified();
            if self.not_ready().is_none() {
                return;
            }
            changed.await;
        }
    }

    /// All values in the Prometheus (OpenMetrics) text format.
    #[must_use]
    pub fn text(&self) -> String {
        let mut out = String::new();
        // Writing to a String cannot fail.
        let _ = encode(&mut out, &self.inner.registry);
        out
    }

    pub(crate) fn set_running(&self, count: u32) {
        self.inner.running.set(count.into());
    }

    pub(crate) fn started(&self) {
        self.inner.running.inc();
    }

    pub(crate) fn ended(&self, end: JobEnd, took: Duration) {
        self.inner.running.dec();
        self.inner.jobs.get_or_create(&EndLabel { end }).inc();
        self.inner.duration.observe(took.as_secs_f64());
    }

    pub(crate) fn announced(&self, success: bool) {
        self.inner.registered.store(success, Ordering::Relaxed);
        self.inner.readiness_changed.notify_waiters();
        if !success {
            self.inner.heartbeat_failures.inc();
        }
    }

    pub(crate) fn set_leasing(&self, leasing: bool) {
        if self.inner.leasing.swap(leasing, Ordering::Relaxed) != leasing {
            self.inner.readiness_changed.notify_waiters();
        }
    }

    pub(crate) fn count_credential_rejection(&self) {
        self.inner.credential_rejections.inc();
    }

    pub(crate) fn set_credential_rejected(&self, is_rejected: bool) {
        if self.inner.credential_rejected.set(is_rejected.into()) != i64::from(is_rejected) {
            self.inner.readiness_changed.notify_waiters();
        }
    }
}
