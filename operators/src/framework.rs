//! The operator framework: the [`Operator`] trait and the loop that runs it.

mod backoff;
mod batch;
mod bus;
mod handler;
mod job;
mod metrics;
mod operator;
mod options;
mod presence;
mod registration;
mod reporter;
mod rig;
mod run_loop;
pub mod tasks;
#[cfg(test)]
mod tests;

use arqon_proto::{limits, wire};
use arqon_sdk::Client;
use uuid::Uuid;

pub use arqon_proto::operator::{HEARTBEAT_SCHEMA, REGISTRATION_SCHEMA};
pub use backoff::Backoff;
use batch::BatchHandler;
pub use batch::{BatchJob, BatchOperator, BatchResults, Batching};
use bus::{SdkBus, SdkQueue};
pub(crate) use job::outcome_of;
pub use metrics::{JobEnd, Metrics};
pub use operator::{AttemptError, JobError, Operator, failed_result, job_id, result_id};
pub use options::{DRAIN_MAX, PARALLELISM_MAX, RunOptions, check_registration};
pub use presence::Presence;
pub use reporter::JobReporter;
use rig::RigHandler;
pub use rig::{Rig, RigJob, is_repeatable};
use run_loop::run_on;

use crate::Error;

/// Random digits in an instance name: enough to distinguish all processes that ever share an operator id.
const INSTANCE_DIGITS: usize = 12;

/// Generates an instance name that is unique across replicas and restarts.
fn instance_of(operator_id: &str) -> String {
    let mut unique = Uuid::new_v4().simple().to_string();
    unique.truncate(INSTANCE_DIGITS);
    // An empty or overlong name is rejected when the operator id is validated.
    let start = operator_id.get(..limits::NAME_SIZE_MAX - unique.len() - 1).unwrap_or(operator_id);
    format!("{start}-{unique}")
}

/// Registers `operator`, then leases jobs, runs them concurrently, publishes their results and acknowledges them
/// until `shutdown` resolves. On shutdown it stops leasing, waits up to [`RunOptions::drain`] for running jobs,
/// returns the rest to the queue and deregisters.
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
    mut registration: wire::OperatorRegistration,
    options: RunOptions,
    operator: O,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    let queue = SdkQueue::new(
        client,
        &mut registration,
        &options,
        Batching::SINGLE,
        operator.replays(),
        operator.replay_safe(),
    )?;
    run_on(SdkBus::new(client), queue, registration, options, operator, shutdown).await
}

/// Like [`run`], for an operator that processes jobs in batches. [`RunOptions::parallelism`] counts batches.
///
/// # Errors
/// As [`run`], or the batch size is 0, or the concurrent batches could hold more than 10,000 jobs.
pub async fn run_batches<O: BatchOperator>(
    client: &Client,
    mut registration: wire::OperatorRegistration,
    options: RunOptions,
    batching: Batching,
    operator: O,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    let queue =
        SdkQueue::new(client, &mut registration, &options, batching, operator.replays(), operator.replay_safe())?;
    run_on(SdkBus::new(client), queue, registration, options, BatchHandler(operator), shutdown).await
}

/// Like [`run`], for an operator that drives hardware. It confirms emergency stops, also while its device is unavailable.
///
/// # Errors
/// As [`run`]. Whether the queue must be exclusive is for the caller to check, since a rig may also take jobs that do not fire.
pub async fn run_rig<R: Rig>(
    client: &Client,
    mut registration: wire::OperatorRegistration,
    options: RunOptions,
    rig: R,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    let queue = SdkQueue::new(client, &mut registration, &options, Batching::SINGLE, rig.replays(), rig.replay_safe())?;
    client.watch_stops(&options.jobs_topic, &registration.operator_id, &registration.instance).await?;
    let _hook = queue.set_silence_hook(rig.silence_hook()).await?;
    run_on(SdkBus::new(client), queue, registration, options, RigHandler(rig), shutdown).await
}
