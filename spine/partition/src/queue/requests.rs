//! The requests that the queue task receives.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use arqon_proto::{
    Batch, labels_in,
    wire::{self, WorkReplays},
};
use arqon_spine_core::{
    error::Error,
    operators::DeadInstance,
    state::{LeaseOwner, PartitionState, Queue, ranges_of},
};
use tokio::{sync::oneshot, time::Instant};

use super::{
    dispatch::split::Side,
    ending::notices::Recipient,
    inspection::{explain::WaitingJob, reports::ReportReply, step_writes::StepWrite},
    leases::receipts::Receipt,
    rig::{RigReply, RigRequest},
};
use crate::{Replays, Replica, live_jobs::WorkerVersion};

/// How long a worker may take to ask again after an empty answer.
pub(crate) const REPOLL_TIME: Duration = Duration::from_secs(2);

pub type WorkReply = Result<(wire::Leased, Vec<Batch>, Receipt), Error>;

/// What decides which jobs a worker can get.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Labels {
    /// What it offers, sorted.
    pub(crate) offered: Arc<[String]>,
    /// Which part of the group's jobs its version gets. Set before each round of dispatching.
    pub(crate) side: Side,
}

impl Labels {
    pub(crate) fn new(mut labels: Vec<String>) -> Self {
        labels.sort_unstable();
        Self { offered: labels.into(), side: Side::Live }
    }

    /// Whether they include all of `needs`, as in a job's stamp.
    pub(crate) fn meet(&self, needs: &str) -> bool {
        labels_in(needs).all(|need| self.offered.binary_search_by(|label| label.as_str().cmp(need)).is_ok())
    }
}

/// How a worker asks for jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PollKind {
    Lease,
    /// With the ack of its previous jobs, which it cannot finish until this poll ends.
    Next,
    /// Gets no jobs. Its response lacks `can_watch` if it would have got one.
    Watch,
}

/// Until when a worker counts as asking for jobs. A watch is long, so its actual end is recorded.
#[derive(Clone)]
pub(crate) struct Presence {
    deadline: Instant,
    ended_at: Option<Arc<OnceLock<Instant>>>,
}

impl Presence {
    /// Also returns a guard, which records the end of a watch.
    pub(crate) fn new(kind: PollKind, deadline: Instant) -> (Self, impl Send) {
        let ended_at = (kind == PollKind::Watch).then(Arc::default);
        (Self { deadline, ended_at: ended_at.clone() }, ended_at.map(WatchGuard))
    }

    /// Whether it is a watch that is open, or whose worker is about to ask again.
    pub(crate) fn is_watching(&self) -> bool {
        self.ended_at.is_some() && self.until() > Instant::now()
    }

    pub(crate) fn until(&self) -> Instant {
        let ended_at = self.ended_at.as_ref().and_then(|ended_at| ended_at.get());
        *ended_at.unwrap_or(&self.deadline) + REPOLL_TIME
    }
}

struct WatchGuard(Arc<OnceLock<Instant>>);

impl Drop for WatchGuard {
    fn drop(&mut self) {
        self.0.get_or_init(Instant::now);
    }
}

/// A worker's long poll for jobs.
pub(crate) struct WorkRequest {
    pub(crate) kind: PollKind,
    pub(crate) presence: Presence,
    pub(crate) owner: Arc<LeaseOwner>,
    pub(crate) job_count_max: usize,
    pub(crate) since: Instant,
    pub(crate) deadline: Instant,
    /// Type and version of the worker's operator.
    pub(crate) operator: Option<(String, String)>,
    /// The operator's app; empty if it has none.
    pub(crate) app: String,
    /// Whether it may get live jobs and replays with effects.
    pub(crate) is_approved: bool,
    pub(crate) replays: WorkReplays,
    /// Why its group may not start yet.
    pub(crate) group_wait: Option<String>,
    /// Whether the worker runs jobs from a crashed worker one at a time.
    pub(crate) isolates: bool,
    /// Whether it reports the start of each such job.
    pub(crate) reports_isolated_starts: bool,
    /// Whether it marks the steps that it hands over to.
    pub(crate) marks_steps: bool,
    pub(crate) labels: Labels,
    /// Why the worker asks for no jobs; usually empty.
    pub(crate) not_ready: String,
    pub(crate) reply: oneshot::Sender<WorkReply>,
}

impl WorkRequest {
    /// Whether the caller is still waiting for the response.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.reply.is_closed()
    }

    /// `None` unless it acts as an operator.
    pub(crate) fn version<'a>(&'a self, group: &'a str) -> Option<WorkerVersion<'a>> {
        let (operator_type, version) = self.operator.as_ref()?;
        let waits = self.replays == WorkReplays::Only;
        Some(WorkerVersion {
            group,
            operator_type,
            operator_id: &self.owner.operator_id,
            version,
            app: &self.app,
            waits,
        })
    }

    /// Whether it gets live jobs, or those that are pinned to its version.
    pub(crate) fn accepts_live_jobs(&self, group: &str, replays: &Replays) -> bool {
        self.is_approved
            && self.group_wait.is_none()
            && replays.rig_stop.is_none()
            && self.version(group).is_none_or(|worker| replays.accepts_live_jobs(&worker))
    }

    /// Whether it gets the jobs of a replay.
    pub(crate) fn accepts_replay_jobs(&self, spec: &wire::ReplaySpec, replays: &Replays) -> bool {
        let is_target = |(kind, version): &(String, String)| {
            spec.is_for(kind, &self.owner.operator_id, version) && !replays.stopped.contains(kind)
        };
        (self.is_approved || !spec.effects)
            && replays.rig_stop.is_none()
            && self.replays != WorkReplays::None
            && self.operator.as_ref().is_some_and(is_target)
    }

    /// Responds with no jobs.
    pub(crate) fn respond_empty(self, replica: &Replica, can_watch: bool) {
        let group_wait = self.group_wait.unwrap_or_default();
        let leased = wire::Leased { group_wait, can_watch, ..leased(replica, Vec::new(), 0) };
        let _ = self.reply.send(Ok((leased, Vec::new(), Receipt::empty())));
    }

    pub(crate) fn reject(self, cause: Error) {
        // The caller may have stopped waiting.
        let _ = self.reply.send(Err(cause));
    }
}

/// The response to a work request.
pub(crate) fn leased(replica: &Replica, leases: Vec<wire::Lease>, queue_id: u64) -> wire::Leased {
    wire::Leased {
        leases,
        topic: replica.topic.name.clone(),
        partition: replica.partition.0,
        queue_id,
        can_complete: !replica.topic.exclusive,
        ..Default::default()
    }
}

/// What a [`Settle`] request does with its leases.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SettleKind {
    Ack,
    Nack {
        delay_ms: u32,
        /// The worker has not started these jobs.
        unstarted: bool,
        reason: String,
    },
    Renew {
        /// The leases whose jobs the worker has not started.
        unstarted: Vec<wire::LeaseRef>,
        /// Only report which jobs have started; do not extend the leases.
        only_tells: bool,
    },
}

/// A request to the queue task.
pub(crate) enum Request {
    Work {
        group: String,
        waiting: WorkRequest,
    },
    Settle(Settle),
    DeleteGroup(DeleteGroup),
    Pause(Pause),
    Cancel(Cancel),
    AddGroup(AddGroup),
    /// With the job's original offset.
    Report(Box<wire::ReportJob>, u64, ReportReply),
    StoreSteps(Box<StepWrite>),
    /// Answered with why each group is not running the job. Dropped when this replica does not lead.
    Explain(WaitingJob, oneshot::Sender<Vec<(String, wire::JobWait)>>),
    Rig(Box<RigRequest>, RigReply),
    /// Answered with the workers and running jobs of both versions. Dropped when this replica does not lead.
    ObserveCanary(Box<wire::Promotion>, oneshot::Sender<wire::CanaryObservation>),
    /// Answered with the jobs of an app's version, except for these. Dropped when this replica does not lead.
    ObserveApp(Box<wire::Promotion>, roaring::RoaringTreemap, oneshot::Sender<wire::AppObservation>),
    /// Answered with the jobs that no app version can run. Dropped when this replica does not lead.
    FindStranded(oneshot::Sender<Vec<(String, roaring::RoaringTreemap)>>),
    /// Answered with the worker's leases that were cancelled. Dropped when this replica does not lead.
    PollNotices(Recipient, oneshot::Sender<Vec<wire::LeaseRef>>),
    ExpireOperator(DeadInstance),
    /// A connection over which workers reported prefetched jobs has closed.
    Disconnected(u64),
    /// Stop granting jobs. Answered once no grant is in flight.
    Drain(oneshot::Sender<()>),
}

/// A request to pause or resume a queue.
pub(crate) struct Pause {
    pub(crate) pause: wire::QueuePause,
    pub(crate) reply: oneshot::Sender<Result<(), Error>>,
}

/// A request to cancel a job.
pub(crate) struct Cancel {
    /// The offset at which the job was published.
    pub(crate) first: u64,
    /// An expiry is refused while the job runs.
    pub(crate) end: wire::JobEnd,
    /// Whether the job ended by cancellation rather than for another reason.
    pub(crate) reply: oneshot::Sender<Result<bool, Error>>,
}

/// A request to create the queue of a group, unless it exists.
pub(crate) struct AddGroup {
    pub(crate) group: String,
    /// The jobs that it skips.
    pub(crate) ended: Option<wire::OffsetSet>,
    /// Whether it is created by name. This also applies to a group that exists.
    pub(crate) is_named: bool,
    /// Whether the group is new, or newly named.
    pub(crate) reply: oneshot::Sender<Result<bool, Error>>,
}

/// A request to delete a queue group.
pub(crate) struct DeleteGroup {
    pub(crate) group: String,
    pub(crate) force: bool,
    pub(crate) only_check: bool,
    /// Whether there is, or was, such a group.
    pub(crate) reply: oneshot::Sender<Result<bool, Error>>,
}

/// A request to ack, nack or renew leases.
pub(crate) struct Settle {
    pub(crate) kind: SettleKind,
    pub(crate) group: String,
    pub(crate) leases: Vec<wire::LeaseRef>,
    /// The expected queue id; 0 means the group's current queue.
    pub(crate) queue_id: u64,
    /// The connection that the request arrived on.
    pub(crate) connection: u64,
    /// For an ack that may wait for the entry of the next job: when it arrived.
    pub(crate) lingers_since: Option<Instant>,
    pub(crate) reply: oneshot::Sender<Result<wire::Settled, Error>>,
}

impl Settle {
    /// The expected queue, if it still exists. A re-created queue reuses the same numbers for different leases.
    pub(crate) fn queue<'a>(&self, state: &'a PartitionState) -> Option<&'a Queue> {
        state.queue(&self.group).filter(|queue| self.queue_id == 0 || self.queue_id == queue.id())
    }

    /// Splits the request's leases into those still held in `queue` and those that are lost.
    pub(crate) fn split(&self, queue: Option<&Queue>) -> (Vec<wire::OffsetRange>, Vec<wire::LeaseRef>) {
        let Some(queue) = queue else { return (Vec::new(), self.leases.clone()) };
        let of = |leases: &[wire::LeaseRef]| ranges_of(leases.iter().map(|lease| (lease.offset, lease.attempt)));
        let all = of(&self.leases);
        if all.iter().all(|range| queue.is_all_leased(range)) {
            return (all, Vec::new());
        }
        let (held, lost): (Vec<_>, _) =
            self.leases.iter().partition(|lease| queue.is_leased(lease.offset, lease.attempt));
        (of(&held), lost)
    }
}

impl Request {
    pub(crate) fn reject(self, cause: Error) {
        match self {
            Self::Work { waiting, .. } => waiting.reject(cause),
            Self::Settle(settle) => drop(settle.reply.send(Err(cause))),
            Self::AddGroup(add) => drop(add.reply.send(Err(cause))),
            Self::DeleteGroup(delete) => drop(delete.reply.send(Err(cause))),
            Self::Pause(pause) => drop(pause.reply.send(Err(cause))),
            Self::Cancel(cancel) => drop(cancel.reply.send(Err(cause))),
            Self::Rig(_, reply) => drop(reply.send(Err(cause))),
            Self::Report(.., reply) => drop(reply.send(Err(cause))),
            Self::StoreSteps(write) => drop(write.reply.send(Err(cause))),
            Self::PollNotices(..)
            | Self::Explain(..)
            | Self::ObserveCanary(..)
            | Self::ObserveApp(..)
            | Self::FindStranded(_)
            | Self::ExpireOperator(_)
            | Self::Disconnected(_)
            | Self::Drain(_) => {}
        }
    }
}
