//! The rig of an exclusive queue: which lease has the hardware, which jobs have fired, and what was spent.
//!
//! ```text
//!   free --acquire--> held --fire--> firing --report--> held --release--> free
//!                                       '---open---------^   (the worst case stays spent)
//! ```
//!
//! An open pulse outlives its holder, and only a `close` command removes it.
//!
//! The leader decides whether a pulse is allowed and when the rig is released (`spine/partition/src/queue/rig.rs`).

use std::collections::BTreeMap;

use arqon_proto::{
    DecodeError,
    planted::{self, Bug},
    wire::{self, Cost, RigHolder, rig_command::Command},
};
use roaring::RoaringTreemap;

use super::{
    REPLAY_GROUP,
    offsets::{to_bytes, to_offsets},
};

/// Further open pulses are merged into the oldest.
const OPEN_COUNT_MAX: usize = 32;
const OPERATOR_TYPE_COUNT_MAX: usize = 16;

/// Empty unless the queue is exclusive.
#[derive(Debug, Default)]
pub struct Rig {
    /// Everything but `fired`.
    status: wire::RigState,
    /// By [`scope`]: the jobs that may have fired and are not repeatable.
    fired: BTreeMap<String, RoaringTreemap>,
}

/// All live groups share one scope, so that neither a second group nor a re-created one fires old jobs again.
fn scope(group: &str) -> &str {
    if group.starts_with(REPLAY_GROUP) { group } else { "" }
}

fn combine(one: Option<Cost>, other: Option<Cost>, with: fn(u64, u64) -> u64) -> Option<Cost> {
    let one = one.unwrap_or_default();
    let other = other.unwrap_or_default();
    Some(Cost {
        runs: with(one.runs, other.runs),
        microjoules: with(one.microjoules, other.microjoules),
        microseconds: with(one.microseconds, other.microseconds),
    })
}

/// The worst case of an open pulse is spent already.
fn add_excess(spent: Option<Cost>, pulse: &wire::OpenPulse, used: Option<Cost>) -> Option<Cost> {
    let reserved = pulse.holder.as_ref().and_then(|holder| holder.pulse?.worst_case);
    combine(spent, combine(used, reserved, u64::saturating_sub), u64::saturating_add)
}

impl Rig {
    /// The holder, the budget and what was spent.
    pub fn status(&self) -> &wire::RigState {
        &self.status
    }

    pub fn holder(&self) -> Option<&RigHolder> {
        self.status.holder.as_ref()
    }

    /// Whether the job may have fired, and must not fire under another lease.
    pub fn has_fired(&self, group: &str, offset: u64) -> bool {
        !planted::has(Bug::FiresTwice) && self.fired.get(scope(group)).is_some_and(|fired| fired.contains(offset))
    }

    /// The live jobs from `from` on that must not fire again.
    pub(crate) fn fired_from(&self, from: u64) -> impl Iterator<Item = u64> {
        self.fired.get("").into_iter().flat_map(move |fired| super::jobs::iter_from(fired, from))
    }

    pub(crate) fn has_fired_jobs(&self) -> bool {
        !self.fired.is_empty()
    }

    pub(crate) fn apply(&mut self, command: Command) {
        match command {
            Command::Acquire(holder) => {
                self.release();

                self.status.holder = Some(RigHolder { pulse: None, firing: false, marked_by: 0, ..holder });
            }
            Command::Fire(pulse) => self.fire(pulse),
            Command::Report(report) => self.report(report),
            Command::Release(_) => self.release(),
            Command::Budget(change) => self.change_budget(change),
            Command::Open(pulse) => self.open(pulse),
            Command::Close(close) => self.close(close),
            Command::SilenceFailed(_) if self.status.open.is_empty() => {}
            Command::SilenceFailed(error) => self.status.silence_error = error,
        }
    }

    fn open(&mut self, pulse: wire::OpenPulse) {
        let status = &mut self.status;
        if let Some(holder) = status.holder.as_mut().filter(|holder| pulse.holder.as_ref() == Some(holder)) {
            status.unreported += u64::from(holder.firing);
            (holder.firing, holder.left_open) = (false, true);
        }
        if status.open.len() == OPEN_COUNT_MAX {
            // With the later id, evidence about only the earlier pulse closes neither.
            status.open[0].id = status.open.remove(1).id;
            status.open[0].merged += 1;
        }
        status.spent = add_excess(status.spent, &pulse, pulse.used);
        status.recoveries = status.recoveries.max(pulse.recoveries);
        status.last_open_id += 1;
        status.open.push(wire::OpenPulse { id: status.last_open_id, ..pulse });
    }

    fn close(&mut self, close: wire::ClosePulses) {
        let status = &mut self.status;
        for closed in status.open.extract_if(.., |pulse| (close.first..=close.last).contains(&pulse.id)) {
            status.spent = add_excess(status.spent, &closed, close.used);
        }
        if status.open.is_empty() {
            status.silence_error.clear();
        }
    }

    fn fire(&mut self, pulse: wire::RigFire) {
        let Some(holder) = &mut self.status.holder else { return };
        // The report of the previous pulse was lost.
        self.status.unreported += u64::from(holder.firing);
        self.status.spent = combine(self.status.spent, pulse.worst_case, u64::saturating_add);
        if !pulse.repeatable && self.fired.entry(scope(&holder.group).to_owned()).or_default().insert(holder.offset) {
            holder.marked_by = pulse.number;
        }
        (holder.pulse, holder.firing) = (Some(pulse), true);
        if !holder.operator_type.is_empty() {
            let types = &mut self.status.operator_types;
            types.retain(|known| *known != holder.operator_type);
            types.push(holder.operator_type.clone());
            types.drain(..types.len().saturating_sub(OPERATOR_TYPE_COUNT_MAX));
        }
    }

    fn report(&mut self, report: wire::RigReport) {
        let Some(holder) = self.status.holder.as_mut().filter(|holder| holder.firing) else { return };
        let Some(pulse) = holder.pulse.filter(|pulse| pulse.number == report.number) else { return };
        holder.firing = false;
        if report.unfired && holder.marked_by == pulse.number {
            holder.marked_by = 0;
            self.fired.get_mut(scope(&holder.group)).map(|fired| fired.remove(holder.offset));
            self.fired.retain(|_, fired| !fired.is_empty());
        }
        let Some(used) = report.unfired.then(Cost::default).or(report.used) else {
            return self.status.unreported += 1;
        };
        let before = combine(self.status.spent, pulse.worst_case, u64::saturating_sub);
        self.status.spent = combine(before, Some(used), u64::saturating_add);
    }

    fn release(&mut self) {
        self.status.unreported += u64::from(self.status.holder.take().is_some_and(|holder| holder.firing));
    }

    fn change_budget(&mut self, change: wire::BudgetChange) {
        let new = change.limits.unwrap_or_default();
        let old = self.status.budget.unwrap_or_default();
        let limit = |new: Option<u64>, old| new.or(old).filter(|limit| *limit < u64::MAX);
        self.status.budget = Some(wire::Budget {
            runs: limit(new.runs, old.runs),
            microjoules: limit(new.microjoules, old.microjoules),
            microseconds: limit(new.microseconds, old.microseconds),
        });
        if change.reset != 0 && change.reset != self.status.reset {
            // A pulse in progress counts towards the new period.
            let reserved = self.holder().filter(|holder| holder.firing).and_then(|holder| holder.pulse?.worst_case);
            (self.status.reset, self.status.spent, self.status.unreported) = (change.reset, reserved, 0);
        }
    }

    /// Forgets the jobs before `log_start`, which cannot be delivered any more.
    pub(crate) fn trim(&mut self, log_start: u64) {
        self.fired.retain(|_, fired| {
            fired.remove_range(..log_start);
            !fired.is_empty()
        });
    }

    /// A group was deleted. Only the scope of a replay ends with it.
    pub(crate) fn forget_group(&mut self, group: &str) {
        if group.starts_with(REPLAY_GROUP) {
            self.fired.remove(group);
        }
    }

    /// `None` for a partition that never had a rig command, whose checkpoint must not change.
    pub(crate) fn encode(&self) -> Option<wire::RigState> {
        let fired =
            self.fired.iter().map(|(scope, fired)| wire::FiredJobs { scope: scope.clone(), offsets: to_bytes(fired) });
        Some(wire::RigState { fired: fired.collect(), ..self.status.clone() }).filter(|it| *it != Default::default())
    }

    pub(crate) fn decode(mut status: wire::RigState) -> Result<Self, DecodeError> {
        let decode = |jobs: wire::FiredJobs| Ok((jobs.scope, to_offsets(&jobs.offsets, "fired jobs")?));
        let fired = std::mem::take(&mut status.fired).into_iter().map(decode).collect::<Result<_, DecodeError>>()?;
        Ok(Self { status, fired })
    }
}
