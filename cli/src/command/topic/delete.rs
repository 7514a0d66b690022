//! `arqon topic delete`: reports what is deleted and what is kept, both before and after the deletion.

use std::io::IsTerminal;

use arqon_admin::{Deletions, stored_events, warning_of};
use arqon_proto::{TopicClass, wire};
use serde_json::{Value, json};
use tonic::Code;

use super::undo::Undo;
use crate::connect::{ConnectControl, Control};
use crate::safeguard::{self, Safeguard};
use crate::{Failure, confirm, output};

/// Arguments of `arqon topic delete`.
#[derive(Clone, Debug, clap::Args)]
pub struct DeleteArgs {
    /// Name of the topic
    topic: String,
    /// For a jobs topic, also delete its result, dead-letter, replay and artifacts topics, unless another topic uses them
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    safeguard: Safeguard,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// A topic and what it contains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TopicContents {
    topic: String,
    id: bytes::Bytes,
    /// `None` if some leaders did not respond.
    events: Option<u64>,
    groups: Vec<String>,
    schedules: Vec<String>,
    /// The cluster does not delete artifacts that another topic references.
    has_artifacts: bool,
    /// The results and dead letters of a queue, which can only be restored together with it.
    restored_with: Vec<String>,
    /// Another jobs topic that needs it.
    used_by: Option<String>,
}

impl TopicContents {
    fn new(status: &wire::TopicStatus) -> Self {
        let topic = status.description.clone().unwrap_or_default();
        let mut groups: Vec<String> =
            status.leaders.iter().flat_map(|at| &at.queues).map(|queue| queue.group.clone()).collect();
        groups.sort();
        groups.dedup();
        let has_artifacts = !topic.artifacts_of.is_empty();
        let events = stored_events(status);
        Self { topic: topic.topic, id: topic.topic_id, events, groups, has_artifacts, ..Self::default() }
    }

    /// For example, `demo.jobs (12 events; groups a, b)`.
    fn text(&self) -> String {
        let events = match self.events {
            Some(count) => format!("{count} events"),
            None => "event count unknown".to_owned(),
        };
        let groups = match self.groups.as_slice() {
            [] => String::new(),
            [group] => format!("; group {group}"),
            groups => format!("; groups {}", groups.join(", ")),
        };
        let user = self.used_by.as_ref().map(|user| format!("; used by {user}")).unwrap_or_default();
        let schedules: String = self.schedules.iter().map(|name| format!("; schedule {name}")).collect();
        format!("{} ({events}{groups}{schedules}{user})", self.topic)
    }

    /// Fails if the topic was re-created, or was empty and no longer is.
    async fn check_unchanged(&self, control: &mut Control) -> Result<(), Failure> {
        let current = Self::new(&describe(control, &self.topic).await?);
        if current.id == self.id && (self.events != Some(0) || current.events == Some(0)) {
            return Ok(());
        }
        Err(Failure::failed(format!("{} has changed while the prompt was open; nothing was changed", self.topic)))
    }

    fn document(&self) -> Value {
        json!({ "topic": self.topic, "events": self.events, "groups": self.groups, "used_by": self.used_by })
    }
}

fn listed(topics: &[TopicContents]) -> String {
    topics.iter().map(TopicContents::text).collect::<Vec<_>>().join(", ")
}

/// Deletes the topic, and with `--all` its companion topics.
///
/// # Errors
/// The user did not confirm, or the control plane is unreachable or rejects the request.
pub async fn delete(args: DeleteArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let (mut topic, companions) = describe_with_companions(&mut control, &args.topic).await?;
    if !companions.is_empty() {
        // Listing them needs a node's client port, which deleting a topic does not.
        let listed = async { args.connect.client().await.ok()?.schedules().await.ok() }.await;
        let schedules = listed.into_iter().flatten().filter_map(|status| status.schedule);
        topic.schedules = schedules.filter(|it| it.topic == args.topic).map(|it| it.name).collect();
    }
    let (mut also_deleted, mut kept): (Vec<_>, Vec<_>) =
        companions.into_iter().partition(|companion| args.all && companion.used_by.is_none());
    let also_replaced = kept.iter().map(|it| it.topic.clone()).filter(|it| topic.restored_with.contains(it)).collect();
    let undo = Undo::of(&mut control, &args.topic, also_replaced).await;
    let mut deletions = Deletions::default();
    std::iter::once(&topic).chain(&also_deleted).for_each(|it| deletions.add(&it.topic, it.events));
    if args.safeguard.dry_run {
        let mut document = document(&topic, &also_deleted, &kept, &undo);
        document["deleted"] = false.into();
        if !args.json {
            output::line(plan(&topic, &also_deleted, &kept, &undo))?;
        }
        return safeguard::print_dry_run(&deletions, args.json.then_some(document));
    }
    // A script may delete an empty topic without `--yes`.
    if args.safeguard.must_ask(&deletions) || (!args.safeguard.yes && std::io::stdin().is_terminal()) {
        safeguard::ask(&deletions, || confirm_deletion(&args.topic, &plan(&topic, &also_deleted, &kept, &undo)))?;
        for shown in std::iter::once(&topic).chain(&also_deleted) {
            shown.check_unchanged(&mut control).await?;
        }
    } else {
        safeguard::warn(&deletions);
    }
    let mut warnings = Vec::new();
    // The jobs topic goes first, because the cluster does not delete a topic that a jobs topic needs.
    for contents in std::iter::once(&topic).chain(&also_deleted) {
        let name = &contents.topic;
        let request = control.request(wire::DeleteTopicRequest { topic: name.clone() });
        match control.client().delete_topic(request).await {
            Err(status) if contents.has_artifacts && *name != args.topic && status.code() == Code::InvalidArgument => {
                eprintln!("arqon: warning: {name} is kept: {}, then run `arqon topic delete {name}`", status.message());
                kept.push(contents.clone());
            }
            deleted => warnings.extend(warning_of(&deleted?)),
        }
    }
    also_deleted.retain(|contents| !kept.contains(contents));
    let undo = if warnings.is_empty() { undo } else { undo.without_last_backup() };
    warnings.iter().for_each(|warning| eprintln!("arqon: warning: {warning}"));
    if args.json {
        let mut document = document(&topic, &also_deleted, &kept, &undo);
        document["deletes"] = deletions.document();
        document["warnings"] = warnings.into();
        return output::json(&document);
    }
    eprintln!("arqon: the deletion {}", undo.text(&args.topic));
    output::line(format_args!("deleted {}", args.topic))?;
    topic.schedules.iter().try_for_each(|name| output::line(format_args!("deleted schedule {name}")))?;
    also_deleted.iter().try_for_each(|contents| output::line(format_args!("deleted {}", contents.topic)))?;
    match kept.as_slice() {
        [] => Ok(()),
        kept => output::line(format_args!("kept: {}", listed(kept))),
    }
}

fn document(topic: &TopicContents, also_deleted: &[TopicContents], kept: &[TopicContents], undo: &Undo) -> Value {
    let documents = |topics: &[TopicContents]| topics.iter().map(TopicContents::document).collect::<Vec<_>>();
    json!({
        "topic": topic.topic,
        "deleted": true,
        "events": topic.events,
        "groups": topic.groups,
        "schedules": topic.schedules,
        "also_deleted": documents(also_deleted),
        "left": documents(kept),
        "undo": undo.document(),
    })
}

/// What will be deleted and kept.
fn plan(topic: &TopicContents, also_deleted: &[TopicContents], kept: &[TopicContents], undo: &Undo) -> String {
    let all: Vec<TopicContents> = std::iter::once(topic).chain(also_deleted).cloned().collect();
    let mut text = format!("This deletes {} and invalidates any saved offsets.\n", listed(&all));
    if !kept.is_empty() {
        text += &format!("It keeps {}.\n", listed(kept));
    }
    text + &format!("The deletion {}.", undo.text(&topic.topic))
}

/// Shows the plan, and asks for the topic's name as confirmation.
fn confirm_deletion(topic: &str, plan: &str) -> Result<(), Failure> {
    let typed = confirm::ask(&format!("{plan}\nType the name of the topic to delete it"), "--yes")?;
    if typed == topic {
        return Ok(());
    }
    Err(Failure::failed(format!("not confirmed: {typed:?} is not the name of the topic; nothing was changed")))
}

/// Describes the topic and the companion topics that were created with it.
async fn describe_with_companions(
    control: &mut Control,
    name: &str,
) -> Result<(TopicContents, Vec<TopicContents>), Failure> {
    let status = describe(control, name).await?;
    let description = status.description.clone().unwrap_or_default();
    let topic = TopicContents { topic: name.to_owned(), ..TopicContents::new(&status) };
    if description.class != TopicClass::Jobs.name() {
        return Ok((topic, Vec::new()));
    }
    let request = control.request(wire::ListTopicsRequest {});
    let all = control.client().list_topics(request).await?.into_inner().topics;
    let mut companions = Vec::new();
    let replays = super::companions::replay_topics(name, &all);
    let own = [description.results_topic, dead_topic(name)];
    let topic = TopicContents { restored_with: own.to_vec(), ..topic };
    // Artifacts are deleted last, after the topics that reference them.
    for companion in own.into_iter().chain(replays).chain([description.artifacts_topic]) {
        if all.iter().all(|topic| topic.topic != companion) {
            continue;
        }
        let contents = TopicContents::new(&describe(control, &companion).await?);
        companions.push(TopicContents { used_by: user(&all, &companion, name), ..contents });
    }
    Ok((topic, companions))
}

async fn describe(control: &mut Control, name: &str) -> Result<wire::TopicStatus, Failure> {
    let request = control.request(wire::DescribeTopic { topic: name.to_owned() });
    Ok(control.client().describe_topic(request).await?.into_inner())
}

fn dead_topic(jobs: &str) -> String {
    format!("{jobs}.dead")
}

/// A jobs topic other than `owner` that needs `companion`.
fn user(all: &[wire::TopicDescription], companion: &str, owner: &str) -> Option<String> {
    let needs = |topic: &&wire::TopicDescription| {
        topic.topic != owner
            && topic.class == TopicClass::Jobs.name()
            && (topic.results_topic == companion || dead_topic(&topic.topic) == companion)
    };
    all.iter().find(needs).map(|topic| topic.topic.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_another_jobs_topic_that_uses_a_companion() {
        let jobs = |name: &str, results: &str| wire::TopicDescription {
            topic: name.into(),
            class: "jobs".into(),
            results_topic: results.into(),
            ..Default::default()
        };
        let all = [jobs("a.jobs", "all.results"), jobs("b.jobs", "all.results"), jobs("c.jobs", "c.results")];
        assert_eq!(user(&all, "all.results", "a.jobs").as_deref(), Some("b.jobs"));
        assert_eq!(user(&all, "c.results", "c.jobs"), None);
        assert_eq!(user(&all, "a.jobs.dead", "a.jobs"), None);
    }

    #[test]
    fn the_event_count_is_unknown_unless_all_leaders_respond() {
        let at = |partition| wire::PartitionStatus {
            partition,
            log_start: 5,
            committed: 9,
            queues: vec![wire::QueueStatus { group: "g".into(), ..Default::default() }],
            ..Default::default()
        };
        let description = wire::TopicDescription {
            topic: "a.jobs".into(),
            partitions: vec![wire::PartitionDescription::default(); 2],
            ..Default::default()
        };
        let status =
            |leaders| wire::TopicStatus { description: Some(description.clone()), leaders, ..Default::default() };
        assert_eq!(TopicContents::new(&status(vec![at(0), at(1)])).text(), "a.jobs (8 events; group g)");
        assert_eq!(TopicContents::new(&status(vec![at(0)])).events, None);
    }
}
