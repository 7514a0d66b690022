//! Keeps a replayed job from changing the bus.
//!
//! Handlers often declare what they need, such as a topic or a limit. If a read shows that such a request would change
//! nothing, the job gets the answer from that read. The request itself is never sent, so no race can give it an effect.

use std::sync::Arc;

use arqon_proto::wire::{self, ErrorCode, change_schedule::Change, frame::Body};

use super::router::{Router, Target};
use crate::{error::Error, job_scope::JobScope};

/// What the request changes, if a replayed job may not send it.
fn effect_of(request: &Body) -> Option<&'static str> {
    match request {
        Body::CancelJob(_) => Some("cancel a job"),
        Body::AnswerJob(_) => Some("answer a question"),
        Body::CreateTopic(_) => Some("create a topic"),
        Body::PauseQueue(_) | Body::ConfigureQueue(_) => Some("change a queue"),
        Body::HandleDeadLetters(_) => Some("retry or drop dead letters"),
        Body::ChangeSchedule(_) => Some("change a schedule"),
        Body::ChangeBudget(request) if request.change.is_some() => Some("change a budget"),
        Body::AcknowledgePulses(_) => Some("acknowledge pulses"),
        _ => None,
    }
}

impl Router {
    /// Returns `None` if the caller may send `request`, or else its response if it would change nothing.
    ///
    /// # Errors
    /// [`Error::Invalid`] for the field `replay` if it could have an effect that is not allowed; a failed read.
    pub(crate) async fn check_effects(self: &Arc<Self>, request: &Body) -> Result<Option<Body>, Error> {
        let Some(Err(refusal)) = effect_of(request).map(JobScope::require_effects) else { return Ok(None) };
        match Box::pin(self.response_if_unchanged(request)).await {
            Ok(None) => Err(refusal),
            Err(error) if error.is_denied() || error.code() == Some(ErrorCode::TargetNotFound) => Err(refusal),
            response => response,
        }
    }

    async fn response_if_unchanged(self: &Arc<Self>, request: &Body) -> Result<Option<Body>, Error> {
        match request {
            Body::CreateTopic(wire::CreateTopic { config: Some(config) }) => {
                Ok(Some(Body::TopicDescription(self.describe_topic(&config.name).await?)))
            }
            Body::ConfigureQueue(wire::ConfigureQueue { topic, change: Some(change), task: None, answer_schema })
                if answer_schema.is_empty() =>
            {
                let described = self.describe_topic(topic).await?;
                let settings = described.queue.as_deref().copied().unwrap_or_default();
                Ok(keeps_settings(change, &settings).then_some(Body::TopicDescription(described)))
            }
            Body::ChangeSchedule(request) => {
                let read = Body::ListSchedules(wire::ListSchedules { name: request.name.clone() });
                let (response, _) = self.request(&Target::Any, &read, &[], 0, "read a schedule").await?;
                let Body::ScheduleList(list) = &response else { return Ok(None) };
                let mut schedules = list.schedules.iter().filter_map(|status| status.schedule.as_ref());
                Ok(schedules.any(|current| keeps_schedule(request, current)).then_some(response))
            }
            Body::ChangeBudget(wire::ChangeBudget { topic, change: Some(change) }) if change.reset == 0 => {
                let read = Body::ChangeBudget(wire::ChangeBudget { topic: topic.clone(), change: None });
                let leader = Target::Leader { topic: topic.clone(), partition: 0 };
                let (response, _) = self.request(&leader, &read, &[], 0, "read a budget").await?;
                let Body::Rig(rig) = &response else { return Ok(None) };
                Ok(keeps_budget(change.limits.unwrap_or_default(), rig.budget.unwrap_or_default()).then_some(response))
            }
            _ => Ok(None),
        }
    }
}

fn keeps<T: PartialEq>(wanted: Option<T>, current: T) -> bool {
    wanted.is_none_or(|wanted| wanted == current)
}

fn keeps_settings(change: &wire::QueueSettingsChange, current: &wire::QueueSettings) -> bool {
    let wire::QueueSettingsChange {
        concurrency,
        rate,
        key_concurrency,
        key_rate,
        fair,
        large_payloads,
        require_silence,
        require_idempotence,
        job_ids,
    } = *change;
    let stored = |rate: wire::Rate| (rate.count > 0).then_some(rate);
    keeps(concurrency, current.concurrency)
        && keeps(rate.map(stored), current.rate)
        && keeps(key_concurrency, current.key_concurrency)
        && keeps(key_rate.map(stored), current.key_rate)
        && keeps(fair, current.fair)
        && keeps(large_payloads, current.large_payloads)
        && keeps(require_silence, current.require_silence)
        && keeps(require_idempotence, current.require_idempotence)
        && keeps(job_ids, current.job_ids)
}

fn keeps_schedule(request: &wire::ChangeSchedule, current: &wire::Schedule) -> bool {
    match &request.change {
        Some(Change::Set(wanted)) => definition(wanted) == definition(current),
        Some(Change::Paused(paused)) => *paused == current.paused,
        Some(Change::Delete(_)) | None => false,
    }
}

/// What a caller sets of a schedule, in one spelling.
fn definition(schedule: &wire::Schedule) -> wire::Schedule {
    let mut definition = wire::Schedule { name: String::new(), paused: false, since_ms: 0, ..schedule.clone() };
    definition.headers.sort_by(|one, other| one.name.cmp(&other.name));
    if definition.zone == "UTC" {
        definition.zone.clear();
    }
    definition
}

fn keeps_budget(wire::Budget { runs, microjoules, microseconds }: wire::Budget, current: wire::Budget) -> bool {
    [(runs, current.runs), (microjoules, current.microjoules), (microseconds, current.microseconds)]
        .into_iter()
        .all(|(wanted, limit)| keeps(wanted, limit.unwrap_or(u64::MAX)))
}
