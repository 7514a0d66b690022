//! Jobs that become due later: after a delay (`scheduler.rs`), by a cron expression (`schedules.rs`), or when other
//! jobs have ended (`joins.rs`, `question_watch.rs`).
//! The steps of pipelines wait for their parents (`step_gate.rs`, `step_holds.rs`).

pub(super) mod joins;
pub(super) mod question_watch;
pub(super) mod scheduler;
pub(super) mod schedules;
pub(super) mod step_gate;
pub(super) mod step_holds;
