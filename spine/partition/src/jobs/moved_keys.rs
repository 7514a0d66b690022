//! Keeps new jobs out of a partition that their key is leaving, or has left, and finds the jobs that such keys have left
//! behind. See docs/internals/adr/0050-key-order.md.

use std::collections::BTreeMap;

use arqon_proto::{
    Batch, DecodeError, IN_ORDER_HEADER, TopicClass, is_fence_closed, key_hash,
    provenance::{JobLink, PARENT_HEADER},
    records, retried_run, wire,
};
use arqon_spine_core::error::{Error, bad_batch, invalid};

use crate::{Replica, error::overloaded, log::scan::Scanner};

/// Bytes that one request for moved keys reads.
const SEARCH_SIZE: usize = 4 << 20;

/// # Errors
/// OVERLOADED while the queue tries to spread its keys; VALIDATION_ERROR for a retry that would escape the order or the
/// limits of its key.
pub(crate) fn check_new_jobs(replica: &Replica, batch: &Batch, is_from_edge: bool) -> Result<(), Error> {
    if replica.class != TopicClass::Jobs {
        return Ok(());
    }
    let settings = replica.settings();
    let shared = replica.machine.lock();
    // A new leader's metadata can be behind its log.
    let fence = shared.state.write_fence().max(settings.growth.map_or(0, |growth| growth.write_fence));
    let key_count = shared.state.partition_count_min().max(settings.key_partition_count);
    drop(shared);
    // Until the write fence closes, the queue drains: it only takes what its edges and open jobs need to finish.
    let is_draining = settings.growth.is_some_and(|growth| is_fence_closed(growth.edge_fence));
    let must_wait = is_fence_closed(fence) || (is_draining && !is_from_edge && !has_child(replica, batch)?);
    if must_wait && replica.partition.0 < key_count {
        return Err(overloaded(format_args!("{} is spreading its keys; retry shortly", replica.topic.name)));
    }
    // A retry always has a stamp.
    if fence == 0 || batch.stamps.is_empty() {
        return Ok(());
    }
    let has_key_limits = settings.queue.key_concurrency > 0 || settings.queue.key_rate.is_some();
    check_retries(replica, batch, key_count, has_key_limits)
}

/// Whether a job of this queue has submitted one of the jobs in `batch`.
fn has_child(replica: &Replica, batch: &Batch) -> Result<bool, Error> {
    let mut has_child = false;
    let read = records::<DecodeError>(batch, |_, job| {
        let parent = job.header(PARENT_HEADER).and_then(JobLink::parse);
        has_child |= parent.is_some_and(|parent| parent.topic == replica.topic.name);
        Ok(())
    });
    read.map_err(|cause| bad_batch(&cause))?;
    Ok(has_child)
}

/// A retry is written to the partition of the run that it repeats, which may no longer be that of its key.
fn check_retries(replica: &Replica, batch: &Batch, key_count: u32, has_key_limits: bool) -> Result<(), Error> {
    let mut moved_run = None;
    let read = records::<DecodeError>(batch, |_, job| {
        if !job.key.is_empty()
            && (has_key_limits || job.header(IN_ORDER_HEADER).is_some())
            && let Some(run) = retried_run(&replica.topic.name, job.headers())
            && replica.topic.partitioner().partition_of(job.key, key_count) != replica.partition.0
        {
            moved_run.get_or_insert(run);
        }
        Ok(())
    });
    read.map_err(|cause| bad_batch(&cause))?;
    let Some((partition, offset)) = moved_run else { return Ok(()) };
    let problem = format!(
        "cannot retry job {}/{partition}/{offset}: its key has moved to another partition, so the retry would escape the key's order \
         and limits; `arqon job retry` submits it there as a separate job",
        replica.topic.name
    );
    Err(invalid("key", problem))
}

/// One step of the search that `request` describes. A stale state only reports too many keys.
///
/// # Errors
/// NOT_LEADER, or the log cannot be read.
pub(crate) async fn find_unsettled(
    replica: &Replica,
    request: &wire::MovedKeysRequest,
) -> Result<wire::MovedKeys, Error> {
    replica.require_leader()?;
    let start = request.start.max(replica.log_start().0);
    if start >= request.end {
        return Ok(wire::MovedKeys { searched_end: request.end, ..Default::default() });
    }
    let batches = Scanner::new(replica, 0).read_from(start, SEARCH_SIZE).await?;
    let last = batches.last().ok_or_else(|| overloaded("the jobs are not readable yet"))?;
    let partitioner = replica.topic.partitioner();
    let mut jobs = Vec::new();
    for batch in &batches {
        let read = records::<DecodeError>(batch, |index, job| {
            let offset = batch.header.base_offset.0 + u64::from(index);
            if (start..request.end).contains(&offset)
                && job.header(IN_ORDER_HEADER).is_some()
                && let Some(key) = key_hash(job.key)
                && partitioner.partition_of(job.key, request.partition_count.max(1)) == request.partition
            {
                jobs.push((key, offset));
            }
            Ok(())
        });
        read.map_err(|cause| bad_batch(&cause))?;
    }
    if let Some(queue) = replica.machine.lock().state.queue(&request.worker_group) {
        jobs.retain(|(_, offset)| !queue.is_settled(*offset));
    }
    let (keys, offsets) = BTreeMap::from_iter(jobs.into_iter().rev()).into_iter().unzip();
    Ok(wire::MovedKeys { keys, offsets, searched_end: last.header.next_offset().0 })
}
