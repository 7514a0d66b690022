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
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use arqon_proto::{limits, wire};
use arqon_sdk::Client;
use uuid::Uuid;

pub use backoff::Backoff;
use batch::{BatchHandler, BatchQueue};
pub use batch::{BatchJob, BatchOperator, BatchResults, Batching};
use bus::{SdkBus, SdkQueue};
pub(crate) use job::outcome_of;
pub use metrics::{JobEnd, Metrics};
pub use operator::{AttemptError, JobError, Operator, failed_result, job_id, result_id};
pub use options::{DRAIN_MAX, PARALLELISM_MAX, RunOptions, check_registration};
pub use presence::Presence;
pub use registration::{HEARTBEAT_SCHEMA, REGISTRATION_SCHEMA};
pub use reporter::JobReporter;
use rig::RigHandler;
pub use rig::{Rig, RigJob, is_repeatable};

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
    run_in_group(client, registration, options, true, operator, shutdown).await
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
    if registration.instance.is_empty() {
        registration.instance = instance_of(&registration.operator_id);
    }
    let (operator_id, instance) = (&registration.operator_id, &registration.instance);
    options.check()?;
    let of_jobs = RunOptions { parallelism: batching.job_count(options.parallelism)?, ..options.clone() };
    let queue = SdkQueue::new(client.clone(), operator_id, instance, &of_jobs, true, operator.replays());
    let operator = Arc::new(operator);
    let queue = BatchQueue::new(queue, operator.clone(), batching, options.parallelism);
    let (bus, heartbeat) = (SdkBus::new(client.clone()), Duration::from_millis(limits::OPERATOR_HEARTBEAT_MS));
    run_loop::run_on(bus, queue, registration, options, BatchHandler(operator), heartbeat, shutdown).await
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
    if registration.instance.is_empty() {
        registration.instance = instance_of(&registration.operator_id);
    }
    let (operator_id, instance) = (&registration.operator_id, &registration.instance);
    options.check()?;
    client.watch_stops(&options.jobs_topic, operator_id, instance).await?;
    let queue = SdkQueue::new(client.clone(), operator_id, instance, &options, true, rig.replays());
    let heartbeat = Duration::from_millis(limits::OPERATOR_HEARTBEAT_MS);
    run_loop::run_on(SdkBus::new(client.clone()), queue, registration, options, RigHandler(rig), heartbeat, shutdown)
        .await
}

/// Like [`run`]. Unless `is_group_named` is set, warns if the queue already has another group.
pub(crate) async fn run_in_group<O: Operator>(
    client: &Client,
    mut registration: wire::OperatorRegistration,
    options: RunOptions,
    is_group_named: bool,
    operator: O,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    if registration.instance.is_empty() {
        registration.instance = instance_of(&registration.operator_id);
    }
    let (operator_id, instance) = (&registration.operator_id, &registration.instance);
    let queue = SdkQueue::new(client.clone(), operator_id, instance, &options, is_group_named, operator.replays());
    let heartbeat = Duration::from_millis(limits::OPERATOR_HEARTBEAT_MS);
    run_loop::run_on(SdkBus::new(client.clone()), queue, registration, options, operator, heartbeat, shutdown).await
}
