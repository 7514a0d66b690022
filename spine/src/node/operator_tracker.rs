//! Feeds the operator registry from the operator topic, and ends the leases of operators that expire or leave.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arqon_proto::{
    OPERATOR_TOPIC, SYSTEM_TENANT,
    planted::{self, Bug},
    wire,
};
use arqon_spine_cluster::{cluster::Health, routing::Router};
use arqon_spine_core::{
    error::{Error, ErrorKind},
    operators::{DeadInstance, EXPIRY, Observation, Operators},
    panics::{catch_panic, catch_panic_sync},
};
use arqon_spine_partition::Partition;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// A tick this late means that the process itself was paused.
const PAUSE_MIN: Duration = Duration::from_secs(3);
const FOLLOW_WAIT_MS: u32 = 5_000;
const FOLLOW_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The partitions in which an operator has leases, by tenant and operator id.
type LeaseIndex = BTreeMap<(String, String), Vec<Partition>>;

/// The background task that keeps the operator registry up to date.
#[derive(Clone)]
pub(super) struct OperatorTracker {
    pub router: Arc<Router>,
    pub operators: Arc<Operators>,
    pub health: Arc<Health>,
}

impl OperatorTracker {
    /// Tails the operator topic on the local replica, from the beginning.
    pub(super) async fn follow(self) {
        let mut next = 0;
        // Records up to this offset predate this reader, so their age determines liveness.
        let mut past_end = None;
        loop {
            let Some(partition) = self.operators_partition() else {
                sleep(FOLLOW_RETRY_DELAY).await;
                continue;
            };
            let request = wire::Fetch {
                topic: OPERATOR_TOPIC.to_owned(),
                offset: next,
                wait_ms: FOLLOW_WAIT_MS,
                any_replica: true,
                ..Default::default()
            };
            let (fetched, batches) = match catch_panic(partition.fetch(request)).await {
                Ok(response) => response,
                Err(Error { kind: ErrorKind::OutOfRange { log_start }, .. }) if log_start > next => {
                    next = log_start;
                    continue;
                }
                Err(error) => {
                    tracing::debug!(error = error.message, "cannot read the operator topic");
                    sleep(FOLLOW_RETRY_DELAY).await;
                    continue;
                }
            };
            let past_end = *past_end.get_or_insert(fetched.committed);
            let mut index = None;
            for batch in &batches {
                let is_past = batch.header.base_offset.0 < past_end;
                let left =
                    self.operators.follow(batch, seen(batch.header.time_ms, self.health.clock.now_ms(), is_past));
                self.revoke_leases(left, &mut index).await;
                next = next.max(batch.header.next_offset().0);
            }
        }
    }

    /// Expires operators whose heartbeats have stopped.
    pub(super) async fn expire(self) {
        let mut ticks = interval(EXPIRY_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last = Instant::now();
        loop {
            ticks.tick().await;
            if planted::has(Bug::TaskPanics) {
                let published = self.router.metadata.published();
                assert!(
                    published.state.topics().all(|topic| topic.config.name != planted::PANIC_TRIGGER),
                    "planted bug"
                );
            }
            let now = Instant::now();
            let pause = now.saturating_duration_since(last);
            if pause > PAUSE_MIN {
                self.operators.extend_deadlines(pause);
            }
            last = now;
            let expired = self.operators.expire(now);
            for DeadInstance { key, .. } in &expired {
                tracing::info!(
                    tenant = key.tenant,
                    operator = key.operator_id,
                    instance = key.instance,
                    "operator expired"
                );
            }
            self.revoke_leases(expired, &mut None).await;
        }
    }

    fn operators_partition(&self) -> Option<Partition> {
        let published = self.router.metadata.published();
        let topic = published.state.topic(SYSTEM_TENANT, OPERATOR_TOPIC)?;
        self.router.replicas.get(topic.partitions.first()?.group.into())
    }

    /// `index` is built on first use, so that departures that arrive together share one pass over the partitions.
    async fn revoke_leases(&self, operators: Vec<DeadInstance>, index: &mut Option<LeaseIndex>) {
        for dead in operators {
            let operator = (dead.key.tenant.clone(), dead.key.operator_id.clone());
            let Some(partitions) = index.get_or_insert_with(|| self.index_leases()).get(&operator) else { continue };
            for partition in partitions {
                partition.expire_operator(&dead).await;
            }
        }
    }

    fn index_leases(&self) -> LeaseIndex {
        let mut index = LeaseIndex::new();
        for partition in self.router.replicas.open() {
            let ids = catch_panic_sync(|| Ok(partition.operators_with_leases()));
            for operator_id in ids.unwrap_or_default() {
                index.entry((partition.topic().tenant.clone(), operator_id)).or_default().push(partition.clone());
            }
        }
        index
    }
}

fn seen(time_ms: u64, now_ms: u64, is_past: bool) -> Observation {
    let age = if is_past { Duration::from_millis(now_ms.saturating_sub(time_ms)) } else { Duration::ZERO };
    let now = Instant::now();
    // The clock may not reach back further than the machine has been up.
    Observation { at: now.checked_sub(age.min(EXPIRY)).unwrap_or(now), is_fresh: age < EXPIRY, time_ms }
}
