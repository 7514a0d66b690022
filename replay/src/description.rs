//! The state and progress of a replay.

use arqon_admin::{Control, Error, Progress, ProgressFn, STALE_WARNING, is_stale};
use arqon_proto::wire;

use super::pipeline::Plan;

/// A replay as the control plane describes it.
#[derive(Clone, Debug)]
pub struct Replay {
    /// The replicated state: phase, times and finished partitions.
    pub state: wire::ReplayState,
    /// The parameters that it was started with.
    pub spec: wire::ReplaySpec,
    /// The progress of the unfinished partitions whose leader responded.
    pub progress: Vec<wire::ReplayProgress>,
    /// The live operators that match the replay's operator and version.
    pub operators: Vec<wire::OperatorStatus>,
    /// How many of their workers accept replays of the source topic, if known.
    pub worker_count: Option<u32>,
    /// Partitions in which retention has removed the start of the range. Only set in the response to starting it.
    pub trimmed: Vec<u32>,
}

impl From<wire::Replay> for Replay {
    fn from(replay: wire::Replay) -> Self {
        let wire::Replay { state, progress, operators, worker_count, trimmed, .. } = replay;
        let state = state.unwrap_or_default();
        let spec = state.spec.clone().unwrap_or_default();
        Self { state, spec, progress, operators, worker_count, trimmed }
    }
}

impl Replay {
    /// Looks a replay up by name.
    ///
    /// # Errors
    /// The replay does not exist, or the control plane is unreachable or rejects the request.
    pub async fn describe(control: &mut Control, name: &str) -> Result<Self, Error> {
        let request = control.request(wire::DescribeReplayRequest { name: name.to_owned(), ..Default::default() });
        Ok(control.client().describe_replay(request).await?.into_inner().into())
    }

    /// Lists the replays of the token's tenant, without their progress and workers.
    ///
    /// # Errors
    /// The control plane is unreachable or rejects the request.
    pub async fn list(control: &mut Control, progress: ProgressFn<'_>) -> Result<Vec<Self>, Error> {
        let request = control.request(wire::ListReplaysRequest {});
        let response = control.client().list_replays(request).await?;
        if is_stale(&response) {
            progress(Progress::Warning(STALE_WARNING.to_owned()));
        }
        let replays = response.into_inner().replays;
        Ok(replays.into_iter().map(Self::from).collect())
    }

    /// Applies `change` to a replay and its baseline. Returns the replay, and whether it changed.
    ///
    /// # Errors
    /// The replay does not exist, or its current phase does not allow the change.
    pub async fn change(
        control: &mut Control,
        name: &str,
        change: wire::ReplayChange,
        progress: ProgressFn<'_>,
    ) -> Result<(Self, bool), Error> {
        let all = Self::list(control, progress).await?;
        let request = control.request(wire::ChangeReplayRequest { name: name.to_owned(), change: change.into() });
        let replay = Self::from(control.client().change_replay(request).await?.into_inner());
        let is_deletion = change == wire::ReplayChange::Delete;
        for baseline in all.iter().filter(|other| other.spec.baseline == name) {
            // The baseline may still wait for a worker after its replay is done, so it is cancelled before deletion.
            for change in is_deletion.then_some(wire::ReplayChange::Cancel).into_iter().chain([change]) {
                let name = baseline.spec.name.clone();
                let request = control.request(wire::ChangeReplayRequest { name, change: change.into() });
                // This fails if the baseline is already done.
                _ = control.client().change_replay(request).await;
            }
        }
        let before = all.iter().find(|before| before.state.number == replay.state.number);
        let is_changed = is_deletion || before.is_none_or(|before| before.phase() != replay.phase());
        Ok((replay, is_changed))
    }

    /// The request that starts this replay's baseline: the same jobs on the old `version`.
    pub fn baseline_request(&self, version: String) -> wire::StartReplayRequest {
        let name = format!("{}.baseline", self.spec.name);
        let baseline = self.spec.name.clone();
        let spec = wire::ReplaySpec { name, version, baseline, ..self.spec.clone() };
        wire::StartReplayRequest { spec: Some(spec), ..Default::default() }
    }

    /// Finds this replay's baseline in `all`. A baseline that is older than this replay belongs to an earlier replay of
    /// the same name.
    pub fn baseline<'a>(&self, all: &'a [Self]) -> Option<&'a Self> {
        all.iter().find(|other| other.spec.baseline == self.spec.name && other.state.number > self.state.number)
    }

    /// The plan of a pipeline replay, if this client can read it.
    pub fn plan(&self) -> Option<Plan> {
        Plan::of(self).ok().flatten()
    }

    /// `NAME@NUMBER`, as recorded in the provenance of its results.
    pub fn id(&self) -> String {
        format!("{}@{}", self.spec.name, self.state.number)
    }

    /// The replayed operator, as `NAME@VERSION`.
    pub fn operator(&self) -> String {
        format!("{}@{}", self.spec.operator_type, self.spec.version)
    }

    /// The name of the current phase.
    pub fn phase(&self) -> &'static str {
        match self.state.phase() {
            wire::ReplayPhase::Running => "running",
            wire::ReplayPhase::Paused => "paused",
            wire::ReplayPhase::Done => "done",
            wire::ReplayPhase::Cancelled => "cancelled",
        }
    }

    /// Whether it is done or cancelled.
    pub fn has_ended(&self) -> bool {
        matches!(self.state.phase(), wire::ReplayPhase::Done | wire::ReplayPhase::Cancelled)
    }

    /// Whether retention removed some of its jobs before they were replayed.
    pub fn has_trimmed_jobs(&self) -> bool {
        self.state.parts.iter().any(|part| part.cut_short)
    }

    /// Whether it has no filter, sample or limit.
    pub(super) fn is_unrestricted(&self) -> bool {
        self.spec.filter.is_empty() && self.spec.sample == 0 && self.spec.job_count_max == 0
    }

    /// Whether it replays every job in its range.
    pub(super) fn selects_all_jobs(&self) -> bool {
        self.is_unrestricted() && self.skips() == wire::ReplaySkips::default()
    }

    /// The sum over the partitions whose progress is known.
    pub(super) fn skips(&self) -> wire::ReplaySkips {
        let of_range = |range: &wire::ReplayRange| match self.finished_part(range.partition) {
            Some(part) => part.skips.as_ref(),
            None => self.progress_of(range.partition)?.skips.as_ref(),
        };
        let mut sum = wire::ReplaySkips::default();
        self.spec.ranges.iter().filter_map(of_range).for_each(|skips| sum.include(skips));
        sum
    }

    /// The needs of a job at which it waits, because no worker of its version meets them.
    pub(super) fn waits_for(&self) -> Option<&str> {
        self.progress.iter().map(|progress| &*progress.waits_for).find(|needs| !needs.is_empty())
    }

    fn finished_part(&self, partition: u32) -> Option<&wire::ReplayPart> {
        self.state.parts.iter().find(|part| part.partition == partition && part.done)
    }

    fn progress_of(&self, partition: u32) -> Option<&wire::ReplayProgress> {
        self.progress.iter().find(|progress| progress.partition == partition)
    }

    /// Partitions whose progress is unknown: their leader does not respond, or the replay was cancelled before they
    /// finished.
    pub fn unknown_partitions(&self) -> Vec<u32> {
        let partitions = self.spec.ranges.iter().map(|range| range.partition);
        partitions.filter(|at| self.finished_part(*at).is_none() && self.progress_of(*at).is_none()).collect()
    }

    /// The total number of jobs that it delivers, if known. With a filter or a sample this is an upper bound.
    pub fn job_count(&self) -> Option<u64> {
        if self.spec.is_pipeline() {
            return self.plan().map(|plan| plan.shape.job_count);
        }
        let count = |range: &wire::ReplayRange| match self.finished_part(range.partition) {
            Some(part) => Some(part.jobs),
            None => {
                let count = self.progress_of(range.partition)?.job_count?;
                Some(self.spec.job_count_max_of(range.partition).map_or(count, |limit| count.min(limit)))
            }
        };
        self.spec.ranges.iter().map(count).sum()
    }

    /// For a replay with effects: a warning that says how many jobs repeat theirs.
    pub fn effects_warning(&self) -> Option<String> {
        let wire::ReplaySpec { name, source, ranges, effects, .. } = &self.spec;
        let count = self.job_count().unwrap_or_else(|| ranges.iter().map(|range| range.end - range.first).sum());
        effects.then(|| format!("replay {name} repeats the side effects of up to {count} jobs of {source}"))
    }

    /// What an unfinished pipeline replay lacks: a client that runs it, or workers.
    pub(super) fn pipeline_waits_for(&self) -> Option<String> {
        let now_ms = arqon_admin::millis(std::time::UNIX_EPOCH.elapsed().unwrap_or_default());
        match &self.state.driver {
            Some(driver) if now_ms.saturating_sub(driver.time_ms) < wire::ReplayDriver::LEASE_MS => {
                (!driver.waits_for.is_empty()).then(|| driver.waits_for.clone())
            }
            _ => Some(format!("no client is running it; run `arqon replay status {} --wait`", self.spec.name)),
        }
    }

    /// Whether a live worker may accept its jobs.
    pub fn has_workers(&self) -> bool {
        if self.spec.is_pipeline() {
            return self.pipeline_waits_for().is_none();
        }
        !self.operators.is_empty() && self.worker_count != Some(0)
    }

    /// The number of jobs delivered, and the completed fraction (0 to 1) of its range or of its job limit, whichever is
    /// larger.
    pub fn completion(&self) -> (u64, f64) {
        if self.spec.is_pipeline() {
            let jobs = self.state.driver.as_ref().map_or(0, |driver| driver.jobs);
            return (jobs, self.job_count().map_or(0.0, |count| (jobs as f64 / count.max(1) as f64).min(1.0)));
        }
        let mut jobs = 0;
        let mut completed = 0.0;
        let mut all = 0.0;
        for range in &self.spec.ranges {
            let size = (range.end - range.first) as f64;
            all += size;
            match (self.finished_part(range.partition), self.progress_of(range.partition)) {
                (Some(part), _) => (jobs, completed) = (jobs + part.jobs, completed + size),
                (_, Some(live)) => {
                    jobs += live.jobs;
                    let settled = live.jobs.saturating_sub(live.leased + live.pending);
                    let limit = self.spec.job_count_max_of(range.partition);
                    let of_limit = limit.map_or(0.0, |limit| size * settled.min(limit) as f64 / limit.max(1) as f64);
                    completed += of_limit.max((live.floor.clamp(range.first, range.end) - range.first) as f64);
                }
                _ => {}
            }
        }
        (jobs, if all == 0.0 { 1.0 } else { completed / all })
    }
}
