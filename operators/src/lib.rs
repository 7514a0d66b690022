//! Operators are worker services: they lease jobs from `*.jobs` and publish one result per job to `*.results`.
//!
//! ```text
//!   *.jobs ──lease──► run loop ──► Operator::run ──result──► *.results
//!                        │             ▲
//!      registration,     ▼             ├── your own code
//!      heartbeats     system.control.  ├── HTTP shim ── POST ──► worker
//!                     operators        └── gRPC shim ── call ──► worker
//! ```
//!
//! [`run`] drives any [`Operator`], [`run_batches`] one that takes several jobs at a time, and [`run_rig`] one that
//! uses hardware. [`run_http`] and [`run_grpc`] run a shim, an operator that forwards each job to an external service.
//! Operators access the bus only through arqon-sdk. See `docs/guides/operators.md` for the guide.

mod admin;
mod config;
mod error;
mod framework;
mod grpc;
mod http;
mod json;
#[doc(hidden)]
pub mod platform;
mod shim;
#[cfg(unix)]
mod signals;
#[cfg(unix)]
mod subprocess;

pub use admin::{Admin, AdminKeys};
pub use config::{Access, Secret, TOKEN_VARIABLES, admin_address, parse_toml};
pub use error::{ConfigError, Error};
pub use framework::{
    AttemptError, Backoff, BatchJob, BatchOperator, BatchResults, Batching, DRAIN_MAX, HEARTBEAT_SCHEMA, JobEnd,
    JobError, JobReporter, Metrics, Operator, PARALLELISM_MAX, REGISTRATION_SCHEMA, Rig, RigJob, RunOptions,
    check_registration, current_steps, failed_result, is_repeatable, job_id, replay_refusal, result_id, run,
    run_batches, run_rig,
};
pub use grpc::{GrpcMethod, GrpcPayload, GrpcShim, GrpcShimConfig, run_grpc};
pub use http::{HttpShim, HttpShimConfig, run_http};
pub use shim::{
    config::{ReplayMode, ShimConfig},
    extra_keys::ExtraKeys,
    rig_keys::RigKeys,
    statuses::{FinalStatus, retry_after},
};
#[cfg(unix)]
pub use signals::ExitSignals;
#[cfg(unix)]
pub use subprocess::Subprocess;
#[cfg(unix)]
#[doc(hidden)]
pub use subprocess::{process_group, reaper};
