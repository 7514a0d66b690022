//! How a group's jobs are divided among versions, during a canary (ADR 45) and while an app's version drains (ADR 59).

use std::sync::Arc;

use arqon_proto::{
    pin_of,
    wire::{AppPhase, Canary},
};
use arqon_spine_core::state::{Jobs, LeaseOwner};

use crate::{Replays, canary};

/// A part of a group's workers, and of its jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Side {
    #[default]
    Live,
    Canary,
    /// With the version's pin.
    Draining(u64),
}

/// An app version that gets the jobs which are pinned to it.
#[derive(Debug, PartialEq)]
pub(crate) struct PinTarget {
    pin: u64,
    pub side: Side,
    /// `TYPE@VERSION`.
    pub operator: String,
}

/// Derived from the metadata alone. The default gives all jobs to [`Side::Live`].
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Split {
    pub canary: Option<Arc<Canary>>,
    targets: Vec<PinTarget>,
}

impl Split {
    pub(crate) fn of(replays: &Replays, topic: &str, group: &str) -> Self {
        let canary = replays.running_canary(topic, group).cloned();
        if canary.is_none() && replays.app_queues_of(group).all(|(phase, _)| phase != AppPhase::Draining) {
            return Self::default();
        }
        let targets = Vec::from_iter(replays.app_queues_of(group).map(|(phase, queue)| {
            let pin = pin_of(&queue.app, &queue.version);
            let side = match phase {
                AppPhase::Draining => Side::Draining(pin),
                // Otherwise it has added this queue, and gets all unpinned jobs.
                AppPhase::Canary if canary.is_some() => Side::Canary,
                _ => Side::Live,
            };
            PinTarget { pin, side, operator: queue.operator() }
        }));
        Self { canary, targets }
    }

    /// Whether there are several sides.
    pub(crate) fn is_active(&self) -> bool {
        self.canary.is_some() || self.has_pins()
    }

    pub(super) fn has_pins(&self) -> bool {
        !self.targets.is_empty()
    }

    /// The sides besides [`Side::Live`].
    pub(super) fn other_sides(&self) -> Vec<Side> {
        let draining = self.targets.iter().map(|target| target.side).filter(|side| matches!(side, Side::Draining(_)));
        draining.chain(self.canary.is_some().then_some(Side::Canary)).collect()
    }

    pub(super) fn side_of_worker(&self, owner: &LeaseOwner) -> Side {
        if self
            .canary
            .as_ref()
            .is_some_and(|it| canary::is_promoted(it.promotion(), &owner.operator, &owner.operator_id))
        {
            return Side::Canary;
        }
        self.targets.iter().find(|target| target.operator == *owner.operator).map_or(Side::Live, |target| target.side)
    }

    /// The version that a job is pinned to, if that still gets jobs.
    pub(crate) fn target_of(&self, jobs: &Jobs, offset: u64) -> Option<&PinTarget> {
        self.targets.iter().find(|target| jobs.pinned_to(target.pin).is_some_and(|pinned| pinned.contains(offset)))
    }

    /// The side of any other job. See [`canary::gets_job`].
    pub(super) fn side_of_unpinned(&self, group: &str, needs: &str, schema: &str, is_in_share: bool) -> Side {
        match &self.canary {
            Some(running) if canary::gets_job(running, group, needs, schema, is_in_share) => Side::Canary,
            _ => Side::Live,
        }
    }
}
