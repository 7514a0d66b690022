//! Reads the recorded steps of a job, and passes them to its replay.

use std::{collections::HashMap, sync::Arc};

use arqon_proto::wire::{self, StepRecord, StepSource, StepState, frame::Body};

use crate::{error::Error, transport::router::Router};

/// What one run of a job has recorded. Returned by [`crate::JobHandle::steps`].
#[derive(Clone, Debug, Default)]
pub struct JobSteps {
    /// One for each call in each attempt, oldest first. A call that is `Started` is running, or was interrupted. A large
    /// value is a reference, which [`crate::Client::resolve_payload`] loads.
    pub calls: Vec<StepRecord>,
    /// The latest checkpoint.
    pub checkpoint: Option<StepRecord>,
    /// False if the values were not asked for, or the token may not read the queue.
    pub has_values: bool,
    /// The job is no longer retained, so its steps are unknown.
    pub is_gone: bool,
    /// Empty if it has none.
    pub(crate) job_id: String,
}

impl JobSteps {
    pub(crate) async fn read(router: &Arc<Router>, request: wire::ReadSteps) -> Result<Self, Error> {
        let mut steps = Self::default();
        let mut positions = HashMap::new();
        let last = read_pages(router, request, |record| steps.add(record, &mut positions)).await?;
        let wire::StepPage { has_values, is_gone, job_id, .. } = last;
        Ok(Self { has_values, is_gone, job_id, ..steps })
    }

    /// Joins the end of a call with its start. Either may have been stored twice.
    pub(super) fn add(&mut self, record: StepRecord, positions: &mut HashMap<(u64, u32), usize>) {
        if record.state() == StepState::Checkpoint {
            if self.checkpoint.as_ref().is_none_or(|known| known.checkpoint_count <= record.checkpoint_count) {
                self.checkpoint = Some(record);
            }
            return;
        }
        let position = *positions.entry((record.attempt_id, record.number)).or_insert(self.calls.len());
        match self.calls.get_mut(position) {
            None => self.calls.push(record),
            Some(start) if start.state() == StepState::Started && record.state() != StepState::Started => {
                *start = StepRecord { arguments: start.arguments.take(), ..record };
            }
            Some(_) => {}
        }
    }

    /// The calls that led to the job's outcome: those of its last attempt, and those whose results that attempt could reuse.
    #[must_use]
    pub fn into_recording(self) -> Vec<StepRecord> {
        let last_attempt = self.calls.last().map(|call| call.attempt_id);
        let mut calls = self.calls;
        calls.retain(|call| {
            let is_reusable = matches!(call.source(), StepSource::Ran | StepSource::Inherited);
            Some(call.attempt_id) == last_attempt || (call.state() == StepState::Returned && is_reusable)
        });
        // A step runs again if its stored result is unusable.
        let returned = calls.iter().enumerate().filter(|(_, call)| call.state() == StepState::Returned);
        let latest: HashMap<_, _> = returned.map(|(index, call)| ((call.id.clone(), call.occurrence), index)).collect();
        let is_latest = |(index, call): &(usize, StepRecord)| {
            call.state() != StepState::Returned || latest[&(call.id.clone(), call.occurrence)] == *index
        };
        calls.into_iter().enumerate().filter(is_latest).map(|(_, call)| call).collect()
    }
}

/// Visits the records of all pages, and returns the rest of the last page.
pub(super) async fn read_pages(
    router: &Arc<Router>,
    mut request: wire::ReadSteps,
    mut visit: impl FnMut(StepRecord),
) -> Result<wire::StepPage, Error> {
    loop {
        let (Body::StepPage(page), _) = router.dispatch(Body::ReadSteps(request.clone().into()), &[]).await? else {
            return Err(Error::unexpected(&request.topic));
        };
        page.steps.into_iter().for_each(&mut visit);
        match page.cursor {
            Some(cursor) => request.cursor = cursor,
            None => return Ok(wire::StepPage { steps: Vec::new(), ..page }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recording_has_each_finished_call_once_and_only_the_last_failures() {
        use StepState::{Raised, Returned, Started};
        let mut steps = JobSteps::default();
        let mut positions = HashMap::new();
        for (attempt_id, number, name, state) in [
            (1, 0, "mail", Started),
            (1, 0, "mail", Returned),
            (1, 0, "mail", Started),
            (1, 1, "pay", Started),
            (2, 0, "pay", Raised),
            (3, 0, "pay", Raised),
            (3, 1, "pay", Returned),
            (3, 1, "pay", Returned),
        ] {
            let arguments = (state == Started).then(Box::default);
            let record =
                StepRecord { attempt_id, number, name: name.into(), id: name.into(), arguments, ..Default::default() };
            steps.add(StepRecord { state: state.into(), ..record }, &mut positions);
        }
        assert_eq!(steps.calls.len(), 5);
        assert!(steps.calls[0].arguments.is_some());
        let recording = steps.into_recording();
        let summary = Vec::from_iter(recording.iter().map(|call| (call.name.as_str(), call.state())));
        assert_eq!(summary, [("mail", Returned), ("pay", Raised), ("pay", Returned)]);
    }
}
