//! Loads the steps that an attempt may reuse.

use arqon_proto::{
    JOB_ID_HEADER, RERUN_STEPS_HEADER, RESTORED_ID_PREFIX, parse_retry_id,
    provenance::{REPLAY_RECORDING_HEADER, REPLAY_STEP_HEADER},
    wire::{self, StepRecord, StepRecording, StepSource, StepState},
};
use prost::Message;

use super::Lease;
use crate::{
    error::Error,
    jobs::{options::RerunSteps, replayed_members, steps::JobSteps},
};

/// All that was recorded before an attempt.
#[derive(Default)]
pub(super) struct History {
    /// The calls of this job's earlier attempts, oldest first.
    pub own: Vec<StepRecord>,
    /// Those of the runs that it retries, oldest first, without the ones that must run again.
    pub inherited: Vec<StepRecord>,
    /// A run that it retries is no longer retained.
    pub has_gap: bool,
    pub checkpoint: Option<StepRecord>,
    /// Set in a replay without effects.
    pub recording: Option<StepRecording>,
}

impl History {
    pub(super) async fn load(lease: &Lease) -> Result<Self, Error> {
        let mut history = Self::default();
        let replay = lease.grant.replay.as_ref();
        if replay.is_none() || lease.grant.reference(lease.index).attempt > 1 {
            let replay_id = replay.map(|replay| replay.id.clone()).unwrap_or_default();
            let steps = read(lease, wire::ReadSteps { replay_id, ..request_for(lease) }).await?;
            history.own = steps.calls;
            history.checkpoint = steps.checkpoint;
        }
        match replay {
            None => history.inherit(lease).await?,
            Some(replay) if replay.effects => {}
            Some(_) => {
                history.own.retain(|call| call.source() == StepSource::Ran && call.state() != StepState::Refused);
                let mut recording = recording_of(lease).await?;
                for allowance in &mut recording.allowances {
                    let made_count = history.own.iter().filter(|call| call.name == allowance.name).count();
                    allowance.count = allowance.count.saturating_sub(made_count as u32);
                }
                history.own.retain(|call| call.state() == StepState::Returned);
                history.recording = Some(recording);
            }
        }
        Ok(history)
    }

    /// Adds the steps of the runs that the job retries.
    async fn inherit(&mut self, lease: &Lease) -> Result<(), Error> {
        let reruns_safe_steps = match lease.job.headers.get(RERUN_STEPS_HEADER).map(|name| name.parse()) {
            Some(Ok(RerunSteps::All)) => return Ok(()),
            Some(Ok(RerunSteps::None)) => false,
            Some(Ok(RerunSteps::Safe)) | None => true,
            Some(Err(problem)) => return Err(Error::invalid(RERUN_STEPS_HEADER, problem)),
        };
        let mut job_id = lease.job.headers.get(JOB_ID_HEADER).cloned().unwrap_or_default();
        let mut seen = vec![(lease.job.partition, lease.job.offset)];
        let mut last_with_effects = None;
        while let Some((partition, offset)) = parse_retry_id(&job_id).filter(|run| !seen.contains(run)) {
            seen.push((partition, offset));
            let mut steps = read(lease, wire::ReadSteps { partition, offset, ..request_for(lease) }).await?;
            if reruns_safe_steps {
                steps.calls.retain(|call| !call.replay_safe);
            } else if self.checkpoint.is_none() {
                self.checkpoint = steps.checkpoint;
            }
            let has_effect = |call: &StepRecord| {
                !call.replay_safe && call.source() == StepSource::Ran && call.state() != StepState::Raised
            };
            if last_with_effects.is_none() && steps.calls.iter().any(has_effect) {
                last_with_effects = Some(Vec::from_iter(steps.calls.iter().filter(|call| call.replay_safe).cloned()));
            }
            self.inherited.splice(..0, steps.calls);
            self.has_gap = steps.is_gone;
            job_id = steps.job_id;
        }
        // The effects were based on these results, so they replace those of a later run that had none.
        self.inherited
            .extend(last_with_effects.into_iter().flatten().filter(|call| call.state() == StepState::Returned));
        // A restore gives this id to a retry whose earlier run is not in the backup.
        self.has_gap |= job_id.strip_prefix(RESTORED_ID_PREFIX).is_some_and(|id| id.starts_with("retry-"));
        Ok(())
    }
}

fn request_for(Lease { job, grant, .. }: &Lease) -> wire::ReadSteps {
    wire::ReadSteps {
        topic: job.topic.to_string(),
        partition: job.partition,
        offset: job.offset,
        group: grant.queue_partition.group.to_string(),
        ..Default::default()
    }
}

async fn read(lease: &Lease, request: wire::ReadSteps) -> Result<JobSteps, Error> {
    let steps = lease.with_retries(|| JobSteps::read(&lease.session.router, request.clone())).await?;
    if steps.has_values { Ok(steps) } else { Err(Error::invalid("token", format!("may not read {}", request.topic))) }
}

/// The driver of a pipeline replay sends it with the job. In the replay of a queue, it is that of the live run.
async fn recording_of(lease: &Lease) -> Result<StepRecording, Error> {
    let headers = &lease.job.headers;
    if !headers.contains_key(REPLAY_STEP_HEADER) {
        let live = read(lease, wire::ReadSteps { group: String::new(), ..request_for(lease) }).await?;
        return Ok(StepRecording { steps: live.into_recording(), allowances: Vec::new() });
    }
    let Some(header) = headers.get(REPLAY_RECORDING_HEADER) else { return Ok(StepRecording::default()) };
    let resolve = lease.session.resolve_payload();
    let encoded = lease.with_retries(|| replayed_members::content_of(&lease.session.router, resolve, header)).await?;
    let recording = encoded.and_then(|encoded| StepRecording::decode(encoded).ok());
    recording.ok_or_else(|| Error::invalid(REPLAY_RECORDING_HEADER, "is malformed"))
}
