//! What adding partitions means for a topic's producers.

use arqon_proto::{spread_count_blocker, wire};

use crate::Control;

/// Whether a leader reports that its partition does not accept writes with the topic's partition count yet.
pub async fn is_switch_pending(control: &mut Control, topic: &str) -> bool {
    let request = control.request(wire::DescribeTopic { topic: topic.into() });
    let described = control.client().describe_topic(request).await.map(tonic::Response::into_inner).unwrap_or_default();
    let count = described.description.map_or(0, |topic| topic.key_partition_count());
    let logged = |leader: &wire::PartitionStatus| leader.layouts.last().map_or(0, |it| it.partition_count);
    described.leaders.iter().any(|it| logged(it) < count)
}

/// What happens when a queue in use, whose keys are hashed to `key_count` partitions, grows to `count`.
#[must_use]
pub fn queue_growth_notes(queue: &str, key_count: u32, count: u32, has_limits: bool) -> Vec<String> {
    let mut notes = vec![format!(
        "no job moves, and jobs with a key or an id keep to {key_count} of the {count} partitions until you run `arqon \
         topic alter {queue} --spread-keys`"
    )];
    if has_limits {
        notes.push(format!(
            "until then, jobs with a key or an id get {key_count}/{count} of the queue's concurrency and rate"
        ));
    }
    notes.extend(
        spread_count_blocker(key_count, count).map(|blocker| format!("--spread-keys will be refused: {blocker}")),
    );
    notes
}

/// A warning if `circuit` has a paused edge into `topic`, which is about to get more partitions.
#[must_use]
pub fn paused_edge_warning(circuit: &wire::Circuit, topic: &str) -> Option<String> {
    let edge = circuit.edges.iter().find(|edge| edge.to == topic && circuit.paused.contains(&edge.name))?;
    Some(format!(
        "paused edge {:?} writes to it, so partitions cannot be added while the edge has a backlog; run `arqon circuit \
         resume {}` first",
        edge.name, circuit.name
    ))
}
