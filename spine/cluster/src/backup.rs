//! Continuous backups of the cluster, which the metadata leader coordinates.
//!
//! ```text
//!   1  each partition uploads a checkpoint
//!   2  the metadata is copied                       <- the moment of the backup
//!   3  each partition uploads its entries so far
//!   4  the manifest is written
//! ```
//!
//! Partitions do not stop for this, and no clock is involved. All checkpoints precede the moment of the backup and all
//! logs reach beyond it, which lets `restore.rs` derive a consistent state.

mod check;
mod round;
mod topic_restores;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use antidote::{Mutex, MutexGuard};
use arqon_archive::{Archive, upkeep};
use arqon_proto::wire::{self, metadata_command::Command};
use arqon_spine_core::{
    archive::NodeArchive,
    error::{Error, ErrorKind, error},
};
use futures_util::FutureExt;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

pub use self::round::snapshot;
use crate::{
    cluster::Health,
    routing::{Router, statuses::PartitionStatuses},
};

/// How long the deletion of a topic waits for its last backup.
const ON_DEMAND_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// After failures for this many intervals, a backup is completed without the partitions that do not respond. Until then
/// the last consistent backup is worth more than a newer inconsistent one.
const STALE_AFTER_INTERVAL_COUNT: u32 = 10;
/// Sweeps per `backup_retention_ms`.
const SWEEP_COUNT: u32 = 4;
/// A sweep lists the whole archive, so the delay after a failed one doubles up to this.
const SWEEP_RETRY_DELAY_MAX: Duration = Duration::from_secs(600);

/// What the coordinator knows, while this node is the metadata leader.
#[derive(Clone, Default)]
pub struct BackupStatus {
    /// The time up to which all partitions are backed up. If that is unknown, when this node became the leader.
    pub complete_ms: u64,
    pub backup_problem: Option<String>,
    /// Stays set until the leader changes.
    pub key_problem: Option<String>,
    pub check: check::CheckStatus,
    pub upkeep_problem: Option<String>,
    /// Why a topic restore is waiting.
    pub restore_problem: Option<String>,
}

/// Takes backups, restores topics and deletes old objects while this node is the metadata leader.
pub struct Backups {
    router: Arc<Router>,
    statuses: PartitionStatuses,
    health: Arc<Health>,
    cluster: String,
    pub node: Arc<NodeArchive>,
    status: Mutex<Option<BackupStatus>>,
    check_requests: watch::Sender<()>,
    /// Starts the next backup early.
    is_wanted: Notify,
    /// By group: the offset up to which the last backup has the partition.
    ends: watch::Sender<BTreeMap<u64, u64>>,
}

/// What fails on this node of the backups, uploads and checks.
pub fn archive_problems(router: &Router, status: BackupStatus) -> Vec<String> {
    let open = router.replicas.open();
    let problems = [
        status.backup_problem,
        status.key_problem,
        status.upkeep_problem,
        status.restore_problem,
        status.check.problem,
        open.iter().find_map(|partition| partition.upload_problem()),
        open.iter().find_map(|partition| partition.confirmation_problem()),
    ];
    problems.into_iter().flatten().collect()
}

impl Backups {
    pub fn new(statuses: PartitionStatuses, health: Arc<Health>, cluster: String, node: Arc<NodeArchive>) -> Self {
        let router = statuses.router.clone();
        Self {
            router,
            statuses,
            health,
            cluster,
            node,
            status: Mutex::default(),
            check_requests: watch::Sender::default(),
            is_wanted: Notify::new(),
            ends: watch::Sender::default(),
        }
    }

    /// Waits until a backup has these partitions up to their committed offsets, and starts one if the last does not.
    ///
    /// # Errors
    /// This node does not coordinate the backups, or none succeeded in time.
    pub async fn back_up_now(&self, partitions: &[wire::PartitionStatus]) -> Result<(), String> {
        self.status().ok_or("this node is not the metadata leader")?;
        let is_complete = |ends: &BTreeMap<u64, u64>| {
            let is_complete = partitions.iter().all(|it| ends.get(&it.raft_group) >= Some(&it.committed));
            if !is_complete {
                self.is_wanted.notify_one();
            }
            is_complete
        };
        let waited = timeout(ON_DEMAND_TIMEOUT, self.ends.subscribe().wait_for(is_complete).map(drop)).await;
        let problem = || self.status().and_then(|status| status.backup_problem);
        waited.map_err(|_| problem().unwrap_or_else(|| "the backup did not finish in time".to_owned()))
    }

    /// See [`archive_problems`].
    pub fn problems(&self) -> Vec<String> {
        archive_problems(&self.router, self.status().unwrap_or_default())
    }

    /// `None` unless this node coordinates the backups.
    pub fn status(&self) -> Option<BackupStatus> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Option<BackupStatus>> {
        self.status.lock()
    }

    /// Stores the problem of `result`, and logs it if it is new.
    fn report<T>(&self, result: &Result<T, Error>, field: fn(&mut BackupStatus) -> &mut Option<String>, what: &str) {
        let problem = result.as_ref().err().map(|cause| format!("{what}: {}", cause.message));
        let before = self.lock().as_mut().and_then(|status| std::mem::replace(field(status), problem.clone()));
        if let (None, Some(problem)) = (before, problem) {
            tracing::warn!("{problem}; will retry");
        }
    }

    pub async fn run(self: Arc<Self>) {
        let mut status = self.router.metadata.group().watch();
        self.router.metadata.caught_up().await;
        while status.wait_for(|status| status.ready).await.is_ok() {
            *self.lock() = Some(BackupStatus { complete_ms: self.health.clock.now_ms(), ..Default::default() });
            tokio::select! {
                () = self.take_backups() => {}
                () = self.run_checks() => {}
                () = self.keep_up() => {}
                () = self.run_topic_restores() => {}
                _ = status.wait_for(|status| !status.ready) => {}
            }
            *self.lock() = None;
        }
    }

    async fn take_backups(&self) {
        let interval = self.node.config.backup_interval();
        let mut succeeded_at = Instant::now();
        let mut is_retry = false;
        loop {
            let started_at = Instant::now();
            let accepts_stale = started_at >= succeeded_at + interval * STALE_AFTER_INTERVAL_COUNT;
            let taken = Box::pin(self.take_backup(accepts_stale)).await;
            // A single failure is normal while a cluster forms, a topic is created or a leader changes.
            if taken.is_ok() || is_retry {
                self.report(&taken, |status| &mut status.backup_problem, "the backup failed");
            }
            is_retry = taken.is_err();
            let Ok(backup) = taken else {
                sleep(interval.min(RETRY_DELAY_MAX)).await;
                continue;
            };
            if backup.partitions.iter().all(|partition| !partition.stale) {
                succeeded_at = Instant::now();
            }
            self.note(&backup);
            let ends = backup.partitions.iter().filter_map(|it| Some((it.group, it.index.as_ref()?.next_offset)));
            self.ends.send_replace(ends.collect());
            timeout_at(started_at + interval, self.is_wanted.notified()).await.ok();
        }
    }

    fn note(&self, backup: &wire::ClusterBackup) {
        let times = backup.partitions.iter().map(|partition| partition.time_ms).filter(|time_ms| *time_ms > 0);
        let complete_ms = times.fold(backup.time_ms, u64::min);
        self.lock().iter_mut().for_each(|status| status.complete_ms = complete_ms);
    }

    async fn take_backup(&self, accepts_stale: bool) -> Result<wire::ClusterBackup, Error> {
        let archive = self.claimed_archive().await?;
        let previous = match archive.newest_number().await? {
            // A damaged manifest must not prevent the next one.
            Some(number) => match archive.backup(number).await {
                Err(cause) if cause.kind == arqon_archive::ErrorKind::Damaged => {
                    wire::ClusterBackup { number, ..Default::default() }
                }
                previous => previous.inspect(|previous| self.note(previous))?,
            },
            None => wire::ClusterBackup::default(),
        };
        let time_ms = self.health.clock.now_ms();
        let is_full = self.with_check(|status| status.needs_full_backup);
        let (backup, metadata) = round::run(&self.router, &previous, time_ms, accepts_stale, is_full).await?;
        let mut backup = wire::ClusterBackup { number: previous.number + 1, cluster: self.cluster.clone(), ..backup };
        archive.put_backup(&mut backup, metadata, self.node.key.as_ref(), (!is_full).then_some(&previous)).await?;
        self.with_check(|status| status.needs_full_backup &= !is_full);
        if previous.encrypted && previous.metadata_digest != backup.metadata_digest {
            self.check_key(&archive, &previous).await;
        }
        Ok(backup)
    }

    /// Reports if the configured key is not that of `previous`, because the administrator's copy would then be useless.
    async fn check_key(&self, archive: &Archive, previous: &wire::ClusterBackup) {
        let key = self.node.key.as_ref();
        if archive.metadata(previous, key).await.is_err_and(|cause| cause.kind == arqon_archive::ErrorKind::Invalid) {
            let effect = if key.is_some() { "need the new key" } else { "are not encrypted" };
            let problem = format!(
                "archive.key_file has changed, and the backups after number {} {effect}; make sure that all nodes have \
                 the key of which you keep a copy, then restart this node",
                previous.number
            );
            tracing::warn!("{problem}");
            self.lock().iter_mut().for_each(|status| status.key_problem = Some(problem.clone()));
        }
    }

    /// Makes the configured store the cluster's archive, unless it is already. The id is committed before it is written
    /// to the store, so that an interrupted claim can be repeated.
    async fn claimed_archive(&self) -> Result<Archive, Error> {
        let metadata = &self.router.metadata;
        loop {
            let published = metadata.published();
            let archive = match published.state.archive() {
                Some(archive) if archive.claimed => {
                    self.node.set_sources(&archive.sources)?;
                    return Ok(self.node.writable(archive.id).await?);
                }
                Some(archive) => {
                    self.node.archive().claim(archive.id).await?;
                    // A new archive has no objects to check.
                    let check = wire::ArchiveCheck { time_ms: self.health.clock.now_ms(), ..Default::default() };
                    self.node.archive().put_check(&check).await?;
                    wire::ClusterArchive { claimed: true, ..archive.clone() }
                }
                #[expect(clippy::disallowed_methods, reason = "the ids of two clusters' archives must differ")]
                None => wire::ClusterArchive { id: rand::random::<u64>().max(1), ..Default::default() },
            };
            metadata.submit(Command::Archive(archive)).await?;
            self.router.propagate_metadata().await;
        }
    }

    async fn keep_up(&self) {
        let sweep_interval = Duration::from_millis(self.node.config.backup_retention_ms) / SWEEP_COUNT;
        let interval = sweep_interval.min(self.node.config.backup_interval());
        let mut sweep_at = Instant::now();
        let mut retry_delay = interval;
        let mut swept = Ok(());
        let mut published = self.router.metadata.watch();
        loop {
            let claimed = published.wait_for(|now| now.state.archive().is_some_and(|archive| archive.claimed)).await;
            let Some(archive) = claimed.ok().and_then(|now| now.state.archive().cloned()) else { return };
            let sweep = async {
                if Instant::now() >= sweep_at {
                    swept = Box::pin(self.sweep(archive.id)).await;
                    sweep_at =
                        Instant::now() + if swept.is_ok() { sweep_interval } else { retry_delay.min(sweep_interval) };
                    retry_delay = if swept.is_ok() { interval } else { (retry_delay * 2).min(SWEEP_RETRY_DELAY_MAX) };
                }
            };
            let (copied, ()) = tokio::join!(Box::pin(self.copy_sources(&archive)), sweep);
            let deleted = self.node.archive().check_deletions().await.map_err(Error::from);
            let done = copied.and(swept.clone()).and(deleted);
            self.report(&done, |status| &mut status.upkeep_problem, "cannot copy or delete old objects");
            sleep_until(if done.is_ok() { sweep_at } else { Instant::now() + interval }).await;
        }
    }

    async fn sweep(&self, id: u64) -> Result<(), Error> {
        let metadata = &self.router.metadata;
        // A topic restore may be reading the oldest backup.
        let is_restoring = || topic_restores::running(&metadata.published().state).next().is_some();
        let may_delete = || {
            metadata.is_confirmed()
                && !is_restoring()
                && metadata.published().state.archive().is_some_and(|it| it.id == id)
        };
        if !metadata.refresh().await {
            return Err(error(ErrorKind::Overloaded, "the metadata has no quorum"));
        }
        let archive = self.node.writable(id).await?;
        // A directory's files have this node's wall clock as their time.
        let doubted_ms = self.health.clock.doubt().map_or(0, |doubt| doubt.clock_ms.saturating_sub(doubt.held_ms));
        let skew_ms = if self.health.clock.is_skewed() { self.health.clock.skew_ms().unsigned_abs() } else { 0 };
        let retention_ms = self.node.config.backup_retention_ms.saturating_add(doubted_ms).saturating_add(skew_ms);
        let count = match upkeep::sweep(&archive, retention_ms, &may_delete).await {
            Err(_) if is_restoring() => return Ok(()),
            swept => swept?,
        };
        tracing::debug!(objects = count, "archive swept");
        Ok(())
    }

    /// Makes a restored cluster independent of the archive that it came from.
    async fn copy_sources(&self, state: &wire::ClusterArchive) -> Result<(), Error> {
        if state.sources.is_empty() {
            return Ok(());
        }
        self.node.set_sources(&state.sources)?;
        let archive = self.node.writable(state.id).await?;
        upkeep::copy_kept_from_sources(&archive).await?;
        let copied = wire::ClusterArchive { sources: Vec::new(), ..state.clone() };
        self.router.metadata.submit(Command::Archive(copied)).await?;
        tracing::info!(sources = ?state.sources, "the restored history is copied; its source is no longer needed");
        Ok(())
    }
}
