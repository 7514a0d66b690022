//! The progress, log output and items of a running job: buffered, and sent to its leader in the background.

use std::{
    fmt,
    sync::{Arc, Once},
    time::Duration,
};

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
use crate::{error::Error, event::NewEvent, jobs::items::ItemWriter, transport::router::Router};

/// Minimum time between two requests for one job, except for items, and while it is being settled.
const SEND_INTERVAL: Duration = Duration::from_millis(250);
/// How long settling a job waits for its buffered reports.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// Reports the progress, log and items of one attempt of a job, from any thread. Cheap to clone.
///
/// Its methods never block. Reports are dropped once the job is settled or its lease is lost.
#[derive(Clone)]
pub struct Reporter(Arc<Attempt>);

/// Where the reports of a worker's jobs go.
pub(crate) struct Destination {
    pub(super) router: Arc<Router>,
    pub(super) queue: Arc<QueueName>,
    pub(super) runtime: Handle,
    pub(super) withheld_items: Once,
}

impl Destination {
    fn warn_of_withheld_items(&self) {
        let topic = &self.queue.topic;
        self.withheld_items.call_once(|| {
            tracing::warn!(
                topic,
                "readers get a job's items only when it ends, because a policy must see its result first"
            );
        });
    }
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
    items: ItemWriter,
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
        self.log.pending.is_empty() && self.progress.is_none() && !self.items.has_unsent()
    }

    /// Whether the next request must not wait for [`SEND_INTERVAL`].
    fn is_urgent(&self) -> bool {
        self.flush_deadline.is_some() || self.items.has_unsent()
    }

    /// Keeps only the items, which the result needs.
    fn close(&mut self) {
        self.items.stop_sending();
        *self = Self { items: std::mem::take(&mut self.items), is_closed: true, ..Default::default() };
    }

    fn confirm(&mut self, sent: &wire::ReportJob, reported: wire::JobReported) {
        self.items.confirm(sent.items.as_ref());
        if reported.items_withheld {
            self.items.stop_sending();
        }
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

    /// Sends an item, which is JSON text, to the readers of [`crate::JobHandle::events`]. Complete the job with
    /// [`Reporter::items_result`], from which they get any items that could not be sent.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the items exceed [`crate::LARGE_PAYLOAD_SIZE_MAX`].
    pub fn item(&self, json: &[u8]) -> Result<(), Error> {
        let mut added = Ok(());
        self.update(|buffer| added = buffer.items.push(json));
        added
    }

    /// The job's result: the JSON array of its items.
    #[must_use]
    pub fn items_result(&self) -> NewEvent {
        self.0.buffer.borrow().items.result()
    }

    fn add(&self, change: impl FnOnce(&mut Buffer)) {
        if !self.0.is_over() && !self.0.buffer.borrow().is_closed {
            self.update(change);
        }
    }

    /// Changes the buffer, and starts a sender if it needs one.
    fn update(&self, change: impl FnOnce(&mut Buffer)) {
        let Attempt { destination, buffer, .. } = &*self.0;
        let mut needs_sender = false;
        buffer.send_if_modified(|buffer| {
            let was_urgent = buffer.is_urgent();
            change(buffer);
            needs_sender = !buffer.is_empty() && !std::mem::replace(&mut buffer.has_sender, true);
            buffer.is_urgent() != was_urgent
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
                Ok((Body::JobReported(reported), _)) => {
                    if reported.items_withheld {
                        self.destination.warn_of_withheld_items();
                    }
                    self.buffer.send_modify(|buffer| buffer.confirm(&request, reported));
                }
                Err(error) if error.is_transient() && !self.is_over() => sleep(SEND_INTERVAL).await,
                refused => {
                    tracing::debug!(topic = request.topic, error = ?refused.err(), "a job's reports are not stored");
                    return self.buffer.send_modify(Buffer::close);
                }
            }
            let _is_due = timeout(SEND_INTERVAL, changes.wait_for(Buffer::is_urgent)).await.is_err();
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
                items: buffer.items.next_part(),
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
