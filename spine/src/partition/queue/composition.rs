//! Jobs that become due later: after a delay (`scheduler.rs`), by a cron expression (`schedules.rs`), or when other
//! jobs have ended (`joins.rs`).

pub(super) mod joins;
pub(super) mod scheduler;
pub(super) mod schedules;
