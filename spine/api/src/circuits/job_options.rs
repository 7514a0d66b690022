//! Checks the job options of an edge against its topics, and warns that results have none.

use arqon_edges::JobOptions;
use arqon_proto::{TopicClass, quantity::parse_span, wire::EdgeSpec};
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
    if let (Ok(delay), Ok(ttl)) = (parse_span(&options.delay), parse_span(&options.ttl))
        && ttl <= delay
    {
        let problem = format!("every job would expire before it is due; make it longer than {}", options.delay);
        return Err(reject("ttl", problem));
    }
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

/// A warning if an edge from results to a queue leaves options unset without the manifest saying so.
pub(crate) fn warning(state: &MetadataState, tenant: &str, edge: &EdgeSpec) -> Option<String> {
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
    topic_has_class(state, tenant, &edge.from, TopicClass::Results).then(|| {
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
