//! Job options, leases and outcomes, and the requests of workers.
//!
//! ```text
//!   artifact.rs         artifact names, and references to them in jobs
//!   cron_steps.rs       cron steps that are longer than their field
//!   job.rs              job options
//!   join.rs             the jobs that a follow-up job waits for
//!   labels.rs           what jobs need and workers have
//!   lease.rs            the MAC'd lease token of a job
//!   operator.rs         the records of the operator topic
//!   outcome.rs          how a job ended, derived from its result
//!   questions.rs        queues whose jobs are answered instead of leased
//!   stop.rs             what a stop applies to
//!   watches.rs          the server's side of `WatchWork`, for one connection to a node or a Shield
//!   work_request_id.rs  work request ids, by which a leader recognises retries
//! ```

pub(crate) mod artifact;
pub(crate) mod cron_steps;
pub(crate) mod job;
pub(crate) mod join;
pub(crate) mod labels;
#[cfg(feature = "server")]
pub(crate) mod lease;
pub mod operator;
pub(crate) mod outcome;
mod questions;
pub(crate) mod stop;
#[cfg(feature = "server")]
pub(crate) mod watches;
pub(crate) mod work_request_id;
