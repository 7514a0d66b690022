//! Open dead letters hold retention, but must not keep the handled ones that follow them. When one of those is due for
//! deletion, the leader appends the open ones again. It moves them all, so that they keep their order.
//!
//! ```text
//!   | open 3 | handled 4, expired | open 5 |   -->   | 3 | 4 | 5 | open 6 | open 7 |      and retention passes 3 and 4
//! ```
//!
//! The entry that adds a copy also closes the original, so exactly one of them is open.

use std::{sync::Arc, time::Duration};

use arqon_proto::{
    BatchBuilder, Compression, Feature, decode_stamps,
    wire::{JobOrigin, JobStamp, Stamp, Stamps},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::iter_from,
};
use futures_util::future::join_all;
use prost::Message;
use tokio::{
    sync::{Mutex, oneshot},
    time::sleep,
};

use super::dead_letters::open_dead_letters;
use crate::{
    Replica,
    idle::{Idle, NEVER, NOW},
    log::{
        NotProposed, Retention, Submission,
        records::{read_batch_containing, read_record},
        stamps::add_stamps,
    },
    term::Leading,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Dead letters that are in flight at a time.
const CONCURRENT_COUNT: usize = 16;

/// Moves the open dead letters of a partition during one term.
pub(crate) struct DeadLetterMover {
    pub replica: Arc<Replica>,
    pub leading: Leading,
    pub retention: Arc<Retention>,
    /// Shared with the requests that retry or drop dead letters.
    pub handling: Arc<Mutex<()>>,
}

impl DeadLetterMover {
    /// Runs for as long as this replica leads.
    pub(crate) async fn run(self) {
        let mut idle = Idle::new(&self.replica);
        let mut last_read = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            idle.begin_round();
            let Some(blocked) = self.first_blocked() else {
                idle.wait(NEVER).await;
                continue;
            };
            if let Err(cause) = self.move_if_due(blocked, &mut last_read).await {
                let partition = self.replica.name();
                tracing::debug!(partition, error = cause.message, "cannot move open dead letters; will retry");
            }
            idle.wait(NOW).await;
        }
    }

    /// The first handled dead letter that follows an open one.
    fn first_blocked(&self) -> Option<u64> {
        let first_open = open_dead_letters(&self.replica).min()?;
        let state = &self.replica.machine.lock().state;
        let may_move = state.format() >= Feature::MovedDeadLetters.format();
        iter_from(state.jobs().handled_dead_letters(), first_open).next().filter(|_| may_move)
    }

    /// `last_read` has the offset and timestamp of the dead letter that was last checked.
    async fn move_if_due(&self, blocked: u64, last_read: &mut Option<(u64, u64)>) -> Result<(), Error> {
        let time_ms = match *last_read {
            Some((offset, time_ms)) if offset == blocked => time_ms,
            _ => read_batch_containing(&self.replica, blocked).await?.header.time_ms,
        };
        *last_read = Some((blocked, time_ms));
        let open = open_dead_letters(&self.replica);
        let end = self.replica.group.readable().borrow().next_offset.0;
        // Above the size limit every round could move them all, so that must free at least as many as it writes.
        let are_at_most_half = 2 * open.len() <= end.saturating_sub(open.min().unwrap_or(end));
        let size_max = self.replica.settings().retention_bytes;
        let is_due = self.retention.is_past_age(time_ms)
            || (are_at_most_half && blocked < self.retention.start_within(0, size_max).await?.0);
        if is_due {
            for offsets in Vec::from_iter(open).chunks(CONCURRENT_COUNT) {
                self.move_all(offsets).await?;
            }
        }
        Ok(())
    }

    /// Appends those of these dead letters that are still open, in order.
    async fn move_all(&self, offsets: &[u64]) -> Result<(), Error> {
        let replica = &self.replica;
        let _guard = self.handling.lock().await;
        let open = open_dead_letters(replica);
        let mut commits = Vec::new();
        for offset in offsets.iter().filter(|offset| open.contains(**offset)) {
            let batch = self.copy_of(*offset).await?;
            let size = batch.header.batch_size();
            let (reply, proposed) = oneshot::channel();
            // Without stamps, the proposer does not take it for a second dead letter of its job.
            let submission = Submission::Data {
                batch,
                stamps: None,
                partition_count: 0,
                evaluation: None,
                predecessor: None,
                chain: None,
                reply,
            };
            self.leading.submissions().reserve(size)?;
            self.leading.submissions().push(size, submission).await?;
            match proposed.await.map_err(|_| replica.not_leader())? {
                Ok(proposed) => commits.push(proposed.applied()),
                Err(NotProposed::Rejected(cause)) => return Err(replica.rejection_error(cause)),
                Err(NotProposed::Failed(cause) | NotProposed::Blocked(cause, _)) => return Err(cause),
            }
        }
        for outcome in join_all(commits).await {
            outcome.map_err(|cause| replica.propose_error(&cause, true))?;
        }
        Ok(())
    }

    /// The dead letter with its cause and artifacts, and with its present offset as its origin.
    async fn copy_of(&self, offset: u64) -> Result<arqon_proto::Batch, Error> {
        let internal = |cause| error(ErrorKind::Internal, cause);
        let original = read_batch_containing(&self.replica, offset).await?;
        let all = decode_stamps(&original.stamps, original.header.record_count).map_err(internal)?.unwrap_or_default();
        let stamp = all.stamps.get((offset - original.header.base_offset.0) as usize).cloned().unwrap_or_default();
        let source = all.sources.get(stamp.source as usize).cloned().unwrap_or_default();
        let job = stamp.job.clone().unwrap_or_default();
        let first = job.origin.map_or(offset, |origin| origin.first);
        let job = JobStamp { origin: Some(JobOrigin { first, offset, due_ms: 0 }), ..job };
        let stamps = Stamps { sources: vec![source], stamps: vec![Stamp { source: 0, job: Some(job), ..stamp }] };

        let mut builder = BatchBuilder::new();
        builder.push(&read_record(&self.replica, offset).await?).map_err(internal)?;
        let mut batch = builder.build(Compression::None, None);
        add_stamps(&mut batch, stamps.encode_to_vec().into())?;
        Ok(batch)
    }
}
