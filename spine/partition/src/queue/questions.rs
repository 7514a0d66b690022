//! Questions: jobs that no worker leases, and whose result is a client's answer (ADR 67).
//!
//! ```text
//!   answer --the results partition stores it--> an entry withdraws the job --> response
//!                      '--it has a result--> response: who was first
//! ```
//!
//! The queue has no group, so an answer, a cancellation and an expiry all write the job's one result in the same scope.

use std::{sync::Arc, time::Duration};

use arqon_proto::{
    EventType, Record,
    wire::{self, JobEndKind, JobState, Outcome, ResultSummary},
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};
use roaring::RoaringTreemap;
use tokio::time::sleep;

use super::{
    handle::QueueHandle,
    inspection::{describe::describe, ends},
    leases::claims::{claims, write_leased},
};
use crate::{
    Replica,
    idle::{Idle, NEVER, NOW},
    log::records::read_record,
};

const SETTLE_INTERVAL: Duration = Duration::from_secs(5);

/// The current offsets of the questions that are due and not withdrawn.
pub(crate) fn open(replica: &Replica) -> RoaringTreemap {
    let mut open = RoaringTreemap::new();
    open.insert_range(replica.log_start().0..replica.group.readable().borrow().next_offset.0);
    let state = &replica.machine.lock().state;
    // A topic restore writes the questions that had ended as settled.
    state.settled_jobs().remove_from(&mut open);
    open - state.jobs().parked()
}

/// See [`wire::AnswerJob`].
pub(crate) async fn answer(
    replica: &Replica,
    queue: &QueueHandle,
    request: wire::AnswerJob,
    subject: &str,
) -> Result<(), Error> {
    let id = <[u8; 16]>::try_from(&request.id[..]).map_err(|_| invalid("id", "the id of an answer has 16 bytes"))?;
    let job = describe(replica, request.offset).await?;
    let name = format!("{}/{}", replica.name(), job.offset);
    let offset = replica.machine.lock().state.jobs().current_offset(job.offset);
    match job.state() {
        JobState::Gone => return Err(invalid("offset", format_args!("the question {name} is no longer retained"))),
        JobState::Scheduled => return Err(invalid("offset", format_args!("the question {name} is not due yet"))),
        JobState::Done => {}
        JobState::Waiting if !(1..=replica.services.held_time_ms()).contains(&job.expires_ms) => {
            let is_stored = store(replica, (job.offset, offset), id, request.answer, subject).await?;
            // After a failure here, `settle_answered` does it.
            let _ = queue.end_job(job.offset, answered()).await;
            if is_stored {
                return Ok(());
            }
        }
        // It has expired, or a cancellation has yet to write its result.
        _ => _ = queue.end_job(job.offset, expired()).await?,
    }
    match ends::result_of_group(replica, "", offset).await? {
        Some(result) if result.id == request.id && result.operator_id == subject => Ok(()),
        result => Err(refusal(&name, result)),
    }
}

/// Writes the result of the job with this original and current offset. Returns `false` if it has one.
async fn store(
    replica: &Replica,
    (first, offset): (u64, u64),
    id: [u8; 16],
    answer: bytes::Bytes,
    subject: &str,
) -> Result<bool, Error> {
    let question = read_record(replica, offset).await?;
    let record = Record {
        id,
        event_type: EventType::JobResult as u8,
        headers: question.trace_headers(),
        key: question.key,
        payload: answer,
        ..Default::default()
    };
    let claims = wire::LeaseClaims {
        first: Some(first).filter(|first| *first != offset),
        operator_id: subject.to_owned(),
        ..claims(replica, "", 0, offset, 0, replica.topic.results_topic.clone())
    };
    match write_leased(replica, &claims, replica.partition.0, &record, Outcome::Succeeded).await {
        Err(Error { kind: ErrorKind::Duplicate(_), .. }) => Ok(false),
        written => written.map(|_| true),
    }
}

pub(super) fn expired() -> wire::JobEnd {
    wire::JobEnd { kind: JobEndKind::Expired.into(), reason: "it was not answered within its time to live".to_owned() }
}

/// Its reason is stored only if a restore has lost the answer.
fn answered() -> wire::JobEnd {
    wire::JobEnd { kind: JobEndKind::Cancelled.into(), reason: "its answer was not restored".to_owned() }
}

fn refusal(question: &str, result: Option<ResultSummary>) -> Error {
    match result {
        Some(result) if result.outcome() == Outcome::Succeeded => error(
            ErrorKind::AlreadyExists,
            format!("the question {question} was already answered by {}", result.operator_id),
        ),
        Some(result) => {
            invalid("offset", format!("the question {question} has ended without an answer: {}", result.error))
        }
        None => invalid("offset", format!("the question {question} has ended, and its result is no longer retained")),
    }
}

/// Withdraws the questions whose answer was stored by a request that then failed, as in a failover. They would hold
/// retention and their joins. Runs for as long as this replica leads.
pub(crate) async fn settle_answered(replica: Arc<Replica>, queue: QueueHandle) {
    let mut idle = Idle::new(&replica);
    while replica.topic.has_questions() {
        idle.begin_round();
        let open = open(&replica);
        if let Ok(ended) = ends::ended_jobs(&replica).await {
            let mut unanswered = open.clone();
            ended.remove_from(&mut unanswered);
            for offset in &open - unanswered {
                let first = replica.machine.lock().state.jobs().original_offset(offset).unwrap_or(offset);
                let _ = queue.end_job(first, answered()).await;
            }
        }
        sleep(SETTLE_INTERVAL).await;
        idle.wait(if open.is_empty() { NEVER } else { NOW }).await;
    }
}
