//! Checks the job options of an edge against its topics, and warns about those that it drops.

use arqon_edges::JobOptions;
use arqon_proto::{TopicClass, wire::EdgeSpec};
use arqon_spine_core::error::{Error, invalid};
use arqon_spine_metadata::{MetadataState, is_broker_edge};

/// # Errors
/// VALIDATION_ERROR naming edge and field.
pub(crate) fn check(state: &MetadataState, tenant: &str, edge: &EdgeSpec) -> Result<(), Error> {
    let Some(options) = &edge.job else { return Ok(()) };
    let reject = |field: &str, problem: String| {
        invalid(&format!("edges.{}.{field}", edge.name), format!("edge {:?}, {field}: {problem}", edge.name))
    };
    JobOptions::compile(options).map_err(|(field, problem)| reject(field, problem))?;
    let to = state.topic(tenant, &edge.to);
    if !is_broker_edge(edge) || to.is_some_and(|to| to.config.class != TopicClass::Jobs.name()) {
        let problem = format!("edge {:?} has job options, but its target {:?} is not a jobs topic", edge.name, edge.to);
        return Err(invalid(&format!("edges.{}.to", edge.name), problem));
    }
    match JobOptions::fields_with(options, "keep").first() {
        Some(field) if topic_has_class(state, tenant, &edge.from, TopicClass::Results) => Err(reject(
            field,
            format!("results do not carry the options of their jobs, so there is nothing to keep; {SET}"),
        )),
        _ => Ok(()),
    }
}

const SET: &str = "set them on the edge, as in `order: key` and `priority: high`";

/// A warning if an edge between queues drops options without the manifest saying so.
pub(crate) fn warning(state: &MetadataState, tenant: &str, edge: &EdgeSpec) -> Option<String> {
    let source_has_class = |class| topic_has_class(state, tenant, &edge.from, class);
    if !is_broker_edge(edge) || !topic_has_class(state, tenant, &edge.to, TopicClass::Jobs) {
        return None;
    }
    let options = edge.job.clone().unwrap_or_default();
    let mut dropped = JobOptions::fields_with(&options, "");
    dropped.pop_if(|field| *field == "job_options")?;
    if dropped.is_empty() {
        return None;
    }
    let name = &edge.name;
    let dropped = dropped.join(", ");
    if source_has_class(TopicClass::Jobs) || source_has_class(TopicClass::Dead) {
        return Some(format!(
            "edge {name:?} drops these options of the jobs in {:?}: {dropped}; add `job_options: keep` to keep them, or \
             `job_options: drop` to confirm",
            edge.from
        ));
    }
    source_has_class(TopicClass::Results).then(|| {
        format!(
            "edge {name:?}: results do not carry the options of their jobs, so the jobs in {:?} get no {dropped}; {SET}, or add \
             `job_options: drop` to confirm",
            edge.to
        )
    })
}

fn topic_has_class(state: &MetadataState, tenant: &str, topic: &str, class: TopicClass) -> bool {
    state.topic(tenant, topic).is_some_and(|topic| topic.config.class == class.name())
}
