//! Stamps for records that are written under a lease: results, dead letters and retried dead letters.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use arqon_proto::{
    Batch, LeaseKey, LeasedJob, TopicClass,
    wire::{self, JobStamp, LeaseClaims, Outcome, StampSource, Stamps},
};
use arqon_spine_core::error::{Error, invalid};
use bytes::Bytes;
use prost::Message;

use crate::Replica;
use crate::log::{Author, stamps::add_stamps};

/// Validates the outcomes that a request states. Returns one per lease token, or none if there is nothing to store.
pub(crate) fn outcomes_to_stamp<'a>(
    replica: &Replica,
    author: Author,
    request: &'a wire::Produce,
) -> Result<&'a [i32], Error> {
    let outcomes = &request.outcomes;
    let token_count = request.lease_tokens.len();
    if outcomes.iter().all(|outcome| *outcome == i32::from(Outcome::Unspecified)) {
        return Ok(&[]);
    }
    if replica.class != TopicClass::Results {
        return Err(invalid("outcomes", format_args!("{} is not a results topic", replica.topic.name)));
    }
    if outcomes.len() != token_count {
        let count = outcomes.len();
        return Err(invalid(
            "outcomes",
            format_args!("got {count} for {token_count} lease tokens; send one per token"),
        ));
    }
    let is_allowed = |outcome: i32| match Outcome::try_from(outcome) {
        Ok(Outcome::Unspecified | Outcome::Succeeded | Outcome::Failed) => true,
        known => known.is_ok() && author == Author::Broker,
    };
    if let Some(outcome) = outcomes.iter().find(|outcome| !is_allowed(**outcome)) {
        let message = format_args!("got {outcome}; a client can state only 1 (succeeded) or 2 (failed)");
        return Err(invalid("outcomes", message));
    }
    Ok(outcomes)
}

/// Verifies the lease tokens and writes their claims into the batch's stamps.
pub(crate) fn stamp(
    replica: &Replica,
    batch: &mut Batch,
    request: &wire::Produce,
    outcomes: &[i32],
    jobs: Vec<Option<JobStamp>>,
    handovers: Vec<(usize, String)>,
) -> Result<Option<Arc<Stamps>>, Error> {
    let tokens = &request.lease_tokens;
    let count = batch.header.record_count as usize;
    // Only the broker has tokens for a jobs topic. It uses them to retry dead letters.
    let is_retry = replica.class == TopicClass::Jobs && !tokens.is_empty();
    if !is_retry && !matches!(replica.class, TopicClass::Results | TopicClass::Dead) {
        let is_plain = tokens.is_empty();
        let unexpected = || {
            invalid(
                "lease_tokens",
                format_args!("{} is not a results topic, so it takes no lease tokens", replica.topic.name),
            )
        };
        return if is_plain { Ok(None) } else { Err(unexpected()) };
    }
    if tokens.len() != count {
        let message = format_args!(
            "{} accepts only results of leased jobs: got {count} records with {} lease tokens; send one token per \
             record",
            replica.topic.name,
            tokens.len()
        );
        return Err(invalid("lease_tokens", message));
    }
    if batch.header.has_producer() {
        return Err(invalid("producer_id", "results are deduplicated by job, so they must not have a producer id"));
    }
    let grants = verify(replica, tokens)?;
    let now_ms = replica.services.now_ms();
    let mut jobs = jobs.into_iter();
    let mut outcomes = outcomes.iter().copied();
    let mut reported = request.run_us.iter();
    let mut floors = BTreeMap::new();
    for Grant { claims, .. } in &grants {
        let floor = floors.entry(scope(claims)).or_insert(0);
        *floor = claims.acked_floor.max(*floor);
        replica.cause_time_ms.fetch_max(claims.log_time_ms, Relaxed);
    }
    let mut stamps = Stamps { sources: Vec::new(), stamps: Vec::with_capacity(count) };
    for Grant { claims, leases } in &grants {
        // Claims of one queue share the highest floor that any of them proves, so that they share one source.
        let acked_floor = floors[&scope(claims)];
        let operator = claims.operator.clone();
        let source = stamps.add_source(StampSource { acked_floor, operator, ..source_of(claims) });
        let since_grant_us = now_ms.saturating_sub(claims.granted_ms) * 1_000;
        for &LeasedJob { offset, attempt, first } in leases {
            // Only the worker knows how long a prefetched job waited.
            let run_us = reported.next().copied().unwrap_or(since_grant_us);
            let run_us = (claims.granted_ms > 0).then_some(run_us);
            let job = jobs.next().flatten();
            let outcome = outcomes.next().unwrap_or_default();
            stamps.stamps.push(wire::Stamp { source, offset, attempt, job, first, outcome, run_us });
        }
    }
    mark_handovers(&mut stamps, handovers);
    add_stamps(batch, stamps.encode_to_vec().into())?;
    Ok((count > 0).then(|| Arc::new(stamps)))
}

/// Lets the partition's state know the handovers without reading records.
fn mark_handovers(stamps: &mut Stamps, handovers: Vec<(usize, String)>) {
    for (index, topic) in handovers {
        let plain = stamps.sources[stamps.stamps[index].source as usize].clone();
        stamps.stamps[index].source = stamps.add_source(StampSource { handover_to: Some(topic), ..plain });
    }
}

/// Consecutive tokens that differ only in their job.
struct Grant {
    claims: LeaseClaims,
    leases: Vec<LeasedJob>,
}

/// Checks the signature of each token, and once for each grant what it claims.
fn verify(replica: &Replica, tokens: &[Bytes]) -> Result<Vec<Grant>, Error> {
    let keys = replica.services.lease_keys();
    let mut grants = Vec::<Grant>::new();
    let mut shared = Vec::new();
    let mut last_shared = Vec::new();
    let rejected = |cause| invalid("lease_tokens", cause);
    for token in tokens {
        let job = LeaseKey::verify_job(&keys, token, &mut shared).map_err(rejected)?;
        if let Some(grant) = grants.last_mut().filter(|_| shared == last_shared) {
            grant.leases.push(job);
        } else {
            let claims = LeaseKey::verify(&keys, token).map_err(rejected)?;
            check_claims(replica, &claims)?;
            grants.push(Grant { claims, leases: vec![job] });
            std::mem::swap(&mut shared, &mut last_shared);
        }
    }
    // A DUPLICATE response lists job offsets, so each must identify one record.
    let mut offsets = Vec::from_iter(grants.iter().flat_map(|grant| &grant.leases).map(|job| job.offset));
    offsets.sort_unstable();
    if let Some([offset, _]) = offsets.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(invalid("lease_tokens", format_args!("the batch has two results for job {offset}")));
    }
    Ok(grants)
}

fn check_claims(replica: &Replica, claims: &LeaseClaims) -> Result<(), Error> {
    // A dead-letter topic may have fewer partitions than its jobs; results never.
    let is_partition = claims.partition == replica.partition.0 || replica.class != TopicClass::Results;
    if claims.tenant != replica.topic.tenant || claims.results_topic != replica.topic.name || !is_partition {
        let message = format_args!(
            "the lease on job {} of {}/{} does not allow writing to {}",
            claims.offset,
            claims.topic,
            claims.partition,
            replica.name()
        );
        return Err(invalid("lease_tokens", message));
    }
    replica.services.check_claims(claims)
}

/// Identifies the queue of a lease.
fn scope(claims: &LeaseClaims) -> impl Ord {
    (&claims.topic, claims.partition, &claims.group, &claims.replay_id, &claims.topic_id, claims.recoveries)
}

fn source_of(claims: &LeaseClaims) -> StampSource {
    StampSource {
        topic: claims.topic.clone(),
        partition: claims.partition,
        group: claims.group.clone(),
        operator_id: claims.operator_id.clone(),
        operator_version: claims.operator_version.clone(),
        circuit_revision: claims.circuit_revision,
        replay_id: claims.replay_id.clone(),
        topic_id: claims.topic_id.clone(),
        recoveries: claims.recoveries,
        // A result is one more hop away from the originally published event.
        hops: claims.hops + 1,
        cancelled: claims.cancelled,
        ..Default::default()
    }
}
