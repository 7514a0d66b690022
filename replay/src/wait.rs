//! Waits for a replay to finish, tolerating node failures.

use std::time::Duration;

use arqon_admin::{Connector, Error, Progress, ProgressFn};
use arqon_proto::wire;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::pipeline::drive;
use super::{Replay, waiting_reason};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often to warn that no worker accepts the jobs.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Waits until all replays are done, and returns their final state. It drives those that replay a pipeline.
///
/// # Errors
/// A replay is cancelled or deleted, or the token is rejected.
pub async fn until_done(
    connect: &dyn Connector,
    replays: &[Replay],
    progress: ProgressFn<'_>,
) -> Result<Vec<Replay>, Error> {
    let mut done = Vec::new();
    for replay in replays {
        let ended = match replay.spec.pipeline.is_empty() {
            true => watch(connect, replay, progress).await?,
            false => Box::pin(drive(connect, replay, None, progress)).await?,
        };
        let name = &replay.spec.name;
        if ended.state.phase() == wire::ReplayPhase::Cancelled {
            return Err(Error::failed(format!("replay {name} was cancelled")));
        }
        if let Some(reason) = ended.skipped().and_then(|skipped| skipped.reason) {
            progress(Progress::Warning(format!("replay {name} is incomplete: {reason}")));
        }
        done.push(ended);
    }
    Ok(done)
}

/// Polls a replay until it has ended.
pub(super) async fn watch(connect: &dyn Connector, replay: &Replay, progress: ProgressFn<'_>) -> Result<Replay, Error> {
    let name = &replay.spec.name;
    let mut is_reported = false;
    let mut control = connect.control().await?;
    let mut is_new_connection = true;
    let mut warn_at = Instant::now() + WARNING_INTERVAL;
    loop {
        let request = control.request(wire::DescribeReplayRequest { name: name.clone(), ..Default::default() });
        match control.client().describe_replay(request).await.map(|response| Replay::from(response.into_inner())) {
            Ok(now) if now.state.number != replay.state.number => {
                return Err(Error::failed(format!("replay {name} was deleted, and another replay now has its name")));
            }
            Ok(now) if now.has_ended() => return Ok(now),
            Ok(now) => {
                (is_new_connection, is_reported) = (false, false);
                if let Some(reason) = waiting_reason(&now, &[]).filter(|_| warn_at <= Instant::now()) {
                    progress(Progress::Notice(format!("replay {name} is waiting: {reason}")));
                    warn_at = Instant::now() + WARNING_INTERVAL;
                }
            }
            Err(error) if matches!(error.code(), Code::NotFound | Code::PermissionDenied) => {
                return Err(error.into());
            }
            // A new connection rereads the token file, so the error is only final on a new connection.
            Err(error) if error.code() == Code::Unauthenticated && is_new_connection => return Err(error.into()),
            Err(status) => match connect.control().await {
                Ok(other) => (control, is_new_connection) = (other, true),
                Err(error) if status.code() == Code::Unauthenticated => return Err(error),
                Err(connect_error) if !std::mem::replace(&mut is_reported, true) => {
                    progress(Progress::Notice(format!("{connect_error}; retrying")))
                }
                Err(_) => {}
            },
        }
        sleep(POLL_INTERVAL).await;
    }
}
