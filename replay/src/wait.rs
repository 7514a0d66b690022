//! Waits for a replay to finish, tolerating node failures.

use arqon_admin::{Connector, Error, Progress, ProgressFn};
use arqon_proto::wire;

use super::Replay;
use super::pipeline::drive;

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
        let ended = Box::pin(drive(connect, replay, None, progress)).await?;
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
