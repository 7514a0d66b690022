//! Connects an operator to the SDK's executor, which registers it, leases its jobs and settles them.

use std::{pin::pin, sync::Arc};

use arqon_proto::wire;
use arqon_sdk::{
    Client, VersionPin,
    executor::{Call, Executor, Queue, Stage},
};
use futures_util::{FutureExt, future::join};
use tokio::task::JoinSet;

use super::{
    Batching, Metrics,
    call::run_call,
    handler::Handler,
    options::{RunOptions, check_registration},
};
use crate::{Error, platform::host_name};

/// [`super::run`] for any kind of operator.
pub(super) async fn run_handler<H: Handler>(
    client: &Client,
    mut registration: wire::OperatorRegistration,
    options: RunOptions,
    batching: Batching,
    handler: H,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    let mut settings = options.queue_settings(batching)?;
    check_registration(&registration)?;
    if registration.host.is_empty() {
        registration.host = host_name();
    }
    let version_pin = match registration.app.as_str() {
        "" => VersionPin::default(),
        app => VersionPin::new(&format!("{app}@{}", registration.version)),
    };
    let operator_id = registration.operator_id.clone();
    let handler = Arc::new(handler);
    handler.configure(&mut settings);
    let failing = handler.clone();
    settings.failure = Arc::new(move |job, message| failing.failure(job, message));

    let executor = Executor::new(client);
    let mut shutdown = pin!(shutdown);
    let queue = tokio::select! {
        () = &mut shutdown => return Ok(()),
        queue = executor.serve_as(registration, settings) => queue?,
    };
    if let Some(presence) = queue.presence().filter(|_| H::IS_RIG)
        && let Err(error) = client.watch_stops(&options.jobs_topic, &operator_id, presence.instance()).await
    {
        executor.fail(error);
    }
    let metrics = &options.metrics;
    let _observation = metrics.observe(&queue);
    let calls = async {
        let mut tasks = JoinSet::new();
        while let Some(call) = next_call(&queue, &*handler, metrics).await {
            tasks.spawn(version_pin.clone().run(run_call(handler.clone(), metrics.clone(), call)));
            while tasks.try_join_next().is_some() {}
            // The operator is asked whether it is ready only when it has a free slot.
            if tasks.len() >= options.parallelism as usize {
                tasks.join_next().await;
            }
        }
        while tasks.join_next().await.is_some() {}
    };
    let stop = async {
        tokio::select! {
            () = shutdown => executor.stop(),
            () = executor.stopping() => {}
        }
    };
    join(stop, calls).await;
    Ok(executor.finish().await?)
}

/// The next call, once the operator is ready for one. `None` when the executor stops.
async fn next_call(queue: &Queue, handler: &impl Handler, metrics: &Metrics) -> Option<Call> {
    let mut ready = pin!(handler.when_ready());
    if ready.as_mut().now_or_never().is_none() {
        metrics.set_operator_ready(false);
        tokio::select! {
            biased;
            () = queue.reached(Stage::Draining) => return None,
            never = queue.pause("its device or service is unavailable") => match never {},
            () = ready => {}
        }
    }
    metrics.set_operator_ready(true);
    queue.take(usize::MAX).await
}
