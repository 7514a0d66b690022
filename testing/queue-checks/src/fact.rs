//! The events in a queue's history: requests, responses and the final read.

use serde::{Deserialize, Serialize};

/// A job's options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobOptions {
    /// Minimum time from the write to the first delivery; 0 for no delay.
    pub delay_ms: u64,
    /// Time after the write at which the job expires if it has not started; 0 for never.
    pub ttl_ms: u64,
    /// Higher priorities are delivered first.
    pub priority: i32,
    /// Deduplication id.
    pub id: Option<String>,
    /// Ordering key: the job runs after earlier jobs with this key.
    pub key: Option<String>,
    /// A key that only limits apply to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limited_key: Option<String>,
    /// Jobs with different fairness keys take turns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fairness_key: Option<String>,
    /// Labels that its worker must have.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
    /// For a join: the partition and original offset of the jobs that it waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Vec<(u32, u64)>>,
}

/// A job's outcome, according to its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// A worker completed it.
    Done,
    /// A client cancelled it.
    Cancelled,
    /// Its TTL elapsed.
    Expired,
    /// It ran out of attempts and was dead-lettered.
    Dead,
    /// It may have fired, and is not repeatable.
    #[serde(rename = "effect-unknown")]
    EffectUnknown,
}

/// How a pulse ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PulseEnd {
    /// It ran for its full length.
    Completed,
    /// The SDK told the gateway to silence the rig.
    Interrupted,
    /// The gateway died without a report. Its output stays on.
    Orphaned,
    /// The gateway lost its connection to the rig, and left the pulse open. Its output stays on.
    Disconnected,
}

/// How a worker ended a step of a pipeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepEnd {
    /// With a successful result.
    Succeeded,
    /// With a failed result.
    Failed,
    /// With a reference to the job of this name.
    HandedOver(String),
}

/// A budget, or an amount that was used. The rig draws 1 W.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Number of pulses.
    pub runs: u64,
    /// Energy.
    pub microjoules: u64,
}

/// A client's action or observation. A client has at most one request in flight, so a response belongs to its preceding
/// request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "fact")]
pub enum Fact {
    /// A job, or a write to a compacted topic, is about to be published. Its value is unique within the topic.
    Publishes {
        job: u64,
        #[serde(rename = "wish")]
        options: JobOptions,
    },
    /// The job was stored at `offset`. `known` is the latest run of an earlier job with the same id.
    Published { job: u64, offset: u64, known: Option<u64> },
    /// A worker of `version` requests jobs. A `candidate` accepts only replayed jobs.
    Asks { version: u32, candidate: bool },
    /// The worker leased a job. `replay` is the replay's id, or empty for a live job.
    Takes { job: Option<u64>, offset: u64, attempt: u32, replay: String },
    /// The worker starts to write a job's result.
    Completes { offset: u64 },
    /// The worker starts to acknowledge a job; `alone` means without a result.
    Settles { offset: u64, attempt: u32, alone: bool },
    /// The worker starts to return a job to the queue.
    Nacks { offset: u64, attempt: u32 },
    /// The labels of a worker.
    Offers { labels: Vec<String> },
    /// The partition has had these limits from the start; 0 is unlimited.
    Limits { concurrency: u32, key_concurrency: u32 },
    /// The whole log of an attempt was acknowledged.
    Logged { offset: u64, attempt: u32, text: String },
    /// More log output was acknowledged after the worker had released the lease.
    LoggedLate { offset: u64, attempt: u32 },
    /// The final read found a part of an attempt's log.
    LogFound { offset: u64, attempt: u32, text: String },
    /// A worker runs a recorded step, because it has read no result for it.
    StepRuns { offset: u64, attempt: u32, number: u32 },
    /// The result of that step was acknowledged.
    StepStored { offset: u64, attempt: u32, number: u32 },
    /// A step was acknowledged for a lease that the worker knew to have ended.
    StepStoredLate { offset: u64, attempt: u32 },
    /// The final read found the result of a step of the job that was published at `first`.
    StepFound { first: u64, number: u32 },
    /// The final read found jobs for these firings of a schedule, in log order, and whether they reach the present.
    Firings { times_ms: Vec<u64>, is_current: bool },
    /// A client requests cancellation of the job published at `offset`.
    Cancels { offset: u64 },
    /// The response: the run published at `offset` was cancelled, or was already done.
    Cancelled { offset: u64, cancelled: bool },
    /// A client requests to pause or resume the queue.
    Pauses { paused: bool },
    /// The pause or resume was acknowledged.
    Paused { paused: bool },
    /// A client requests to retry or drop dead letters.
    Handles { letters: Vec<u64>, retry: bool },
    /// The retry or drop was acknowledged.
    Handled { letters: Vec<u64>, retry: bool },
    /// A replay of the jobs in `first..end` started.
    Replays { replay: String, first: u64, end: u64 },
    /// The broker reported the replay as done.
    ReplayEnds { replay: String },
    /// A gateway asks to fire a job. `lease` differs for each lease of that job.
    Fires { job: u64, lease: String, repeatable: bool },
    /// The gateway turns the rig on.
    PulseStarts,
    /// The gateway has driven the rig for this long since its `PulseStarts`.
    PulseEnds { microseconds: u64, end: PulseEnd },
    /// A gateway's silence hook switches all outputs off.
    HookSilences,
    /// The administrator switches all outputs off, before acknowledging the open pulses.
    AdminSilences,
    /// A client requests a budget, which is no lower than the earlier ones.
    Budgets { limit: Usage },
    /// A client requests an emergency stop of the gateways.
    StopsNow,
    /// A stop of the gateways was acknowledged and stored. The clients in `silent` have confirmed it.
    Stopped { silent: Vec<u64> },
    /// The response to an emergency stop says that the rig is silent.
    ReportedSilent,
    /// A client requests to lift the stop.
    Resumes,
    /// The topic is compacted. Unless its tombstones expire within seconds, they outlast the run.
    Compacts { expires_tombstones: bool },
    /// The write that is about to be published is a tombstone.
    Deletes { job: u64 },
    /// A reader got its next records from `node` or the leader: each offset, and its write unless the record is corrupt.
    Read { node: Option<u64>, records: Vec<(u64, Option<u64>)> },
    /// A read failed with an unexpected gap or bad data, or a worker or waiter failed permanently.
    ReadFailed { error: String },
    /// After the last write, a pass compacted the records before `end`.
    Compacted { end: u64 },
    /// After that pass, a reader has reached the end. One that `has_lagged` began before it.
    CaughtUp { has_lagged: bool },
    /// A change was acknowledged for all nodes but `unconfirmed`.
    Changed { setting: Setting, unconfirmed: Vec<u64> },
    /// The same client tried the old setting afterwards, at `node` if that is known.
    Probed { setting: Setting, node: Option<u64>, is_in_effect: bool },
    /// A worker starts an attempt of a job of a pipeline. The follow-up of a join has `members`.
    StepStarts { step: String, members: Vec<String>, is_scheduled: bool },
    /// The worker starts to write that job's result.
    StepEnds { step: String, end: StepEnd },
    /// The broker reported that the pipeline of `first` ended at `last`. `None` is any outcome that no worker causes.
    PipelineEnded { first: String, last: String, end: Option<StepEnd>, reason: String },
    /// The answer of the client `by` to the question `step` was acknowledged.
    Answered { step: String, by: u64 },
    /// The final read found an answer, which names its client unless it is malformed.
    AnswerFound { step: String, by: Option<u64> },
    /// The queue will grow and move. Its facts are all recorded for partition 0.
    Reshapes,
    /// A worker starts an attempt of a job of such a queue.
    JobStarts { job: u64, in_partition: u32 },
    /// The worker starts to write that job's result.
    JobEnds { job: u64 },
    /// The submitter of `job` got the result of the job `result_of`, or an outcome without a result.
    Awaited { job: u64, result_of: Option<u64> },
    /// An administrator is about to spread the keys, which forgets the job ids.
    ForgetsIds,
    /// The cluster reported an operation as complete.
    Reshaped { operation: Operation },
    /// An operation did not end in time after the faults.
    Unfinished { what: String },
    /// The cluster was lost, and restored with everything that was acknowledged before `complete_ns`.
    Restored { complete_ns: u64 },
    /// The final read found a job. `first` is its original offset, and `letter` the dead letter that it retries.
    Stands { offset: u64, job: Option<u64>, first: u64, letter: Option<u64> },
    /// The final read found a result for the job published at `first`.
    Result { first: u64, job: Option<u64>, end: Outcome, replay: String, topic_is_live: bool },
    /// The final read is complete.
    Closed,
    /// What the queue has spent, read after `Closed`.
    Spent { spent: Usage },
}

/// A change of a queue's partitions or replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// Added partitions take jobs.
    Growth,
    /// Keys and job ids use all partitions.
    SpreadKeys,
    /// Every partition has one more replica.
    RaiseReplication,
    /// Every partition has lost that replica again.
    LowerReplication,
    /// A rebalance has moved replicas and ended.
    Rebalance,
    /// A rebalance was cancelled and has ended.
    CancelRebalance,
}

/// A change of the cluster's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    /// A topic's retention is raised.
    Retention,
    /// A token is revoked.
    Token,
    /// A policy is bound to a topic.
    Policy,
    /// The approval of an operator version is withdrawn.
    Approval,
}

/// A fact with its client, partition and time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Monotonic time in ns.
    #[serde(skip)]
    pub at_ns: u64,
    /// Client id.
    pub client: u64,
    /// The partition. A fact about the whole topic is recorded once for each partition.
    #[serde(skip)]
    pub partition: u32,
    #[serde(flatten)]
    pub fact: Fact,
}
