//! Delivery receipts for granted jobs. If a response is not delivered, its jobs cannot have started and are requeued
//! immediately.

use arqon_proto::wire;
use tokio::sync::mpsc;

use crate::queue::delivery::job_batch::GrantStamp;

/// The leases in one response.
pub(crate) struct GrantedLeases {
    pub group: String,
    pub queue_id: u64,
    pub ranges: Vec<wire::OffsetRange>,
    /// Those that wait for their parents, by current offset, ascending.
    pub steps: Vec<(u64, GrantStamp)>,
    /// The ordered jobs among them, if keys may have moved between partitions.
    pub in_order: Vec<u64>,
}

/// Accompanies a response with jobs. Dropping it before [`Self::confirm`] requeues them.
pub struct Receipt(Option<(mpsc::UnboundedSender<GrantedLeases>, GrantedLeases)>);

impl Receipt {
    /// A receipt for a response without jobs.
    pub(crate) fn empty() -> Self {
        Self(None)
    }

    /// The grant, if some of its jobs may have to wait for jobs in other partitions.
    pub(crate) fn to_check(&self) -> Option<&GrantedLeases> {
        let (_, granted) = self.0.as_ref()?;
        (!granted.steps.is_empty() || !granted.in_order.is_empty()).then_some(granted)
    }

    /// Confirms that the jobs have reached the worker, or may have.
    pub fn confirm(mut self) {
        self.0 = None;
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        if let Some((back, lost)) = self.0.take() {
            // The send fails if the term has ended. The worker's next request then informs the new leader.
            let _ = back.send(lost);
        }
    }
}

/// Channel for undelivered responses. It never holds more items than there are leases.
pub(crate) struct Undelivered {
    back: mpsc::UnboundedSender<GrantedLeases>,
    pub(crate) receiver: mpsc::UnboundedReceiver<GrantedLeases>,
}

impl Default for Undelivered {
    fn default() -> Self {
        let (back, receiver) = mpsc::unbounded_channel();
        Self { back, receiver }
    }
}

impl Undelivered {
    pub(crate) fn receipt(&self, lost: GrantedLeases) -> Receipt {
        Receipt(Some((self.back.clone(), lost)))
    }
}
