//! The progress and log output of a running job: buffered, and sent to its leader in the background.

use std::{fmt, sync::Arc, time::Duration};

use arqon_proto::{
    limits::{JOB_LOG_PART_SIZE_MAX, PROGRESS_MESSAGE_SIZE_MAX},
    wire::{self, frame::Body},
};
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    leases::{Grant, QueueName},
    log::Log,
};
use crate::transport::router::Router;

/// Minimum time between two requests for one job, except while it is being settled.
const SEND_INTERVAL: Duration = Duration::from_millis(250);
/// How long settling a job waits for its buffered reports.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// Reports the progress and writes the log of one attempt of a job, from any thread. Cheap to clone.
///
/// Its methods never block or fail. Reports are dropped once the job is settled or its lease is lost.
#[derive(Clone)]
pub struct Reporter(Arc<Attempt>);

/// Where the reports of a worker's jobs go.
pub(crate) struct Destination {
    pub(super) router: Arc<Router>,
    pub(super) queue: Arc<QueueName>,
    pub(super) runtime: Handle,
}

struct Attempt {
    destination: Arc<Destination>,
    grant: Arc<Grant>,
    index: u32,
    buffer: watch::Sender<Buffer>,
}

#[derive(Default)]
struct Buffer {
    log: Log,
    /// The latest progress, until the leader has confirmed it.
    progress: Option<wire::Progress>,
    has_sender: bool,
    /// Nothing more can be stored.
    is_closed: bool,
    /// Set from the start of a flush until the buffer is empty.
    flush_deadline: Option<Instant>,
}

impl Buffer {
    fn is_empty(&self) -> bool {
        self.log.pending.is_empty() && self.progress.is_none()
    }

    fn confirm(&mut self, sent: &wire::ReportJob) {
        self.log.pending.drain(..sent.log.len());
        self.log.start += sent.log.len();
        self.progress.take_if(|latest| sent.progress.as_ref() == Some(latest));
        self.flush_deadline = self.flush_deadline.filter(|_| !self.is_empty());
    }
}

impl fmt::Debug for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reporter").finish_non_exhaustive()
    }
}

impl Reporter {
    pub(super) fn new(destination: Arc<Destination>, grant: Arc<Grant>, index: u32) -> Self {
        let buffer = watch::Sender::new(Buffer::default());
        Self(Arc::new(Attempt { destination, grant, index, buffer }))
    }

    /// Reports that `done` of `total` steps are finished; a `total` of 0 means unknown. `message` is truncated to
    /// 1 KiB. Of reports in quick succession, only the latest is stored.
    pub fn progress(&self, done: u64, total: u64, message: &str) {
        let message = truncated(message, PROGRESS_MESSAGE_SIZE_MAX).to_owned();
        self.add(|buffer| buffer.progress = Some(wire::Progress { done, total, message }));
    }

    /// Appends `text` to the attempt's log, without adding a newline.
    ///
    /// Of more than 1 MiB, the middle is left out; the last 128 KiB are stored when the job is settled. Of a line that
    /// is redrawn with `\r`, one state every 10 s and the last are stored.
    pub fn log(&self, text: &str) {
        self.add(|buffer| buffer.log.write(text));
    }

    fn add(&self, change: impl FnOnce(&mut Buffer)) {
        if !self.0.is_over() {
            self.update(change);
        }
    }

    /// Changes the buffer, and starts a sender if it needs one.
    fn update(&self, change: impl FnOnce(&mut Buffer)) {
        let Attempt { destination, buffer, .. } = &*self.0;
        let mut needs_sender = false;
        buffer.send_if_modified(|buffer| {
            if !buffer.is_closed {
                change(buffer);
                needs_sender = !buffer.is_empty() && !std::mem::replace(&mut buffer.has_sender, true);
            }
            // No waiter is interested in a fuller buffer.
            false
        });
        if needs_sender {
            destination.runtime.spawn(self.0.clone().send());
        }
    }

    pub(super) fn is_flushed(&self) -> bool {
        let buffer = self.0.buffer.borrow();
        buffer.is_empty() && !buffer.log.has_withheld_output()
    }

    /// Sends what is buffered without pauses, and waits for it. Repeated calls share one timeout.
    pub(super) async fn flush(&self) {
        self.update(|buffer| buffer.log.finish());
        let mut deadline = None;
        self.0.buffer.send_if_modified(|buffer| {
            if !buffer.is_empty() {
                deadline = Some(*buffer.flush_deadline.get_or_insert_with(|| Instant::now() + FLUSH_TIMEOUT));
            }
            deadline.is_some()
        });
        let Some(deadline) = deadline else { return };
        let mut buffer = self.0.buffer.subscribe();
        let _timed_out = timeout_at(deadline, buffer.wait_for(|buffer| buffer.flush_deadline.is_none())).await;
    }
}

impl Attempt {
    /// Sends reports until the buffer has stayed empty for one interval.
    async fn send(self: Arc<Self>) {
        let mut changes = self.buffer.subscribe();
        while let Some(request) = self.next_request() {
            match self.destination.router.dispatch(Body::ReportJob(Box::new(request.clone())), &[]).await {
                Ok(_) => self.buffer.send_modify(|buffer| buffer.confirm(&request)),
                Err(error) if error.is_transient() && !self.is_over() => sleep(SEND_INTERVAL).await,
                Err(error) => {
                    tracing::debug!(topic = request.topic, %error, "a job's progress and log are not stored");
                    self.buffer.send_replace(Buffer { is_closed: true, ..Default::default() });
                    return;
                }
            }
            let is_flushing = |buffer: &Buffer| buffer.flush_deadline.is_some();
            let _is_due = timeout(SEND_INTERVAL, changes.wait_for(is_flushing)).await.is_err();
        }
    }

    fn is_over(&self) -> bool {
        self.grant.has_ended(self.index) || self.grant.is_lost(self.index)
    }

    /// `None` if the buffer is empty; the next report then starts another sender.
    fn next_request(&self) -> Option<wire::ReportJob> {
        let queue_partition = &self.grant.queue_partition;
        let mut request = None;
        self.buffer.send_if_modified(|buffer| {
            buffer.has_sender = !buffer.is_empty();
            request = buffer.has_sender.then(|| wire::ReportJob {
                topic: self.destination.queue.topic.clone(),
                partition: queue_partition.partition,
                group: queue_partition.group.to_string(),
                queue_id: queue_partition.queue_id,
                lease: Some(self.grant.reference(self.index)),
                progress: buffer.progress.clone(),
                log: truncated(&buffer.log.pending, JOB_LOG_PART_SIZE_MAX).to_owned(),
                log_start: buffer.log.start as u32,
            });
            false
        });
        request
    }
}

/// The first `size_max` bytes of `text`, or fewer to end at a character boundary.
pub(super) fn truncated(text: &str, size_max: usize) -> &str {
    &text[..text.floor_char_boundary(size_max)]
}
