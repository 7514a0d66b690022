//! What adding partitions means for a topic's consumer groups and producers.

use arqon_proto::{TopicClass, spread_count_blocker, wire};

use crate::Control;

/// Whether a leader reports that its partition does not accept writes with the topic's partition count yet.
pub async fn is_switch_pending(control: &mut Control, topic: &str) -> bool {
    let request = control.request(wire::DescribeTopic { topic: topic.into() });
    let described = control.client().describe_topic(request).await.map(tonic::Response::into_inner).unwrap_or_default();
    let count = described.description.map_or(0, |topic| topic.key_partition_count());
    let logged = |leader: &wire::PartitionStatus| leader.layouts.last().map_or(0, |it| it.partition_count);
    described.leaders.iter().any(|it| logged(it) < count)
}

/// The warning for more partitions in a topic of this class, unless its keys stay. `remedy` turns `keep_key_order` on.
#[must_use]
pub fn moved_keys_warning(class: &str, keep_key_order: bool, remedy: &str) -> Option<String> {
    let effect = match keep_key_order {
        true => "consumer groups keep their order, but readers that choose their own partitions do not".to_owned(),
        false => format!(
            "a consumer group, even one created later, can read a key's newer events before its older ones; to prevent \
             that, {remedy}"
        ),
    };
    keys_move(class).then(|| format!("adding partitions moves keys to other partitions: {effect}"))
}

/// The keys of a queue move only when its administrator spreads them.
fn keys_move(class: &str) -> bool {
    class == TopicClass::Events.name() || class == TopicClass::Streams.name()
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
        "paused edge {:?} writes to it; if the edge has a backlog, adding partitions blocks the topic's other writers, \
         or is refused for a queue or with keep_key_order; run `arqon circuit resume {}` first",
        edge.name, circuit.name
    ))
}

/// The groups of a topic without `keep_key_order` that have members or unread events. `None` if they are unknown.
#[derive(Debug)]
pub struct GroupsAtRisk(pub Option<Vec<String>>);

impl GroupsAtRisk {
    /// Asks the cluster about a topic of this class.
    pub async fn find(control: &mut Control, topic: &str, class: &str) -> Self {
        if !keys_move(class) {
            return Self(Some(Vec::new()));
        }
        let request = control.request(wire::ListConsumerGroupsRequest { topic: topic.into(), group: String::new() });
        let Ok(listed) = control.client().list_consumer_groups(request).await else { return Self(None) };
        let wire::ListConsumerGroupsResponse { groups, silent } = listed.into_inner();
        let is_behind = |at: &wire::ConsumerPartitionStatus| {
            silent.contains(&at.partition) || at.committed.as_ref().map_or(at.log_start, |it| it.offset) < at.end
        };
        let at_risk = groups.into_iter().filter(|it| !it.members.is_empty() || it.partitions.iter().any(is_behind));
        Self(Some(at_risk.map(|group| group.name).collect()))
    }

    /// A warning that ends with `remedy`, unless no group is at risk.
    #[must_use]
    pub fn warning(&self, remedy: &str) -> Option<String> {
        let names = match &self.0 {
            Some(names) if names.is_empty() => return None,
            Some(names) => names.join(", "),
            None => "unknown, because they could not be listed".to_owned(),
        };
        Some(format!(
            "with more partitions, these consumer groups can read a key's events out of order: {names}; to make them \
             wait, {remedy}"
        ))
    }
}
