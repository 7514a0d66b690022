//! Refuses a promotion that would retire the only workers with the labels that some jobs need.

use arqon_proto::wire::{Promotion, ReplaySpec, WorkReplays, WorkerLabels};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};
use tokio::time::{Instant, sleep};

use super::{FAILOVER_TIMEOUT, RETRY_DELAY};
use crate::operators::OperatorApi;

impl OperatorApi {
    /// `others` are further versions that get no new jobs afterwards.
    pub(crate) async fn check_labels(&self, tenant: &str, queue: &Promotion, others: &[&str]) -> Result<(), Error> {
        if queue.retires.is_empty() && queue.retired_operators.is_empty() {
            return Ok(());
        }
        // A leader learns a worker's labels only from its first request.
        let deadline = Instant::now() + FAILOVER_TIMEOUT;
        loop {
            let checked = self.check_labels_once(tenant, queue, others).await;
            if checked.is_ok() || Instant::now() >= deadline {
                return checked;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn check_labels_once(&self, tenant: &str, queue: &Promotion, others: &[&str]) -> Result<(), Error> {
        let topic = self.router.current_topic(tenant, &queue.topic)?;
        // The outlook of an empty replay has the queue's needs and labels.
        let replay = ReplaySpec {
            tenant: tenant.to_owned(),
            source: queue.topic.clone(),
            operator_type: queue.operator_type.clone(),
            ..Default::default()
        };
        let leaders = self.statuses.leader_statuses_for(&topic, Some(replay)).await;
        if leaders.len() < topic.partitions.len() {
            let message = format!("cannot check the workers of {}: a partition has no leader; try again", queue.topic);
            return Err(error(ErrorKind::Overloaded, message));
        }
        let outlooks = Vec::from_iter(leaders.into_iter().filter_map(|leader| leader.replay));
        let published = self.router.metadata.published();
        let of_topic = published.state.promotions().filter(|(of, it)| *of == tenant && it.topic == queue.topic);
        let earlier = Vec::from_iter(of_topic.map(|(_, promotion)| promotion.clone()));
        let mut alone = queue.clone();
        alone.retires.extend(others.iter().copied().map(str::to_owned));
        let later = Vec::from_iter(earlier.iter().cloned().chain([alone]));
        for needs in outlooks.iter().flat_map(|outlook| &outlook.needs) {
            let able = Vec::from_iter(outlooks.iter().flat_map(|it| &it.labels).filter(|worker| worker.meet(needs)));
            if let Some(retired) = able.iter().find(|worker| serves(worker, &earlier) && !serves(worker, &later))
                && !able.iter().any(|worker| worker.live && serves(worker, &later))
            {
                let message = format!(
                    "some jobs of {} need {needs}, and only {}@{}, which would be retired, has such workers; start a \
                     worker of version {} with these labels first",
                    queue.topic, retired.operator_type, retired.version, queue.version
                );
                return Err(invalid("queues", message));
            }
        }
        Ok(())
    }
}

fn serves(worker: &WorkerLabels, promotions: &[Promotion]) -> bool {
    let at_first = worker.replays() != WorkReplays::Only;
    Promotion::admit(promotions, &worker.operator_type, &worker.operator_id, &worker.version, at_first)
}
