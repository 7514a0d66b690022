//! The handle to a local replica: it creates the parts, and forwards calls to them.

use std::sync::Arc;

use antidote::Mutex;
use arqon_proto::{Batch, GroupId, LARGE_PAYLOAD_LABEL, Offset, PartitionId, Session, TopicClass, labels_in, wire};
use arqon_raft::{Group, GroupSpec, Host, OpenError};
use arqon_spine_core::{
    error::Error,
    operators::DeadInstance,
    peer::requests::{FailedJobs, FailedResults},
    state::{PartitionMachine, Predecessor},
};
use roaring::RoaringTreemap;
use tokio::{sync::watch, task::JoinHandle};

use crate::{
    backlog::{self, Backlog},
    canary, canary_results,
    circuits::{Circuits, Derived, EdgeSink},
    consumers::{ConsumerGroups, kafka::KafkaGroups},
    growth,
    jobs::{artifacts::ArtifactRetention, job_stamps::Submitter, result_search, step_values::StepValues, submitters},
    leader_tasks::LeaderTasks,
    log::{
        BackupSteps, Chain, Compactor, Holds, PolicyGate, Proposer, Reader, Retention, SizeLimits, SubmitQueue,
        Submitted, TrimBefore, Uploader, Writer, records,
        time_search::{SearchPermits, TimeSearch, TimeTarget},
    },
    metrics::PartitionMetrics,
    pipelines::Ownership,
    queue::{
        self, Clearance, DeadLetterAdmin, HeldLeases, JobQuery, Joins, Operator, PollKind, QueueHandle, WorkReply,
        replay_progress,
    },
    replica::Replica,
    services::Services,
    settings::PartitionSpec,
    term,
};

/// Handle to a local replica. Clones refer to the same replica.
#[derive(Clone)]
pub struct Partition {
    pub(crate) parts: Arc<Parts>,
}

/// No task holds this struct, so the tasks stop when the last [`Partition`] is dropped.
pub(crate) struct Parts {
    replica: Arc<Replica>,
    pub(crate) submissions: SubmitQueue,
    writer: Writer,
    policies: Arc<PolicyGate>,
    reader: Reader,
    pub(crate) time_search: TimeSearch,
    pub(crate) retention: Arc<Retention>,
    uploader: Arc<Uploader>,
    compactor: Arc<Compactor>,
    backup: BackupSteps,
    pub(crate) holds: Arc<Holds>,
    pub(crate) size_limits: Arc<SizeLimits>,
    queue: QueueHandle,
    worker_polls: growth::WorkerPolls,
    dead_letters: DeadLetterAdmin,
    consumer_groups: Arc<ConsumerGroups>,
    pub(crate) circuits: Circuits,
    edge_sink: EdgeSink,
    closing: watch::Sender<bool>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Parts {
    /// Creates the parts and starts their tasks.
    fn start(replica: Arc<Replica>) -> Self {
        let artifacts = Arc::new(ArtifactRetention::new(replica.clone()));
        let holds = Arc::new(Holds::new(replica.clone(), artifacts));
        let size_limits = Arc::new(SizeLimits::new(replica.clone(), holds.clone()));
        let retention = Arc::new(Retention::new(replica.clone(), holds.clone()));
        let uploader = Arc::new(Uploader::new(replica.clone(), holds.clone()));
        let compactor = Arc::new(Compactor::new(replica.clone(), retention.clone()));
        let policies = Arc::new(PolicyGate::new(replica.clone()));
        let consumer_groups = Arc::new(ConsumerGroups::new(replica.clone()));
        let circuits = Circuits::new(replica.clone());
        let (submissions, submitted) = SubmitQueue::new(replica.clone());
        let joins = Arc::new(Joins::default());
        let (queue, requests) = QueueHandle::new(replica.clone(), joins.clone());
        let dead_letter_lock = Arc::new(tokio::sync::Mutex::new(()));
        let (closing, closed) = watch::channel(false);

        let proposer = Proposer::new(replica.clone(), &submissions, size_limits.clone(), policies.clone());
        let leader_tasks = LeaderTasks {
            replica: replica.clone(),
            holds: holds.clone(),
            size_limits: size_limits.clone(),
            retention: retention.clone(),
            uploader: uploader.clone(),
            compactor: compactor.clone(),
            policies: policies.clone(),
            consumer_groups: consumer_groups.clone(),
            circuits: circuits.clone(),
            queue: queue.clone(),
            joins,
            dead_letter_lock: dead_letter_lock.clone(),
        };
        let lead = move |leading| leader_tasks.run(&leading);
        let terms = term::in_each_term(replica.clone(), submissions.downgrade(), closed.clone(), lead);
        let mut tasks = vec![
            replica.spawn("proposing entries", proposer.run(submitted, closed.clone())),
            replica.spawn(
                "raising the format",
                crate::format::run(replica.clone(), submissions.downgrade(), closed.clone()),
            ),
            replica.spawn("running retention", retention.clone().run(submissions.downgrade(), closed.clone())),
            replica.spawn("erasing expired events", retention.clone().erase(closed.clone())),
            replica.spawn("starting the leader's tasks", terms),
        ];
        if replica.is_compacted() {
            tasks.push(replica.spawn("tracking the space for compaction", replica.clone().track_space(closed.clone())));
        }
        if replica.class == TopicClass::Jobs {
            let leader = queue::run(replica.clone(), submissions.downgrade(), requests, closed);
            tasks.push(replica.spawn("running the queue leader", leader));
        }

        Self {
            writer: Writer::new(replica.clone(), submissions.clone(), policies.clone()),
            reader: Reader::new(replica.clone()),
            worker_polls: growth::WorkerPolls::default(),
            time_search: TimeSearch::new(replica.clone()),
            dead_letters: DeadLetterAdmin::new(replica.clone(), submissions.clone(), dead_letter_lock),
            edge_sink: EdgeSink::new(replica.clone(), submissions.clone(), policies.clone()),
            policies,
            backup: BackupSteps::new(replica.clone(), retention.clone(), uploader.clone()),
            uploader,
            compactor,
            replica,
            submissions,
            retention,
            holds,
            size_limits,
            queue,
            consumer_groups,
            circuits,
            closing,
            tasks: Mutex::new(tasks),
        }
    }
}

// Lifecycle and status.
impl Partition {
    /// Opens the replica in `host`, creating it if needed, and starts its tasks.
    ///
    /// # Errors
    /// The host cannot open it, for example because the log is quarantined or the disk is failing.
    pub async fn open(
        host: &Host,
        spec: GroupSpec,
        facts: PartitionSpec,
        partition: PartitionId,
        services: Arc<dyn Services>,
        metrics: Arc<PartitionMetrics>,
    ) -> Result<Self, OpenError> {
        let machine = PartitionMachine::new(services.job_id_memory());
        let group = host.open(spec, Box::new(machine.clone())).await?;
        let replica = Replica::new(group, machine, facts, partition, services, metrics);
        Ok(Self { parts: Arc::new(Parts::start(Arc::new(replica))) })
    }

    /// Applies changed metadata. Retention runs immediately; a new attempt limit applies from each job's next failure.
    pub fn configure(&self, facts: &PartitionSpec) {
        self.replica().configure(facts);
    }

    /// Waits until no deletion under earlier settings can take effect any more.
    pub async fn older_deletions_ended(&self) {
        self.replica().older_deletions_ended().await;
    }

    /// Stops the replica's tasks. Pending requests fail with NOT_LEADER or UNKNOWN_OUTCOME. The Raft group keeps
    /// running until the host closes it.
    pub async fn shutdown(&self) {
        self.parts.closing.send_replace(true);
        let tasks = std::mem::take(&mut *self.parts.tasks.lock());
        for task in tasks {
            // A task that panicked has already reported it.
            let _ = task.await;
        }
    }

    pub(crate) fn replica(&self) -> &Replica {
        &self.parts.replica
    }

    /// See [`Replica::non_idempotent_count`].
    pub fn non_idempotent_count(&self) -> u64 {
        self.replica().non_idempotent_count.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// The Raft group of the replica.
    #[must_use]
    pub fn group(&self) -> &Group {
        &self.replica().group
    }

    /// The Raft group's id.
    #[must_use]
    pub fn group_id(&self) -> GroupId {
        self.replica().group.id()
    }

    /// Topic as configured when the replica was opened.
    #[must_use]
    pub fn topic(&self) -> &Arc<wire::TopicConfig> {
        &self.replica().topic
    }

    /// The partition's number within its topic.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.replica().partition
    }

    /// The bytes that count toward a quota, if this replica leads.
    pub fn led_size(&self) -> Option<u64> {
        self.replica().leading_term().map(|_| self.parts.retention.charged_size())
    }

    /// Positions and queues of this replica, whether it leads or not.
    #[must_use]
    pub fn status(&self) -> wire::PartitionStatus {
        let status = self.replica().status();
        wire::PartitionStatus { rig: status.rig.map(|rig| queue::with_lost_pulse(self.replica(), rig)), ..status }
    }

    /// Like [`Self::status`], plus retention holds, queue backlogs and whether new records are rejected.
    #[must_use]
    pub fn full_status(&self) -> wire::PartitionStatus {
        // Read first, so that the log end covers all writes from before these fences.
        let partition_count_min = self.replica().machine.lock().state.partition_count_min();
        let write_fence = self.replica().machine.lock().state.write_fence();
        let status = self.status();
        let refuses = self.parts.size_limits.current_rejection().map(|error| error.message).unwrap_or_default();
        let dropped_unworked = self.parts.retention.dropped_unworked();
        let holders = self.parts.holds.statuses(status.committed);
        let edges = self.parts.circuits.statuses();
        let raft_group = self.group_id().0;
        let backlogs = backlog::queue_backlogs(self.replica());
        let archive = self.archive_status();
        let layouts = self.replica().machine.lock().state.layouts().to_vec();
        wire::PartitionStatus {
            layouts,
            growth: growth::status(self.replica(), self.parts.worker_polls.has_older_workers(self.led_for())),
            partition_count_min,
            write_fence,
            archive,
            compaction: self.parts.compactor.status(),
            holders,
            refuses,
            dropped_unworked,
            edges,
            raft_group,
            backlogs,
            working_groups: self.replica().working_groups.list(self.replica()),
            ..status
        }
    }

    /// The source offsets that the outputs of open and closed edges have reached here.
    pub fn derived_offsets(&self) -> Vec<wire::DerivedState> {
        self.replica().machine.lock().state.derived().encode().0
    }

    /// The answer to a request that names an artifacts topic.
    pub fn artifacts_status(&self, request: &wire::StatusRequest) -> wire::PartitionStatus {
        let raft_group = self.group_id().0;
        let term = self.group().status().term.0;
        let state = &self.replica().machine.lock().state;
        // The source of a deleted edge is unknown, so it may have been this queue.
        let is_deleted = |edge| !matches!(self.replica().services.is_edge_open(edge), Ok(true));
        let is_related = request.related_groups.contains(&raft_group)
            || state.derived().has_closed_edges()
            || state.derived().edges().any(is_deleted);
        let is_asked = |topic: &str| topic == request.artifacts_topic || (topic.is_empty() && is_related);
        let artifacts_ms = state.oldest_artifact_ms(is_asked).unwrap_or(0);
        wire::PartitionStatus { raft_group, term, artifacts_ms, ..Default::default() }
    }

    /// The answer to a request that names joined topics.
    pub fn joins_status(&self, topics: &[String]) -> wire::PartitionStatus {
        let raft_group = self.group_id().0;
        let term = self.group().status().term.0;
        let joins_ms = self.parts.holds.joins.oldest_ms(topics);
        let handover_targets = self.replica().machine.lock().state.handover_targets().topics();
        wire::PartitionStatus { raft_group, term, joins_ms, handover_targets, ..Default::default() }
    }

    /// The partition's unfinished work. Only the leader's is accurate. Reads at most one batch for each queue group.
    pub async fn backlog(&self) -> Backlog {
        Backlog::of(self.replica(), &self.parts.circuits).await
    }
}

// The log.
impl Partition {
    /// Writes a batch on behalf of the broker itself and waits for the outcome.
    pub async fn produce(&self, request: wire::Produce, batch: Batch) -> Result<wire::Produced, Error> {
        self.parts.writer.submit(Submitter::Broker, request, batch, None)?.outcome().await
    }

    /// Validates a client's batch and queues it. The caller must have authorized the client and checked that it is
    /// trusted to set `judged_by`.
    pub fn submit_in(
        &self,
        chain: Option<Chain>,
        session: Option<&Session>,
        request: wire::Produce,
        batch: Batch,
    ) -> Result<Submitted, Error> {
        self.parts.writer.submit(Submitter::Client(session), request, batch, chain)
    }

    #[cfg(test)]
    pub fn submit(&self, session: Option<&Session>, request: wire::Produce, batch: Batch) -> Result<Submitted, Error> {
        self.submit_in(None, session, request, batch)
    }

    /// The topic's current maximum message size; 0 if it has none.
    pub fn message_size_max(&self) -> u32 {
        self.replica().settings().message_size_max
    }

    /// Whether a batch repeats an earlier one, and so cannot be written.
    pub fn is_repeated(&self, batch: &Batch) -> bool {
        self.replica().machine.lock().state.is_repeated(&batch.header)
    }

    /// The sequence after a producer's last applied batch in `epoch`.
    pub fn next_sequence(&self, producer: &[u8; 16], epoch: u32) -> u64 {
        self.replica().machine.lock().state.next_sequence(producer, epoch)
    }

    /// Whether a batch has exactly the sequences of one of its producer's last batches.
    pub fn has_recent_sequences(&self, batch: &Batch) -> bool {
        self.replica().machine.lock().state.offset_of_sequences(&batch.header).is_some()
    }

    /// How long this replica has led; zero if it does not.
    pub fn led_for(&self) -> std::time::Duration {
        let elected = *self.replica().elected.borrow();
        let current = elected.filter(|(term, _)| self.replica().leading_term() == Some(*term));
        current.map(|(_, since)| since.elapsed()).unwrap_or_default()
    }

    /// Lets a producer that the partition has forgotten continue at this sequence, during the current term.
    pub fn resume_producer(&self, producer: arqon_proto::ProducerStamp) {
        if let Some(term) = self.replica().leading_term() {
            self.replica().with_in_flight(term, |_, in_flight| in_flight.resume(producer));
        }
    }

    /// The first retained offset.
    pub fn log_start(&self) -> Offset {
        self.replica().first_offset()
    }

    /// The term in which this replica leads and takes writes.
    pub fn require_leader(&self) -> Result<arqon_proto::Term, Error> {
        self.replica().require_leader_with_quorum()
    }

    /// See [`Replica::lacks_quorum`].
    pub fn lacks_quorum(&self) -> bool {
        *self.replica().lacks_quorum.borrow()
    }

    pub fn set_lacks_quorum(&self, lacks_quorum: bool) {
        self.replica().lacks_quorum.send_if_modified(|old| std::mem::replace(old, lacks_quorum) != lacks_quorum);
    }

    /// Assigns an epoch to a starting or restarting producer. The caller must have checked write permission.
    pub fn open_producer(&self, request: &wire::Produce) -> Result<wire::Produced, Error> {
        self.parts.writer.open_producer(request)
    }

    /// Reads data batches from an offset on, with long polling.
    pub fn fetch(&self, request: wire::Fetch) -> impl Future<Output = Result<(wire::Fetched, Vec<Batch>), Error>> {
        self.parts.reader.fetch(request)
    }

    /// Looks up an offset by name or by time.
    pub async fn list_offsets(&self, request: wire::ListOffsets) -> Result<wire::OffsetsListed, Error> {
        self.parts.reader.list_offsets(request).await
    }

    /// Like [`Self::list_offsets`], for a request from another node.
    pub async fn find_offset(&self, request: &wire::FindOffsetRequest) -> Result<u64, Error> {
        Ok(self.list_offsets(request.list.clone().unwrap_or_default()).await?.offset)
    }

    /// Looks up a record by its Kafka timestamp, and returns its offset and timestamp.
    pub async fn find_timestamp(
        &self,
        target: TimeTarget,
        permits: &SearchPermits,
    ) -> Result<Option<(u64, i64)>, Error> {
        self.parts.time_search.find(target, permits).await
    }

    /// The timestamp of a recently applied record, if it was stored under `LogAppendTime`.
    pub fn log_append_time_ms(&self, offset: u64) -> Option<i64> {
        let replica = self.replica();
        records::without_waiting(replica, records::read_batch_containing(replica, offset))
            .ok()?
            .header
            .log_append_time_ms()
    }

    /// Deletes the segments before an offset or a time, and returns the new log start.
    pub async fn trim(&self, before: TrimBefore, only_check: bool) -> Result<Offset, Error> {
        self.parts.retention.trim(&self.parts.submissions, before, only_check).await
    }

    /// At most how many events `trim` would delete, or else how many are beyond these limits. A limit of 0 is none.
    pub async fn count_deletions(&self, trim: Option<TrimBefore>, age_ms: u64, size: u64) -> Result<u64, Error> {
        let start = match trim {
            Some(before) => self.parts.retention.start_after_trim(before).await?,
            None => self.parts.retention.start_within(age_ms, size).await?,
        };
        let end = self.group().readable().borrow().next_offset;
        let count = start.min(end).0.saturating_sub(self.replica().first_offset().0);
        let compacted = self.parts.compactor.status().map(|it| it.record_count + end.0.saturating_sub(it.end));
        Ok(count.min(compacted.unwrap_or(u64::MAX)))
    }

    /// Starts or awaits a compaction pass.
    pub async fn compact(&self, request: &wire::CompactRequest) -> Result<wire::CompactTopicResponse, Error> {
        self.parts.compactor.request(&self.parts.submissions.downgrade(), request.ticket).await
    }
}

// The archive and backups.
impl Partition {
    /// Runs one step of a backup.
    pub async fn back_up(&self, request: &wire::ReadBackupRequest) -> Result<wire::BackupPart, Error> {
        self.parts.backup.run(&self.parts.submissions.downgrade(), request).await
    }

    /// `None` if the partition is not archived.
    pub fn archive_status(&self) -> Option<wire::PartitionArchiveStatus> {
        // Compaction keeps the records from before the local log's start in that log.
        let is_local = self.replica().is_compacted() && !self.replica().has_remote_entries();
        let local_start = if is_local { self.log_start() } else { self.group().log().log_start() }.0;
        let now_ms = self.replica().services.now_ms();
        self.replica().machine.lock().state.archived().map(|archived| wire::PartitionArchiveStatus {
            size: self.parts.retention.archived_size(&archived.index),
            local_start,
            pending_size: archived.pending_size,
            lag_ms: if archived.has_uploaded(u64::MAX) { 0 } else { now_ms.saturating_sub(archived.pending_since_ms) },
        })
    }

    /// Whether the partition is archived and the entry `index` has neither expired nor been trimmed.
    pub fn retains_archived(&self, index: u64) -> bool {
        let log_start = *self.replica().machine.log_start().borrow();
        self.replica().machine.archive_index().is_some() && index >= arqon_archive::extents::first_index(log_start)
    }

    /// Uploads a lost object again, and returns whether this replica has its entries.
    pub async fn upload_again(&self, extent: &wire::Extent) -> Result<bool, Error> {
        self.replica().upload_again(extent).await
    }

    /// Why this replica keeps entries beyond their local retention, if it does.
    pub fn confirmation_problem(&self) -> Option<String> {
        self.parts.retention.confirmation_problem()
    }

    /// Why uploads fail, if this replica leads and they do.
    pub fn upload_problem(&self) -> Option<String> {
        let problem = self.replica().leading_term().and(self.parts.uploader.problem())?;
        Some(format!("cannot upload {}: {problem}", self.replica().name()))
    }
}

// Job queues.
impl Partition {
    /// Leases jobs to a worker or watches for them, with long polling.
    pub fn poll_jobs(
        &self,
        request: wire::Work,
        operator: Option<Operator>,
        kind: PollKind,
    ) -> impl Future<Output = WorkReply> {
        self.parts.queue.lease(request, operator, kind)
    }

    /// Records whether a worker sees added partitions. All workers poll partition 0, so only that one keeps track.
    pub fn record_poll(&self, request: &wire::Work) {
        if request.partition == 0 {
            self.parts.worker_polls.record(request.sees_added_partitions, tokio::time::Instant::now());
        }
    }

    /// Resolves at the next change of the settings, or at once if the topic has more than `partition_count` partitions.
    pub async fn settings_changed(&self, partition_count: u32) {
        let mut settings = self.replica().settings.subscribe();
        if settings.borrow_and_update().partition_count <= partition_count {
            settings.changed().await.expect("the replica holds the sender");
        }
    }

    /// Settles jobs whose results have committed.
    pub async fn ack_completed(&self, request: wire::Ack, may_linger: bool) -> Result<wire::Settled, Error> {
        self.parts.queue.ack_completed(request, may_linger).await
    }

    /// Settles jobs.
    pub async fn ack(&self, request: wire::Ack) -> Result<wire::Settled, Error> {
        self.parts.queue.ack(request).await
    }

    /// Returns jobs to the queue for redelivery.
    pub async fn nack(&self, request: wire::Nack) -> Result<wire::Settled, Error> {
        self.parts.queue.nack(request).await
    }

    /// Renews leases, records which jobs have started, or long-polls for cancellations.
    pub async fn renew(&self, request: wire::Renew, connection: u64) -> Result<wire::Settled, Error> {
        self.parts.queue.renew(request, connection).await
    }

    /// The leases that a worker holds now.
    pub fn held_leases<'a>(&'a self, group: &'a str, worker: &str) -> Result<HeldLeases<'a>, Error> {
        HeldLeases::of(self.replica(), group, worker)
    }

    /// Renews all leases of a worker.
    pub async fn renew_worker(&self, request: &wire::RenewWorkerRequest) -> Result<wire::Settled, Error> {
        let HeldLeases { queue_id, leases, .. } = self.held_leases(&request.worker_group, &request.worker)?;
        if leases.is_empty() {
            return Ok(wire::Settled::default());
        }
        let leases =
            leases.into_iter().map(|(offset, lease)| wire::LeaseRef { offset, attempt: lease.attempt }).collect();
        self.renew(wire::Renew { group: request.worker_group.clone(), queue_id, leases, ..Default::default() }, 0).await
    }

    /// Exclusive queues: records that a worker is about to fire.
    pub async fn fire(&self, request: wire::Fire, clearance: Clearance) -> Result<wire::RigState, Error> {
        self.parts.queue.fire(request, clearance).await
    }

    /// Exclusive queues: ends a pulse.
    pub async fn report_pulse(&self, request: wire::ReportPulse) -> Result<wire::RigState, Error> {
        self.parts.queue.report_pulse(request).await
    }

    /// Exclusive queues: serves a gateway's silence hook.
    pub async fn silence(&self, request: wire::SilenceRig, refusal: Option<Error>) -> Result<wire::RigState, Error> {
        self.parts.queue.silence(request, refusal).await
    }

    /// Exclusive queues: closes open pulses for an administrator.
    pub async fn acknowledge_pulses(&self, through: u64) -> Result<wire::RigState, Error> {
        self.parts.queue.acknowledge_pulses(through).await
    }

    /// Exclusive queues: changes or reads the budget.
    pub async fn change_budget(&self, change: Option<wire::BudgetChange>) -> Result<wire::RigState, Error> {
        self.parts.queue.change_budget(change).await
    }

    /// Returns the status of a job.
    pub async fn describe_job(&self, request: &wire::DescribeJob) -> Result<wire::JobDescription, Error> {
        self.parts.queue.describe_job(request).await
    }

    /// The submitter to whose jobs `session` is limited, or `None` if it has access to all.
    pub fn limited_to(&self, session: &Session) -> Option<u64> {
        submitters::limited_to(self.replica(), session)
    }

    /// Whether `submitter` did not submit the job with the original offset `first`.
    pub async fn is_foreign_job(&self, first: u64, submitter: u64) -> Result<bool, Error> {
        submitters::is_foreign(self.replica(), first, submitter).await
    }

    /// Cancels a job.
    pub async fn cancel_job(&self, request: &wire::CancelJob) -> Result<wire::JobDescription, Error> {
        self.parts.queue.cancel_job(request).await
    }

    /// Stores the answer that `subject` has given to a question.
    pub async fn answer_job(&self, request: wire::AnswerJob, subject: &str) -> Result<(), Error> {
        crate::queue::questions::answer(self.replica(), &self.parts.queue, request, subject).await
    }

    /// Stores the progress or log output of a running job.
    pub async fn report_job(&self, request: Box<wire::ReportJob>) -> Result<wire::JobReported, Error> {
        // The topic's size limit does not apply: a full queue must not keep its workers from finishing.
        self.parts.size_limits.disk_rejection().map_or(Ok(()), Err)?;
        self.parts.queue.report(request).await
    }

    /// Stores the steps of `request`, which are in `values`.
    pub async fn store_steps(
        &self,
        session: &Session,
        request: wire::StoreSteps,
        values: StepValues,
    ) -> Result<(), Error> {
        let Parts { replica, size_limits, policies, queue, .. } = &*self.parts;
        replica.require_leader()?;
        size_limits.disk_rejection().map_or(Ok(()), Err)?;
        queue.store_steps(request, values.check(replica, policies, session).await?).await
    }

    /// Reads a page of recorded steps.
    pub async fn read_steps(&self, request: &wire::ReadSteps) -> Result<wire::StepPage, Error> {
        self.parts.queue.read_steps(request).await
    }

    /// Reads the progress and log output of a job, with long polling.
    pub async fn read_job_log(&self, request: &wire::ReadJobLog) -> Result<wire::JobLog, Error> {
        self.parts.queue.read_log(request).await
    }

    /// Validates a request for a page of jobs.
    pub fn query_jobs<'a>(&'a self, request: &'a wire::ListJobs) -> Result<JobQuery<'a>, Error> {
        Ok(self.parts.queue.query(request)?.with_index(&self.parts.reader.sweeps))
    }

    /// Searches this partition of a results topic.
    pub async fn find_results(&self, request: &wire::FindResultsRequest) -> Result<wire::FoundResults, Error> {
        if request.hold_until_ms > 0 {
            let held_ms = self.parts.holds.pipelines.held_ms(request.hold_until_ms).await?;
            return Ok(wire::FoundResults { held_ms, ..Default::default() });
        }
        result_search::find(self.replica(), &self.parts.reader.results, request).await
    }

    /// See [`wire::MovedKeysRequest`].
    pub async fn moved_keys(&self, request: &wire::MovedKeysRequest) -> Result<wire::MovedKeys, Error> {
        crate::jobs::moved_keys::find_unsettled(self.replica(), request).await
    }

    /// Those of these jobs, by original offset, that have not ended.
    pub async fn open_jobs(&self, offsets: RoaringTreemap, wait: crate::JobsWait) -> Result<RoaringTreemap, Error> {
        self.parts.queue.open_jobs(offsets, wait).await
    }

    /// The latest runs of some jobs, with their results and handovers.
    pub async fn find_steps(&self, request: &wire::FindStepsRequest) -> Result<wire::FoundSteps, Error> {
        self.parts.queue.find_steps(request).await
    }

    /// The members of a follow-up.
    pub async fn members_of(&self, offset: u64) -> Result<(arqon_proto::JoinedJobs, Ownership), Error> {
        queue::members_of(self.replica(), offset).await
    }

    /// Fails unless this replica leads a partition of a queue.
    pub fn require_queue(&self) -> Result<(), Error> {
        self.parts.queue.require_queue()
    }

    /// The last firing of each schedule.
    pub fn schedule_states(&self) -> Result<Vec<wire::ScheduleState>, Error> {
        self.replica().require_leader()?;
        Ok(self.replica().machine.lock().state.jobs().firings().encode())
    }

    /// Creates a worker group by name, and returns whether it is new here. It skips the ended jobs, unless `all_jobs`.
    pub async fn add_group(&self, group: &str, all_jobs: bool) -> Result<bool, Error> {
        self.parts.queue.add_group(group, all_jobs, true).await
    }

    /// Like [`Self::add_group`], for a group that a worker has started in another partition.
    pub async fn add_unnamed_group(&self, group: &str) -> Result<bool, Error> {
        self.parts.queue.add_group(group, false, false).await
    }

    /// The artifacts topics of other queues that have payloads of this partition's jobs.
    pub fn other_payload_topics(&self) -> Vec<String> {
        let fed = self.replica().fed_jobs.payload_labels();
        let state = &self.replica().machine.lock().state;
        let labels = state.jobs().lanes().routes().keys().flat_map(|needs| labels_in(needs));
        labels
            .chain(fed.iter().map(String::as_str))
            .filter_map(|label| Some(label.strip_prefix(LARGE_PAYLOAD_LABEL)?.strip_prefix(':')?.to_owned()))
            .collect()
    }

    /// Resolves within a second of a change of [`Self::other_payload_topics`].
    pub async fn payload_topics_changed(&self) {
        let mut readable = self.group().readable();
        let mut fed = self.replica().fed_jobs.subscribe();
        let known = self.other_payload_topics();
        while self.other_payload_topics() == known {
            tokio::select! {
                changed = readable.changed() => if changed.is_err() { return },
                _ = fed.changed() => {}
            }
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    }

    /// Deletes a queue group, and returns whether it existed.
    pub async fn delete_group(&self, group: &str, force: bool, only_check: bool) -> Result<bool, Error> {
        self.parts.queue.delete_group(group, force, only_check).await
    }

    /// Pauses or resumes job delivery to a group.
    pub async fn pause(&self, pause: &wire::QueuePause) -> Result<(), Error> {
        self.parts.queue.pause(pause).await
    }

    /// The ids of the operators that hold leases, if this replica leads a queue.
    pub fn operators_with_leases(&self) -> Vec<String> {
        let replica = self.replica();
        if replica.leading_term().is_none() {
            return Vec::new();
        }
        let shared = replica.machine.lock();
        let mut ids = std::collections::BTreeSet::new();
        for (_, queue) in shared.state.queues() {
            ids.extend(queue.leases().iter().map(|(.., lease)| &lease.owner.operator_id));
        }
        ids.into_iter().cloned().collect()
    }

    /// Revokes all leases of an expired operator instance.
    pub async fn expire_operator(&self, dead: &DeadInstance) {
        self.parts.queue.expire_operator(dead).await;
    }

    /// Reports a canary's workers and jobs. Each finished job is reported at most once.
    pub async fn observe_canary(&self, request: &wire::ObserveCanaryRequest) -> Result<wire::CanaryObservation, Error> {
        let replica = self.replica();
        replica.require_leader()?;
        let observed = match replica.class {
            TopicClass::Jobs => self.parts.queue.observe_canary(request.promotion.clone().unwrap_or_default()).await?,
            _ => wire::CanaryObservation::default(),
        };
        Ok(wire::CanaryObservation { finished: Some(replica.canary_counters.take(request.id).counts), ..observed })
    }

    /// Reads the results that a canary is judged by.
    pub async fn read_canary_results(
        &self,
        request: &wire::CanaryResultsRequest,
    ) -> Result<wire::CanaryResults, Error> {
        canary_results::read(self.replica(), request).await
    }

    /// A results partition returns a canary's failed results. A jobs partition, which knows their needs, counts them.
    pub fn relay_failed_results(&self, request: &FailedResults) -> Result<Vec<FailedJobs>, Error> {
        let replica = self.replica();
        replica.require_leader()?;
        if replica.class != TopicClass::Jobs {
            return Ok(replica.canary_counters.take(request.canary_id).failed);
        }
        let replays = replica.replays.borrow().clone();
        if let Some(canary) = replays.canaries.iter().find(|canary| canary.id == request.canary_id)
            && replica.canary_counters.is_new_relay(canary, &request.failed)
        {
            for FailedJobs { group, is_canary, offsets } in &request.failed {
                let count = canary::comparable_count(
                    canary,
                    group,
                    replica.machine.lock().state.jobs(),
                    offsets.iter().copied(),
                );
                replica.canary_counters.record(canary, *is_canary, |counts| counts.failures += count);
            }
        }
        Ok(Vec::new())
    }

    /// Reports the jobs of an app's version.
    pub async fn observe_app(&self, request: &wire::ObserveAppRequest) -> Result<wire::AppObservation, Error> {
        self.parts.queue.observe_app(request.queue.clone().unwrap_or_default()).await
    }

    /// Tells a worker which live jobs its version gets.
    pub fn report_live_jobs(&self, request: &wire::Work, operator: &Operator, leased: &mut wire::Leased) {
        let replays = self.replica().replays.borrow();
        let worker = operator.as_worker(request);
        leased.set_live_jobs(worker.live_jobs(&replays));
        leased.live_jobs_reason = worker.reason(&replays);
    }

    /// Resolves when the worker's version gets other live jobs than it was last told, or else than now.
    pub async fn live_jobs_changed(&self, request: &wire::Work, operator: &Operator) {
        let mut replays = self.replica().replays.subscribe();
        let worker = operator.as_worker(request);
        let known = match request.known_live_jobs() {
            wire::LiveJobs::Unspecified => worker.live_jobs(&replays.borrow()),
            told => told,
        };
        while worker.live_jobs(&replays.borrow_and_update()) == known {
            replays.changed().await.expect("the replica holds the sender");
        }
    }

    /// Requeues the jobs that were prefetched over a connection that has closed.
    pub fn disconnected(&self, connection: u64) {
        self.parts.queue.disconnected(connection);
    }

    /// Stops granting jobs because the node is shutting down.
    pub async fn stop_leasing(&self) {
        self.parts.queue.drain().await;
    }

    /// Lists the dead letters in this partition.
    pub fn dead_letters(&self) -> Result<wire::DeadLetters, Error> {
        self.parts.dead_letters.list()
    }

    /// Retries dead letters as new jobs in `jobs_topic`, or drops them if it is `None`. Also returns the first refusal.
    pub async fn retry_or_drop_dead_letters(
        &self,
        offsets: &[u64],
        jobs_topic: Option<&str>,
    ) -> Result<(wire::HandleDeadLettersResponse, Option<Error>), Error> {
        self.parts.dead_letters.retry_or_drop(offsets, jobs_topic).await
    }

    /// Adds jobs to the window of a child replay.
    pub fn feed_replay(&self, request: &wire::FeedReplayRequest) -> Result<wire::FeedReplayResponse, Error> {
        self.replica().fed_jobs.feed(self.replica(), request)
    }

    /// What this partition knows about a replay, without its workers.
    pub fn replay_outlook(&self, spec: &wire::ReplaySpec) -> wire::ReplayOutlook {
        replay_progress::outlook(self.replica(), spec)
    }
}

// Consumer groups and circuits.
impl Partition {
    /// Handles a member's heartbeat and returns its assignment.
    pub async fn sync_consumer(&self, request: &wire::SyncConsumerRequest) -> Result<wire::ConsumerAssignment, Error> {
        self.parts.consumer_groups.sync(request).await
    }

    /// Resets a consumer group's offsets or deletes the group.
    pub async fn change_consumers(&self, request: &wire::ChangeConsumersRequest) -> Result<u32, Error> {
        self.parts.consumer_groups.change(request).await
    }

    /// The Kafka groups that this partition coordinates.
    pub fn kafka_groups(&self) -> &KafkaGroups {
        &self.parts.consumer_groups.kafka
    }

    /// Lists the consumer groups of a topic.
    pub async fn list_consumers(&self, request: &wire::ListConsumersRequest) -> Result<wire::ConsumerGroups, Error> {
        self.parts.consumer_groups.list(request).await
    }

    /// Writes the outputs of a circuit edge, if they directly follow those already stored.
    pub async fn derive(&self, before: Predecessor, batch: Batch) -> Result<Derived, Error> {
        self.parts.edge_sink.write(before, batch).await
    }

    /// Fails with OVERLOADED until the log has this partition count, which must precede the outputs partitioned by it.
    pub fn require_partition_count(&self, count: u32) -> Result<(), Error> {
        let logged = self.replica().machine.lock().state.partition_count();
        if logged < count { Err(self.replica().partition_count_pending()) } else { Ok(()) }
    }
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Partition({} {})", self.replica().topic.name, self.replica().partition)
    }
}
