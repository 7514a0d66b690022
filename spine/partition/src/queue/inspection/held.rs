//! The leases of one worker, for protocols whose workers name a job only by its offset.

use arqon_proto::{EventType, Record, decode_stamps, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind},
    state::Lease,
};

use super::ends::result_of_group;
use crate::{
    Replica,
    log::records::{read_batch_containing, read_record},
    queue::leases::claims::{claims, write_leased},
};

const REJECTED: &str = r#"{"error":"the worker rejected the job"}"#;

/// What a worker held at one moment.
pub struct HeldLeases<'a> {
    replica: &'a Replica,
    group: &'a str,
    floor: u64,
    pub queue_id: u64,
    /// By offset, ascending.
    pub leases: Vec<(u64, Lease)>,
}

impl<'a> HeldLeases<'a> {
    pub(crate) fn of(replica: &'a Replica, group: &'a str, worker: &str) -> Result<Self, Error> {
        replica.require_leader()?;
        let shared = replica.machine.lock();
        let queue = shared.state.queue(group);
        let own =
            queue.iter().flat_map(|queue| queue.leases().iter()).filter(|(.., lease)| lease.owner.worker == worker);
        let leases = own.flat_map(|(first, end, lease)| (first..end).map(|offset| (offset, lease.clone()))).collect();
        let (floor, queue_id) = queue.map_or((0, 0), |queue| (queue.floor(), queue.id()));
        Ok(Self { replica, group, floor, queue_id, leases })
    }

    /// Whether the group has stored a result for the job.
    pub async fn has_result(&self, offset: u64) -> Result<bool, Error> {
        Ok(result_of_group(self.replica, self.group, offset).await?.is_some())
    }

    /// Stores a failed result on the worker's behalf, unless the job has a result.
    pub async fn store_failure(&self, offset: u64, lease: &Lease) -> Result<(), Error> {
        let replica = self.replica;
        let owner = &lease.owner;
        let batch = read_batch_containing(replica, offset).await?;
        let job = read_record(replica, offset).await?;
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count).ok().flatten().unwrap_or_default();
        let first = replica.machine.lock().state.jobs().original_offset(offset);
        let claims = wire::LeaseClaims {
            first,
            hops: stamps.at(offset - batch.header.base_offset.0).map_or(0, |stamp| stamp.source.hops),
            operator: owner.operator.to_string(),
            operator_version: owner.operator_version.clone(),
            ..claims(replica, self.group, self.floor, offset, lease.started(), replica.topic.results_topic.clone())
        };
        #[expect(clippy::disallowed_methods, reason = "event ids must be unique")]
        let result = Record {
            id: uuid::Uuid::now_v7().into_bytes(),
            event_type: EventType::JobResult as u8,
            headers: job.trace_headers(),
            key: job.key,
            payload: REJECTED.into(),
            ..Record::default()
        };
        match write_leased(replica, &claims, replica.partition.0, &result, wire::Outcome::Failed).await {
            Err(Error { kind: ErrorKind::Duplicate(_), .. }) => Ok(()),
            written => written.map(drop),
        }
    }
}
