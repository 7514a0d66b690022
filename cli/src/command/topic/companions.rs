//! Raises the retention of a queue's results, dead letters and replays with that of its jobs. Artifacts need no change,
//! because they are kept while they are referenced.

use arqon_proto::{TopicClass, wire};

use super::retention;
use crate::Failure;
use crate::connect::Control;

/// Follows `change` to a topic that had the settings `before`. Returns the companions that were raised, and warns of
/// those that keep less or cannot be changed.
pub(super) async fn raise_retention(
    control: &mut Control,
    before: &wire::TopicDescription,
    change: &wire::AlterTopicRequest,
) -> Vec<wire::TopicDescription> {
    let mut raised = Vec::new();
    let sets_retention = change.retention_ms.or(change.retention_bytes).is_some() || change.strict_retention.is_some();
    if before.class != TopicClass::Jobs.name() || !sets_retention {
        return raised;
    }
    let mut names = vec![before.results_topic.clone(), format!("{}.dead", before.topic)];
    let request = control.request(wire::ListTopicsRequest {});
    match control.client().list_topics(request).await {
        Ok(all) => names.extend(replay_topics(&before.topic, &all.into_inner().topics)),
        Err(status) => eprintln!("arqon: warning: cannot check the retention of replay topics: {}", status.message()),
    }
    for name in names {
        match follow(control, &name, before, change).await {
            Ok(companion) => raised.extend(companion),
            Err(failure) => eprintln!(
                "arqon: warning: cannot check or raise the retention of {name}, so its events may expire before \
                 their jobs: {failure}"
            ),
        }
    }
    raised
}

/// The topics among `all` that replays of the topic `jobs` have created.
pub(super) fn replay_topics(jobs: &str, all: &[wire::TopicDescription]) -> Vec<String> {
    let manifests = format!("{}.replays", jobs.strip_suffix(".jobs").unwrap_or(jobs));
    // A replay creates both topics. If only `X.replays` exists, it is an unrelated topic of the user's.
    let names = [format!("{manifests}.results"), manifests];
    let usual = || all.iter().filter(|topic| !TopicClass::is_overridden(&topic.topic, &topic.class));
    names.into_iter().take_while(|name| usual().any(|topic| topic.topic == *name)).collect()
}

/// Compares two limits, where 0 means unlimited.
fn is_below(limit: u64, other: u64) -> bool {
    limit != 0 && (other == 0 || limit < other)
}

async fn follow(
    control: &mut Control,
    name: &str,
    jobs: &wire::TopicDescription,
    change: &wire::AlterTopicRequest,
) -> Result<Option<wire::TopicDescription>, Failure> {
    let request = control.request(wire::DescribeTopic { topic: name.to_owned() });
    let mut topic = control.client().describe_topic(request).await?.into_inner().description.unwrap_or_default();
    let raised = |own: u64, old: u64, new: Option<u64>| new.filter(|new| own == old && is_below(own, *new));
    let raise = wire::AlterTopicRequest {
        topic: name.to_owned(),
        retention_ms: raised(topic.retention_ms, jobs.retention_ms, change.retention_ms),
        retention_bytes: raised(topic.retention_bytes, jobs.retention_bytes, change.retention_bytes),
        ..Default::default()
    };
    let is_raised = raise.retention_ms.or(raise.retention_bytes).is_some();
    if is_raised {
        let request = control.request(raise);
        topic = control.client().alter_topic(request).await?.into_inner();
    }
    if change.retention_ms.is_some_and(|new| is_below(topic.retention_ms, new))
        || change.retention_bytes.is_some_and(|new| is_below(topic.retention_bytes, new))
    {
        eprintln!(
            "arqon: warning: {name} keeps its retention of {}, less than {}; raise it with `arqon topic alter {name}`",
            retention(&topic),
            jobs.topic
        );
    }
    if let Some(wanted) = change.strict_retention.filter(|wanted| *wanted != topic.strict_retention) {
        eprintln!(
            "arqon: warning: strict retention is unchanged for {name}; run `arqon topic alter {name} \
             --strict-retention {wanted}`"
        );
    }
    Ok(is_raised.then_some(topic))
}
