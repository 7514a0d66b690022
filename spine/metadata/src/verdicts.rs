//! The last verdict on each version of an app, or of an operator without one.
//!
//! | Stored verdict | A new refusal | A pass | A hotfix | An override |
//! |---|---|---|---|---|
//! | none, or no refusal | replaces it | replaces it | replaces it | replaces it |
//! | a refusal | replaces it, unless it is weaker | replaces it, unless it is weaker or began earlier | is rejected | replaces it, unless an undo came after it began |
//!
//! The undo of an app's version is a refusal, and any other rollback ends an override.
//! No limit ever removes a refusal.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::{
    Feature, check_tenant,
    lifecycle::check_version,
    limits::{VERDICT_COUNT_MAX, VERDICT_SIZE_TOTAL},
    wire::{Promotion, VerdictOutcome, VerdictSource, VersionVerdict},
};
use arqon_spine_core::error::{Error, ErrorKind, Unready, error, invalid, not_found};
use prost::Message;

use super::MetadataState;

/// By tenant, oldest first. Cloning it copies no verdict.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Verdicts(BTreeMap<String, Arc<Vec<VersionVerdict>>>);

impl Verdicts {
    pub(super) fn new(all: Vec<VersionVerdict>) -> Self {
        let mut by_tenant = BTreeMap::<_, Arc<Vec<_>>>::new();
        for verdict in all {
            Arc::make_mut(by_tenant.entry(verdict.tenant.clone()).or_default()).push(verdict);
        }
        Self(by_tenant)
    }

    pub(super) fn encode(&self) -> Vec<VersionVerdict> {
        self.0.values().flat_map(|verdicts| verdicts.iter().cloned()).collect()
    }

    fn set(&mut self, tenant: &str, verdicts: Vec<VersionVerdict>) {
        if verdicts.is_empty() {
            self.0.remove(tenant);
        } else {
            self.0.insert(tenant.to_owned(), Arc::new(verdicts));
        }
    }
}

fn refused(refusal: &VersionVerdict) -> Error {
    error(ErrorKind::Unready(Unready::Refused), refusal.refusal()).about("version")
}

/// Frees space from the oldest verdict on, and never from the newest.
fn fit(verdicts: &mut Vec<VersionVerdict>) -> Result<(), Error> {
    let mut size: usize = verdicts.iter().map(Message::encoded_len).sum();
    let mut older_count = verdicts.len() - 1;
    verdicts.retain_mut(|verdict| {
        if size <= VERDICT_SIZE_TOTAL || older_count == 0 {
            return true;
        }
        older_count -= 1;
        size -= verdict.encoded_len();
        if verdict.is_refusal() {
            verdict.reason.clear();
            verdict.accepted.clear();
            size += verdict.encoded_len();
        }
        verdict.is_refusal()
    });
    if size <= VERDICT_SIZE_TOTAL {
        return Ok(());
    }
    let message = format!(
        "the verdict is not stored, because the refusals of this tenant fill the limit of {VERDICT_SIZE_TOTAL} bytes; \
         remove those of an app with `arqon app forget`"
    );
    Err(invalid("verdict", message))
}

impl MetadataState {
    /// The verdicts of `tenant`, oldest first.
    pub fn verdicts_of(&self, tenant: &str) -> &[VersionVerdict] {
        self.verdicts.0.get(tenant).map_or(&[], |verdicts| verdicts)
    }

    /// The stored verdict on the version that `about` names.
    pub fn verdict(&self, tenant: &str, about: &VersionVerdict) -> Option<&VersionVerdict> {
        self.verdicts_of(tenant).iter().find(|known| known.has_same_version(about))
    }

    /// # Errors
    /// VERSION_REFUSED, if the version of `promotion` is.
    pub fn check_not_refused(&self, tenant: &str, promotion: &Promotion) -> Result<(), Error> {
        let verdict = self.verdict(tenant, &VersionVerdict::of_promotion(promotion));
        verdict.filter(|verdict| verdict.is_refusal()).map_or(Ok(()), |refusal| Err(refused(refusal)))
    }

    pub(super) fn record_verdict(&mut self, mut new: VersionVerdict) -> Result<(), Error> {
        self.require_feature(Feature::Verdicts)?;
        check_version(&new.version)?;
        if new.app.is_empty() {
            check_tenant("operator", &new.operator_type)?;
        } else {
            check_tenant("app", &new.app)?;
        }
        if new.outcome() == VerdictOutcome::Unspecified {
            return Err(invalid("outcome", "the outcome is missing, or this version does not support it"));
        }
        self.topic(&new.tenant, &new.topic).ok_or_else(|| not_found("topic", &new.topic))?;
        let known = self.verdict(&new.tenant, &new);
        // A command is repeated after a lost response.
        if known.is_some_and(|known| *known == VersionVerdict { number: known.number, ..new.clone() }) {
            return Ok(());
        }
        if let Some(refusal) = known.filter(|known| known.is_refusal()) {
            let refusal_is_undo = refusal.source() == VerdictSource::Undo;
            match new.outcome() {
                VerdictOutcome::Overridden if new.number >= refusal.number || !refusal_is_undo => {
                    new.job_count = new.job_count.max(refusal.job_count);
                }
                VerdictOutcome::Passed if new.outweighs(refusal) && new.number >= refusal.number => {}
                VerdictOutcome::Refused if new.source() == VerdictSource::Undo => {
                    (new.topic, new.job_count) = (refusal.topic.clone(), refusal.job_count);
                }
                VerdictOutcome::Refused if new.outweighs(refusal) => {}
                VerdictOutcome::Refused => return Ok(()),
                _ => return Err(refused(refusal)),
            }
        }
        new.number = known.map_or(0, |known| known.number) + 1;

        let mut verdicts = self.verdicts_of(&new.tenant).to_vec();
        verdicts.retain(|known| !known.has_same_version(&new));
        let app = self.app(&new.tenant, &new.app);
        let is_spare = |known: &VersionVerdict| {
            known.has_same_owner(&new) && !known.is_refusal() && app.and_then(|it| it.version(&known.version)).is_none()
        };
        let is_full = verdicts.iter().filter(|known| is_spare(known)).count() >= VERDICT_COUNT_MAX;
        if let Some(oldest) = verdicts.iter().position(is_spare).filter(|_| is_full) {
            verdicts.remove(oldest);
        }
        let tenant = new.tenant.clone();
        verdicts.push(new);
        fit(&mut verdicts)?;
        self.verdicts.set(&tenant, verdicts);
        Ok(())
    }

    /// Refuses a version again that an override has let through, once it is rolled back.
    pub(super) fn end_override(&mut self, tenant: &str, promotion: &Promotion) {
        let known = self.verdict(tenant, &VersionVerdict::of_promotion(promotion));
        let Some(known) = known.filter(|known| known.outcome() == VerdictOutcome::Overridden) else { return };
        let mut refusal = VersionVerdict { reason: "rolled back after an override".to_owned(), ..known.clone() };
        refusal.set_outcome(VerdictOutcome::Refused);
        if !refusal.app.is_empty() {
            // Its count may be the total of all queues.
            (refusal.source, refusal.job_count) = (VerdictSource::Undo.into(), 0);
        }
        // Nothing may keep a bad version live.
        _ = self.record_verdict(refusal);
    }

    /// Adds a refusal from a backup, unless the version has a newer verdict.
    pub(super) fn restore_verdict(&mut self, saved: &VersionVerdict) -> Result<(), Error> {
        match self.verdict(&saved.tenant, saved) {
            Some(_) => Ok(()),
            None => self.record_verdict(saved.clone()),
        }
    }

    pub(super) fn forget_verdicts(&mut self, tenant: &str, is_forgotten: impl Fn(&Self, &VersionVerdict) -> bool) {
        let kept = self.verdicts_of(tenant).iter().filter(|it| !is_forgotten(self, it)).cloned().collect();
        self.verdicts.set(tenant, kept);
    }

    /// After the deletion of a topic: drops the verdicts of its operators, and of the apps that have no queue left.
    pub(super) fn forget_verdicts_without_queue(&mut self, tenant: &str) {
        self.forget_verdicts(tenant, |state, VersionVerdict { app, topic, .. }| {
            state.topic(tenant, topic).is_none()
                && (app.is_empty()
                    || (state.app(tenant, app).is_none() && state.claimed_queues(tenant, app).is_empty()))
        });
    }
}
