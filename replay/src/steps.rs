//! The recorded steps of replayed jobs (ADR 66): reading them, and counting which of them have run.

use std::collections::BTreeMap;

use arqon_admin::{Error, counted};
use arqon_proto::wire::{Cause, StepRecord, StepSource, StepState};
use arqon_sdk::{Client, Event, JobSteps};
use serde::Serialize;

use crate::calls::has_steps;
use crate::pipeline::Side;

/// How many steps a sentence names.
const NAME_COUNT_MAX: usize = 12;

/// The steps of the run of a job of `topic` that has produced `result`.
pub(crate) async fn read(client: &Client, topic: &str, result: &Event) -> Result<JobSteps, Error> {
    // The Spine writes the result of a dead letter, which therefore does not say whether its job has steps.
    let may_have_steps = match has_steps(result) {
        None if !result.outcome().is_success() => client.stores_steps(topic).await?,
        known => known.unwrap_or(false),
    };
    match result.cause.as_deref().filter(|_| may_have_steps) {
        // The topic may have been restored under another name.
        Some(cause) => Ok(Box::pin(client.steps_of(&Cause { topic: topic.to_owned(), ..cause.clone() })).await?),
        None => Ok(JobSteps::default()),
    }
}

/// Whether the step's code was run for this call.
pub(crate) fn has_run(call: &StepRecord) -> bool {
    call.source() == StepSource::Ran && call.state() != StepState::Refused
}

/// Why a replayed job with these calls cannot be evaluated, if it cannot.
pub(crate) fn refusal(calls: &[StepRecord]) -> Option<String> {
    let StepRecord { name, replay_safe, .. } = calls.iter().find(|call| call.state() == StepState::Refused)?;
    Some(match replay_safe {
        true => format!("step `{name}` has reached its max_calls; raise that, or lower `sample`"),
        false => format!("step `{name}` is not replay_safe, and has no recorded result"),
    })
}

/// What replayed jobs have done with each step. The tags are a stored format, in the journal of a pipeline replay.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StepUses {
    #[prost(btree_map = "string, message", tag = "1")]
    by_name: BTreeMap<String, StepUse>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StepUse {
    /// This and the next two: as in [`StepSummary`].
    #[prost(uint64, tag = "1")]
    calls: u64,
    #[prost(uint64, tag = "2")]
    live_calls: u64,
    #[prost(uint64, tag = "3")]
    replayed: u64,
    /// The digest of the new version's code. Empty if unknown.
    #[prost(string, tag = "4")]
    code: String,
    /// Those of the versions that it is compared with.
    #[prost(string, repeated, tag = "5")]
    old_codes: Vec<String>,
}

/// One step of the new version, in a report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StepSummary {
    pub name: String,
    /// How often its code ran on the new version.
    pub calls: u64,
    /// How often it ran on the live version, and for a baseline.
    pub live_calls: u64,
    /// The new version's calls that did not run it.
    pub replayed: u64,
    /// Whether its code is not the old version's. `None` if that is unknown.
    pub changed: Option<bool>,
}

impl StepUse {
    fn add_old_code(&mut self, code: &str) {
        if self.old_codes.iter().all(|known| known != code) {
            self.old_codes.push(code.to_owned());
        }
    }
}

impl StepUses {
    fn of(&mut self, name: &str) -> &mut StepUse {
        self.by_name.entry(name.to_owned()).or_default()
    }

    /// Adds the calls of a replayed run.
    pub(crate) fn add_run(&mut self, side: Side, calls: &[StepRecord]) {
        for call in calls.iter().filter(|call| call.state() != StepState::Refused) {
            let step = self.of(&call.name);
            match side {
                Side::Old => step.live_calls += u64::from(has_run(call)),
                Side::New => {
                    *(if has_run(call) { &mut step.calls } else { &mut step.replayed }) += 1;
                    step.code.clone_from(&call.code);
                }
            }
        }
    }

    /// Adds the calls of a live run.
    pub(crate) fn add_recorded(&mut self, calls: &[StepRecord]) {
        calls.iter().for_each(|call| self.of(&call.name).add_old_code(&call.code));
    }

    /// Adds a step that the new version declares. What the old one declares replaces what was recorded.
    pub(crate) fn declare(&mut self, name: &str, code: &str, old_code: Option<&str>) {
        let step = self.of(name);
        code.clone_into(&mut step.code);
        if let Some(old_code) = old_code {
            step.old_codes = vec![old_code.to_owned()];
        }
    }

    /// Adds those of other jobs.
    pub fn add(&mut self, other: &Self) {
        for (name, other) in &other.by_name {
            let step = self.of(name);
            step.calls += other.calls;
            step.live_calls += other.live_calls;
            step.replayed += other.replayed;
            if step.code.is_empty() {
                step.code.clone_from(&other.code);
            }
            other.old_codes.iter().for_each(|code| step.add_old_code(code));
        }
    }

    /// How often each step has run, on any version.
    pub(crate) fn call_counts(&self) -> impl Iterator<Item = (&str, u64)> {
        self.by_name.iter().map(|(name, step)| (name.as_str(), step.calls + step.live_calls))
    }

    /// Whether the new version has run a step, and so has seen today's data.
    pub(crate) fn has_new_calls(&self) -> bool {
        self.by_name.values().any(|step| step.calls > 0)
    }

    /// The steps that the new version has, or that have run.
    #[must_use]
    pub fn summaries(&self) -> Vec<StepSummary> {
        let is_relevant = |step: &StepUse| !step.code.is_empty() || step.calls + step.live_calls + step.replayed > 0;
        let summary = |(name, step): (&String, &StepUse)| StepSummary {
            name: name.clone(),
            calls: step.calls,
            live_calls: step.live_calls,
            replayed: step.replayed,
            changed: (!step.code.is_empty() && !step.old_codes.is_empty())
                .then(|| !step.old_codes.contains(&step.code)),
        };
        self.by_name.iter().filter(|(_, step)| is_relevant(step)).map(summary).collect()
    }

    /// A sentence about the steps that have run, and one about the others. Changed steps come first.
    #[must_use]
    pub fn sentences(&self) -> Vec<String> {
        let mut steps = self.summaries();
        steps.sort_by_key(|step| (step.changed != Some(true), step.changed.is_some()));
        let ran = steps.iter().filter(|step| step.calls + step.live_calls > 0).map(|step| {
            let StepSummary { name, calls, live_calls, .. } = step;
            let live = if *live_calls > 0 { format!(", and {live_calls} by the old version") } else { String::new() };
            format!("{name} ({}{live})", counted(*calls, "call"))
        });
        let not_run = steps.iter().filter(|step| step.calls == 0).map(|step| match step.changed {
            Some(false) => step.name.clone(),
            Some(true) => format!("{} (changed)", step.name),
            None => format!("{} (may have changed)", step.name),
        });
        [sentence("Steps that ran", ran.collect()), sentence("Steps whose code did not run", not_run.collect())]
            .into_iter()
            .flatten()
            .collect()
    }
}

fn sentence(title: &str, mut steps: Vec<String>) -> Option<String> {
    if steps.len() > NAME_COUNT_MAX {
        let more = steps.drain(NAME_COUNT_MAX..).count();
        steps.push(format!("and {more} more"));
    }
    (!steps.is_empty()).then(|| format!("{title}: {}.", steps.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(name: &str, code: &str, source: StepSource) -> StepRecord {
        StepRecord { name: name.into(), code: code.into(), source: source.into(), ..Default::default() }
    }

    #[test]
    fn the_sentences_count_the_calls_and_name_the_changed_steps_first() {
        use StepSource::{Ran, Recorded, Skipped};
        let mut job = StepUses::default();
        job.add_recorded(&["ask", "gone", "read", "send"].map(|name| call(name, "1", Ran)));
        job.add_run(Side::New, &[call("ask", "2", Ran), call("read", "1", Recorded), call("send", "2", Skipped)]);
        job.add_run(Side::Old, &[call("ask", "1", Ran), call("read", "1", Recorded)]);
        let mut all = job.clone();
        all.add(&job);
        all.declare("rare", "1", None);
        let expected = [
            "Steps that ran: ask (2 calls, and 2 by the old version).",
            "Steps whose code did not run: send (changed), rare (may have changed), read.",
        ];
        assert_eq!(all.sentences(), expected);
    }
}
