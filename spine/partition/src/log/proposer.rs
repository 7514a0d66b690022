//! The proposer task: checks, admits and proposes entries in order. It is the only caller of the Raft group's
//! `propose`; other tasks, such as the queue task, propose by sending it a [`Submission`].

use std::sync::{Arc, atomic::Ordering::Relaxed};

use arqon_proto::{Batch, BatchKind, BatchTimestamps, Offset, Term, TopicClass, decode_job_stamps, wire, wire::Stamps};
use arqon_raft::{Applied, Proposal, ProposeError};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::{Admission, InFlight, PartitionState, Predecessor, Rejection},
};
use bytes::Bytes;
use futures_util::{FutureExt, TryFutureExt};
use prost::Message;
use tokio::sync::{mpsc, watch};

use super::{
    NotProposed, PolicyGate, SizeLimits, Submission, SubmitQueue,
    policies::Evaluation,
    submit::{Chain, Counters, Proposed},
};
use crate::jobs::{job_ids::IdLimit, merged_results::MergedResults, moved_keys};
use crate::{Replica, job_offer::Outcome};

/// How far the held time in the log may be from the real one.
const HELD_TIME_STEP_MS: u64 = 60_000;

/// The proposer task's state.
pub(crate) struct Proposer {
    replica: Arc<Replica>,
    counters: Arc<Counters>,
    size_limits: Arc<SizeLimits>,
    policies: Arc<PolicyGate>,
    /// The highest partition count that this replica has proposed.
    proposed_partition_count: u32,
    /// The held time that this replica last proposed, and in which term.
    proposed_held_ms: Option<(Term, u64)>,
}

impl Proposer {
    pub(crate) fn new(
        replica: Arc<Replica>,
        queue: &SubmitQueue,
        size_limits: Arc<SizeLimits>,
        policies: Arc<PolicyGate>,
    ) -> Self {
        let counters = queue.counters.clone();
        Self { replica, counters, size_limits, policies, proposed_partition_count: 0, proposed_held_ms: None }
    }

    /// Runs until `closing` turns true or all senders are gone.
    pub(crate) async fn run(mut self, mut submissions: mpsc::Receiver<Submission>, mut closing: watch::Receiver<bool>) {
        loop {
            let mut next = tokio::select! {
                biased;
                _ = closing.wait_for(|is_closing| *is_closing) => return,
                submission = submissions.recv() => match submission {
                    None => return,
                    submission => submission,
                },
            };
            if self.replica.class == TopicClass::Results {
                let mut merged = MergedResults::default();
                next = next.and_then(|first| merged.add(first));
                if next.is_none() {
                    // Lets the other connections that are readable submit their results.
                    tokio::task::yield_now().await;
                    next = std::iter::from_fn(|| submissions.try_recv().ok()).find_map(|more| merged.add(more));
                    self.propose_merged(merged).await;
                }
            }
            if let Some(submission) = next {
                self.propose(submission).await;
            }
        }
    }

    async fn propose(&mut self, submission: Submission) {
        match submission {
            Submission::Data { batch, stamps, partition_count, evaluation, predecessor, chain, reply } => {
                let size = batch.header.batch_size();
                let proposed = match evaluation {
                    _ if chain.as_ref().is_some_and(Chain::has_failed) => {
                        Err(NotProposed::Failed(error(ErrorKind::OutOfOrder, "an earlier batch was not written")))
                    }
                    Some(evaluation) => {
                        self.propose_after_policy(evaluation, batch, stamps.as_deref(), partition_count).await
                    }
                    None => self.propose_batch(batch, stamps.as_deref(), partition_count, predecessor, None).await,
                };
                if let (Some(chain), Err(_)) = (chain, &proposed) {
                    chain.fail();
                }
                self.counters.release(size);
                // The caller may have stopped waiting.
                let _ = reply.send(proposed);
            }
            Submission::Control { term, record, reply } => {
                let _ = reply.send(self.propose_control(term, &record).await);
            }
            Submission::Deletion { term, revision, record, reply } => {
                let replica = self.replica.clone();
                let _ = reply.send(match replica.begin_deletion(revision).await {
                    Ok(_appending) => {
                        self.propose_control(term, &record).await.map_err(|cause| replica.propose_error(&cause, false))
                    }
                    Err(cause) => Err(cause),
                });
            }
        }
    }

    async fn propose_merged(&mut self, merged: MergedResults) {
        let mut outcome = None;
        if merged.parts.len() > 1 {
            let (batch, stamps) = merged.build();
            outcome = match self.propose_batch(batch, Some(&stamps), 0, None, None).await {
                Ok(proposed) => Some(Ok(proposed.into_parts())),
                Err(NotProposed::Failed(cause) | NotProposed::Blocked(cause, _)) => Some(Err(cause)),
                // A rejection may concern only one part, so each is proposed separately.
                Err(NotProposed::Rejected(_)) => None,
            };
        }
        for part in merged.parts {
            match (part, &mut outcome) {
                (Submission::Data { batch, reply, .. }, Some(outcome)) => {
                    self.counters.release(batch.header.batch_size());
                    let _ = reply.send(match outcome {
                        Ok(next_part) => Ok(next_part(batch.header.record_count)),
                        Err(cause) => Err(NotProposed::Failed(cause.clone())),
                    });
                }
                (part, _) => self.propose(part).await,
            }
        }
    }

    /// Waits for the policy verdict on a client's batch, then proposes or rejects the batch.
    async fn propose_after_policy(
        &mut self,
        evaluation: Evaluation,
        batch: Batch,
        stamps: Option<&Stamps>,
        partition_count: u32,
    ) -> Result<Proposed, NotProposed> {
        let (batch, verdicts, blocked, redacted) = match self.policies.finish(evaluation, batch.clone()).await {
            Ok((evaluated, verdicts)) => (evaluated, verdicts, None, None),
            Err(refused) => (batch, Vec::new(), Some(refused.cause), refused.redacted),
        };
        let proposed = match (self.propose_batch(batch, stamps, partition_count, None, blocked).await, redacted) {
            (Err(NotProposed::Failed(cause)), Some(redacted)) => return Err(NotProposed::Blocked(cause, redacted)),
            (proposed, _) => proposed?,
        };
        let first_offset = Some(proposed.base_offset.0);
        let verdicts =
            verdicts.into_iter().map(|batch_verdicts| wire::Verdicts { first_offset, ..batch_verdicts }).collect();
        self.replica.services.record_verdicts(&self.replica.topic.tenant, verdicts);
        Ok(proposed)
    }

    /// Proposes a batch, unless it is `blocked` or fails admission.
    ///
    /// `predecessor` is set only for the outputs of a circuit edge, and says which outputs must already be in the log.
    /// `blocked` is the error from the policy evaluation, if any.
    async fn propose_batch(
        &mut self,
        mut batch: Batch,
        stamps: Option<&Stamps>,
        partition_count: u32,
        predecessor: Option<Predecessor>,
        blocked: Option<Error>,
    ) -> Result<Proposed, NotProposed> {
        let term = self.replica.require_leader().map_err(NotProposed::Failed)?;
        let edge_outputs = predecessor.zip(stamps);
        // The scheduler rewrites a job by appending a copy of it (`queue/composition/scheduler.rs`). The copy is exempt from the
        // topic's size limit, because it either lets retention free space or is a job that was already accepted.
        let is_rewritten =
            stamps.is_some_and(|stamps| stamps.iter().any(|stamp| stamp.job.is_some_and(|job| job.origin.is_some())));
        let check_limits = || match is_rewritten {
            true => self.size_limits.disk_rejection(),
            false => self.size_limits.write_rejection(&batch),
        };
        // The fence is checked first: once it is seen open, so is the count with which it opened.
        let placed = if is_rewritten {
            Ok(())
        } else {
            moved_keys::check_new_jobs(&self.replica, &batch, edge_outputs.is_some())
        };
        let placed = placed.and_then(|()| self.check_partition_count(partition_count));
        let failure = placed.err().or_else(check_limits).or(blocked);
        if let Some(failure) = failure {
            // A producer that retries a stored batch must still learn that it is a duplicate.
            let check = |state: &PartitionState, in_flight: &mut InFlight| match edge_outputs {
                Some((predecessor, stamps)) => in_flight.check_derived(state, stamps, predecessor),
                None => in_flight.check(state, &batch.header, stamps),
            };
            let takes_precedence = |rejection: &Rejection| {
                matches!(
                    rejection,
                    Rejection::Duplicate(_)
                        | Rejection::InFlight
                        | Rejection::Fenced { .. }
                        | Rejection::OutOfSequence(_)
                )
            };
            return Err(match self.replica.with_in_flight(term, check) {
                Err(rejection) if takes_precedence(&rejection) => NotProposed::Rejected(rejection),
                _ => NotProposed::Failed(failure),
            });
        }
        let now_ms = self.replica.services.now_ms().max(self.replica.cause_time_ms.load(Relaxed));
        self.log_held_time(term, now_ms).await.map_err(NotProposed::Failed)?;
        let admission = match edge_outputs {
            Some((predecessor, stamps)) => {
                let admit = |state: &PartitionState, in_flight: &mut InFlight| {
                    in_flight.admit_derived(state, &batch.header, stamps, predecessor, now_ms)
                };
                self.replica.with_in_flight(term, admit).map_err(NotProposed::Rejected)?
            }
            None => self.admit(term, &batch, stamps, now_ms)?,
        };
        if edge_outputs.is_some() {
            self.counters.edge_batch_count.send_modify(|count| *count += 1);
        }
        batch.header.time_ms = admission.time_ms;
        batch.header.timestamps = self.timestamps_of(&batch);
        batch.header.base_offset = Offset(0);
        let header = batch.header.clone();
        let Admission { time_ms, base_offset, .. } = admission;
        match self.append(term, batch, base_offset).await {
            Ok(outcome) => Ok(Proposed { proposal: Some(outcome), base_offset, time_ms }),
            Err(cause) => {
                // After an unknown outcome it may still be applied: it stays in flight.
                if !matches!(cause, ProposeError::UnknownOutcome(_)) {
                    self.replica.machine.lock().in_flight.withdraw(&header, stamps, admission);
                }
                Err(NotProposed::Failed(self.replica.propose_error(&cause, false)))
            }
        }
    }

    /// Checks the batch's sequences or results, and then its job ids, and counts it as in flight.
    fn admit(&self, term: Term, batch: &Batch, stamps: Option<&Stamps>, now_ms: u64) -> Result<Admission, NotProposed> {
        let replica = &self.replica;
        let has_new_jobs = replica.class == TopicClass::Jobs && stamps.is_none();
        let jobs = if has_new_jobs { decode_job_stamps(&batch.stamps).unwrap_or_default() } else { Vec::new() };
        if jobs.iter().any(|(_, job)| job.payload_digest.is_some()) {
            let limit = IdLimit::now(replica);
            let check = |state: &PartitionState, in_flight: &mut InFlight| {
                in_flight
                    .check(state, &batch.header, stamps)
                    .map(|()| in_flight.check_ids(state, &jobs, limit.count_max))
            };
            let refusals = replica.with_in_flight(term, check).map_err(NotProposed::Rejected)?;
            if !refusals.is_empty() {
                return Err(NotProposed::Failed(limit.refusal(replica, batch, &refusals)));
            }
        }
        let admit = |state: &PartitionState, in_flight: &mut InFlight| {
            let admitted = in_flight.admit(state, &batch.header, stamps, now_ms);
            admitted.inspect(|admission| in_flight.admit_ids(admission, &jobs))
        };
        replica.with_in_flight(term, admit).map_err(NotProposed::Rejected)
    }

    /// Job ids and producers expire when a batch is applied. If the next batch's timestamp is ahead of the held time, this
    /// first logs the time by which they expire instead.
    async fn log_held_time(&mut self, term: Term, now_ms: u64) -> Result<(), Error> {
        let (timestamp_ms, applied_ms) = self
            .replica
            .with_in_flight(term, |state, in_flight| (in_flight.time_ms(state, now_ms), state.held_time_ms()));
        let proposed = self.proposed_held_ms.filter(|(proposed_in, _)| *proposed_in == term);
        let logged_ms = proposed.map(|(_, time_ms)| time_ms).or(applied_ms).unwrap_or(0);
        let held_ms = self.replica.services.held_time_ms();
        let wanted_ms = if timestamp_ms.saturating_sub(held_ms) > HELD_TIME_STEP_MS { held_ms } else { 0 };
        if wanted_ms.abs_diff(logged_ms) <= HELD_TIME_STEP_MS {
            return Ok(());
        }
        let record = wire::ControlRecord { held_time_ms: Some(wanted_ms), ..Default::default() };
        let proposal = self.propose_control(term, &record).await;
        // The batch follows in the same term, so it is applied only after this entry.
        drop(proposal.map_err(|cause| self.replica.propose_error(&cause, false))?);
        self.proposed_held_ms = Some((term, wanted_ms));
        Ok(())
    }

    fn timestamps_of(&self, batch: &Batch) -> BatchTimestamps {
        match batch.header.timestamps {
            _ if self.replica.settings().is_append_time => BatchTimestamps::Appended,
            // The broker has built or rebuilt the batch.
            BatchTimestamps::Unknown => BatchTimestamps::of(batch),
            validated => validated,
        }
    }

    /// Proposes an admitted batch. Jobs may be granted in its entry, or directly after it.
    async fn append(&self, term: Term, mut batch: Batch, base_offset: Offset) -> Result<Outcome, ProposeError> {
        let replica = &self.replica;
        if replica.class != TopicClass::Jobs {
            return Ok(replica.group.propose(term, batch).await?.boxed());
        }
        let Some(commands) = replica.job_offers.offer(term, &batch, base_offset).await else {
            let may_be_granted = batch.stamps.is_empty();
            let proposal = replica.group.propose(term, batch).await?;
            if may_be_granted {
                replica.jobs_appended.notify_one();
            }
            return Ok(proposal.boxed());
        };
        batch.embed_control(&commands.record);
        let proposed = replica.group.propose(term, batch).await.map(FutureExt::shared);
        // The queue leader may have stepped down.
        let _ = commands.proposed.send(proposed.clone().map(FutureExt::boxed));
        // The entry's outcome is that of the commands.
        Ok(proposed?.map_ok(|applied| Applied { outcome: Bytes::new(), ..applied }).boxed())
    }

    /// Checks that a producer that partitioned by `partition_count` may write now. Events before the entry that records
    /// a new count are all partitioned by the old count, and events after it by the new one.
    fn check_partition_count(&self, partition_count: u32) -> Result<(), Error> {
        if partition_count == 0 {
            return Ok(());
        }
        let shared = self.replica.machine.lock();
        let applied = shared.state.partition_count();
        let count_min = shared.state.partition_count_min();
        drop(shared);
        let current_count = self.proposed_partition_count.max(applied);
        // Other partitions can accept the new count before this one has logged it, so old routing must end now.
        let newest_count = current_count.max(count_min).max(self.replica.settings().key_partition_count);
        if partition_count < newest_count {
            let message = format_args!("topic {} now has {newest_count} partitions", self.replica.topic.name);
            return Err(error(ErrorKind::PartitionsAdded, message).about("partition_count"));
        }
        if partition_count > current_count {
            return Err(self.replica.partition_count_pending());
        }
        Ok(())
    }

    async fn propose_control(&mut self, term: Term, record: &wire::ControlRecord) -> Result<Proposal, ProposeError> {
        // From now on, reject producers that use a lower partition count: their batches would follow this entry.
        self.proposed_partition_count = self.proposed_partition_count.max(record.partition_count);
        let mut batch = Batch::internal(BatchKind::Control, record.encode_to_vec().into());
        batch.header.time_ms = self
            .replica
            .with_in_flight(term, |state, in_flight| in_flight.time_ms(state, self.replica.services.now_ms()));
        self.replica.group.propose(term, batch).await
    }
}
