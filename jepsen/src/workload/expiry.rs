//! A topic with 30 minutes of retention, which is longer than a run and shorter than a clock jump. No record may be
//! deleted.
//!
//! Segments and batches expire separately, so each partition is first written at full speed until some segments are
//! full, and then at the normal rate. A long run raises the retention before any record reaches it.

use std::{sync::Arc, time::Duration};

use tokio::task::JoinSet;

use super::{
    Shared, append,
    control::{Control, RETENTION_MS},
    read, tail,
};

/// Producers per partition.
const PRODUCER_COUNT: usize = 2;
/// Records per partition in the initial fill: enough for the first two segments, of 1 MiB and 2 MiB.
pub(super) const FILL_COUNT: u64 = 10_000;
/// When to raise the retention: after half of it has passed.
const RAISE_TIME: Duration = Duration::from_secs(15 * 60);
/// Delay before retrying on the next node.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Starts producers and readers of each partition.
pub(super) fn start(shared: &Arc<Shared>, control: &Control, tasks: &mut JoinSet<()>) -> Result<(), arqon_sdk::Error> {
    for partition in 0..shared.setup.partition_count {
        append::producers(shared, partition, PRODUCER_COUNT, tasks)?;
        read::start(shared, &shared.topic, partition, tasks)?;
        tail::start(shared, partition, tasks)?;
    }
    tasks.spawn(raise_retention(shared.clone(), control.clone()));
    Ok(())
}

/// Raises the retention beyond the length of any run, before the first record expires.
async fn raise_retention(shared: Arc<Shared>, control: Control) {
    shared.pause(RAISE_TIME).await;
    for node in (0..shared.setup.controls.len()).cycle() {
        if shared.stops() || control.alter(node, &shared.topic, RETENTION_MS).await.is_ok() {
            return;
        }
        shared.pause(RETRY_PAUSE).await;
    }
}
