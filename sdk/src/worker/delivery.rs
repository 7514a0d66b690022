//! Turns a response with leases into jobs for the application.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
};

use arqon_proto::wire;
use bytes::Bytes;

use super::{
    expiry::Expiries,
    job::{Job, Replay},
    leases::{Grant, QueuePartition},
    shared::Shared,
};
use crate::{
    error::Error,
    event::{Events, Origin},
    transport::fetch::split_batches,
};

impl Shared {
    /// Turns leases into jobs. Each takes one of the `slot_count` slots that the caller holds, and the rest are freed.
    pub(super) fn deliver(self: &Arc<Self>, partition: u32, slot_count: usize, response: (wire::Leased, Bytes)) {
        self.admission.update(&self.topic, partition, &response.0);
        let can_complete = response.0.can_complete;
        let (wire::Leased { leases: mut granted, queue_id, replay, default_schema, .. }, payload) = response;
        if granted.is_empty() {
            return self.slots.add_permits(slot_count);
        }
        self.can_complete.store(can_complete, Ordering::Relaxed);
        granted.truncate(slot_count);
        granted.sort_unstable_by_key(|lease| lease.offset);
        let group = replay.as_ref().map_or_else(|| self.group.clone(), |replay| replay.group.as_str().into());
        let queue_partition = QueuePartition { partition, queue_id, group };
        let jobs = self.decode_jobs(queue_partition, replay.map(Replay::new), granted, payload);
        self.slots.add_permits(slot_count - jobs.as_ref().map_or(0, Vec::len));
        // After a stop the channel is closed, so the jobs are dropped and thereby returned.
        let Some(sender) = self.jobs.upgrade() else { return };
        let jobs = jobs.map(|mut jobs| {
            for job in jobs.iter_mut().filter(|job| job.event.schema.is_empty() && !default_schema.is_empty()) {
                job.event.schema = default_schema.as_str().into();
            }
            super::replay_safety::refuse_unsafe(&mut jobs);
            super::large_payloads::divert(&mut jobs, &sender);
            jobs
        });
        let _ = sender.send(jobs);
        if !self.leases.is_awaited.load(Ordering::SeqCst) {
            // The application is busy. Report these jobs as unstarted, so that a crash costs them no attempt.
            let shared = self.clone();
            tokio::spawn(async move { shared.report_starts(&VecDeque::new(), 0).await });
        }
    }

    /// The jobs of `granted`, which is sorted by offset, with their events from `payload`.
    fn decode_jobs(
        self: &Arc<Self>,
        queue_partition: QueuePartition,
        replay: Option<Replay>,
        granted: Vec<wire::Lease>,
        payload: Bytes,
    ) -> Result<Vec<Job>, Error> {
        let partition = queue_partition.partition;
        let what = format!("a lease request for {}/{partition}", self.queue.topic);
        let bad_data = |source| Error::BadData { server: format!("the response to {what}"), source };
        let is_live = replay.is_none();
        let grant =
            Arc::new(Grant::new(queue_partition, replay, &granted, self.isolation.clone(), self.gateway.clone()));
        let origin = Origin { topic: self.topic.clone(), tenant: self.session.router.tenant(), partition };
        let mut jobs = Vec::with_capacity(granted.len());
        let mut leases = (0..).zip(granted).peekable();
        for batch in split_batches(payload, &what)? {
            let mut events = Events::new(origin.clone(), &batch).map_err(bad_data)?;
            let mut expiries = Expiries::new(&batch);
            let end = batch.header.next_offset().0;
            while let Some((index, lease)) = leases.next_if(|(_, lease)| lease.offset < end) {
                if lease.offset < batch.header.base_offset.0 {
                    continue;
                }
                let Some(event) = events.next(|offset| offset == lease.offset).map_err(bad_data)? else { break };
                let expires_at = expiries.of(&event).map_err(bad_data)?.filter(|_| is_live);
                jobs.push(Job::new(event, lease, grant.clone(), index, self.clone(), expires_at));
            }
        }
        if jobs.len() < grant.count() {
            // Nothing can be done without their events, so let the leases expire.
            let missing = grant.count() - jobs.len();
            tracing::warn!(
                topic = self.queue.topic,
                partition,
                missing,
                "the response lacks the events of some leased jobs"
            );
        }
        self.leases.add(&grant);
        // The receiver is gone only while the runtime shuts down.
        let _ = self.watched.send(grant.queue_partition.clone());
        Ok(jobs)
    }
}
