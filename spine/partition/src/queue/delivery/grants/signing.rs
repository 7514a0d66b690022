//! Turns the selected jobs into leases with signed tokens.

use arqon_proto::{
    LeaseKey, Offset,
    wire::{self, LeaseClaims},
};
use arqon_spine_core::state::{LeaseOwner, ranges_of};
use bytes::BytesMut;

use super::{Granted, Grants, selection::Selection};
use crate::{
    queue::{
        delivery::{
            candidates::{Candidate, Target},
            job_batch::GrantStamp,
        },
        leases::claims::claims,
        requests::WorkRequest,
    },
    replay::Replay,
};

/// Maximum number of bytes that offset, attempt and hops add to a token.
const OFFSET_GROWTH: usize = 36;

impl Grants<'_> {
    pub(super) fn sign(
        &self,
        key: &LeaseKey,
        (group, target): (&str, Target),
        Selection { mut jobs, ordered, batches, any_order, .. }: Selection,
        waiting: &WorkRequest,
        replay: Option<&Replay>,
    ) -> Granted {
        let owner = &waiting.owner;
        jobs.sort_by_key(|(job, _)| job.offset);
        let mut claims = self.claims(group, target.floor, owner);
        if let Some(replay) = replay {
            claims.replay_id.clone_from(&replay.id);
            claims.results_topic.clone_from(&replay.spec().results);
            // A comparison searches the results from this time on.
            claims.log_time_ms = claims.log_time_ms.max(replay.state.created_ms);
        }
        // All tokens of a grant lie in one buffer.
        let mut tokens = BytesMut::with_capacity(jobs.len() * (key.token_size(&claims) + OFFSET_GROWTH));
        let partition_count = self.replica.machine.lock().state.partition_count();
        let unmarked = !waiting.marks_steps;
        let attempts_max = self.replica.attempts_max();
        let steps = jobs.iter().filter(|(_, stamp)| stamp.is_step && replay.is_none());
        let steps = steps.map(|(job, stamp)| (job.offset, *stamp)).collect();
        let has_grown = partition_count > self.replica.settings().first_partition_count;
        let in_order = jobs.iter().filter(|(_, stamp)| stamp.order > 0 && has_grown && replay.is_none());
        let in_order = in_order.map(|(job, _)| job.offset).collect();
        let lease =
            |&(Candidate { offset, attempt, started, is_suspect, .. }, grant_stamp): &(Candidate, GrantStamp)| {
                (claims.hops, claims.first) = (grant_stamp.hops, grant_stamp.first);
                // The attempt stored with the result is for people to read, so it counts only started attempts.
                (claims.offset, claims.attempt) = (offset, started);
                key.sign_into(&claims, &mut tokens);
                wire::Lease {
                    offset,
                    attempt,
                    lease_ms: owner.lease_ms,
                    token: tokens.split().freeze(),
                    begun: started,
                    alone: is_suspect && waiting.isolates,
                    last: started >= attempts_max,
                }
            };
        let leases = jobs.iter().map(lease).collect();
        let ranges = ranges_of(jobs.iter().map(|(job, _)| (job.offset, job.attempt)));
        let offsets: Vec<_> = jobs.iter().map(|(job, _)| Offset(job.offset)).collect();
        let batches = batches.values().flat_map(|known| known.parts_with(&offsets)).collect();
        let Target { queue_id, start, .. } = target;
        let replay = replay.map(|replay| wire::ReplayLease {
            id: replay.id.clone(),
            group: replay.group.clone(),
            results_topic: replay.spec().results.clone(),
            effects: replay.spec().effects,
        });
        Granted { leases, batches, ranges, ordered, queue_id, start, any_order, unmarked, steps, in_order, replay }
    }

    /// The claims that all tokens of a grant share.
    fn claims(&self, group: &str, floor: u64, owner: &LeaseOwner) -> LeaseClaims {
        let results_topic = self.replica.topic.results_topic.clone();
        LeaseClaims {
            operator_id: owner.operator_id.clone(),
            operator_version: owner.operator_version.clone(),
            operator: owner.operator.to_string(),
            granted_ms: if owner.operator.is_empty() { 0 } else { self.now_ms },
            ..claims(self.replica, group, floor, 0, 0, results_topic)
        }
    }
}
