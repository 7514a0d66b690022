//! Publishes events, some of which a circuit forwards to another topic.
//!
//! [`derives`] defines which. The circuit uses an equivalent expression, and switches to another equivalent one every
//! few seconds, so that new revisions take over mid-stream. Payloads are unchanged and stay encoded for their source
//! partition.

use std::{sync::Arc, time::Duration};

use arqon_proto::wire::{self, EdgeSpec};
use arqon_queue_checks::ProgressDeadline;
use arqon_sdk::From;
use tokio::{task::JoinSet, time::sleep};

use super::{
    DERIVED_TOPIC, SOURCE_TOPIC, Shared, append,
    control::Control,
    drain::{drain_all, read_leaders},
};
use crate::check::{CONVERGE_SECONDS_MAX, derives};

const NAME: &str = "jepsen";
/// Producers per partition.
const PRODUCER_COUNT: usize = 2;
/// Equivalent filter expressions.
const RULES: [&str; 3] =
    ["event.offset % 3 != 0", "!(event.offset % 3 == 0)", "[1, 2].exists(rest, event.offset % 3 == rest)"];
/// Time between two revisions.
const REVISION_PAUSE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn request(revision: usize) -> wire::ApplyCircuitRequest {
    let edge = EdgeSpec {
        name: "some".to_owned(),
        from: SOURCE_TOPIC.to_owned(),
        to: DERIVED_TOPIC.to_owned(),
        when: RULES[revision % RULES.len()].to_owned(),
        earliest: true,
        ..Default::default()
    };
    wire::ApplyCircuitRequest { name: NAME.to_owned(), edges: vec![edge], ..Default::default() }
}

/// Applies the circuit, and starts the producers of its source.
pub(super) async fn start(
    shared: &Arc<Shared>,
    control: &Control,
    tasks: &mut JoinSet<()>,
) -> Result<(), super::Error> {
    control.apply_at_start(request(0)).await?;
    for partition in 0..shared.setup.partition_count {
        append::producers(shared, partition, PRODUCER_COUNT, tasks)?;
    }
    tasks.spawn(change(shared.clone(), control.clone()));
    Ok(())
}

async fn change(shared: Arc<Shared>, control: Control) {
    for revision in 1.. {
        shared.pause(REVISION_PAUSE).await;
        if shared.stops() {
            return;
        }
        // Failure does not matter, because all revisions are equivalent.
        let _ = control.apply(revision % shared.setup.controls.len(), request(revision)).await;
    }
}

/// Waits for the circuit to catch up, then reads every replica of both topics to its end.
pub(super) async fn finish(shared: &Arc<Shared>, ends: &[u64]) -> Result<(), super::Error> {
    let mut deadline = ProgressDeadline::new(Duration::from_secs(CONVERGE_SECONDS_MAX));
    let source = read_leaders(shared, SOURCE_TOPIC, ends, deadline.at(), false).await?;
    let ends: Vec<u64> = source.iter().map(|partition| partition.end).collect();
    let wanted: u64 = ends.iter().map(|end| (0..*end).filter(|offset| derives(*offset)).count() as u64).sum();
    let client = shared.setup.client("drain")?;
    let mut derived = vec![0; ends.len()];
    while derived.iter().sum::<u64>() < wanted && !deadline.is_expired() {
        for (partition, end) in (0..).zip(&mut derived) {
            if let Ok(offset) = client.list_offsets(DERIVED_TOPIC, partition, From::Latest).await {
                *end = offset;
            }
        }
        deadline.observe(derived.iter().sum());
        sleep(POLL_INTERVAL).await;
    }
    drain_all(shared, SOURCE_TOPIC, &ends).await?;
    drain_all(shared, DERIVED_TOPIC, &derived).await
}
