//! Jobs as their submitter sees them: options, listings, status, logs, results and dead letters.

pub(crate) mod cancellation;
pub(crate) mod dead_letters;
pub(crate) mod events;
pub(crate) mod handle;
mod handover;
pub(crate) mod items;
pub(crate) mod joined;
pub(crate) mod listing;
pub(crate) mod log;
pub(crate) mod options;
mod outcome;
pub(crate) mod parent;
pub(crate) mod pipeline;
pub(crate) mod queue;
pub(crate) mod replayed_members;
pub(crate) mod results;
pub(crate) mod step_list;
pub(crate) mod steps;
pub(crate) mod version_pin;
mod waiters;
