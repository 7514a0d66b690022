//! Derives from the metadata which circuit edges each topic's partitions must run.

use std::{collections::HashMap, sync::Arc};

use arqon_edges::LANGUAGE;
use arqon_proto::{Feature, TopicClass, wire};
use arqon_spine_metadata::{MetadataState, Topic, current, failed_topic};
use arqon_spine_partition::{EdgeSettings, Edges};
use wire::CircuitState;

/// The edges that read from each topic, keyed by topic number.
pub(super) fn edges_by_topic(state: &MetadataState) -> HashMap<u64, Arc<Edges>> {
    let mut by_topic = HashMap::<u64, Vec<EdgeSettings>>::new();
    for circuit in state.circuits() {
        for edge in &circuit.edges {
            if let Some(edge_settings) = edge_settings(state, circuit, edge) {
                by_topic.entry(edge.from_topic).or_default().push(edge_settings);
            }
        }
    }
    let next_id = state.next_edge();
    by_topic.into_iter().map(|(topic, edges)| (topic, Arc::new(Edges { next_id, edges }))).collect()
}

fn edge_settings(state: &MetadataState, circuit: &CircuitState, edge: &wire::CircuitEdge) -> Option<EdgeSettings> {
    let topic = |name: &str| state.topic(&circuit.tenant, name);
    let target = |topic: &Arc<Topic>| wire::EdgeTarget {
        topic: topic.config.name.clone(),
        topic_id: topic.uuid(),
        partition_count: topic.key_partition_count(),
        partitioner: topic.config.partitioner,
        is_class_overridden: TopicClass::is_overridden(&topic.config.name, &topic.config.class),
        is_compacted: topic.config.compaction.is_some(),
        ..Default::default()
    };
    let losses = |topic: &Arc<Topic>| topic.partitions.iter().map(|at| u64::from(at.recoveries)).sum::<u64>();
    let spec = current(circuit).edges.iter().find(|spec| spec.name == edge.name)?;
    let from = topic(&spec.from)?;
    let to = topic(&spec.to)?;
    let definition = wire::EdgeDefinition {
        revision: edge.revision,
        circuit: circuit.name.clone(),
        edge: edge.name.clone(),
        target: Some(wire::EdgeTarget {
            message_size_max: to.config.message_size_max,
            limit_changes: edge.limit_changes,
            edge_fence: to.growth.map_or(0, |growth| growth.edge_fence),
            ..target(to)
        }),
        failed: topic(&failed_topic(&circuit.name)).map(target),
        // Existing edges switch too, at the entry that the leader of their source writes after the upgrade.
        language: if state.format() >= Feature::EdgeJobIds.format() { LANGUAGE } else { 2 },
        when: spec.when.clone(),
        map: spec.map.clone(),
        key: spec.key.clone(),
        schema: spec.schema.clone(),
        results: spec.results.clone(),
        job: spec.job.clone(),
    };
    let starts_stopped = edge.history.as_ref().is_some_and(|history| !history.risk.is_empty());
    Some(EdgeSettings {
        id: edge.edge_id,
        definition,
        is_earliest: spec.earliest,
        first_partition_count: edge.first_partition_count,
        ungated_partition_count: from.first_partition_count,
        starts: edge.history.as_ref().map(|history| history.starts.clone()).unwrap_or_default(),
        starts_stopped,
        is_paused: edge.paused,
        resumes: edge.resumes,
        resume_from: edge.resume_from(),
        losses: losses(from) + losses(to) + u64::from(starts_stopped),
    })
}
