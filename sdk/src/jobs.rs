//! Jobs as their submitter sees them: options, status, results and dead letters.

pub(crate) mod dead_letters;
pub(crate) mod handle;
pub(crate) mod options;
mod outcome;
pub(crate) mod results;
mod waiters;
