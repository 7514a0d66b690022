//! The operator framework: the [`Operator`] trait and the loop that runs it.

mod batch;
mod call;
mod handler;
mod metrics;
mod operator;
mod options;
mod reporter;
mod rig;
mod run_loop;

use arqon_proto::wire;
use arqon_sdk::Client;

pub use arqon_proto::operator::{HEARTBEAT_SCHEMA, REGISTRATION_SCHEMA};
pub(crate) use arqon_sdk::executor::outcome_of;
pub use arqon_sdk::executor::{Backoff, failed_result, job_id};
use batch::BatchHandler;
pub use batch::{BatchJob, BatchOperator, BatchResults, Batching};
pub use call::current_steps;
pub use metrics::{JobEnd, Metrics};
pub use operator::{AttemptError, JobError, Operator, replay_refusal, result_id};
pub use options::{DRAIN_MAX, PARALLELISM_MAX, RunOptions, check_registration};
pub use reporter::JobReporter;
use rig::RigHandler;
pub use rig::{Rig, RigJob, is_repeatable};
use run_loop::run_handler;

use crate::Error;

/// Registers `operator`, then leases jobs, runs them concurrently, publishes their results and acknowledges them
/// until `shutdown` resolves. On shutdown it stops leasing, waits up to [`RunOptions::drain`] for running jobs,
/// returns the rest to the queue and deregisters. That uses no attempt, unless the queue is exclusive or allows only one.
///
/// Several processes, such as replicas, may share an `operator_id`. Each generates its own instance name
/// ([`wire::OperatorRegistration::instance`]) and holds its own leases.
///
/// With [`wire::OperatorRegistration::app`], the operator is released together with that app, whose version it has. Jobs
/// that its handler submits stay on this version.
///
/// The loop survives server failures and leader changes, and registers again if the bus has forgotten the operator.
///
/// # Errors
/// An option or the registration is invalid, a topic does not exist, or the bus permanently rejects this operator
/// (token, permissions). Unreachable servers are an error only at startup.
pub async fn run<O: Operator>(
    client: &Client,
    registration: wire::OperatorRegistration,
    options: RunOptions,
    operator: O,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    run_handler(client, registration, options, Batching::SINGLE, operator, shutdown).await
}

/// Like [`run`], for an operator that processes jobs in batches. [`RunOptions::parallelism`] counts batches.
///
/// # Errors
/// As [`run`], or the batch size is 0, or the concurrent batches could hold more than 10,000 jobs.
pub async fn run_batches<O: BatchOperator>(
    client: &Client,
    registration: wire::OperatorRegistration,
    options: RunOptions,
    batching: Batching,
    operator: O,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    run_handler(client, registration, options, batching, BatchHandler(operator), shutdown).await
}

/// Like [`run`], for an operator that drives hardware. It confirms emergency stops, also while its device is unavailable.
///
/// # Errors
/// As [`run`]. Whether the queue must be exclusive is for the caller to check, since a rig may also take jobs that do not fire.
pub async fn run_rig<R: Rig>(
    client: &Client,
    registration: wire::OperatorRegistration,
    options: RunOptions,
    rig: R,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    run_handler(client, registration, options, Batching::SINGLE, RigHandler(rig), shutdown).await
}
