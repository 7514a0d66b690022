//! Checks the archive's objects while this node is the metadata leader, and has replicas upload lost ones again.

use std::{collections::BTreeSet, time::Duration};

use arqon_archive::{Archive, ErrorKind as ArchiveErrorKind, check::Check};
use arqon_proto::{GroupId, wire};
use arqon_spine_core::{
    error::Error,
    peer::{
        call, call_all,
        requests::{GetArchiveReport, LostExtent, UploadAgain},
    },
};
use futures_util::FutureExt;
use tokio::time::sleep;

use super::Backups;

/// While objects are lost, a replica that has them may return, or an administrator may put them back.
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node's report waits for the store. Well below the timeouts of the requests for that report.
const REREAD_TIMEOUT: Duration = Duration::from_millis(300);

/// What the metadata leader knows about checks.
#[derive(Clone, Default)]
pub struct CheckStatus {
    /// Of the last complete check, by any leader; 0 if none is known.
    pub time_ms: u64,
    pub lost_count: u64,
    /// No check is running or requested.
    pub is_idle: bool,
    pub problem: Option<String>,
    /// The next backup must not reuse checkpoints or metadata.
    pub(super) needs_full_backup: bool,
    /// The suspects, if an administrator waits for a check.
    requested: Option<BTreeSet<String>>,
}

impl Backups {
    pub(super) fn with_check<T: Default>(&self, change: impl FnOnce(&mut CheckStatus) -> T) -> T {
        self.lock().as_mut().map(|status| change(&mut status.check)).unwrap_or_default()
    }

    /// Restarts the check without pauses, and returns the time. `None` unless this node is the metadata leader.
    pub fn request_check(&self, suspects: &[String]) -> Option<u64> {
        let time_ms = self.health.clock.now_ms();
        self.with_check(|status| {
            status.requested.get_or_insert_default().extend(suspects.iter().cloned());
            status.is_idle = false;
            self.check_requests.send_replace(());
            Some(time_ms)
        })
    }

    pub(super) async fn run_checks(&self) {
        let mut requests = self.check_requests.subscribe();
        let mut published = self.router.metadata.watch();
        let interval = Duration::from_millis(self.node.config.check_interval_ms);
        let mut is_retry = false;
        let mut read_losses = BTreeSet::new();
        loop {
            let claimed = published.wait_for(|now| now.state.archive().is_some_and(|archive| archive.claimed)).await;
            let Some(state) = claimed.ok().and_then(|now| now.state.archive().cloned()) else { return };
            let requested = self.with_check(|status| {
                requests.mark_unchanged();
                status.is_idle = false;
                status.requested.clone()
            });
            let is_requested = requested.is_some();
            let checked = tokio::select! {
                biased;
                _ = requests.changed() => continue,
                checked = Box::pin(self.check(&state, requested, &read_losses)) => checked,
            };
            if checked.is_ok() || is_retry || is_requested {
                self.report(&checked, |status| &mut status.check.problem, "cannot check the objects");
            }
            is_retry = checked.is_err();
            self.with_check(|status| {
                status.is_idle = !requests.has_changed().unwrap_or(false);
                if status.is_idle && !is_retry {
                    status.requested = None;
                }
            });
            let delay = match checked {
                Ok(result) if result.lost_count > 0 => RECHECK_INTERVAL,
                Ok(result) if result.object_count > 0 => interval,
                _ => self.node.config.backup_interval(),
            };
            tokio::select! {
                biased;
                _ = requests.changed() => {}
                () = sleep(delay.min(interval)) => {}
                () = Box::pin(self.wait_for_new_loss(&mut read_losses)) => {}
            }
        }
    }

    /// The retained objects that this node's reads found missing or damaged, and that are not back.
    pub async fn read_losses(&self) -> Vec<wire::LostObject> {
        let is_retained = |group: u64, index: u64| {
            self.router.replicas.get(GroupId(group)).is_some_and(|partition| partition.retains_archived(index))
        };
        self.node.cache.losses(&self.node.archive(), REREAD_TIMEOUT, is_retained).await
    }

    /// Keeps `known` equal to the read losses of all nodes, and returns when there is a new one. The delay before each
    /// poll limits the rate of early checks.
    async fn wait_for_new_loss(&self, known: &mut BTreeSet<String>) {
        loop {
            sleep(self.node.config.backup_interval()).await;
            let own = self.read_losses().await;
            let reports =
                call_all::<GetArchiveReport>(REPORT_TIMEOUT, &self.router.host, self.router.others(), &()).await;
            let names: BTreeSet<String> = reports
                .into_iter()
                .flat_map(|(_, report)| report.read_losses)
                .chain(own)
                .map(|lost| lost.name)
                .collect();
            let has_new = !names.is_subset(known);
            *known = names;
            if has_new {
                return;
            }
        }
    }

    async fn check(
        &self,
        state: &wire::ClusterArchive,
        requested: Option<BTreeSet<String>>,
        read_losses: &BTreeSet<String>,
    ) -> Result<wire::ArchiveCheck, Error> {
        let time_ms = self.health.clock.now_ms();
        self.node.set_sources(&state.sources)?;
        let archive = self.node.archive();
        restore_owner(&archive, state.id).await?;
        let last = archive.last_check().await?.unwrap_or_default();
        if self.with_check(|status| status.time_ms == 0) {
            self.note_check(&last);
        }
        let is_paced = requested.is_none();
        let mut suspects = requested.unwrap_or_default();
        suspects.extend(read_losses.iter().cloned());
        // A known loss ends only when the object matches its checksum again.
        suspects.extend(last.lost.into_iter().map(|lost| lost.name));
        let upload_again =
            Box::new(move |group: u64, extent: wire::Extent| self.upload_again(LostExtent { group, extent }).boxed());
        let retention_ms = self.node.config.backup_retention_ms;
        let found = Check { archive: &archive, retention_ms, suspects, is_paced, upload_again }.run().await?;
        self.with_check(|status| status.needs_full_backup |= found.needs_full_backup);
        let result = wire::ArchiveCheck { time_ms, ..found.result };
        if let Some(first) = result.lost.first() {
            tracing::error!(objects = result.lost_count, first = first.problem, "the archive has lost objects");
        }
        self.note_check(&result);
        self.node.writable(state.id).await?.put_check(&result).await?;
        Ok(result)
    }

    fn note_check(&self, result: &wire::ArchiveCheck) {
        self.with_check(|status| (status.time_ms, status.lost_count) = (result.time_ms, result.lost_count));
    }

    /// Asks one node after another, because any replica may have the last copy.
    async fn upload_again(&self, lost: LostExtent) -> bool {
        if self.upload_from_here(&lost).await {
            return true;
        }
        let host = &self.router.host;
        for node in self.router.others() {
            if host.peer_reachable(node) && call::<UploadAgain>(host, node, &lost).await.unwrap_or(false) {
                return true;
            }
        }
        false
    }

    /// Uploads a lost object from this node's replica, and returns whether it did.
    pub async fn upload_from_here(&self, lost: &LostExtent) -> bool {
        let Some(partition) = self.router.replicas.get(GroupId(lost.group)) else { return false };
        let uploaded = partition.upload_again(&lost.extent).await;
        uploaded
            .inspect_err(|cause| tracing::warn!(error = cause.message, "cannot upload a lost object"))
            .unwrap_or(false)
    }
}

/// Checks the owner. A lost marker is written again only if a backup shows that the archive is this cluster's, because
/// an unmounted directory has no marker either.
async fn restore_owner(archive: &Archive, id: u64) -> Result<(), arqon_archive::Error> {
    match archive.check_owner(id).await {
        Err(cause) if cause.kind == ArchiveErrorKind::Missing => {
            if archive.backup_before(u64::MAX).await.is_ok_and(|backup| backup.archive_id == id) {
                return archive.claim(id).await;
            }
            let message = format!("{cause}; if the store was emptied, create that object with the text {id:016x}");
            Err(arqon_archive::Error { message, ..cause })
        }
        checked => checked,
    }
}
