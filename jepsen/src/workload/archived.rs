//! The `append` workload on a cluster with an archive. Each partition is first written at full speed, so that its first
//! segments are uploaded and leave the disks. One more reader rereads those throughout the faults.

use std::{sync::Arc, time::Duration};

use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{Shared, append, control::Control, read};

/// Timeout for a segment to leave the disks after the faults.
const TRIM_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Starts producers and readers of each partition.
pub(super) fn start(shared: &Arc<Shared>, tasks: &mut JoinSet<()>) -> Result<(), arqon_sdk::Error> {
    for partition in 0..shared.setup.partition_count {
        let client = shared.setup.client("reader")?;
        tasks.spawn(read::run(shared.clone(), client, shared.topic.clone(), partition, None, shared.fill_count));
    }
    append::start(shared, tasks)
}

/// The run counts only if some events are only in the archive, so that the final read must get them from there.
pub(super) async fn inconclusive_reason(shared: &Shared) -> Option<String> {
    let control = Control::new(&shared.setup);
    let deadline = Instant::now() + TRIM_TIMEOUT;
    for node in (0..shared.setup.controls.len()).cycle().take_while(|_| Instant::now() < deadline) {
        let topics = control.archived(node).await.unwrap_or_default();
        if topics.iter().any(|it| it.topic == shared.topic && it.archived_size > 0 && it.remote_events > 0) {
            return None;
        }
        sleep(POLL_INTERVAL).await;
    }
    Some(format!("no event of {} was uploaded to the archive and deleted from the disks", shared.topic))
}
