//! Replays of this partition's jobs, as the cluster metadata describes them.
//!
//! A replay is a separate queue group (`replay/ID`) over a range of offsets. Its jobs go to the workers of one operator
//! version, at lower priority than live jobs. `queue/` delivers them, and `log/` retains them.

use std::sync::Arc;

use arqon_proto::wire;
use arqon_spine_core::state::{LeaseOwner, REPLAY_GROUP};

use super::{canary, live_jobs::WorkerVersion};

/// Default replay rate in jobs per second while live jobs are being published or delivered. It barely affects live
/// jobs (`arqon-bench queue`).
const RATE_WITH_LIVE_JOBS: u32 = 500;

/// Metadata of a jobs topic's replays and of the operator versions that serve it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Replays {
    /// All replays with a lower number have existed.
    pub next_number: u64,
    /// Those that have not ended.
    pub running: Vec<Arc<wire::ReplayState>>,
    /// The replays, including ended ones, whose comparison reads this topic.
    pub compared: Vec<Arc<wire::ReplayState>>,
    /// Promoted operator versions, oldest first.
    pub promotions: Vec<wire::Promotion>,
    /// Running and aborted canaries. A results topic has those of its jobs topics.
    pub canaries: Vec<Arc<wire::Canary>>,
    /// The tenant's apps, without their queues.
    pub apps: Arc<Vec<wire::App>>,
    /// The live, canary and draining app versions that have this queue.
    pub app_queues: Vec<(wire::AppPhase, wire::Promotion)>,
    /// The retired app versions that had this queue, if no live version or canary has it.
    pub removed_queues: Vec<wire::Promotion>,
    /// Operator types that get no jobs.
    pub stopped: Vec<String>,
    /// The name of a stop that holds this exclusive queue for all workers.
    pub rig_stop: Option<String>,
}

impl Replays {
    /// The app versions that get jobs in `group`.
    pub(super) fn app_queues_of<'a>(
        &'a self,
        group: &'a str,
    ) -> impl Iterator<Item = (wire::AppPhase, &'a wire::Promotion)> {
        let queues = self.app_queues.iter().map(|(phase, queue)| (*phase, queue));
        queues.filter(move |(_, queue)| queue.groups.iter().any(|own| own == group))
    }

    /// The running canary that splits the jobs of `group`.
    pub(super) fn running_canary(&self, topic: &str, group: &str) -> Option<&Arc<wire::Canary>> {
        self.canaries.iter().find(|it| it.is_running() && it.promotion().topic == topic && canary::splits(it, group))
    }

    /// The last canary of a worker's version in `group`.
    pub(super) fn canary_of(&self, group: &str, owner: &LeaseOwner) -> Option<&Arc<wire::Canary>> {
        let is_own = |it: &wire::Canary| canary::is_promoted(it.promotion(), &owner.operator, &owner.operator_id);
        self.canaries.iter().rfind(|it| is_own(it) && canary::splits(it, group))
    }

    /// Whether a worker gets any live jobs, provided that it is approved.
    pub(super) fn accepts_live_jobs(&self, worker: &WorkerVersion<'_>) -> bool {
        !matches!(worker.live_jobs(self), wire::LiveJobs::NotPromoted | wire::LiveJobs::Retired)
            && self.stopped.iter().all(|stopped| stopped != worker.operator_type)
    }
}

/// The replay number in a replay's queue group name.
pub(super) fn replay_number(group: &str) -> Option<u64> {
    group.strip_prefix(REPLAY_GROUP)?.rsplit_once('@')?.1.parse().ok()
}

/// A replay on this partition.
#[derive(Clone, Debug)]
pub(crate) struct Replay {
    pub state: Arc<wire::ReplayState>,
    pub id: String,
    /// Name of the replay's queue group.
    pub group: String,
    pub first: u64,
    pub end: u64,
    /// Maximum number of jobs that this partition may deliver, if the replay has a limit.
    pub job_count_max: Option<u64>,
    /// The metadata records that retention has deleted some of the replay's jobs in this partition.
    pub is_cut_short: bool,
}

impl Replay {
    /// `None` where the replay has no part of this partition.
    pub(super) fn new(state: &Arc<wire::ReplayState>, partition: u32) -> Option<Self> {
        let spec = state.spec.as_ref()?;
        let range = spec.ranges.iter().find(|range| range.partition == partition)?;
        let id = arqon_spine_core::replay_state::replay_id(state);
        let group = format!("{REPLAY_GROUP}{id}");
        let is_cut_short = state.parts.iter().any(|part| part.partition == partition && part.cut_short);
        Some(Self {
            state: state.clone(),
            id,
            group,
            first: range.first,
            end: range.end,
            job_count_max: spec.job_count_max_of(partition),
            is_cut_short,
        })
    }

    pub(super) fn spec(&self) -> &wire::ReplaySpec {
        arqon_spine_core::replay_state::replay_spec(&self.state)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.state.phase() != wire::ReplayPhase::Running
    }

    /// This partition's rate limit in jobs per second; 0 means unlimited. `is_live_idle`: there is no live work.
    pub(super) fn rate(&self, is_live_idle: bool) -> f64 {
        let spec = self.spec();
        let partitions = spec.ranges.iter().filter(|range| range.first < range.end).count().max(1) as u64;
        let rate = if spec.rate == 0 && !is_live_idle { RATE_WITH_LIVE_JOBS } else { spec.rate };
        f64::from(rate) / partitions as f64
    }
}
