//! Who may do what: tokens, permissions, policies and quotas.
//!
//! ```text
//!   permission_check.rs  the work request that only checks permissions
//!   permissions.rs       the permissions that each request requires
//!   policy.rs            selecting a topic's policy, and the result of evaluating it
//!   quota.rs             the kinds of tenant quota
//!   token.rs             client access tokens (signed JWTs) and their issuers
//!   verdicts.rs          aggregates policy verdicts for reporting
//! ```

pub(crate) mod permission_check;
#[cfg(feature = "server")]
pub(crate) mod permissions;
#[cfg(feature = "server")]
pub(crate) mod policy;
#[cfg(feature = "control")]
pub(crate) mod quota;
#[cfg(feature = "server")]
pub(crate) mod token;
#[cfg(feature = "server")]
pub(crate) mod verdicts;
