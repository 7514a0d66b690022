//! Evaluates a policy over a whole batch.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use arqon_proto::{
    Batch, BatchBuilder, BatchVerdict, DecodeError, ProducerStamp, Record, RecordLimit, records,
    wire::{self, PolicyState},
};
use bytes::Bytes;

use crate::{EngineFailure, Evaluation, Event, Policy, Verdict};

/// The whole batch is blocked if it exceeds either limit: total time, or time on evaluations that were aborted.
const BATCH_TIME_MAX: Duration = Duration::from_secs(5);
const WASTED_TIME_MAX: Duration = Duration::from_millis(500);
/// Maximum bytes of reasons in a response. Further offending events are listed without reasons.
const REASONS_SIZE_MAX: usize = 64 << 10;
/// Maximum number of distinct reasons reported per batch.
const REASON_COUNT_MAX: usize = 10;

/// Totals, with one entry per verdict.
#[derive(Default)]
struct Tally {
    counts: [u32; 4],
    fuel: [u64; 4],
    reasons: [BTreeSet<String>; 4],
}

impl Tally {
    const VERDICTS: [wire::Verdict; 4] =
        [wire::Verdict::Allow, wire::Verdict::AllowWithRedaction, wire::Verdict::Block, wire::Verdict::Quarantine];

    fn add(&mut self, evaluation: &Evaluation) {
        let index = match evaluation.verdict {
            Verdict::Allow => 0,
            Verdict::Redact(_) => 1,
            Verdict::Block => 2,
            Verdict::Quarantine => 3,
        };
        self.counts[index] += 1;
        self.fuel[index] += evaluation.fuel;
        let reasons = &mut self.reasons[index];
        for reason in &evaluation.reasons {
            if reasons.len() < REASON_COUNT_MAX && !reasons.contains(reason) {
                reasons.insert(reason.clone());
            }
        }
    }

    fn into_verdicts(self, policy: &PolicyState) -> Vec<wire::Verdicts> {
        let totals = Self::VERDICTS.into_iter().zip(self.counts).zip(self.fuel).zip(self.reasons);
        let totals = totals.filter(|(((_, count), _), _)| *count > 0);
        let totals = totals.map(|(((verdict, count), fuel), reasons)| wire::Verdicts {
            policy: policy.name.clone(),
            hash: policy.hash.clone(),
            verdict: verdict.into(),
            count,
            reasons: reasons.into_iter().collect(),
            fuel,
            ..Default::default()
        });
        totals.collect()
    }
}

/// Evaluates each event of `batch`. Also returns the time spent on evaluations that exceeded a limit. Blocks the
/// thread for at most [`BATCH_TIME_MAX`] plus one evaluation.
pub(crate) fn evaluate_batch(
    policy: &Policy,
    state: &PolicyState,
    topic: &str,
    batch: &Batch,
) -> (BatchVerdict, Duration) {
    let count = batch.header.record_count;
    let started_at = Instant::now();
    let mut tally = Tally::default();
    let mut blocked = Vec::new();
    let mut redacted: Vec<(u32, Bytes)> = Vec::new();
    let mut reasons_size = 0;
    let mut spent = Duration::ZERO;
    let mut wasted = Duration::ZERO;
    let read = records(batch, |index, record| {
        if wasted > WASTED_TIME_MAX {
            return Err(Abort::Wasteful);
        }
        if spent > BATCH_TIME_MAX {
            return Err(Abort::TimedOut);
        }
        let excess = record.excess_headers();
        let mut event = Event::of(topic, &record);
        event.headers.extend(excess.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let evaluation = policy.try_evaluate(&state.tenant, &event).map_err(Abort::Engine)?;
        let duration = started_at.elapsed() - spent;
        spent += duration;
        if policy.hit_limit(&event, &evaluation, duration) {
            wasted += duration;
        }
        tally.add(&evaluation);
        match evaluation.verdict {
            Verdict::Allow => {}
            Verdict::Redact(payload) => redacted.push((index, payload.into())),
            Verdict::Block | Verdict::Quarantine => {
                reasons_size += evaluation.reasons.iter().map(String::len).sum::<usize>();
                let reasons = if reasons_size > REASONS_SIZE_MAX { Vec::new() } else { evaluation.reasons };
                let quarantined = matches!(evaluation.verdict, Verdict::Quarantine);
                blocked.push(wire::BlockedRecord { record: index, reasons, quarantined, ..Default::default() });
            }
        }
        Ok(())
    });
    match read {
        Ok(()) => {}
        Err(Abort::TimedOut) => {
            let reason = format!("evaluating {count} events took too long; publish smaller batches");
            return (BatchVerdict { is_too_slow: true, ..BatchVerdict::unevaluated(state, count, reason) }, wasted);
        }
        Err(Abort::Wasteful) => {
            let reason = format!(
                "evaluating {count} events took too long, because several exceeded the policy's limit of steps, time or \
                 memory; correct those events or the policy"
            );
            return (BatchVerdict::unevaluated(state, count, reason), wasted);
        }
        Err(Abort::Engine(failure)) => return (BatchVerdict::engine_failed(failure.0), wasted),
        Err(Abort::Decode(error)) => return (BatchVerdict::unevaluated(state, count, error.to_string()), wasted),
    }
    let mut verdicts = tally.into_verdicts(state);
    if !blocked.is_empty() {
        // The remaining events will be resent without the blocked ones.
        verdicts.retain(|summary| matches!(summary.verdict(), wire::Verdict::Block | wire::Verdict::Quarantine));
    }
    if redacted.is_empty() {
        return (BatchVerdict { blocked, verdicts, ..BatchVerdict::default() }, wasted);
    }
    let outcome = match rebuild(batch, redacted) {
        Ok(changed) => BatchVerdict { batch: Some(changed), blocked, verdicts, ..BatchVerdict::default() },
        Err(error) => BatchVerdict::unevaluated(state, count, format!("a redacted event cannot be encoded: {error}")),
    };
    (outcome, wasted)
}

enum Abort {
    TimedOut,
    /// Too much time went to events that exceeded a limit. Smaller batches would not help.
    Wasteful,
    Engine(EngineFailure),
    Decode(DecodeError),
}

impl From<DecodeError> for Abort {
    fn from(error: DecodeError) -> Self {
        Self::Decode(error)
    }
}

/// Rebuilds the batch with the redacted payloads, keeping its producer and sequence numbers.
fn rebuild(batch: &Batch, redacted: Vec<(u32, Bytes)>) -> Result<Batch, DecodeError> {
    let mut redacted = redacted.into_iter().peekable();
    let mut builder = BatchBuilder::new();
    records(batch, |index, record| {
        let record = record.to_record();
        let limit = RecordLimit::of_stored(&record.parts());
        match redacted.next_if(|(changed, _)| *changed == index) {
            Some((_, payload)) => builder.push_within(&Record { payload, ..record }, limit),
            None => builder.push_within(&record, limit),
        }
    })?;
    let header = &batch.header;
    let producer = header.has_producer().then_some(ProducerStamp {
        id: header.producer_id,
        epoch: header.producer_epoch,
        base_sequence: header.base_sequence,
    });
    Ok(builder.build(header.compression, producer))
}
