//! Lease claims that let the broker write a job's outcome to another topic, which accepts only one record per job.

use arqon_proto::{
    BatchBuilder, Compression, Record,
    wire::{self, LeaseClaims},
};
use arqon_spine_core::error::{Error, ErrorKind, error};

use crate::{Replica, error::overloaded};

/// Claims for writing the result of a job in this partition without an operator. Takes the state lock.
pub(crate) fn claims(
    replica: &Replica,
    group: &str,
    floor: u64,
    offset: u64,
    attempt: u32,
    results_topic: String,
) -> LeaseClaims {
    let applied_ms = replica.machine.lock().state.last_time_ms();
    LeaseClaims {
        tenant: replica.topic.tenant.clone(),
        topic: replica.topic.name.clone(),
        partition: replica.partition.0,
        offset,
        group: group.to_owned(),
        attempt,
        acked_floor: floor,
        results_topic,
        topic_id: replica.topic_id.clone(),
        recoveries: replica.settings().recoveries,
        // A job can be leased before it is applied.
        log_time_ms: applied_ms.max(replica.services.now_ms()),
        ..LeaseClaims::default()
    }
}

/// Writes an event about a job to the topic in `claims`. Uses `partition`, or one derived from it if the topic has
/// fewer partitions. `outcome` is unspecified for anything but a result.
pub(crate) async fn write_leased(
    replica: &Replica,
    claims: &LeaseClaims,
    partition: u32,
    record: &Record,
    outcome: wire::Outcome,
) -> Result<wire::Produced, Error> {
    let topic = &claims.results_topic;
    let count = replica.services.partition_count(&replica.topic.tenant, topic).filter(|count| *count > 0);
    let count = count
        .ok_or_else(|| error(ErrorKind::NotFound, format_args!("topic {topic} does not exist")).about(topic.clone()))?;
    let keys = replica.services.lease_keys();
    let key = keys.last().ok_or_else(|| overloaded("the cluster has no lease key yet"))?;
    let mut builder = BatchBuilder::new();
    builder.push(record).map_err(|cause| error(ErrorKind::Internal, cause))?;
    let request = wire::Produce {
        topic: topic.clone(),
        partition: partition % count,
        durability: wire::Durability::MajorityFsync.into(),
        lease_tokens: vec![key.sign(claims)],
        outcomes: vec![outcome.into()],
        ..Default::default()
    };
    let batch = builder.build(Compression::None, None);
    replica.services.produce_routed(replica.topic.tenant.clone(), request, batch).await
}
