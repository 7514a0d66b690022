//! Keeps the batches of a producer without idempotence in order.
//!
//! Such a batch has no sequence, so if it were refused for the moment, the batches behind it would overtake its retry. With
//! `acks=0` it would be lost. So the node holds the batch and retries it, and the connection stops reading at the next batch
//! for that partition. If the batch is refused in the end, so are those behind it, until the client sends it again.
//!
//! Batches are queued without waiting, as a [`Chain`]. Those queued behind a refused one are resubmitted one by one.

use std::{collections::BTreeMap, time::Duration};

use arqon_proto::{Batch, QuotaKind, RecordCursor};
use arqon_spine_core::error::{Error, ErrorKind};
use arqon_spine_partition::Chain;
use ring::digest::{Context, SHA256};
use tokio::{
    sync::oneshot::{self, error::TryRecvError},
    time::Instant,
};

/// How long a batch is held. Its response delays all later ones, and must come before the client's timeout.
const HOLD_MAX: Duration = Duration::from_secs(4);
/// The same with `acks=0`, where nothing waits and a refusal loses the batch.
const UNACKNOWLEDGED_HOLD_MAX: Duration = Duration::from_secs(300);
/// The same during an election, or while this node takes over the partition.
const ELECTION_HOLD_MAX: Duration = Duration::from_secs(1);
/// After a hold has failed, nothing is held for this long, so that a full topic does not slow down the others.
const HOLD_PAUSE: Duration = Duration::from_secs(30);
/// A client may drop a refused batch. What arrives this long after the response was not sent behind that batch.
const RETRY_WAIT: Duration = Duration::from_secs(1);
/// Unused entries are removed when there are this many more.
const PRUNE_STEP: usize = 1_024;

struct Refused {
    first_record: Option<Vec<u8>>,
    cause: Error,
    reported_at: Option<Instant>,
}

/// A submitted batch, as the next one for its partition sees it.
pub(super) struct Link {
    pub chain: Chain,
    /// Closes once this batch and all before it are in the log, or refused.
    pub placed: oneshot::Receiver<()>,
}

impl Link {
    pub(super) async fn wait(self) {
        let _closed = self.placed.await;
    }
}

/// The state of one connection. Partitions are named by their Raft group.
#[derive(Default)]
pub(super) struct Order {
    last: BTreeMap<u64, Link>,
    pruned_count: usize,
    refused: BTreeMap<u64, Refused>,
    hold_failed_at: Option<Instant>,
}

/// Identifies a retry, to which the client may have added records or given new timestamps.
fn hash_first_record(batch: &Batch) -> Option<Vec<u8>> {
    let mut records = RecordCursor::new(batch).ok()?;
    let (record, _) = records.read().ok()??;
    let mut hash = Context::new(&SHA256);
    hash.update(record.key);
    hash.update(record.payload);
    Some(hash.finish().as_ref().to_vec())
}

fn is_full(kind: &ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::TopicFull | ErrorKind::StorageFull | ErrorKind::QuotaExceeded { quota: QuotaKind::StoredBytes, .. }
    )
}

impl Order {
    pub(super) fn take_last(&mut self, group: u64) -> Option<Link> {
        self.last.remove(&group)
    }

    pub(super) fn set_last(&mut self, group: u64, link: Link) {
        if self.last.len() >= self.pruned_count + PRUNE_STEP {
            self.last.retain(|_, link| link.placed.try_recv() == Err(TryRecvError::Empty));
            self.refused.retain(|_, refused| !refused.has_expired());
            self.pruned_count = self.last.len();
        }
        self.last.insert(group, link);
    }

    /// Fails if `batch` would overtake a refused one.
    pub(super) fn check(&mut self, group: u64, batch: &Batch) -> Result<(), Error> {
        if let Some(refused) = self.refused.get(&group) {
            if !refused.has_expired() && refused.first_record != hash_first_record(batch) {
                return Err(refused.cause.clone());
            }
            self.refused.remove(&group);
        }
        Ok(())
    }

    /// How long a batch may be held for `cause`. A hold takes memory, which other clients may be waiting for.
    pub(super) fn hold_max(&self, cause: &ErrorKind, has_acks: bool, is_memory_short: bool) -> Duration {
        let usual = if has_acks { HOLD_MAX } else { UNACKNOWLEDGED_HOLD_MAX };
        match cause {
            ErrorKind::Overloaded if is_memory_short => HOLD_MAX,
            ErrorKind::Overloaded => usual,
            _ if self.hold_failed_at.is_some_and(|at| at.elapsed() < HOLD_PAUSE) => Duration::ZERO,
            ErrorKind::NotLeader(None) => ELECTION_HOLD_MAX,
            _ if is_full(cause) && !is_memory_short => usual,
            _ => Duration::ZERO,
        }
    }

    /// Takes note of a batch that was not written.
    pub(super) fn refuse(&mut self, group: u64, batch: &Batch, cause: &Error, was_held: bool) {
        if is_full(&cause.kind) || matches!(cause.kind, ErrorKind::Overloaded | ErrorKind::NotLeader(_)) {
            let refused = Refused { first_record: hash_first_record(batch), cause: cause.clone(), reported_at: None };
            self.refused.insert(group, refused);
            if was_held {
                self.hold_failed_at = Some(Instant::now());
            }
        }
    }

    /// Takes note that the client is being sent an error for the partition.
    pub(super) fn report(&mut self, group: u64) {
        if let Some(refused) = self.refused.get_mut(&group) {
            refused.reported_at.get_or_insert_with(Instant::now);
        }
    }
}

impl Refused {
    fn has_expired(&self) -> bool {
        self.reported_at.is_some_and(|at| at.elapsed() >= RETRY_WAIT)
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::{BatchBuilder, Compression, Record};
    use arqon_spine_core::error::error;
    use tokio::time::advance;

    use super::*;

    fn batch(payloads: &[&'static str]) -> Batch {
        let mut builder = BatchBuilder::new();
        for payload in payloads {
            builder.push(&Record { payload: (*payload).into(), ..Default::default() }).unwrap();
        }
        builder.build(Compression::None, None)
    }

    #[tokio::test(start_paused = true)]
    async fn batches_behind_a_refused_one_wait_for_its_retry() {
        let mut order = Order::default();
        let full = error(ErrorKind::TopicFull, "full");
        order.refuse(1, &batch(&["a"]), &full, false);
        advance(10 * RETRY_WAIT).await;
        order.report(1);
        assert_eq!(order.check(1, &batch(&["b"])), Err(full.clone()));
        assert_eq!(order.check(2, &batch(&["b"])), Ok(()));
        assert_eq!(order.check(1, &batch(&["a", "b"])), Ok(()));
        assert_eq!(order.check(1, &batch(&["c"])), Ok(()));

        order.refuse(1, &batch(&["dropped"]), &full, false);
        order.report(1);
        advance(RETRY_WAIT).await;
        assert_eq!(order.check(1, &batch(&["d"])), Ok(()));
        order.refuse(1, &batch(&["d"]), &error(ErrorKind::Invalid, "never retried"), false);
        assert_eq!(order.check(1, &batch(&["e"])), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_topic_holds_up_neither_other_clients_nor_every_request() {
        let mut order = Order::default();
        let full = error(ErrorKind::TopicFull, "full");
        assert_eq!(order.hold_max(&full.kind, false, true), Duration::ZERO);
        order.refuse(1, &batch(&["a"]), &full, true);
        assert_eq!(order.hold_max(&full.kind, true, false), Duration::ZERO);
        advance(HOLD_PAUSE).await;
        assert_eq!(order.hold_max(&full.kind, true, false), HOLD_MAX);
    }
}
