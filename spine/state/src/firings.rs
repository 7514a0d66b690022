//! The last firing of each schedule. The entry that stores a schedule's job also advances it, so a firing that two
//! leaders both propose creates one job.

use std::collections::BTreeMap;

use arqon_proto::wire::{JobsCommand, ScheduleFiring, ScheduleState};

/// The schedules that have fired in this partition, by name.
#[derive(Debug, Default, PartialEq)]
pub struct Firings(BTreeMap<String, ScheduleState>);

impl Firings {
    /// Records the job of a firing. Returns `false` if the schedule is already past that firing.
    pub(crate) fn record_job(&mut self, firing: &ScheduleFiring, offset: u64) -> bool {
        let Some(state) = self.advance(firing) else { return false };
        (state.job, state.job_time_ms) = (Some(offset), firing.time_ms);
        state.job_count += 1;
        state.skip_reason.clear();
        true
    }

    pub(crate) fn apply(&mut self, command: &JobsCommand) {
        for skip in &command.skipped_firings {
            if let Some(state) = skip.firing.as_ref().and_then(|firing| self.advance(firing)) {
                state.skipped_count += 1;
                state.skip_reason.clone_from(&skip.reason);
            }
        }
        for firing in &command.rewound_firings {
            if let Some(state) = self.0.get_mut(&firing.schedule) {
                state.time_ms = state.time_ms.min(firing.time_ms);
            }
        }
        command.forgotten_schedules.iter().for_each(|name| drop(self.0.remove(name)));
    }

    fn advance(&mut self, firing: &ScheduleFiring) -> Option<&mut ScheduleState> {
        let new = || ScheduleState { schedule: firing.schedule.clone(), ..Default::default() };
        let state = self.0.entry(firing.schedule.clone()).or_insert_with(new);
        if state.time_ms >= firing.time_ms {
            return None;
        }
        state.time_ms = firing.time_ms;
        Some(state)
    }

    pub fn get(&self, schedule: &str) -> Option<&ScheduleState> {
        self.0.get(schedule)
    }

    pub fn encode(&self) -> Vec<ScheduleState> {
        self.0.values().cloned().collect()
    }

    pub(crate) fn decode(states: Vec<ScheduleState>) -> Self {
        Self(states.into_iter().map(|state| (state.schedule.clone(), state)).collect())
    }
}
