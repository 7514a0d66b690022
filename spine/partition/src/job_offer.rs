//! The proposer offers a batch of jobs to the queue leader, which may grant them in the same entry (ADR 57).
//!
//! The leader is open to an offer only while it waits for events, so the two tasks never wait for each other.

use antidote::Mutex;
use arqon_proto::{Batch, Offset, Term};
use arqon_raft::{Applied, ProposeError};
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

/// For a larger batch, a second entry costs little.
pub(super) const OFFER_COUNT_MAX: usize = 64;
const OFFER_SIZE_MAX: u32 = 64 << 10;

pub(super) type Outcome = BoxFuture<'static, Result<Applied, ProposeError>>;

/// Admitted jobs. Dropping the offer declines it.
pub(super) struct JobOffer {
    pub term: Term,
    /// With the offset that it will get.
    pub batch: Batch,
    pub reply: oneshot::Sender<Commands>,
}

/// What the queue leader adds to the entry.
pub(super) struct Commands {
    /// An encoded `ControlRecord`.
    pub record: Vec<u8>,
    pub proposed: oneshot::Sender<Result<Outcome, ProposeError>>,
}

/// Where the two tasks meet.
#[derive(Default)]
pub(crate) struct JobOffers(Mutex<Option<oneshot::Sender<JobOffer>>>);

impl JobOffers {
    /// Waits for the next offer. Dropping the future declines one that it has not returned.
    pub(super) async fn next(&self) -> Option<JobOffer> {
        let (sender, offer) = oneshot::channel();
        *self.0.lock() = Some(sender);
        offer.await.ok()
    }

    pub(super) async fn offer(&self, term: Term, batch: &Batch, base_offset: Offset) -> Option<Commands> {
        let size = batch.header.stamps_size + batch.header.records_size_plain;
        if batch.header.record_count as usize > OFFER_COUNT_MAX || size > OFFER_SIZE_MAX {
            return None;
        }
        let leader = self.0.lock().take()?;
        let mut batch = batch.clone();
        batch.header.base_offset = base_offset;
        batch.header.term = term;
        let (reply, commands) = oneshot::channel();
        leader.send(JobOffer { term, batch, reply }).ok()?;
        commands.await.ok()
    }
}
