//! What a `topic alter` will do, and whether it must be confirmed.

use arqon_admin::Deletions;
use arqon_admin::apply::{TopicChange, preview_alter};
use arqon_admin::key_order::queue_growth_notes;
use arqon_proto::{TopicClass, wire};
use indicatif::HumanBytes;

use crate::Failure;
use crate::command::apply::dry_run;
use crate::command::topic::growth;
use crate::connect::Control;

#[derive(Default)]
pub(super) struct Plan {
    pub lines: Vec<String>,
    /// What the user must confirm.
    pub question: Option<String>,
    pub deletions: Deletions,
    /// The topics whose settings change.
    pub topics: Vec<String>,
}

impl Plan {
    /// Outside a dry run, a change that takes effect at once has no lines.
    pub(super) async fn new(
        control: &mut Control,
        change: &wire::AlterTopicRequest,
        before: &wire::TopicStatus,
        is_dry_run: bool,
    ) -> Result<Self, Failure> {
        let mut plan = Self::default();
        plan.deletions.add_alteration(control, change).await;
        let Some(topic) = &before.description else { return Ok(plan) };
        let is_queue = topic.class == TopicClass::Jobs.name();
        let is_empty = topic.growth.is_none() && before.leaders.iter().all(|it| it.log_end == 0);
        let grown_count =
            change.partitions.filter(|count| is_queue && !is_empty && *count as usize > topic.partitions.len());
        if change.spread_keys {
            plan.spread_keys(change, topic, &before.leaders, is_dry_run)?;
        } else if is_dry_run || change.replication.is_some() || grown_count.is_some() {
            for changed in preview_alter(control, dry_run::start, change, is_empty).await? {
                plan.add(control, changed).await;
            }
        }
        if let Some(count) = grown_count {
            let has_limits = topic.queue.as_ref().is_some_and(|queue| queue.concurrency > 0 || queue.rate.is_some());
            plan.lines.extend(queue_growth_notes(&topic.topic, topic.key_partition_count(), count, has_limits));
        }
        if is_dry_run && is_queue && change.retention_ms.or(change.retention_bytes).is_some() {
            plan.lines.push("results, dead letters and replays with the queue's retention follow a raise".to_owned());
        }
        if change.release_retention && topic.restore_hold {
            plan.lines.push(format!("events of {} and its companion topics expire by age again", topic.topic));
        }
        Ok(plan)
    }

    async fn add(&mut self, control: &mut Control, change: TopicChange) {
        let old = change.before.replication;
        let new = change.after.replication;
        let name = change.after.name;
        self.lines.extend(change.lines);
        if new > old {
            let size = size(control, &name).await.map(|size| HumanBytes(size * u64::from(new - old)).to_string());
            self.lines.push(format!("    to copy: {}", size.as_deref().unwrap_or("unknown")));
        } else if new < old {
            let spare_count = new.saturating_sub(1) / 2;
            self.question = Some(format!(
                "This deletes replicas. A partition then stops if more than {spare_count} of its {new} nodes fail."
            ));
        }
        self.topics.push(name);
    }

    fn spread_keys(
        &mut self,
        change: &wire::AlterTopicRequest,
        topic: &wire::TopicDescription,
        leaders: &[wire::PartitionStatus],
        is_dry_run: bool,
    ) -> Result<(), Failure> {
        let name = &topic.topic;
        if topic.class != TopicClass::Jobs.name() {
            return Err(Failure::failed(format!("--spread-keys needs a queue, and {name} has class {}", topic.class)));
        }
        if topic.growth.is_none() {
            return Ok(());
        }
        let refusal = |blocker| Failure::failed(format!("the keys of {name} cannot be spread yet: {blocker}"));
        if let Some(blocker) = growth::count_blocker(topic) {
            return Err(refusal(blocker));
        }
        let old = topic.key_partition_count();
        self.lines.extend([
            format!("{name}: keys and job ids move from {old} to {} partitions", topic.partitions.len()),
            "producers wait a few seconds for the open jobs; if those do not end, nothing changes".to_owned(),
            "retry failed jobs first: afterwards, one with key order or key limits is retried as a separate job"
                .to_owned(),
        ]);
        if change.forget_job_ids {
            self.lines.push("a job that is submitted again with an earlier id can run a second time".to_owned());
        }
        if is_dry_run {
            let job_ids = growth::job_ids_blocker(topic, leaders).filter(|_| !change.forget_job_ids);
            if let Some(blocker) = growth::leaders_blocker(topic, leaders).or(job_ids) {
                return Err(refusal(blocker));
            }
            // These jobs may end while producers wait.
            self.lines.extend(growth::job_blockers(topic, leaders));
            self.lines.push("not checked: an unreachable node also blocks this".to_owned());
        }
        self.question = Some(format!("This spreads the keys of {name}, and cannot be undone."));
        Ok(())
    }
}

/// The bytes of one replica of each partition, if all leaders respond.
async fn size(control: &mut Control, topic: &str) -> Option<u64> {
    let status = super::status(control, topic).await.ok()?;
    let size = status.leaders.iter().map(|leader| leader.size).sum();
    (status.leaders.len() == status.description?.partitions.len()).then_some(size)
}
