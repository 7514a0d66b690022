//! Downloads the first state of the replicas of a restored topic. Other replicas never wait for that.

use std::{collections::BTreeMap, sync::Arc};

use arqon_archive::ErrorKind;
use arqon_proto::{GroupId, NodeId, Offset, RaftIndex, ReplicaId, Term, wire};
use arqon_raft::Seed;
use arqon_spine_core::archive::not_configured;
use arqon_spine_metadata::MetadataState;
use arqon_spine_partition::Services;
use arqon_storage::LogPosition;
use futures_util::future::{BoxFuture, join_all};
use prost::Message;
use tokio::time::sleep;

use super::{LocalReplicaState, OPEN_RETRY_DELAY, Replicas};

/// Seeds that are in memory at a time.
const SEED_COUNT_MAX: usize = 16;

pub(super) type Seeds = BTreeMap<GroupId, Seed>;

/// A replica that waits for its seed.
struct Waiting {
    group: GroupId,
    replica: ReplicaId,
    name: String,
    seed: wire::PartitionSeed,
    has_failed: bool,
}

enum Failure {
    Unavailable(String),
    /// For example, the node was down until no backup needed the seed any more.
    Lost(String),
}

impl Replicas {
    pub(super) fn is_seeding(&self) -> bool {
        let local = self.local.read();
        local.values().any(|local| matches!(local, LocalReplicaState::Seeding { .. }))
    }

    /// One line for each seed whose last download has failed.
    pub(super) fn seed_problems(&self) -> Vec<String> {
        let local = self.local.read();
        let problem = |local: &LocalReplicaState| match local {
            LocalReplicaState::Seeding { problem, .. } => problem.clone(),
            _ => None,
        };
        let mut problems: Vec<_> = local.values().filter_map(problem).collect();
        problems.sort();
        problems
    }

    /// Downloads the next seeds, if any replica waits for one.
    pub(super) fn download_seeds<'a>(
        &'a self,
        state: &MetadataState,
        services: &'a Arc<dyn Services>,
    ) -> Option<BoxFuture<'a, Seeds>> {
        let waiting = self.is_seeding().then(|| self.next_waiting(state))?;
        let is_retry = waiting.first()?.has_failed;
        let archive_id = state.archive().map(|archive| archive.id);
        Some(Box::pin(async move {
            if is_retry {
                sleep(OPEN_RETRY_DELAY).await;
            }
            let downloads: Vec<_> = waiting.iter().map(|it| download(services, archive_id, &it.seed)).collect();
            let outcomes = join_all(downloads).await;
            let mut seeds = Seeds::new();
            for (waiting, outcome) in waiting.iter().zip(outcomes) {
                match outcome {
                    Ok(seed) => drop(seeds.insert(waiting.group, seed)),
                    Err(failure) => self.record_failure(waiting, &failure),
                }
            }
            seeds
        }))
    }

    fn next_waiting(&self, state: &MetadataState) -> Vec<Waiting> {
        let local = self.local.read();
        let mut waiting = Vec::new();
        for topic in state.topics() {
            for (index, placement) in topic.partitions.iter().enumerate() {
                let group = GroupId(placement.group);
                if let Some(seed) = &placement.seed
                    && let Some(LocalReplicaState::Seeding { replica, problem }) = local.get(&group)
                {
                    let name = format!("{}/{index}", topic.config.name);
                    let has_failed = problem.is_some();
                    waiting.push(Waiting { group, replica: *replica, name, seed: seed.clone(), has_failed });
                }
            }
        }
        waiting.sort_by_key(|waiting| (waiting.has_failed, waiting.group));
        waiting.truncate(SEED_COUNT_MAX);
        waiting
    }

    fn record_failure(&self, waiting: &Waiting, failure: &Failure) {
        let replica = waiting.replica;
        let mut local = self.local.write();
        let Some(local) = local.get_mut(&waiting.group).filter(|local| local.replica() == replica) else { return };
        let (Failure::Unavailable(cause) | Failure::Lost(cause)) = failure;
        let reason = format!("{}: cannot download its restored state: {cause}", waiting.name);
        tracing::warn!(error = reason, "replica does not open");
        *local = match failure {
            Failure::Unavailable(_) => LocalReplicaState::Seeding { replica, problem: Some(reason) },
            Failure::Lost(_) => LocalReplicaState::Failed { replica, reason, quarantined: true },
        };
    }
}

async fn download(
    services: &Arc<dyn Services>,
    archive_id: Option<u64>,
    seed: &wire::PartitionSeed,
) -> Result<Seed, Failure> {
    let unavailable = |cause: arqon_archive::Error| Failure::Unavailable(cause.to_string());
    let malformed = || Failure::Lost("its checkpoint is malformed".to_owned());
    let archive_id = archive_id.ok_or_else(|| Failure::Lost("the archive is disabled".to_owned()))?;
    let archive = services.archive().and_then(|archive| archive.ok_or_else(not_configured)).map_err(unavailable)?;
    let archive = archive.archive();
    let bytes = match archive.get(seed.checkpoint.as_ref().ok_or_else(malformed)?).await {
        Err(cause) if matches!(cause.kind, ErrorKind::Missing | ErrorKind::Damaged) => {
            // In a directory that is not mounted, every object is missing.
            archive.check_owner(archive_id).await.map_err(unavailable)?;
            return Err(Failure::Lost(cause.to_string()));
        }
        downloaded => downloaded.map_err(unavailable)?,
    };
    let checkpoint = wire::Checkpoint::decode(bytes).map_err(|_| malformed())?;
    let applied = checkpoint.applied.ok_or_else(malformed)?;
    Ok(Seed {
        position: LogPosition { term: Term(applied.term), index: RaftIndex(applied.index) },
        next_offset: Offset(checkpoint.next_offset),
        voters: seed.voters.iter().map(|at| (ReplicaId(at.replica), NodeId(at.node))).collect(),
        format: checkpoint.version,
        state: checkpoint.state,
    })
}
