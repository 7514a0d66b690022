//! Turns the reports and results of a pipeline's steps into events.

use std::collections::HashSet;

use arqon_proto::wire::{self, JobDescription, JobState, frame::Body};
use bytes::Bytes;
use tokio::{sync::mpsc, task::JoinSet};

use super::{Batch, EventsPosition, JobEvent, JobEventKind};
use crate::{
    error::Error,
    event::Event,
    jobs::{
        handle::{JobHandle, JobOutcome, has_ended},
        handover::is_handover,
        items::{ItemReader, items_of, split_result},
        log::FOLLOW_WAIT_MS,
        queue::describe_queue,
    },
};

/// The items of a result in one batch.
const BATCH_COUNT_MAX: usize = 1_024;

/// Which reported items a reader gets. One that comes late is spared the attempts that are known to be over.
#[derive(Clone, Copy)]
enum Wanted {
    FromAttempt(u32),
    /// That of the result. No stream has the id 0.
    Stream(u64),
}

impl Wanted {
    fn while_open(job: &JobDescription) -> Self {
        let next = |group: &wire::JobProgress| group.attempt + u32::from(group.state() == JobState::Retrying);
        Self::FromAttempt(job.groups.iter().map(next).min().unwrap_or(0))
    }

    fn after(outcome: &JobOutcome) -> Self {
        match outcome.result() {
            Some(result) if result.outcome().is_success() => {
                Self::Stream(items_of(result).map_or(0, |(stream, _)| stream))
            }
            result => Self::FromAttempt(result.and_then(|it| it.cause.as_ref()).map_or(0, |cause| cause.attempt)),
        }
    }

    fn includes(self, attempt: u32, part: &wire::ItemPart) -> bool {
        match self {
            Self::FromAttempt(first) => attempt >= first,
            Self::Stream(stream) => part.stream == stream,
        }
    }
}

/// What has been read of one step's reports.
struct Reading {
    request: wire::ReadJobLog,
    wanted: Wanted,
    items: ItemReader,
    report_count: u64,
}

pub(super) struct Follower {
    step: JobHandle,
    /// After the last event that the reader has.
    position: EventsPosition,
    /// Until it has reached the step at which the reader resumes. It walks there from the first step, because a
    /// position from a web client must not lead to the events of another user's job.
    is_seeking: bool,
    batch: Batch,
    batches: mpsc::Sender<Batch>,
}

impl Follower {
    pub(super) fn new(job: JobHandle, after: Option<EventsPosition>, batches: mpsc::Sender<Batch>) -> Self {
        Self { step: job, is_seeking: after.is_some(), position: after.unwrap_or_default(), batch: Vec::new(), batches }
    }

    pub(super) async fn run(mut self) {
        if let Err(error) = self.follow_pipeline().await {
            self.batch.push(Err(error));
        }
        self.flush().await;
    }

    fn emit(&mut self, kind: JobEventKind) {
        self.batch.push(Ok(JobEvent { position: self.position.clone(), kind }));
    }

    async fn flush(&mut self) {
        if !self.batch.is_empty() {
            // The receiver is dropped together with this task.
            let _ = self.batches.send(std::mem::take(&mut self.batch)).await;
        }
    }

    async fn follow_pipeline(&mut self) -> Result<(), Error> {
        let mut visited = HashSet::new();
        let outcome = loop {
            let outcome = self.follow_step().await?;
            let Some(result) = outcome.result().filter(|result| is_handover(result)) else { break outcome };
            let link = result.handover().ok_or_else(|| Error::invalid("result", "hands over, but names no job"))?;
            if !visited.insert((link.topic.to_owned(), link.id.to_owned())) {
                return Err(Error::invalid("result", format!("hands over in a cycle, at the job {:?}", link.id)));
            }
            match self.step.with_retries(|| self.step.linked(link)).await? {
                Some(next) => self.step = next,
                None => break JobOutcome::Gone,
            }
        };
        if self.is_seeking {
            return Err(foreign_position());
        }
        if !std::mem::replace(&mut self.position.is_end, true) {
            self.emit(JobEventKind::End(outcome));
        }
        Ok(())
    }

    async fn follow_step(&mut self) -> Result<JobOutcome, Error> {
        let step = self.step.clone();
        let (topic, partition, _) = step.location();
        step.with_retries(|| describe_queue(&step.router, topic)).await?;
        let has_results = step.with_retries(|| step.results_partition()).await?.is_some();
        let job = step.with_retries(|| step.describe()).await?;
        let (known_topic, known_partition, known_offset) = self.position.step();
        let is_in_partition = (known_topic, known_partition) == (topic, partition);
        let is_resumed = self.is_seeking && is_in_partition && known_offset == job.offset;
        let is_retry = is_in_partition && job.retry_of.is_some_and(|run| known_offset <= run);
        if self.is_seeking && !is_resumed && !is_retry {
            return if has_ended(&job) { step.stored_result().await } else { Err(foreign_position()) };
        }
        self.is_seeking = false;
        if !is_resumed {
            self.switch_to(0);
            self.position = EventsPosition { topic: topic.into(), partition, offset: job.offset, ..Default::default() };
            self.emit(JobEventKind::Job);
            self.flush().await;
        } else if self.position.is_end {
            return Ok(JobOutcome::Settled);
        }
        let request = wire::ReadJobLog {
            topic: topic.to_owned(),
            partition,
            offset: job.offset,
            with_items: has_results,
            wait_ms: FOLLOW_WAIT_MS,
            ..Default::default()
        };
        let mut reading =
            Reading { request, wanted: Wanted::while_open(&job), items: ItemReader::default(), report_count: 0 };
        // In a task of its own, since it shares permits with other waiters and a slow reader blocks this one.
        let awaited = step.clone();
        let mut result = JoinSet::from_iter([async move { awaited.stored_result().await }]);
        let mut is_open = !has_ended(&job);
        let outcome = loop {
            let page = tokio::select! {
                biased;
                Some(outcome) = result.join_next() => break outcome.map_err(|_| Error::Closed)??,
                page = read_page(&step, &reading.request), if is_open => page?,
            };
            is_open = !page.ended;
            self.take(&mut reading, page).await;
        };
        reading.wanted = Wanted::after(&outcome);
        reading.request.wait_ms = 0;
        loop {
            let page = read_page(&step, &reading.request).await?;
            let is_last = page.at_end;
            self.take(&mut reading, page).await;
            if is_last {
                break;
            }
        }
        match outcome {
            JobOutcome::Result(result) if result.outcome().is_success() => self.complete_items(result).await,
            outcome => Ok(outcome),
        }
    }

    async fn take(&mut self, reading: &mut Reading, page: wire::JobLog) {
        reading.request.cursor = page.cursor;
        for mut report in page.reports {
            let part = report.items.take().filter(|part| reading.wanted.includes(report.attempt, part));
            if !report.log.is_empty() || report.progress.is_some() || report.log_full {
                reading.report_count += 1;
                if reading.report_count > self.position.report_count {
                    self.position.report_count += 1;
                    self.emit(JobEventKind::Report(Box::new(report)));
                }
            }
            for (index, item) in part.map(|part| reading.items.add(&part)).unwrap_or_default() {
                self.switch_to(reading.items.stream);
                self.emit_item(index, item);
            }
        }
        self.flush().await;
    }

    /// Tells the reader to discard its items if they are of another stream.
    fn switch_to(&mut self, stream: u64) {
        if std::mem::replace(&mut self.position.stream, stream) != stream && self.position.item_count > 0 {
            self.position.item_count = 0;
            self.emit(JobEventKind::Restart);
        }
    }

    fn emit_item(&mut self, index: u64, item: Bytes) {
        if index == self.position.item_count {
            self.position.item_count += 1;
            self.emit(JobEventKind::Item(item));
        }
    }

    /// Makes the reader's items those of the job's successful result.
    async fn complete_items(&mut self, result: Box<Event>) -> Result<JobOutcome, Error> {
        let (stream, count) = items_of(&result).unwrap_or_default();
        self.switch_to(stream);
        if self.position.item_count < count {
            let payload = match result.payload_reference() {
                None => result.payload.clone(),
                Some(_) => match self.step.download(&result).await? {
                    JobOutcome::Result(whole) => whole.payload,
                    gone => return Ok(gone),
                },
            };
            for (index, item) in (0..).zip(split_result(&payload)?) {
                self.emit_item(index, item);
                if self.batch.len() >= BATCH_COUNT_MAX {
                    self.flush().await;
                }
            }
        }
        Ok(JobOutcome::Result(result))
    }
}

fn foreign_position() -> Error {
    Error::invalid("after", "is the id of an event of another pipeline")
}

async fn read_page(step: &JobHandle, request: &wire::ReadJobLog) -> Result<wire::JobLog, Error> {
    match step.with_retries(|| step.router.dispatch(Body::ReadJobLog(request.clone()), &[])).await? {
        (Body::JobLog(page), _) => Ok(page),
        _ => Err(Error::unexpected(&request.topic)),
    }
}
