//! Leases, from their grant to their settlement or expiry.
//!
//! ```text
//!   settle.rs     acks, nacks and renewals              receipts.rs  responses that were not delivered
//!   timers.rs     lease expiry and retry delays         resent.rs    requests resent after a lost response
//!   deadlines.rs  deadline maps                         claims.rs    writes under a lease, by the broker
//!   started.rs    started and unstarted jobs
//! ```

pub(super) mod claims;
pub(super) mod deadlines;
pub(super) mod receipts;
pub(super) mod resent;
pub(super) mod settle;
pub(super) mod started;
pub(super) mod timers;
