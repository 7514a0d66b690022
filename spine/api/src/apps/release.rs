//! Checks a promotion or canary of an app against its workers, and completes its command.

use arqon_proto::{
    Feature,
    lifecycle::check_version,
    wire::{
        AppChange, AppPhase, AppVersion, Canary, ChangeAppCommand, Promotion, QueueSettingsChange, Schedule,
        VerdictOutcome, WorkerPool,
    },
};
use arqon_spine_cluster::{
    apps::observe_jobs,
    canaries::{check_score_applies, checked_score},
};
use arqon_spine_core::error::{Error, ErrorKind, Unready, error, invalid};
use arqon_spine_metadata::complete_limits;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::{Change, FAILOVER_TIMEOUT, RETRY_DELAY, authorize_queues, listed};
use crate::canaries::once_workers_poll;

/// The topics of the queues that `is_selected` selects, if there are any.
fn topics_where(queues: &[Promotion], is_selected: impl Fn(&Promotion) -> bool) -> Option<String> {
    let topics = Vec::from_iter(queues.iter().filter(|queue| is_selected(queue)).map(|queue| queue.topic.clone()));
    (!topics.is_empty()).then(|| listed(&topics, ", "))
}

impl Change<'_> {
    fn name(&self) -> String {
        format!("{}@{}", self.app.name, self.request.version)
    }

    fn is_hotfix(&self) -> bool {
        self.request.verdict.as_ref().is_some_and(|verdict| verdict.outcome() == VerdictOutcome::Hotfix)
    }

    pub(super) fn keeps_verdicts(&self) -> bool {
        self.state.require_feature(Feature::Verdicts).is_ok()
    }

    pub(super) async fn add_release(&self, command: &mut ChangeAppCommand) -> Result<(), Error> {
        check_version(&self.request.version)?;
        if self.is_hotfix() && self.request.change() == AppChange::Canary {
            return Err(invalid("verdict", "a hotfix has no canary"));
        }
        let live = self.app.in_phase(AppPhase::Live);
        let mut version = match self.app.in_phase(AppPhase::Canary) {
            Some(canary) if canary.version == self.request.version => {
                command.canaries = self.advance_canary(canary).await?;
                canary.clone()
            }
            other => {
                let mut version = self.registered(&self.request.version)?;
                if live.is_none() && other.is_none() {
                    command.adopted = self.find_predecessor().await?;
                }
                let replaced = live.or(command.adopted.as_ref());
                self.add_evidence(&mut version, replaced)?;
                self.check_approvals(&version)?;
                if self.request.change() == AppChange::Canary {
                    command.canaries =
                        once_workers_poll(|| self.start_canary(&version, replaced, command.time_ms)).await?;
                    command.retry_of = version.queues.iter().map(|queue| self.retry_of(queue)).max().unwrap_or(0);
                }
                version
            }
        };
        if self.request.change() == AppChange::Promote && version.replaces != version.version {
            let others = Vec::from_iter(self.workers.versions());
            let checks = Vec::from_iter(
                version.queues.iter().map(|queue| self.api.check_labels(&self.app.tenant, queue, &others)),
            );
            try_join_all(checks).await?;
            version.queues.iter_mut().for_each(|queue| self.add_earlier_settings(queue));
        }
        version.queues.iter_mut().for_each(|queue| queue.time_ms = command.time_ms);
        if let Some((asked, queue)) = self.request.verdict.clone().zip(version.queues.first()) {
            let verdict = self.api.checked_verdict(self.session, asked, queue)?;
            // Promoting the live version again only adds queues.
            let is_live = live.is_some_and(|live| live.version == version.version);
            command.verdict = Some(verdict).filter(|_| self.keeps_verdicts() && !is_live);
        }
        if self.is_hotfix() {
            command.drain_ms = 0;
        }
        command.version = Some(version);
        Ok(())
    }

    /// Records the limits and the schedule that the queue's task replaces once it is live.
    fn add_earlier_settings(&self, queue: &mut Promotion) {
        let Some(topic) = self.state.topic(&self.app.tenant, &queue.topic) else { return };
        let now = topic.queue_settings().unwrap_or_default();
        let declares = |option| self.workers.declares(queue, option);
        let limits = QueueSettingsChange {
            concurrency: declares("concurrency").then_some(now.concurrency),
            rate: declares("rate").then(|| now.rate.unwrap_or_default()),
            key_concurrency: declares("key_concurrency").then_some(now.key_concurrency),
            key_rate: declares("key_rate").then(|| now.key_rate.unwrap_or_default()),
            fair: declares("fair").then_some(now.fair),
            ..Default::default()
        };
        let schedule = declares("schedule").then(|| {
            let name = queue.operator_type.clone();
            let known = self.state.schedule(&self.app.tenant, &name).cloned().unwrap_or_default();
            let Schedule { cron, zone, overlap, catch_up, .. } = known;
            Schedule { name, cron, zone, overlap, catch_up, ..Default::default() }
        });
        queue.earlier_limits = Some(limits).filter(|limits| *limits != QueueSettingsChange::default());
        queue.earlier_schedule = schedule;
    }

    /// A version with the queues of its live workers.
    fn registered(&self, version: &str) -> Result<AppVersion, Error> {
        let mut registered = self.workers.version(version);
        for queue in registered.queues.iter_mut().filter(|_| self.keeps_verdicts()) {
            queue.replay_unsafe = self.workers.is_replay_unsafe(queue);
        }
        authorize_queues(self.session, &registered.queues)?;
        let name = format!("{}@{version}", self.app.name);
        if registered.queues.is_empty() {
            return Err(invalid("version", format!("no worker of {name} is running; start its workers first")));
        }
        if let Some([one, other]) = registered.queues.windows(2).find(|pair| pair[0].topic == pair[1].topic) {
            let types = format!("{} and {}", one.operator_type, other.operator_type);
            return Err(invalid("queues", format!("{name} has the operator types {types} on {}; use one", one.topic)));
        }
        Ok(registered)
    }

    /// The version that has taken the live jobs before the app's first release.
    async fn find_predecessor(&self) -> Result<Option<AppVersion>, Error> {
        let mut serving = Vec::from_iter(self.request.replaces.clone().filter(|version| !version.is_empty()));
        if self.request.replaces.is_none() {
            for version in self.workers.versions() {
                let is_candidate = version != self.request.version && self.app.version(version).is_none();
                if is_candidate && self.gets_live_jobs(version).await? {
                    serving.push(version.to_owned());
                }
            }
        }
        match &serving[..] {
            [] => Ok(None),
            [version] => {
                check_version(version)?;
                let adopted = AppVersion { adopted: true, ..self.registered(version)? };
                // An adopted version is live during a canary, and after an undo.
                if let Err(refusal) = self.state.check_not_refused(&self.app.tenant, &adopted.queues[0])
                    && !self.gets_live_jobs(version).await?
                {
                    return Err(refusal);
                }
                Ok(Some(adopted))
            }
            _ => {
                let versions = listed(&serving, ", ");
                Err(invalid(
                    "replaces",
                    format!("the versions {versions} all take live jobs; name one with --replaces"),
                ))
            }
        }
    }

    async fn gets_live_jobs(&self, version: &str) -> Result<bool, Error> {
        let registered = self.workers.version(version);
        let deadline = Instant::now() + FAILOVER_TIMEOUT;
        while Instant::now() < deadline {
            let queues = observe_jobs(&self.api.router, &self.app.tenant, &registered).await;
            let known = queues.iter().flatten().filter_map(|jobs| jobs.gets_live_jobs).max();
            if let Some(known) = known {
                return Ok(known);
            }
            sleep(RETRY_DELAY).await;
        }
        let message =
            format!("it is unknown whether version {version} takes live jobs; name the one that does with --replaces");
        Err(invalid("replaces", message))
    }

    /// Copies what the client has checked for each queue, and refuses to leave a queue without a worker.
    fn add_evidence(&self, version: &mut AppVersion, replaced: Option<&AppVersion>) -> Result<(), Error> {
        let name = self.name();
        let asked = |topic: &str| self.request.queues.iter().find(|queue| queue.topic == topic);
        if let Some(topics) = topics_where(&self.request.queues, |queue| version.queue(&queue.topic).is_none()) {
            return Err(invalid("queues", format!("no worker of {name} is running on {topics}; start one first")));
        }
        version.replaces = replaced.map(|old| old.version.clone()).unwrap_or_default();
        // Promoting the live version again only adds queues.
        if version.replaces == version.version {
            version.queues.retain(|queue| asked(&queue.topic).is_some());
        } else if let Some(old) = replaced {
            let is_stranded = |queue: &Promotion| {
                version.queue(&queue.topic).is_none() && !self.request.removes.contains(&queue.topic)
            };
            if let Some(topics) = topics_where(&old.queues, is_stranded) {
                let message = format!(
                    "{name} would leave {topics} without a worker; start the missing workers, or pass --remove QUEUE for \
                     each task that was removed"
                );
                return Err(invalid("removes", message));
            }
        }
        for queue in &mut version.queues {
            let unchecked =
                || format!("{name} also has a worker on {}, which was not checked; promote again", queue.topic);
            let evidence = asked(&queue.topic).ok_or_else(|| invalid("queues", unchecked()))?;
            queue.replay.clone_from(&evidence.replay);
            queue.manifest.clone_from(&evidence.manifest);
            queue.retires.clone_from(&evidence.retires);
            queue.retired_operators.clone_from(&evidence.retired_operators);
            if let Some(old) = replaced.and_then(|old| old.queue(&queue.topic)) {
                queue.retires.retain(|retired| *retired != old.version);
                queue.retires.push(old.version.clone());
                // Only the live version's promotions are in effect.
                queue.retired_operators.retain(|retired| !old.retired_operators.contains(retired));
                queue.retired_operators.extend_from_slice(&old.retired_operators);
            }
            queue.retires.retain(|retired| *retired != self.request.version);
        }
        Ok(())
    }

    fn retry_of(&self, queue: &Promotion) -> u64 {
        self.state.canary(&self.app.tenant, queue).filter(|_| self.request.retry).map_or(0, |last| last.id)
    }

    async fn start_canary(
        &self,
        version: &AppVersion,
        replaced: Option<&AppVersion>,
        time_ms: u64,
    ) -> Result<Vec<Canary>, Error> {
        let topics = Vec::from_iter(version.queues.iter().map(|queue| queue.topic.as_str()));
        let score = checked_score(self.state, self.session, self.request.score.clone(), &topics, None)?;
        let mut canaries = Vec::new();
        for queue in &version.queues {
            self.state.check_canary_start(&self.app.tenant, queue, self.retry_of(queue))?;
            let old = replaced.and_then(|old| old.queue(&queue.topic));
            let pools = self.find_pools(queue, old).await?;
            let promotion = Promotion { time_ms, ..queue.clone() };
            let baseline = match old {
                Some(old) => old.version.clone(),
                None => self.api.find_baseline(&self.app.tenant, &promotion, &pools).await?,
            };
            let canary = Canary { pools, baseline, score: score.clone(), ..self.canary_of(promotion) };
            check_score_applies(&canary)?;
            canaries.push(canary);
        }
        if canaries.iter().all(|canary| canary.pools.is_empty()) {
            let message = format!("no other version takes the jobs of {}; promote it without a canary", self.name());
            return Err(invalid("version", message));
        }
        Ok(canaries)
    }

    fn canary_of(&self, promotion: Promotion) -> Canary {
        Canary {
            tenant: self.app.tenant.clone(),
            promotion: Some(promotion),
            share: self.request.share,
            limits: self.request.limits,
            ..Default::default()
        }
    }

    /// Empty for an added task. In a group without pools, nothing would limit the canary to its share.
    async fn find_pools(&self, queue: &Promotion, old: Option<&Promotion>) -> Result<Vec<WorkerPool>, Error> {
        let pools = match self.api.find_pools(&self.app.tenant, queue).await {
            Err(cause) if cause.kind == ErrorKind::Unready(Unready::Workers) && queue.retires.is_empty() => Vec::new(),
            found => found?,
        };
        let mut shared = queue.groups.iter().filter(|group| old.is_some_and(|old| old.groups.contains(group)));
        if let Some(group) = shared.find(|group| pools.iter().all(|pool| pool.group != **group)) {
            let message = format!("a canary needs workers of both versions in the group {group:?} of {}", queue.topic);
            return Err(error(ErrorKind::Unready(Unready::Workers), message).about("queues"));
        }
        Ok(pools)
    }

    /// Checks a new share or the completion of the running canary. Returns its changed records.
    async fn advance_canary(&self, version: &AppVersion) -> Result<Vec<Canary>, Error> {
        let running = self.running_canaries();
        let topics = Vec::from_iter(version.queues.iter().map(|queue| queue.topic.as_str()));
        checked_score(self.state, self.session, self.request.score.clone(), &topics, Some(&running[..]))?;
        let is_raised = self.request.change() == AppChange::Promote
            || running.iter().any(|canary| self.request.share > canary.share);
        if is_raised {
            if let Some(topics) = topics_where(&version.queues, |queue| self.workers.count(queue) == 0) {
                return Err(invalid(
                    "queues",
                    format!("no worker of {} is running on {topics}; start one first", self.name()),
                ));
            }
            self.check_approvals(version)?;
            for &canary in running.iter().filter(|_| !self.is_hotfix()) {
                let limits = Some(complete_limits(self.request.limits, canary.limits)?);
                self.api.canaries.require_within_limits(&Canary { limits, ..canary.clone() }).await?;
            }
        }
        if self.request.change() == AppChange::Promote && !self.is_hotfix() {
            self.api.require_canary_jobs(&running, self.request.limits).await?;
        }
        Ok(running.iter().map(|canary| self.canary_of(canary.promotion().clone())).collect())
    }
}
