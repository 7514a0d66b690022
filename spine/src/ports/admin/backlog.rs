//! `/backlog?tenant=T&topic=X[&group=G]`: the jobs that need a worker, over all partitions, for autoscalers.
//!
//! An incomplete count is an error and never a low number, because an autoscaler would remove workers.

use std::collections::BTreeSet;

use arqon_proto::{TopicClass, check_tenant, wire};
use arqon_spine_cluster::routing::statuses::PartitionStatuses;
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    panics::catch_panic,
};
use axum::{
    Json,
    extract::Query,
    http::{StatusCode, Uri},
    response::{IntoResponse, Response},
};
use serde::{Deserialize, Serialize};

const USAGE: &str = "use /backlog?tenant=TENANT&topic=TOPIC, optionally with &group=GROUP";

/// Unknown parameters are rejected: with a misspelled `group` the response would be about another group.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    tenant: String,
    topic: String,
    group: Option<String>,
}

#[derive(Debug, Default, PartialEq, Serialize)]
struct GroupBacklog {
    /// `ready` plus `running`.
    backlog: u64,
    /// Without the jobs of paused partitions.
    ready: u64,
    running: u64,
    /// Empty if the topic has no group yet.
    group: String,
}

pub(super) async fn respond(statuses: &PartitionStatuses, query: &str) -> Response {
    let cause = match catch_panic(measure(statuses, query)).await {
        Ok(backlog) => return Json(backlog).into_response(),
        Err(cause) => cause,
    };
    let status = match cause.kind {
        ErrorKind::Invalid => StatusCode::BAD_REQUEST,
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, Json(serde_json::json!({ "error": cause.message }))).into_response()
}

fn parse(query: &str) -> Result<Request, Error> {
    let bad_query = |cause: String| invalid("query", format_args!("{cause}; {USAGE}"));
    let uri: Uri = format!("/?{query}").parse().map_err(|_| bad_query("the query is malformed".to_owned()))?;
    let Query(request) = Query::<Request>::try_from_uri(&uri).map_err(|cause| bad_query(cause.body_text()))?;
    if let Some(group) = &request.group {
        check_tenant("group", group)?;
    }
    Ok(request)
}

async fn measure(statuses: &PartitionStatuses, query: &str) -> Result<GroupBacklog, Error> {
    let Request { tenant, topic: name, group } = parse(query)?;
    let topic = statuses.router.current_topic(&tenant, &name)?;
    if topic.config.class != TopicClass::Jobs.name() {
        return Err(invalid("topic", format_args!("topic {name:?} is not a jobs topic, so it has no backlog")));
    }
    topic.config.require_workers().map_err(|problem| invalid("topic", problem))?;
    let leaders = statuses.leader_statuses(&topic).await;
    let count = topic.partitions.len();
    let missing_count = topic.partitions.len() - leaders.len();
    if missing_count > 0 {
        let message = format_args!(
            "{missing_count} of the {count} partitions of {name:?} have no leader that responds; see `arqon cluster status`"
        );
        return Err(error(ErrorKind::Overloaded, message));
    }
    Ok(group.map_or_else(|| largest(&leaders), |group| total(&leaders, &group)))
}

/// The backlog of the group that is farthest behind, or of the first group to come if there is none.
fn largest(leaders: &[wire::PartitionStatus]) -> GroupBacklog {
    let groups: BTreeSet<&str> = leaders.iter().flat_map(|leader| &leader.backlogs).map(|at| &*at.group).collect();
    let totals = groups.into_iter().filter(|group| !group.is_empty()).map(|group| total(leaders, group));
    totals.max_by_key(|total| total.backlog).unwrap_or_else(|| total(leaders, ""))
}

fn total(leaders: &[wire::PartitionStatus], group: &str) -> GroupBacklog {
    let mut ready = 0;
    let mut running = 0;
    for leader in leaders {
        let of = |group: &str| leader.backlogs.iter().find(|backlog| backlog.group == group);
        let Some(backlog) = of(group).or_else(|| of("")) else { continue };
        let is_paused = leader.paused.iter().any(|paused| paused.is_empty() || paused == group);
        ready += if is_paused { 0 } else { backlog.ready };
        // The jobs that a paused queue has already leased still need their workers.
        running += backlog.leased;
    }
    GroupBacklog { backlog: ready + running, ready, running, group: group.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(backlogs: &[(&str, u64, u64)], paused: &[&str]) -> wire::PartitionStatus {
        let backlog =
            |&(group, ready, leased): &(&str, u64, u64)| wire::QueueBacklog { group: group.into(), ready, leased };
        let paused = paused.iter().map(ToString::to_string).collect();
        wire::PartitionStatus { backlogs: backlogs.iter().map(backlog).collect(), paused, ..Default::default() }
    }

    #[test]
    fn a_group_has_all_retained_jobs_of_the_partitions_that_it_has_not_polled() {
        let leaders = [leader(&[("", 100, 0), ("a", 3, 2), ("b", 50, 1)], &["b"]), leader(&[("", 7, 0)], &["b"])];
        assert_eq!(["a", "b", "new"].map(|group| total(&leaders, group).backlog), [12, 1, 107]);
        assert_eq!(largest(&leaders), GroupBacklog { backlog: 12, ready: 10, running: 2, group: "a".into() });
        assert_eq!(largest(&leaders[1..]).backlog, 7);
    }
}
