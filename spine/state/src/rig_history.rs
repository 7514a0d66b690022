//! What has become of the live jobs of an exclusive queue, over all its groups (ADR 42).
//!
//! A job is *finished* once a gateway's group has settled it, and then all gateways' groups pass over it. A group that
//! never fires, such as one that only logs jobs, gets every job and takes none away from the gateway.

use std::collections::BTreeSet;

use arqon_proto::{
    DecodeError,
    wire::{self, rig_command::Command},
};
use roaring::RoaringTreemap;

use super::{
    REPLAY_GROUP,
    jobs::Jobs,
    offsets::{Offsets, to_bytes, to_offsets},
    queue::Queues,
    rig::Rig,
};

/// See [`wire::RigHistory`].
#[derive(Debug, Default)]
pub(crate) struct RigHistory {
    recorded_from: u64,
    pulsed: RoaringTreemap,
    gateway_groups: BTreeSet<String>,
    finished: Offsets,
}

fn live_pulse(rig: &Rig) -> Option<&wire::RigHolder> {
    rig.holder().filter(|holder| holder.firing && !holder.group.starts_with(REPLAY_GROUP))
}

impl RigHistory {
    /// For a queue whose jobs before `log_end` are from an older format, which does not record repeatable pulses.
    pub(crate) fn after_upgrade(queues: &Queues, log_end: u64) -> Self {
        Self { recorded_from: log_end, finished: Offsets::starting_at(queues.floor()), ..Self::default() }
    }

    pub(crate) fn may_have_fired(&self, rig: &Rig, offset: u64) -> bool {
        offset < self.recorded_from
            || self.pulsed.contains(offset)
            || live_pulse(rig).is_some_and(|holder| holder.offset == offset)
    }

    pub(crate) fn is_finished(&self, offset: u64) -> bool {
        self.finished.contains(offset)
    }

    /// Takes note of a command before `rig` applies it. A pulse is recorded when it ends, unless it never started.
    pub(crate) fn observe(&mut self, rig: &Rig, command: &Command, log_end: u64) {
        match command {
            Command::Report(report) if report.unfired => return,
            Command::Budget(_) | Command::Close(_) | Command::SilenceFailed(_) => return,
            Command::Open(pulse) if pulse.recoveries > rig.status().recoveries => self.recorded_from = log_end,
            Command::Fire(_) => {
                let groups = rig.holder().map(|holder| holder.group.clone());
                self.gateway_groups.extend(groups.filter(|group| !group.starts_with(REPLAY_GROUP)));
            }
            _ => {}
        }
        if let Some(holder) = live_pulse(rig) {
            self.pulsed.insert(holder.offset);
        }
    }

    /// Settles the finished jobs in the gateways' groups.
    pub(crate) fn share_finished(&mut self, rig: &Rig, jobs: &Jobs, queues: &mut Queues) {
        self.gateway_groups.retain(|group| queues.get(group).is_some());
        let from = self.finished.floor();
        // These must not fire, whichever group has settled them.
        let retried = jobs.retried(from).map(|run| jobs.current_offset(run));
        // The holder may still report that its pulse never started.
        let undecided = live_pulse(rig).map(|holder| holder.offset);
        let fired = rig.fired_from(from).filter(|job| Some(*job) != undecided);
        let spent: Vec<_> = fired.chain(retried).filter(|job| !self.finished.contains(*job)).collect();
        for (group, queue) in queues.iter().filter(|(group, _)| !group.starts_with(REPLAY_GROUP)) {
            let mut settled: RoaringTreemap = spent.iter().filter(|job| queue.is_settled(**job)).collect();
            if self.gateway_groups.contains(group) {
                self.finished.raise(queue.floor());
                settled |= queue.settled_above_floor() - self.finished.above();
            }
            settled.iter().for_each(|job| _ = self.finished.insert(job));
        }
        self.finished.advance_floor();
        queues.settle_finished(|group| self.gateway_groups.contains(group), &self.finished);
    }

    pub(crate) fn trim(&mut self, log_start: u64) {
        self.recorded_from = self.recorded_from.max(log_start);
        self.pulsed.remove_range(..log_start);
    }

    pub(crate) fn encode(&self) -> wire::RigHistory {
        wire::RigHistory {
            recorded_from: self.recorded_from,
            pulsed: to_bytes(&self.pulsed),
            gateway_groups: self.gateway_groups.iter().cloned().collect(),
            finished_floor: self.finished.floor(),
            finished: to_bytes(self.finished.above()),
        }
    }

    pub(crate) fn decode(history: wire::RigHistory) -> Result<Self, DecodeError> {
        Ok(Self {
            recorded_from: history.recorded_from,
            pulsed: to_offsets(&history.pulsed, "pulsed jobs")?,
            gateway_groups: history.gateway_groups.into_iter().collect(),
            finished: Offsets::decode(history.finished_floor, &history.finished, "finished jobs")?,
        })
    }
}
