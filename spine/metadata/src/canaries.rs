//! The canaries of all tenants. A topic runs one at a time, and keeps the last one of each version.
//!
//! ```text
//!   set --> running --promote--> completed --undo of the promotion--> (removed)
//!            ^  '----update----> rolled back, undone
//!            '--set, with `retry_of`--'
//! ```

use std::sync::Arc;

use arqon_proto::limits::CANARY_COUNT_MAX;
use arqon_proto::{
    Feature, TopicClass,
    wire::{Canary, CanaryLimits, CanaryPhase, Promotion, SetCanaryCommand, UpdateCanaryCommand},
};
use arqon_spine_core::error::{Error, invalid, not_found};

use super::{MetadataState, has_same_topic_and_operator};

/// Applying a command fills these in, so other values need a new cluster format.
pub const CANARY_LIMITS_DEFAULT: CanaryLimits = CanaryLimits {
    extra_failures: Some(50_000),
    latency_percent: Some(200),
    min_jobs: Some(10),
    grace_ms: Some(30_000),
    score_loss: None,
};

/// The `given` limits, with the absent ones from `known`.
pub fn complete_limits(given: Option<CanaryLimits>, known: Option<CanaryLimits>) -> Result<CanaryLimits, Error> {
    let given = given.unwrap_or_default();
    let known = known.unwrap_or(CANARY_LIMITS_DEFAULT);
    let limits = CanaryLimits {
        extra_failures: given.extra_failures.or(known.extra_failures),
        latency_percent: given.latency_percent.or(known.latency_percent),
        min_jobs: given.min_jobs.or(known.min_jobs),
        grace_ms: given.grace_ms.or(known.grace_ms),
        score_loss: given.score_loss.or(known.score_loss),
    };
    if limits.extra_failures() > Canary::SHARE_ALL {
        Err(invalid("extra_failures", "the limit of extra failures must be at most 100%"))
    } else if limits.latency_percent() < 100 {
        Err(invalid("latency_percent", "the latency ratio must be at least 1"))
    } else if limits.not_worse_by() > 1.0 {
        Err(invalid("score_loss", "scores are from 0 to 1, so the limit must be at most 1"))
    } else if limits.grace_ms() < 1_000 {
        Err(invalid("grace_ms", "the grace period must be at least 1s"))
    } else {
        Ok(limits)
    }
}

fn still_running(canary: &Canary) -> Error {
    let operator = canary.promotion().operator();
    let topic = &canary.promotion().topic;
    invalid("promotion", format!("a canary of {operator} is running on {topic}; complete or undo it first"))
}

impl MetadataState {
    /// The canaries of all tenants, oldest first.
    pub fn canaries(&self) -> &[Arc<Canary>] {
        &self.canaries
    }

    /// The last canary of the topic, operator and version of `promotion`.
    pub fn canary(&self, tenant: &str, promotion: &Promotion) -> Option<&Arc<Canary>> {
        self.canaries.iter().find(|canary| canary.tenant == tenant && canary.is_for(promotion))
    }

    fn running_canary(&self, tenant: &str, topic: &str) -> Option<&Arc<Canary>> {
        self.canaries.iter().find(|it| it.tenant == tenant && it.promotion().topic == topic && it.is_running())
    }

    fn change_canary(&mut self, id: u64, change: impl FnOnce(&mut Canary)) {
        if let Some(canary) = self.canaries.iter_mut().find(|canary| canary.id == id) {
            change(Arc::make_mut(canary));
        }
    }

    /// Checks that `promotion` can start as a canary.
    ///
    /// # Errors
    /// VALIDATION_ERROR with the reason; TARGET_NOT_FOUND.
    pub fn check_canary_start(&self, tenant: &str, promotion: &Promotion, retry_of: u64) -> Result<(), Error> {
        let name = &promotion.topic;
        let topic = self.topic(tenant, name).ok_or_else(|| not_found("topic", name))?;
        if let Some(other) = self.running_canary(tenant, name) {
            return Err(still_running(other));
        }
        let earlier = self.promotions().filter(|(of, it)| *of == tenant && has_same_topic_and_operator(it, promotion));
        let message = if topic.config.class != TopicClass::Jobs.name() {
            format!("topic {name:?} is not a jobs topic")
        } else if let Err(problem) = topic.config.require_workers() {
            problem
        } else if topic.config.exclusive {
            format!("{name} is an exclusive queue, and a rollback cannot undo a pulse; promote without a canary")
        } else if promotion.retires.contains(&promotion.version) {
            "a version cannot replace itself".to_owned()
        } else if earlier.last().is_some_and(|(_, last)| last.version == promotion.version) {
            format!("{} is already promoted on {name}", promotion.operator())
        } else if let Some(aborted) = self.canary(tenant, promotion).filter(|it| it.is_aborted() && it.id != retry_of) {
            aborted.refusal()
        } else {
            return Ok(());
        };
        Err(invalid("promotion", message))
    }

    pub(super) fn set_canary(&mut self, command: SetCanaryCommand) -> Result<(), Error> {
        self.require_feature(Feature::Canaries)?;
        let new = command.canary.unwrap_or_default();
        if !(1..Canary::SHARE_ALL).contains(&new.share) {
            return Err(invalid("share", "the share must be above 0% and below 100%"));
        }
        let tenant = &new.tenant;
        let promotion = new.promotion();
        self.check_queue_owner(tenant, promotion)?;
        let running = self.canary(tenant, promotion).filter(|known| known.is_running());
        if running.is_none_or(|running| new.share > running.share) {
            self.check_not_refused(tenant, promotion)?;
        }
        if let Some(running) = running {
            let id = running.id;
            let limits = complete_limits(new.limits, running.limits)?;
            self.change_canary(id, |canary| (canary.share, canary.limits) = (new.share, Some(limits)));
            return Ok(());
        }
        self.check_canary_start(tenant, promotion, command.retry_of)?;
        let limits = Some(complete_limits(new.limits, None)?);
        // One app may need as many as the limit allows, so each has a limit of its own.
        let shares_limit = |known: &Promotion| known.app == promotion.app || self.format() < Feature::Verdicts.format();
        let counted =
            || self.canaries.iter().filter(|known| known.tenant == *tenant && shares_limit(known.promotion()));
        let mut replaced = self.canary(tenant, promotion).map(|known| known.id);
        if replaced.is_none() && counted().count() >= CANARY_COUNT_MAX {
            // An aborted canary keeps live jobs from its version, so completed ones go first.
            let oldest = counted().filter(|known| !known.is_running()).min_by_key(|known| known.is_aborted());
            let full = || invalid("promotion", format!("the limit of {CANARY_COUNT_MAX} running canaries is reached"));
            replaced = Some(oldest.ok_or_else(full)?.id);
        }
        self.canaries.retain(|known| Some(known.id) != replaced);
        let id = self.take_replay_number();
        self.canaries.push(Arc::new(Canary { id, limits, ..new }));
        Ok(())
    }

    pub(super) fn update_canary(&mut self, command: UpdateCanaryCommand) -> Result<(), Error> {
        let is_target = |it: &Arc<Canary>| it.id == command.id && it.tenant == command.tenant && it.is_running();
        if !self.canaries.iter().any(is_target) || command.phase() == CanaryPhase::Completed {
            return Err(invalid("promotion", "the canary has ended in the meantime; see `arqon replay list`"));
        }
        let UpdateCanaryCommand { id, pools, counts, phase, reason, hung, time_ms, .. } = command;
        self.change_canary(id, |canary| {
            if !pools.is_empty() {
                canary.pools = pools;
            }
            (canary.counts, canary.phase) = (counts.or(canary.counts.take()), phase);
            // While it runs, this is why its share cannot be raised.
            canary.reason = reason;
            if !canary.is_running() {
                (canary.hung, canary.ended_ms) = (hung, time_ms);
            }
        });
        if let Some(aborted) = self.canaries.iter().find(|it| it.id == id && it.is_aborted()).cloned() {
            self.end_override(&aborted.tenant, aborted.promotion());
            self.roll_back_app_of(&aborted);
        }
        Ok(())
    }

    /// Checks that no canary is in the way of making or undoing `promotion`.
    pub(super) fn check_canaries(&self, tenant: &str, promotion: &Promotion, is_undo: bool) -> Result<(), Error> {
        if let Some(aborted) = self.canary(tenant, promotion).filter(|known| known.is_aborted()) {
            return Err(invalid("promotion", aborted.refusal()));
        }
        match self.running_canary(tenant, &promotion.topic) {
            Some(running) if is_undo || !running.is_for(promotion) => Err(still_running(running)),
            _ => Ok(()),
        }
    }

    /// Completes the running canary of `promotion`, if it has one.
    pub(super) fn complete_canary(&mut self, tenant: &str, promotion: &Promotion) {
        let Some(id) = self.canary(tenant, promotion).filter(|it| it.is_running()).map(|it| it.id) else { return };
        self.change_canary(id, |canary| {
            canary.set_phase(CanaryPhase::Completed);
            (canary.share, canary.ended_ms) = (Canary::SHARE_ALL, promotion.time_ms);
        });
    }

    /// Removes the canary that led to an undone promotion, and those that would keep jobs from the returning versions.
    pub(super) fn forget_canaries_of(&mut self, tenant: &str, undone: &Promotion) {
        self.canaries.retain(|canary| {
            let tried = canary.promotion();
            let returns = canary.is_aborted() && tried.topic == undone.topic && undone.retires.contains(&tried.version);
            canary.tenant != tenant || !(returns || canary.is_for(undone))
        });
    }
}
