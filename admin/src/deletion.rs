//! The stored events that a change would delete.

use arqon_proto::wire;
use serde_json::{Value, json};

use crate::{Control, counted, event_count};

/// What a change deletes from one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Deletion {
    topic: String,
    /// An upper bound. `None` if a partition's leader did not respond.
    events: Option<u64>,
}

/// The topics that lose events, or may.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deletions(Vec<Deletion>);

impl Deletions {
    /// Notes that `topic` loses this many events.
    pub fn add(&mut self, topic: &str, events: Option<u64>) {
        if events != Some(0) {
            self.0.push(Deletion { topic: topic.to_owned(), events });
        }
    }

    /// Counts all events of a topic, if it exists.
    pub async fn add_topic(&mut self, control: &mut Control, topic: &str) {
        match describe(control, topic).await {
            Ok(status) => self.add(topic, stored_events(&status)),
            Err(status) if status.code() == tonic::Code::NotFound => {}
            Err(_) => self.add(topic, None),
        }
    }

    /// Counts the events that a trim would delete.
    ///
    /// # Errors
    /// The cluster would refuse the trim.
    pub async fn add_trim(
        &mut self,
        control: &mut Control,
        trim: &wire::TrimTopicRequest,
    ) -> Result<(), tonic::Status> {
        let topic = trim.topic.clone();
        let request = wire::PreviewDeletionRequest { topic, trim: Some(trim.clone()), ..Default::default() };
        for it in preview(control, request).await? {
            self.add(&it.topic, it.events);
        }
        Ok(())
    }

    /// Counts the events beyond the topic's retention after `change`, if it lowers a limit or ends a hold.
    pub async fn add_alteration(&mut self, control: &mut Control, change: &wire::AlterTopicRequest) {
        let sets_limit = change.retention_ms.or(change.retention_bytes).is_some();
        let ends_hold =
            change.strict_retention == Some(true) || change.keeps_unworked == Some(false) || change.release_retention;
        if !sets_limit && !ends_hold {
            return;
        }
        let before = match describe(control, &change.topic).await {
            Ok(status) => status.description.unwrap_or_default(),
            Err(status) if status.code() == tonic::Code::NotFound => return,
            Err(_) => return self.add(&change.topic, None),
        };
        let after = wire::TopicDescription {
            retention_ms: change.retention_ms.unwrap_or(before.retention_ms),
            retention_bytes: change.retention_bytes.unwrap_or(before.retention_bytes),
            strict_retention: change.strict_retention.unwrap_or(before.strict_retention),
            keeps_unworked: change.keeps_unworked.unwrap_or(before.keeps_unworked),
            restore_hold: before.restore_hold && !change.release_retention,
            ..before.clone()
        };
        if keeps_less(&before, &after) {
            self.add_beyond_limits(control, &after).await;
        }
        if !change.release_retention {
            return;
        }
        let name = &before.topic;
        let replays = format!("{}.replays.results", name.strip_suffix(".jobs").unwrap_or(name));
        let companions = [before.results_topic, format!("{name}.dead"), replays, before.artifacts_topic];
        for name in companions.iter().filter(|name| !name.is_empty()) {
            match describe(control, name).await.map(|status| status.description.unwrap_or_default()) {
                Ok(companion) if companion.restore_hold => self.add_beyond_limits(control, &companion).await,
                Err(status) if status.code() != tonic::Code::NotFound => self.add(name, None),
                _ => {}
            }
        }
    }

    async fn add_beyond_limits(&mut self, control: &mut Control, topic: &wire::TopicDescription) {
        let wire::TopicDescription { retention_ms, retention_bytes, .. } = *topic;
        if retention_ms == 0 && retention_bytes == 0 {
            return;
        }
        let name = &topic.topic;
        let request =
            wire::PreviewDeletionRequest { topic: name.clone(), retention_ms, retention_bytes, ..Default::default() };
        self.add(name, preview(control, request).await.ok().and_then(|topics| topics.first()?.events));
    }

    /// The events of all tenants that are past their retention time by the clocks, as `TENANT/TOPIC`. `restored` selects
    /// the topics that a restore holds instead of the others.
    ///
    /// # Errors
    /// The token lacks `admin:cluster`, or the control plane is unreachable.
    pub async fn expired(control: &mut Control, restored: bool) -> Result<Self, tonic::Status> {
        let mut deletions = Self::default();
        for it in preview(control, wire::PreviewDeletionRequest { restored, ..Default::default() }).await? {
            deletions.add(&format!("{}/{}", it.tenant, it.topic), it.events);
        }
        Ok(deletions)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The names of the topics.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|deletion| &*deletion.topic)
    }

    /// For example, `deletes up to 12 events of a.events, up to 1 event of b.events`.
    #[must_use]
    pub fn summary(&self) -> String {
        let part = |Deletion { topic, events }: &Deletion| match events {
            Some(count) => format!("up to {} of {topic}", counted(*count, "event")),
            None => format!("an unknown number of events of {topic}"),
        };
        match self.is_empty() {
            true => "deletes no stored events".to_owned(),
            false => format!("deletes {}", self.0.iter().map(part).collect::<Vec<_>>().join(", ")),
        }
    }

    /// The value of the JSON field `deletes`. An unknown count is null.
    #[must_use]
    pub fn document(&self) -> Value {
        let topics = self.0.iter().map(|it| json!({ "topic": it.topic, "events": it.events }));
        let total = self.0.iter().map(|it| it.events).sum::<Option<u64>>();
        json!({ "events": total, "topics": topics.collect::<Vec<_>>() })
    }
}

/// The number of a topic's events, if all of its leaders have responded.
#[must_use]
pub fn stored_events(status: &wire::TopicStatus) -> Option<u64> {
    let is_complete = status.leaders.len() == status.description.as_ref()?.partitions.len();
    is_complete.then(|| status.leaders.iter().map(event_count).sum())
}

fn keeps_less(before: &wire::TopicDescription, after: &wire::TopicDescription) -> bool {
    // A limit of 0 is none.
    let is_lower = |old: u64, new: u64| new > 0 && (old == 0 || new < old);
    is_lower(before.retention_ms, after.retention_ms)
        || is_lower(before.retention_bytes, after.retention_bytes)
        || (after.strict_retention && !before.strict_retention)
        || (before.keeps_unworked && !after.keeps_unworked)
        || (before.restore_hold && !after.restore_hold)
}

async fn describe(control: &mut Control, topic: &str) -> Result<wire::TopicStatus, tonic::Status> {
    let request = control.request(wire::DescribeTopic { topic: topic.to_owned() });
    Ok(control.client().describe_topic(request).await?.into_inner())
}

async fn preview(
    control: &mut Control,
    request: wire::PreviewDeletionRequest,
) -> Result<Vec<wire::TopicDeletion>, tonic::Status> {
    let request = control.request(request);
    Ok(control.client().preview_deletion(request).await?.into_inner().topics)
}
