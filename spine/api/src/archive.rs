//! The state of the archive, and the reads from which a client makes a backup.

use std::{sync::Arc, time::Duration};

use arqon_archive::check::NAMED_COUNT_MAX;
use arqon_proto::{
    OPERATOR_TOPIC, Session,
    wire::{self, metadata_command::Command, read_backup_request::Step},
};
use arqon_spine_cluster::backup::archive_problems;
use arqon_spine_cluster::{
    backup::{Backups, snapshot},
    cluster::Health,
    routing::{Router, leader_requests::ReadBackup, statuses::PartitionStatuses},
};
use arqon_spine_core::{
    archive::not_configured,
    error::{Error, ErrorKind, error, invalid, not_found},
    peer::{
        call_all,
        requests::{ArchiveReport, GetArchiveReport, LostExtent, StartArchiveCheck},
    },
};
use tokio::time::timeout;

use super::authorize;

const PEER_TIMEOUT: Duration = Duration::from_secs(1);
const START_TIMEOUT: Duration = Duration::from_secs(15);
/// Lost objects that are listed among the problems.
const LISTED_COUNT_MAX: usize = 20;
const STORE_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves client requests about the archive and backups.
pub struct ArchiveApi {
    pub(super) router: Arc<Router>,
    pub(super) statuses: PartitionStatuses,
    pub(super) health: Arc<Health>,
    pub(super) backups: Option<Arc<Backups>>,
    pub(super) cluster: String,
}

impl ArchiveApi {
    /// What only this node knows.
    pub async fn report(&self) -> ArchiveReport {
        let read_losses = match &self.backups {
            Some(backups) => backups.read_losses().await,
            None => Vec::new(),
        };
        let status = self.backups.as_ref().and_then(|backups| backups.status());
        let is_checking = status.as_ref().is_some_and(|status| !status.check.is_idle);
        let status = status.unwrap_or_default();
        ArchiveReport {
            is_configured: self.backups.is_some(),
            is_checking,
            read_losses,
            has_checked: status.check.lost_count > 0 || (status.check.is_idle && status.check.time_ms > 0),
            problems: archive_problems(&self.router, status),
        }
    }

    /// The reports of the nodes that respond, by node.
    async fn reports(&self) -> Vec<(u64, ArchiveReport)> {
        let own = self.report().await;
        let others = call_all::<GetArchiveReport>(PEER_TIMEOUT, &self.router.host, self.router.others(), &()).await;
        let mut reports: Vec<_> = others.into_iter().map(|(node, report)| (node.0, report)).collect();
        reports.push((self.router.node.0, own));
        reports.sort_by_key(|(node, _)| *node);
        reports
    }

    pub async fn status(
        &self,
        session: &Session,
        request: wire::ArchiveStatusRequest,
    ) -> Result<wire::ArchiveStatusResponse, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let published = self.router.metadata.published();
        let mut status =
            wire::ArchiveStatusResponse { archive: published.state.archive().cloned(), ..Default::default() };
        let mut has_checked = false;
        let reports = self.reports().await;
        let mut read_losses = Vec::new();
        // A configured node only relays this error, so "this node" would blame the wrong one.
        let relayed = not_configured().message;
        let unconfigured = Vec::from_iter(reports.iter().filter(|(_, it)| !it.is_configured).map(|(node, _)| *node));
        let cause = match unconfigured[..] {
            [node] => format!("node {node} has no [archive] section"),
            _ => "another node has no [archive] section".to_owned(),
        };
        for (node, mut report) in reports {
            if report.is_configured {
                for problem in &mut report.problems {
                    *problem = problem.replace(&relayed, &cause);
                }
            }
            read_losses.extend(report.read_losses.into_iter().map(|lost| (node, lost)));
            has_checked |= report.has_checked;
            status.checking |= report.is_checking;
            let unconfigured = status.archive.as_ref().filter(|_| !report.is_configured);
            let unconfigured = unconfigured.map(|_| "its configuration has no [archive] section".to_owned());
            let problems = unconfigured.into_iter().chain(report.problems);
            status.problems.extend(problems.map(|problem| format!("node {node}: {problem}")));
        }
        if let Some(backups) = &self.backups {
            let archive = backups.node.archive();
            let config = backups.node.config.clone();
            (status.endpoint, status.region) = (config.endpoint.unwrap_or_default(), config.region.unwrap_or_default());
            archive.url().clone_into(&mut status.url);
            let (newest, check) = tokio::join!(
                timeout(STORE_TIMEOUT, archive.backup_before(u64::MAX)),
                timeout(STORE_TIMEOUT, archive.last_check())
            );
            match check {
                _ if !status.archive.as_ref().is_some_and(|archive| archive.claimed) => {}
                Ok(Ok(Some(check))) => status.problems.extend(losses(status.check.insert(check))),
                // After an upgrade the first check is still to come. If it fails, the metadata leader reports that.
                Ok(Ok(None)) if !has_checked => {}
                Ok(Ok(None)) => status
                    .problems
                    .push("the result of the last check is missing; run `arqon archive verify --repair`".to_owned()),
                _ => status.problems.push("the result of the last check cannot be read".to_owned()),
            }
            match newest {
                Ok(Ok(backup)) if status.archive.as_ref().is_some_and(|own| own.id == backup.archive_id) => {
                    (status.backup_number, status.backup_time_ms) = (backup.number, backup.time_ms);
                    status.stale_partitions =
                        backup.partitions.into_iter().filter(|it| it.stale).map(|it| it.name).collect();
                }
                Ok(Err(cause)) if cause.kind != arqon_archive::ErrorKind::Missing => {
                    status.problems.push(cause.message)
                }
                Ok(_) => {}
                Err(_) => status.problems.push(format!("{} does not respond", archive.url())),
            }
        }
        for (node, wire::LostObject { name, problem }) in read_losses {
            if !status.check.iter().flat_map(|check| &check.lost).any(|lost| lost.name == name) {
                status
                    .problems
                    .push(format!("node {node}: a read failed: {problem}; run `arqon archive verify --repair`"));
            }
        }
        let topics = || published.state.topics().filter(|topic| topic.config.name != OPERATOR_TOPIC);
        let leaders =
            self.statuses.by_raft_group(topics().flat_map(|it| &it.partitions).map(|at| at.group).collect()).await;
        for topic in topics() {
            let tenant = topic.config.tenant.clone();
            let name = topic.config.name.clone();
            let mut sum = wire::TopicArchiveStatus { tenant, topic: name, ..Default::default() };
            for placement in &topic.partitions {
                let Some(leader) = leaders.get(&placement.group) else {
                    sum.unavailable_partitions += 1;
                    continue;
                };
                let archived = leader.archive.unwrap_or_default();
                sum.local_size += leader.size;
                sum.archived_size += archived.size;
                sum.remote_events += archived.local_start.saturating_sub(leader.log_start);
                sum.pending_size += archived.pending_size;
                sum.lag_ms = sum.lag_ms.max(archived.lag_ms);
            }
            status.topics.push(sum);
        }
        Ok(status)
    }

    /// Has the metadata leader check and repair the objects now.
    pub async fn repair(
        &self,
        session: &Session,
        request: wire::RepairArchiveRequest,
    ) -> Result<wire::RepairArchiveResponse, Error> {
        authorize(session, &request)?;
        if request.suspects.len() > NAMED_COUNT_MAX {
            return Err(invalid(
                "suspects",
                format!("{} objects are named, the limit is {NAMED_COUNT_MAX}", request.suspects.len()),
            ));
        }
        self.router.require_started()?;
        if !self.router.metadata.published().state.archive().is_some_and(|archive| archive.claimed) {
            return Err(invalid("archive", "the cluster has no archive in use"));
        }
        if let Some(started) = self.start_check_here(&request) {
            return Ok(started);
        }
        let mut started =
            call_all::<StartArchiveCheck>(START_TIMEOUT, &self.router.host, self.router.others(), &request).await;
        let problem =
            "no check was started: the metadata leader is unavailable, is not upgraded or has no [archive] section";
        started.pop().map(|(_, started)| started).ok_or_else(|| error(ErrorKind::Overloaded, problem))
    }

    /// `None` unless this node is the metadata leader.
    pub fn start_check_here(&self, request: &wire::RepairArchiveRequest) -> Option<wire::RepairArchiveResponse> {
        Some(wire::RepairArchiveResponse { time_ms: self.backups.as_ref()?.request_check(&request.suspects)? })
    }

    pub async fn upload_again(&self, lost: &LostExtent) -> bool {
        let Some(backups) = &self.backups else { return false };
        backups.upload_from_here(lost).await
    }

    /// Makes the cluster forget its archive, and with it the events that only the archive has.
    pub async fn disable(
        &self,
        session: &Session,
        request: wire::DisableArchiveRequest,
    ) -> Result<wire::ClusterChangeResponse, Error> {
        authorize(session, &request)?;
        if let Some((node, _)) = self.reports().await.iter().find(|(_, report)| report.is_configured) {
            let problem =
                format!("node {node} has an [archive] section; remove it from all nodes and restart them first");
            return Err(invalid("archive", problem));
        }
        self.router.metadata.refresh().await;
        if let Some(id) = self.router.metadata.published().state.archive().map(|archive| archive.id) {
            let disabled = wire::ClusterArchive { id, disabled: true, ..Default::default() };
            self.router.metadata.submit(Command::Archive(disabled)).await?;
        }
        Ok(wire::ClusterChangeResponse {})
    }

    /// See [`Backups::back_up_now`].
    pub async fn back_up_now(&self, partitions: &[wire::PartitionStatus]) -> Result<(), String> {
        self.backups.as_ref().ok_or_else(|| not_configured().message)?.back_up_now(partitions).await
    }

    /// Lets the restored topics expire by age.
    pub async fn release_retention(
        &self,
        session: &Session,
        request: wire::ReleaseRetentionRequest,
    ) -> Result<wire::ClusterChangeResponse, Error> {
        authorize(session, &request)?;
        if !self.router.metadata.refresh().await {
            return Err(error(ErrorKind::Overloaded, "the cluster has no metadata leader; retry later"));
        }
        if self.router.metadata.published().state.restore_hold().is_some() {
            self.router.metadata.submit(Command::ReleaseRetention(request)).await?;
        }
        Ok(wire::ClusterChangeResponse {})
    }

    pub async fn back_up_metadata(
        &self,
        session: &Session,
        request: wire::BackUpMetadataRequest,
    ) -> Result<wire::MetadataBackup, Error> {
        authorize(session, &request)?;
        if !self.router.metadata.refresh().await {
            return Err(error(ErrorKind::Overloaded, "the cluster has no metadata leader; retry later"));
        }
        let published = self.router.metadata.published();
        let mut backup = snapshot(&published.state, self.health.clock.now_ms());
        backup.manifest.iter_mut().for_each(|manifest| manifest.cluster.clone_from(&self.cluster));
        Ok(backup)
    }

    pub async fn read_backup(
        &self,
        session: &Session,
        request: wire::ReadBackupRequest,
    ) -> Result<wire::BackupPart, Error> {
        authorize(session, &request)?;
        if matches!(request.step, Some(Step::UploadCheckpoint(_) | Step::UploadThrough(_))) {
            return Err(invalid("step", "only nodes may request uploads"));
        }
        self.router.require_started()?;
        let published = self.router.metadata.published();
        let placement =
            published.state.topics().flat_map(|topic| &topic.partitions).find(|at| at.group == request.group);
        let placement = placement.ok_or_else(|| not_found("partition", &format!("of group {}", request.group)))?;
        // The client has no checkpoint, and the entries of a restored partition alone do not give its state.
        if placement.restores > 0 && matches!(request.step, Some(Step::End(_))) && request.needed_index == Some(0) {
            return Err(invalid("group", "it was restored during the backup; repeat the backup"));
        }
        self.router.call_at_leader::<ReadBackup>(placement, &request).await
    }
}

/// One line for each of the first lost objects, and one for the rest.
fn losses(check: &wire::ArchiveCheck) -> Vec<String> {
    let mut lines = Vec::from_iter(check.lost.iter().take(LISTED_COUNT_MAX).map(|lost| lost.problem.clone()));
    if check.lost_count > lines.len() as u64 {
        lines.push(format!("{} objects are lost in all; `arqon archive status --json` lists more", check.lost_count));
    }
    lines
}
