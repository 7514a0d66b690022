//! Checks the arguments and results of recorded steps as if they were records of their queue: limits, artifacts, policies.

use arqon_proto::{
    Batch, BatchBuilder, Compression, DecodeError, Feature, Record, Session, limits, records,
    wire::{self, ArtifactHold, StepRecord, StepState},
};
use arqon_spine_core::error::{Error, bad_batch, invalid};
use prost::Message;

use super::job_stamps::holds_of_value;
use crate::{Replica, log::PolicyGate};

/// Steps on their way into the log, with their values as one batch.
pub struct StepValues {
    steps: Vec<StepRecord>,
    batch: Batch,
}

/// Steps that may be stored.
pub(crate) struct CheckedSteps {
    pub steps: Vec<StepRecord>,
    /// The artifacts that they reference.
    pub holds: Vec<ArtifactHold>,
}

/// Each value of a step, after the schema under which policies see it.
fn values_of(step: &mut StepRecord) -> impl Iterator<Item = (&'static str, &mut wire::Event)> {
    let schema = match step.state() {
        StepState::Checkpoint => "arqonbus.checkpoint.v1",
        StepState::Raised => "arqonbus.step.error.v1",
        _ => "arqonbus.step.result.v1",
    };
    let arguments = step.arguments.as_deref_mut().map(|event| ("arqonbus.step.arguments.v1", event));
    arguments.into_iter().chain(step.value.as_deref_mut().map(|event| (schema, event)))
}

/// Refuses steps where none can be stored.
fn require_steps(replica: &Replica) -> Result<(), Error> {
    if replica.machine.lock().state.format() < Feature::RecordedSteps.format() {
        let format = Feature::RecordedSteps.format();
        return Err(invalid("step", format_args!("steps need format {format}; run `arqon cluster finish-upgrade`")));
    }
    if replica.topic.exclusive {
        let name = &replica.topic.name;
        return Err(invalid("step", format_args!("{name} is exclusive, so its jobs record pulses instead of steps")));
    }
    Ok(())
}

impl StepValues {
    /// # Errors
    /// VALIDATION_ERROR if a value or the request exceeds a limit.
    pub fn new(mut steps: Vec<StepRecord>) -> Result<Self, Error> {
        let size: usize = steps.iter().map(Message::encoded_len).sum();
        if steps.is_empty() || size > limits::STEP_REQUEST_SIZE_MAX {
            let max = limits::STEP_REQUEST_SIZE_MAX;
            return Err(invalid("steps", format_args!("the steps have {size} bytes; expected 1 to {max}")));
        }
        let mut builder = BatchBuilder::new();
        for (schema, event) in steps.iter_mut().flat_map(values_of) {
            let wire::Event { headers, payload, .. } = std::mem::take(event);
            let mut record = Record { schema: schema.to_owned(), payload: payload.clone(), ..Default::default() };
            record.headers.extend(headers.clone());
            record.headers.sort_unstable();
            builder.push(&record).map_err(|cause| invalid("value", cause))?;
            *event = wire::Event { headers, payload, ..Default::default() };
        }
        Ok(Self { steps, batch: builder.build(Compression::None, None) })
    }

    /// What quotas are charged for.
    pub fn header(&self) -> &arqon_proto::Header {
        &self.batch.header
    }

    /// # Errors
    /// POLICY_BLOCKED; VALIDATION_ERROR for an artifact that the queue would not retain.
    pub(crate) async fn check(
        mut self,
        replica: &Replica,
        policies: &PolicyGate,
        session: &Session,
    ) -> Result<CheckedSteps, Error> {
        require_steps(replica)?;
        let mut holds = Vec::new();
        if self.batch.header.record_count == 0 {
            return Ok(CheckedSteps { steps: self.steps, holds });
        }
        let mut refusal = None;
        let visited = records::<DecodeError>(&self.batch, |_, record| {
            match holds_of_value(replica, &record, session) {
                Ok(own) => holds.extend(own),
                Err(cause) => refusal = Some(cause),
            }
            Ok(())
        });
        visited.map_err(|cause| bad_batch(&cause))?;
        refusal.map_or(Ok(()), Err)?;
        let evaluated = policies.evaluate_step_values(self.batch.clone()).await?;
        if evaluated.records != self.batch.records {
            self.take_values_from(&evaluated)?;
        }
        Ok(CheckedSteps { steps: self.steps, holds })
    }

    fn take_values_from(&mut self, evaluated: &Batch) -> Result<(), Error> {
        let mut changed = Vec::new();
        let read = records::<DecodeError>(evaluated, |_, record| {
            changed.push(record.to_record());
            Ok(())
        });
        read.map_err(|cause| bad_batch(&cause))?;
        let mut changed = changed.into_iter();
        for step in &mut self.steps {
            let value = step.value.clone();
            for ((_, event), record) in values_of(step).zip(&mut changed) {
                event.payload = record.payload;
                event.headers = record.headers.into_iter().collect();
            }
            step.is_altered |= step.value.as_ref().map(|it| &it.payload) != value.as_ref().map(|it| &it.payload);
        }
        Ok(())
    }
}
