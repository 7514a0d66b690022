//! The requests that a partition leader serves, whichever node it is on. `Router::call_at_leader` sends them.

use arqon_proto::{GroupId, Offset, wire};
use arqon_spine_core::{
    error::{Error, invalid},
    peer::{
        Rpc,
        requests::{FailedJobs, FailedResults},
    },
    state::{to_bytes, to_offsets},
};
use arqon_spine_partition::{Partition, TrimBefore};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use wire::{dead_letters_answer::Answer as DeadLettersAnswer, trim_request};

/// An RPC served by a partition leader. It may be delivered twice, so it must be idempotent.
pub trait LeaderRequest: Rpc<Request: Sync> {
    /// The result on success.
    type Outcome: Send;

    /// Whether requests are large enough to delay votes and heartbeats on the control connection.
    const IS_BULK: bool = false;

    /// The partition.
    fn group(request: &Self::Request) -> GroupId;

    /// Executes the request on the local replica.
    fn execute<'a>(partition: &'a Partition, request: &'a Self::Request)
    -> BoxFuture<'a, Result<Self::Outcome, Error>>;

    fn to_response(outcome: Result<Self::Outcome, wire::Error>) -> Self::Response;

    /// Returns `None` if the response has neither an outcome nor an error.
    fn from_response(response: Self::Response) -> Option<Result<Self::Outcome, wire::Error>>;
}

/// See [`Partition::relay_failed_results`].
pub enum RelayFailedResults {}

impl Rpc for RelayFailedResults {
    const KIND: &'static str = "relay-failed-results";
    type Request = FailedResults;
    type Response = FailedResults;
}

impl LeaderRequest for RelayFailedResults {
    type Outcome = Vec<FailedJobs>;

    fn group(request: &Self::Request) -> GroupId {
        GroupId(request.group)
    }

    fn execute<'a>(
        partition: &'a Partition,
        request: &'a Self::Request,
    ) -> BoxFuture<'a, Result<Self::Outcome, Error>> {
        Box::pin(std::future::ready(partition.relay_failed_results(request)))
    }

    fn to_response(outcome: Result<Self::Outcome, wire::Error>) -> Self::Response {
        match outcome {
            Ok(failed) => FailedResults { failed, ..Default::default() },
            Err(error) => FailedResults { error: Some(error), ..Default::default() },
        }
    }

    fn from_response(response: Self::Response) -> Option<Result<Self::Outcome, wire::Error>> {
        Some(response.error.map_or(Ok(response.failed), Err))
    }
}

/// Defines requests whose response is either one variant that holds the outcome, or an error.
macro_rules! leader_requests {
    ($(
        $(#[$doc:meta])*
        $name:ident = $kind:literal: $request:ident => $response:ident, $module:ident::$variant:ident($outcome:ty)
        = $handler:path $(, is_bulk = $is_bulk:literal)?;
    )*) => {$(
        $(#[$doc])*
        pub enum $name {}

        impl Rpc for $name {
            const KIND: &'static str = $kind;
            type Request = wire::$request;
            type Response = wire::$response;
        }

        impl LeaderRequest for $name {
            type Outcome = $outcome;
            $(const IS_BULK: bool = $is_bulk;)?

            fn group(request: &Self::Request) -> GroupId {
                GroupId(request.group)
            }

            fn execute<'a>(
                partition: &'a Partition,
                request: &'a Self::Request,
            ) -> BoxFuture<'a, Result<Self::Outcome, Error>> {
                Box::pin($handler(partition, request))
            }

            fn to_response(outcome: Result<Self::Outcome, wire::Error>) -> Self::Response {
                let answer = outcome.map_or_else(wire::$module::Answer::Error, wire::$module::Answer::$variant);
                wire::$response { answer: Some(answer) }
            }

            fn from_response(response: Self::Response) -> Option<Result<Self::Outcome, wire::Error>> {
                response.answer.map(|answer| match answer {
                    wire::$module::Answer::$variant(outcome) => Ok(outcome),
                    wire::$module::Answer::Error(error) => Err(error),
                })
            }
        }
    )*};
}

leader_requests! {
    /// Drops old segments and returns the new log start.
    Trim = "trim": TrimRequest => TrimAnswer, trim_answer::LogStart(u64) = trim;
    /// Returns at most how many events a trim or other limits would delete.
    CountDeletions = "count-deletions": CountDeletionsRequest => CountDeletionsAnswer, count_deletions_answer::Count(u64)
        = count_deletions;
    /// Starts or awaits a compaction pass.
    Compact = "compact": CompactRequest => CompactAnswer, compact_answer::Progress(wire::CompactTopicResponse)
        = Partition::compact;
    /// Deletes a worker group and returns whether the partition had it.
    DeleteGroup = "delete-group": ForgetGroupRequest => ForgetGroupAnswer, forget_group_answer::Known(bool)
        = delete_group;
    /// Pauses or resumes a queue. The outcome is always true.
    PauseQueue = "queue-pause": PauseRequest => PauseAnswer, pause_answer::Done(bool) = pause;
    /// Creates a worker group and returns whether the partition lacked it.
    AddGroup = "add-group": AddGroupRequest => PauseAnswer, pause_answer::Done(bool) = add_group;
    /// Returns those of some jobs that have not ended.
    OpenJobs = "open-jobs": OpenJobsRequest => OpenJobsAnswer, open_jobs_answer::Offsets(Bytes) = open_jobs;
    /// Returns the keys that have left the partition, and still have jobs in it that a group must run first.
    FindMovedKeys = "moved-keys": MovedKeysRequest => MovedKeysAnswer, moved_keys_answer::Found(wire::MovedKeys)
        = Partition::moved_keys;
    /// Returns the latest runs of some jobs, with their results and handovers.
    FindSteps = "find-steps": FindStepsRequest => FindStepsAnswer, find_steps_answer::Found(wire::FoundSteps)
        = Partition::find_steps;
    /// Searches a results partition.
    FindResults = "find-results": FindResultsRequest => FindResultsAnswer, find_results_answer::Found(wire::FoundResults)
        = Partition::find_results;
    /// Returns the last firing of each schedule.
    ScheduleStates = "schedule-states": ScheduleStatesRequest => ScheduleStatesAnswer,
        schedule_states_answer::States(wire::ScheduleStates) = schedule_states;
    /// Returns the current state of an exclusive queue's rig.
    ReadRig = "read-rig": ReadRigRequest => ReadRigAnswer, read_rig_answer::Rig(wire::RigState) = read_rig;
    /// Collects a canary's counts. Those of a lost response are lost for both versions alike.
    ObserveCanary = "observe-canary": ObserveCanaryRequest => ObserveCanaryAnswer,
        observe_canary_answer::Observation(wire::CanaryObservation) = Partition::observe_canary;
    /// Returns the jobs that a version of an app still has.
    ObserveApp = "observe-app": ObserveAppRequest => ObserveAppAnswer,
        observe_app_answer::Observation(wire::AppObservation) = Partition::observe_app;
    /// Reads the results that a canary is judged by.
    ReadCanaryResults = "canary-results": CanaryResultsRequest => CanaryResultsAnswer,
        canary_results_answer::Results(wire::CanaryResults) = Partition::read_canary_results;
    /// Renews all leases of a worker.
    RenewWorker = "renew-worker": RenewWorkerRequest => RenewWorkerAnswer, renew_worker_answer::Settled(wire::Settled)
        = Partition::renew_worker;
    /// Adds jobs to the window of a child replay.
    FeedReplay = "feed-replay": FeedRequest => FeedAnswer, feed_answer::Window(wire::FeedReplayResponse)
        = feed_replay, is_bulk = true;
    /// Runs one step of a backup.
    ReadBackup = "backup": ReadBackupRequest => BackupAnswer, backup_answer::Part(wire::BackupPart) = Partition::back_up;
    /// Looks up an offset by time, or the first or last one.
    FindOffset = "offsets": FindOffsetRequest => FindOffsetAnswer, find_offset_answer::Offset(u64)
        = Partition::find_offset;
    /// Passes a consumer's heartbeat and commits to its group coordinator, and returns its assignment.
    SyncConsumer = "consumer-sync": SyncConsumerRequest => SyncConsumerAnswer,
        sync_consumer_answer::Assignment(wire::ConsumerAssignment) = Partition::sync_consumer;
    /// Resets or deletes a consumer group.
    ChangeConsumers = "consumer-change": ChangeConsumersRequest => ChangeConsumersAnswer,
        change_consumers_answer::PartitionCount(u32) = Partition::change_consumers;
    /// Lists the consumer groups of a topic that the partition coordinates.
    ListConsumers = "consumer-groups": ListConsumersRequest => ListConsumersAnswer,
        list_consumers_answer::Groups(wire::ConsumerGroups) = Partition::list_consumers;
}

async fn feed_replay(partition: &Partition, request: &wire::FeedRequest) -> Result<wire::FeedReplayResponse, Error> {
    partition.feed_replay(request.feed.as_ref().ok_or_else(|| invalid("feed", "the jobs are missing"))?)
}

async fn read_rig(partition: &Partition, _: &wire::ReadRigRequest) -> Result<wire::RigState, Error> {
    partition.change_budget(None).await
}

fn trim_before(request: &wire::TrimRequest) -> Result<TrimBefore, Error> {
    match request.before {
        Some(trim_request::Before::Offset(offset)) => Ok(TrimBefore::Offset(Offset(offset))),
        Some(trim_request::Before::TimeMs(time_ms)) => Ok(TrimBefore::TimeMs(time_ms)),
        None => Err(invalid("before", "an offset or a time is required")),
    }
}

async fn trim(partition: &Partition, request: &wire::TrimRequest) -> Result<u64, Error> {
    partition.trim(trim_before(request)?, request.only_check).await.map(|log_start| log_start.0)
}

async fn count_deletions(partition: &Partition, request: &wire::CountDeletionsRequest) -> Result<u64, Error> {
    let trim = request.trim.as_ref().map(trim_before).transpose()?;
    partition.count_deletions(trim, request.retention_ms, request.retention_bytes).await
}

async fn delete_group(partition: &Partition, request: &wire::ForgetGroupRequest) -> Result<bool, Error> {
    partition.delete_group(&request.name, request.force, request.only_check).await
}

async fn pause(partition: &Partition, request: &wire::PauseRequest) -> Result<bool, Error> {
    partition.pause(&request.pause.clone().unwrap_or_default()).await.map(|()| true)
}

async fn add_group(partition: &Partition, request: &wire::AddGroupRequest) -> Result<bool, Error> {
    match request.named {
        true => partition.add_group(&request.name, request.all_jobs).await,
        false => partition.add_unnamed_group(&request.name).await,
    }
}

async fn open_jobs(partition: &Partition, request: &wire::OpenJobsRequest) -> Result<Bytes, Error> {
    let offsets = to_offsets(&request.offsets, "offsets").map_err(|cause| invalid("offsets", cause))?;
    let wait = arqon_spine_partition::JobsWait { settlement_ms: request.wait_ms, results_ms: request.results_wait_ms };
    partition.open_jobs(offsets, wait).await.map(|open| to_bytes(&open))
}

async fn schedule_states(
    partition: &Partition,
    _: &wire::ScheduleStatesRequest,
) -> Result<wire::ScheduleStates, Error> {
    partition.schedule_states().map(|states| wire::ScheduleStates { states })
}

/// RPC to the leader of a dead-letter partition.
pub enum DeadLetters {}

/// The result of listing or handling dead letters.
pub enum DeadLettersOutcome {
    Listed(wire::DeadLetters),
    Handled(wire::HandleDeadLettersResponse),
}

impl Rpc for DeadLetters {
    const KIND: &'static str = "dead-letters";
    type Request = wire::DeadLettersRequest;
    type Response = wire::DeadLettersAnswer;
}

impl LeaderRequest for DeadLetters {
    type Outcome = DeadLettersOutcome;

    fn group(request: &Self::Request) -> GroupId {
        GroupId(request.group)
    }

    fn execute<'a>(
        partition: &'a Partition,
        request: &'a Self::Request,
    ) -> BoxFuture<'a, Result<DeadLettersOutcome, Error>> {
        Box::pin(async move {
            if request.offsets.is_empty() {
                return partition.dead_letters().map(DeadLettersOutcome::Listed);
            }
            let jobs_topic = request.retry.then_some(&*request.jobs_topic);
            let (handled, refusal) = partition.retry_or_drop_dead_letters(&request.offsets, jobs_topic).await?;
            refusal.filter(|_| !request.lists_refusals).map_or(Ok(DeadLettersOutcome::Handled(handled)), Err)
        })
    }

    fn to_response(outcome: Result<DeadLettersOutcome, wire::Error>) -> wire::DeadLettersAnswer {
        let answer = match outcome {
            Ok(DeadLettersOutcome::Listed(dead_letters)) => DeadLettersAnswer::Letters(dead_letters),
            Ok(DeadLettersOutcome::Handled(handled)) => DeadLettersAnswer::Handled(handled),
            Err(error) => DeadLettersAnswer::Error(error),
        };
        wire::DeadLettersAnswer { answer: Some(answer) }
    }

    fn from_response(response: wire::DeadLettersAnswer) -> Option<Result<DeadLettersOutcome, wire::Error>> {
        response.answer.map(|answer| match answer {
            DeadLettersAnswer::Letters(dead_letters) => Ok(DeadLettersOutcome::Listed(dead_letters)),
            DeadLettersAnswer::Handled(handled) => Ok(DeadLettersOutcome::Handled(handled)),
            DeadLettersAnswer::Error(error) => Err(error),
        })
    }
}
