//! Clients of the archive: readers of old events, and a checker of the backups.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_archive::{Error, upkeep};
use arqon_proto::wire::ArchiveStatusRequest;
use futures_util::FutureExt;
use tokio::time::{sleep, timeout};

use super::{Stop, append, authorized, call_control, pause};
use crate::{
    cluster::Access,
    history::{History, TopicPartition},
    object_store::ObjectStores,
    random::Random,
    system::now_ns,
};

/// Added to a reader's client id for each pass.
const PASS_STEP: u64 = 1_000_000;
const PASS_TIMEOUT: Duration = Duration::from_secs(2);
const VERIFY_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Reads a partition from its start again and again, until `stop` is set.
pub async fn reread(
    access: Access,
    history: History,
    stop: Stop,
    (mut client, topic_partition): (u64, TopicPartition),
    mut random: Random,
) {
    while !stop.is_set() {
        pause(&mut random, 2_000..20_000).await;
        client += PASS_STEP;
        let pass = append::follow(access.clone(), history.clone(), stop.clone(), client, topic_partition.clone());
        timeout(PASS_TIMEOUT, pass).await.ok();
    }
}

/// Waits until the cluster reports no problem and depends on no other archive. Returns the number of events that are
/// only in the archive.
pub async fn healthy_remote_count(access: &Access) -> u64 {
    let mut index = 0;
    loop {
        let request = authorized(access, ArchiveStatusRequest {});
        let status = call_control(access, index, async |mut control| control.archive_status(request).await).await;
        match status.map(tonic::Response::into_inner) {
            Ok(status) if status.problems.is_empty() && status.archive.iter().all(|it| it.sources.is_empty()) => {
                return status.topics.iter().map(|topic| topic.remote_events).sum();
            }
            status => tracing::info!("the archive is not healthy: {status:?}"),
        }
        index += 1;
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks the backups of one cluster.
#[derive(Clone)]
pub struct Backups {
    /// The store that holds them.
    pub stores: ObjectStores,
    url: &'static str,
    problems: Arc<Mutex<BTreeSet<String>>>,
}

impl Backups {
    /// The backups at `url`.
    #[must_use]
    pub fn new(stores: ObjectStores, url: &'static str) -> Self {
        Self { stores, url, problems: Arc::default() }
    }

    /// The gaps and the missing or damaged objects that were found so far.
    #[must_use]
    pub fn problems(&self) -> BTreeSet<String> {
        self.problems.lock().clone()
    }

    /// The last consistent backup must contain everything that was acknowledged before this time, in ns.
    #[must_use]
    pub fn complete_ns(&self) -> u64 {
        let complete_ns = async {
            let archive = self.stores.inspect(self.url, &[]).ok()?;
            let mut listed = archive.backups().await.ok()?;
            while archive.backup(listed.pop()?.number).await.ok()?.partitions.iter().any(|it| it.stale) {}
            // The nodes' clocks may be wrong, but a backup begins after its predecessor is stored.
            Some(listed.last()?.modified_ms * 1_000_000)
        };
        complete_ns.now_or_never().flatten().unwrap_or(0)
    }

    /// Verifies the backups for as long as the run lasts, because merging small objects can hide an earlier gap.
    pub async fn watch(self) {
        loop {
            self.verify().await;
            sleep(VERIFY_INTERVAL).await;
        }
    }

    /// Waits for a backup that begins after this call, and verifies it.
    pub async fn verify_next(&self) {
        let begin_ns = now_ns();
        while self.complete_ns() < begin_ns {
            sleep(POLL_INTERVAL).await;
        }
        self.verify().await;
    }

    /// Verifies the newest backup, and the oldest, which a sweep must leave intact.
    async fn verify(&self) {
        let verified = async {
            let own = self.stores.inspect(self.url, &[])?;
            let listed = own.backups().await?;
            for listed in listed.first().into_iter().chain(listed.last()) {
                let backup = own.backup(listed.number).await?;
                let archive = self.stores.inspect(self.url, &backup.sources)?;
                archive.metadata(&backup, None).await?;
                for partition in &backup.partitions {
                    let problems = upkeep::verify(&archive, partition).await?.problems;
                    self.problems
                        .lock()
                        .extend(problems.iter().map(|problem| format!("{}: {problem}", partition.name)));
                }
            }
            Ok::<_, Error>(())
        };
        if let Err(error) = verified.await {
            self.problems.lock().insert(error.message);
        }
    }
}
