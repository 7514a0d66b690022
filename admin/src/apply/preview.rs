//! Tries a change of one topic on a copy of the metadata, to show what it does to that topic and its companions.

use arqon_proto::wire;

use super::objects::{Id, Kind, Topic};
use super::plan::{DryRun, metadata};
use super::step::{Action, Step};
use super::tenant::Tenant;
use super::write;
use crate::{Control, Error};

/// A topic that a request would change.
#[derive(Clone, Debug)]
pub struct TopicChange {
    pub before: wire::TopicConfig,
    pub after: wire::TopicConfig,
    /// The differences, as `arqon apply` shows them.
    pub lines: Vec<String>,
}

/// The topics that `request` would change, of those that the token may see. `is_empty`: the topic never had an event.
///
/// # Errors
/// The topics cannot be listed, or the cluster would refuse these settings.
pub async fn preview_alter(
    control: &mut Control,
    start: fn(&wire::MetadataState) -> Result<Box<dyn DryRun>, Error>,
    request: &wire::AlterTopicRequest,
    is_empty: bool,
) -> Result<Vec<TopicChange>, Error> {
    let mut tenant = Tenant::without_objects(control).await?;
    tenant.read_topics(control).await?;
    if request.partitions.is_some() {
        tenant.read_replays_and_quota(control).await?;
    }
    let state = metadata(&tenant);
    // The quota is checked apart, because its refusal has another error code.
    let mut dry_run = start(&wire::MetadataState { quotas: Vec::new(), ..state.clone() })?;
    let mut request = request.clone();
    if let Some(topic) = tenant.objects.topics.get(&request.topic) {
        request.keep_key_order_by_default(&topic.config);
    }
    let action = Action::AlterTopic(request.clone());
    if let Some(need) = action.needs().into_iter().find(|need| !need.is_met_by(&tenant.session)) {
        return Err(Error::failed(format!("AUTHORIZATION_DENIED: {}", need.refusal(need.topic()))));
    }
    if let Some(command) = action.command(&tenant.name, is_empty) {
        let refusal = |code: &str, problem: String| Error::failed(format!("{code}: {problem}")).with_code(code);
        dry_run.apply(command.clone()).map_err(|(_, problem)| refusal("VALIDATION_ERROR", problem))?;
        start(&state)?.apply(command).map_err(|(_, problem)| refusal("QUOTA_EXCEEDED", problem))?;
    }
    let mut changes = Vec::new();
    for (name, before) in tenant.objects.topics {
        let Some((config, keeps_unworked)) = dry_run.topic(&tenant.name, &name) else { continue };
        let strict_retention = request.strict_retention.filter(|_| name == request.topic).or(before.strict_retention);
        let after = Topic { config, keeps_unworked, strict_retention, ..before.clone() };
        let step =
            Step::new(Id::new(Kind::Topic, &name), action.clone(), Some(write::topic(&before)), write::topic(&after));
        if step.differences().next().is_some() {
            changes.push(TopicChange { before: before.config, after: after.config, lines: step.lines() });
        }
    }
    Ok(changes)
}
