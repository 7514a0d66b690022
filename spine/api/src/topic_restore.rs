//! Plans, starts and cancels the restore of a deleted topic. The metadata leader carries it out.

use std::{sync::Arc, time::Duration};

use arqon_archive::extents;
use arqon_proto::{
    Need, Session, Verb, check_topic,
    wire::{self, TopicRestore, TopicRestorePhase, metadata_command::Command, topic_restore_command::Change},
};
use arqon_spine_cluster::{
    backup::Backups,
    restore::{RestoreError, TopicBackup, TopicSearch},
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid, not_found};
use arqon_spine_metadata::{MetadataState, Published, Topic, current};
use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::timeout;

use super::{ArchiveApi, authorize};

const REQUEST_ID_SIZE: usize = 16;
/// A deletion waits for the answer, so a store that is down must not delay it for long.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits each step of a plan's check of the edges. The restore repeats that check with more time.
const EDGE_TIMEOUT: Duration = Duration::from_secs(4);

impl ArchiveApi {
    /// Starts a restore, unless it is a dry run, and returns its plan.
    pub async fn restore_topic(
        &self,
        session: &Session,
        request: wire::RestoreTopicRequest,
    ) -> Result<wire::TopicRestoreStatus, Error> {
        authorize(session, &request)?;
        if !request.url.is_empty() {
            authorize(session, &Need::Cluster)?;
        }
        check_topic(&request.topic)?;
        if !request.dry_run && request.request_id.len() != REQUEST_ID_SIZE {
            let size = request.request_id.len();
            return Err(invalid("request_id", format!("it has {size} bytes; send {REQUEST_ID_SIZE} random ones")));
        }
        if request.backup_number > 0 && request.before_ms.is_some() {
            return Err(invalid("before_ms", "choose a backup either by its number or by a time"));
        }
        let live = self.current_metadata().await?;
        if let Some(known) = live.state.topic_restores().iter().find(|known| known.request_id == request.request_id) {
            if known.tenant != session.tenant || known.topic != request.topic {
                return Err(invalid("request_id", "another restore has this id; send a new random one"));
            }
            return Ok(status_of(known));
        }
        let (restore, mut status) = self.plan(session, &request, &live.state).boxed().await?;
        if !request.dry_run {
            self.change_restore(request.request_id, Change::Start(restore)).await?;
            status.set_phase(TopicRestorePhase::Running);
        }
        Ok(status)
    }

    pub async fn cancel_topic_restore(
        &self,
        session: &Session,
        request: wire::CancelTopicRestoreRequest,
    ) -> Result<wire::TopicRestoreStatus, Error> {
        authorize(session, &request)?;
        let restore = self.latest_restore(session, &request.topic).await?;
        self.change_restore(restore.request_id.clone(), Change::Fail("it was cancelled".to_owned())).await?;
        let cancelled = self.latest_restore(session, &request.topic).await?;
        Ok(status_of(&cancelled))
    }

    pub async fn describe_topic_restore(
        &self,
        session: &Session,
        request: wire::DescribeTopicRestoreRequest,
    ) -> Result<wire::TopicRestoreStatus, Error> {
        authorize(session, &request)?;
        let restore = self.latest_restore(session, &request.topic).await?;
        Ok(status_of(&restore))
    }

    /// Whether a live topic could be restored if it were deleted now. An error means that this is unknown.
    pub async fn describe_topic_backup(
        &self,
        session: &Session,
        request: wire::DescribeTopicBackupRequest,
    ) -> Result<wire::TopicBackupStatus, Error> {
        authorize(session, &request)?;
        let live = self.current_metadata().await?;
        let topic = self.router.current_topic(&session.tenant, &request.topic)?;
        match timeout(DESCRIBE_TIMEOUT, self.newest_backup_of(&live.state, &topic).boxed()).await {
            Ok(Err(cause)) if matches!(cause.kind, ErrorKind::Invalid | ErrorKind::UpgradeUnfinished) => {
                Ok(wire::TopicBackupStatus { problem: cause.message, ..Default::default() })
            }
            Ok(status) => status,
            Err(_) => Err(error(ErrorKind::Overloaded, "the archive did not respond in time")),
        }
    }

    async fn current_metadata(&self) -> Result<Arc<Published>, Error> {
        if !self.router.metadata.refresh().await {
            return Err(error(ErrorKind::Overloaded, "the cluster has no metadata leader; retry later"));
        }
        Ok(self.router.metadata.published())
    }

    async fn latest_restore(&self, session: &Session, topic: &str) -> Result<Arc<TopicRestore>, Error> {
        let live = self.current_metadata().await?;
        let latest = live.state.topic_restores().iter().rfind(|it| it.tenant == session.tenant && it.topic == topic);
        latest.cloned().ok_or_else(|| not_found("a restore of topic", topic))
    }

    async fn change_restore(&self, request_id: Bytes, change: Change) -> Result<(), Error> {
        let command = wire::TopicRestoreCommand { request_id, change: Some(change), edges: Vec::new() };
        self.router.metadata.submit(Command::TopicRestore(command)).await
    }

    fn backups_in_use(&self, live: &MetadataState) -> Result<&Backups, Error> {
        if !live.archive().is_some_and(|archive| archive.claimed) {
            let problem =
                "the cluster has no archive in use; restoring a topic needs an [archive] section on all nodes";
            return Err(invalid("archive", problem));
        }
        self.backups.as_deref().ok_or_else(|| arqon_spine_core::archive::not_configured().into())
    }

    async fn newest_backup_of(&self, live: &MetadataState, topic: &Topic) -> Result<wire::TopicBackupStatus, Error> {
        let backups = self.backups_in_use(live)?;
        let archive = backups.restore_source("")?;
        let wire::TopicConfig { tenant, name, .. } = &*topic.config;
        let search = TopicSearch { archive: &archive, key: backups.node.key.as_ref(), tenant, name };
        let newest = match archive.newest_number().await? {
            Some(number) => archive.backup(number).await?,
            None => wire::ClusterBackup::default(),
        };
        if search.first_group(&newest) != first_group(topic) {
            let problem = "it has not been backed up yet since it was created or restored".to_owned();
            let until_ms = self.health.clock.now_ms().saturating_add(backups.node.config.backup_retention_ms);
            return Ok(wire::TopicBackupStatus { until_ms, problem, ..Default::default() });
        }
        let backup = search.consistent(newest).await?;
        backup.check_unshared(live)?;
        // Listing a large topic's objects would take too long to do it every time.
        if archive.last_check().await?.is_none_or(|check| check.lost_count > 0) {
            backup.check_objects().await?;
        }
        Ok(wire::TopicBackupStatus {
            backup_number: backup.manifest.number,
            backup_time_ms: backup.manifest.time_ms,
            until_ms: backup.manifest.time_ms.saturating_add(backups.node.config.backup_retention_ms),
            problem: String::new(),
        })
    }

    /// Checks all that can be checked without copying. Live topics are reported last, because the remedy deletes them.
    async fn plan(
        &self,
        session: &Session,
        request: &wire::RestoreTopicRequest,
        live: &MetadataState,
    ) -> Result<(TopicRestore, wire::TopicRestoreStatus), Error> {
        let backups = self.backups_in_use(live)?;
        let mut warnings = Vec::new();
        let mut backup = choose_backup(backups, &session.tenant, request, live, &mut warnings).await?;
        if !request.url.is_empty() {
            if backup.manifest.cluster != self.cluster {
                let problem = format!(
                    "the backup is of the cluster {:?}, not of {:?}; to copy a topic between clusters, use `arqon topic \
                     backup` and `arqon topic restore`",
                    backup.manifest.cluster, self.cluster
                );
                return Err(invalid("url", problem));
            }
            backups.add_sources(&mut backup)?;
        }
        warnings.extend(backup.keep_live_artifacts(live));
        for topic in &backup.topics {
            authorize(session, &Need::Topic(Verb::Admin, &topic.config.name))?;
        }
        let mut restore = TopicRestore {
            request_id: request.request_id.clone(),
            tenant: session.tenant.clone(),
            topic: request.topic.clone(),
            url: request.url.clone(),
            backup_number: backup.manifest.number,
            backup_time_ms: backup.manifest.time_ms,
            time_ms: self.health.clock.now_ms(),
            topics: backup.topic_states(),
            ..Default::default()
        };
        backup.add_promotions(live, &mut restore);
        restore.denied_edges = denied_edges(session, live, &restore);
        let conflicts = backup.conflicts(live, &restore)?;
        backup.check_objects().await?;
        let has_threads = self.router.metadata.group().log().store_has_threads();
        // This state is discarded, so any archive id and any unused count will do.
        let restored = backup.derive(0, u32::MAX, restore.time_ms, has_threads).await?;
        if !conflicts.is_empty() {
            return Err(conflict_error(&restore, &conflicts, backups.node.config.backup_retention_ms));
        }
        let (positions, mut after) = backups.edge_positions(&restore, &backup, &restored, EDGE_TIMEOUT).await?;
        warnings.extend(after.restore_edges(&restore, &positions));
        self.router.metadata.check_capacity(live, &after).await?;
        warnings.extend(restored.warnings);
        warnings.extend(backup.warnings(live));
        let indexes = restored.partitions.iter().flat_map(|(partition, _)| &partition.index);
        let size = indexes.map(|index| extents::size(&index.extents)).sum();
        let mut groups: Vec<String> = restored.groups.into_iter().filter_map(|group| Some(group.key?.name)).collect();
        groups.sort();
        groups.dedup();
        let status = wire::TopicRestoreStatus { size, groups, warnings, ..status_of(&restore) };
        Ok((restore, status))
    }
}

/// The removed edges that `session` could not apply.
fn denied_edges(session: &Session, live: &MetadataState, restore: &TopicRestore) -> Vec<u64> {
    let mut denied = Vec::new();
    for removal in live.removals_for(restore) {
        for spec in &current(&removal).edges {
            let needs = [(Verb::Admin, &removal.name), (Verb::Subscribe, &spec.from), (Verb::Publish, &spec.to)];
            if !needs.into_iter().all(|(verb, name)| Need::Topic(verb, name).is_met_by(session)) {
                denied.extend(removal.edges.iter().filter(|edge| edge.name == spec.name).map(|edge| edge.edge_id));
            }
        }
    }
    denied
}

fn first_group(topic: &Topic) -> Option<u64> {
    topic.partitions.first().map(|placement| placement.group)
}

async fn choose_backup(
    backups: &Backups,
    tenant: &str,
    request: &wire::RestoreTopicRequest,
    live: &MetadataState,
    warnings: &mut Vec<String>,
) -> Result<TopicBackup, Error> {
    let name = &request.topic;
    let archive = backups.restore_source(&request.url)?;
    let search = TopicSearch { archive: &archive, key: backups.node.key.as_ref(), tenant, name };
    let live_group = live.topic(tenant, name).and_then(|topic| first_group(topic));
    let found = match (request.backup_number, request.before_ms) {
        (0, None) => search.newest(u64::MAX, live_group, warnings).await?,
        (0, Some(before_ms)) => search.newest(before_ms, None, warnings).await?,
        (number, _) => match archive.backup(number).await {
            Err(cause) if cause.kind == arqon_archive::ErrorKind::Missing => {
                let message = format!("backup {number} does not exist or has expired; omit --backup to use the newest");
                return Err(error(ErrorKind::NotFound, message).about("backup_number"));
            }
            read => Some(read.map_err(RestoreError::from)?),
        },
    };
    let Some(manifest) = found else {
        if live_group.is_some() {
            let message = format!("topic {name:?} already exists, and a restore never overwrites a live topic");
            return Err(error(ErrorKind::AlreadyExists, message).about(name));
        }
        let which = if request.before_ms.is_some() { " from before that time" } else { "" };
        let remedy = "check the name and the token's tenant, or name an older cluster backup with --from";
        let remedy = warnings.first().map_or(remedy, String::as_str);
        return Err(
            error(ErrorKind::NotFound, format!("no backup{which} has the topic {name:?}; {remedy}")).about(name)
        );
    };
    if request.backup_number == 0 && request.before_ms.is_none() {
        warnings.extend(search.earlier_incarnations(&manifest).await?);
    }
    let number = manifest.number;
    let backup = search.consistent(manifest).await?;
    if backup.manifest.number != number {
        let problem = format!(
            "a partition was unavailable during backup {number}; the last backup with all partitions is {}",
            backup.manifest.number
        );
        if request.backup_number > 0 {
            return Err(invalid("backup_number", problem));
        }
        warnings.push(problem);
    }
    Ok(backup)
}

/// The error for a restore that only the live topics `names` prevent, with the commands that complete it.
fn conflict_error(restore: &TopicRestore, names: &[String], retention_ms: u64) -> Error {
    let TopicRestore { topic, url, backup_number, .. } = restore;
    let minutes = restore.backup_time_ms.saturating_add(retention_ms).saturating_sub(restore.time_ms) / 60_000;
    let expiry = match minutes {
        _ if !url.is_empty() => String::new(),
        0 => " The backup may expire at any moment; raise archive.backup_retention_ms first.".to_owned(),
        _ => format!(" The backup is kept for at least {minutes} min from now."),
    };
    let from = if url.is_empty() { String::new() } else { format!(" --from '{url}'") };
    let deletions: String = names.iter().map(|name| format!("arqon topic delete {name} && ")).collect();
    let message = format!(
        "backup {backup_number} can restore {topic:?}, but a restore never overwrites live topics: {}. Deleting them \
         loses their events from after the backup, unless you save those with `arqon topic backup`.{expiry} To go ahead, \
         run `{deletions}arqon topic undelete {topic} --backup {backup_number}{from}`",
        names.join(", ")
    );
    error(ErrorKind::AlreadyExists, message).about(topic)
}

fn status_of(restore: &TopicRestore) -> wire::TopicRestoreStatus {
    wire::TopicRestoreStatus {
        phase: restore.phase,
        backup_number: restore.backup_number,
        backup_time_ms: restore.backup_time_ms,
        topics: restore.topics.iter().flat_map(|topic| &topic.config).map(|config| config.name.clone()).collect(),
        partition_count: restore.topics.iter().map(|topic| topic.partitions.len() as u32).sum(),
        copied_count: restore.partitions.len() as u32,
        failure: restore.failure.clone(),
        warnings: restore.edge_reports.clone(),
        ..Default::default()
    }
}
