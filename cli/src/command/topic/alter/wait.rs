//! Waits for the changes that the cluster makes in the background, and shows their progress.

use std::time::Duration;

use arqon_proto::wire;
use tokio::time::{Instant, sleep};

use crate::Failure;
use crate::command::topic::{companions, growth};
use crate::connect::Control;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After this long without progress, the likely causes are printed.
const STALL_TIME: Duration = Duration::from_secs(30);
/// How long the progress may be unknown, as during a failover.
const OUTAGE_TIME_MAX: Duration = Duration::from_secs(60);

/// Paces a polling loop.
struct Watch {
    shown: String,
    shown_at: Instant,
    answered_at: Instant,
}

impl Watch {
    fn new() -> Self {
        Self { shown: String::new(), shown_at: Instant::now(), answered_at: Instant::now() }
    }

    /// `None` if the request should be repeated.
    async fn answer<T>(&mut self, response: Result<T, Failure>) -> Result<Option<T>, Failure> {
        match response {
            Ok(answer) => {
                self.answered_at = Instant::now();
                Ok(Some(answer))
            }
            Err(failure) if self.answered_at.elapsed() >= OUTAGE_TIME_MAX => {
                Err(failure.followed_by("; the change is stored, but its progress is unknown: run the command again"))
            }
            Err(_) => {
                sleep(POLL_INTERVAL).await;
                Ok(None)
            }
        }
    }

    async fn pause(&mut self, progress: String, causes: &str) {
        if progress != self.shown {
            eprintln!("{progress}");
            self.shown = progress;
            self.shown_at = Instant::now();
        } else if self.shown_at.elapsed() >= STALL_TIME {
            eprintln!("still waiting: {causes}; the change continues if you end this command");
            self.shown_at = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn list(control: &mut Control) -> Result<Vec<wire::TopicDescription>, Failure> {
    let request = control.request(wire::ListTopicsRequest {});
    let response = control.client().list_topics(request).await?;
    if arqon_admin::is_stale(&response) {
        return Err(Failure::failed("the node cannot reach a quorum"));
    }
    Ok(response.into_inner().topics)
}

/// Waits until each partition of `topic` and its companions has its replication factor. Returns the topic as it is then.
pub(super) async fn replicas(
    control: &mut Control,
    topic: &wire::TopicDescription,
) -> Result<wire::TopicDescription, Failure> {
    const CAUSES: &str = "a large partition is being copied, or a node is down or full (see `arqon cluster status`)";
    let name = &topic.topic;
    let mut watch = Watch::new();
    loop {
        let Some(all) = watch.answer(list(control).await).await? else { continue };
        let now = all.iter().find(|it| it.topic == *name && it.replication == topic.replication);
        let now =
            now.ok_or_else(|| Failure::failed(format!("{name} was deleted or given another factor meanwhile")))?;
        let mut names = vec![name.clone()];
        if !now.results_topic.is_empty() {
            names.extend([now.results_topic.clone(), format!("{name}.dead"), now.artifacts_topic.clone()]);
            names.extend(companions::replay_topics(name, &all));
        }
        let mut count = 0;
        let mut done_count = 0;
        for it in all.iter().filter(|it| names.contains(&it.topic)) {
            count += it.partitions.len();
            done_count += it.partitions.iter().filter(|at| at.replica_nodes.len() == it.replication as usize).count();
        }
        if done_count == count {
            for hidden in names.iter().filter(|name| !name.is_empty() && all.iter().all(|it| it.topic != **name)) {
                eprintln!("arqon: warning: the replicas of {hidden} are unknown, because the token cannot list it");
            }
            return Ok(now.clone());
        }
        watch.pause(format!("{done_count} of {count} partitions have their replication factor"), CAUSES).await;
    }
}

/// Waits until producers may use the partitions that were added to a queue, unless its workers do not see them.
pub(super) async fn added_partitions(
    control: &mut Control,
    mut topic: wire::TopicDescription,
) -> Result<wire::TopicDescription, Failure> {
    const CAUSES: &str = "a partition has no leader, or runs more jobs than its new share of the queue's concurrency";
    let count = topic.partitions.len() as u32;
    let mut watch = Watch::new();
    while let Some(growth) = topic.growth.as_ref().filter(|it| !it.older_workers && it.spread_partitions < count) {
        watch.pause(format!("{} of {count} partitions are ready", growth.spread_partitions), CAUSES).await;
        let status = watch.answer(super::status(control, &topic.topic).await).await?;
        topic = status.and_then(|status| status.description).unwrap_or(topic);
    }
    Ok(topic)
}

/// Waits until all partitions of a queue accept keys that are hashed to all of them.
pub(super) async fn spread_keys(control: &mut Control, topic: &wire::TopicDescription) -> Result<(), Failure> {
    const CAUSES: &str = "a partition of the queue, or of a topic that a circuit derives its jobs from, has no leader";
    let count = topic.partitions.len();
    let mut watch = Watch::new();
    loop {
        let Some(status) = watch.answer(super::status(control, &topic.topic).await).await? else { continue };
        let done_count = status.leaders.iter().filter(|leader| growth::has_switched(topic, leader)).count();
        if done_count >= count {
            return Ok(());
        }
        watch.pause(format!("{done_count} of {count} partitions accept the spread keys"), CAUSES).await;
    }
}
