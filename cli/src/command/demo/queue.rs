//! The state of the job queue, collected from the control plane of every node.

use std::time::Duration;

use arqon_proto::wire;
use tokio::time::{Instant, sleep};

use crate::Failure;
use crate::connect::Control;
use crate::local_cluster::NodeAddresses;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// One node may be down while the others are queried.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The leader of one partition of the queue, and the number of jobs leased there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeasedPartition {
    /// The leader.
    pub node: u64,
    /// Partition.
    pub partition: u32,
    /// Jobs leased.
    pub leased: u64,
}

/// One queue, as the leaders of its partitions know it.
pub struct Queue {
    topic: String,
    nodes: Vec<NodeAddresses>,
    token: String,
    controls: Vec<Option<Control>>,
}

impl Queue {
    /// A queue on `topic`. It connects on first use.
    pub fn new(topic: &str, nodes: &[NodeAddresses], token: &str) -> Self {
        let controls = nodes.iter().map(|_| None).collect();
        Self { topic: topic.to_owned(), nodes: nodes.to_vec(), token: token.to_owned(), controls }
    }

    /// The partitions that each reachable node leads.
    async fn led(&mut self) -> Vec<(u64, wire::PartitionStatus)> {
        let mut led = Vec::new();
        for index in 0..self.nodes.len() {
            let queried = tokio::time::timeout(QUERY_TIMEOUT, self.query(index)).await;
            match queried.unwrap_or_else(|_| Err(Failure::failed("no response"))) {
                Ok(partitions) => {
                    let node = index as u64 + 1;
                    led.extend(partitions.into_iter().filter(|status| status.leader).map(|status| (node, status)));
                }
                // The node may be down in this demo. The next query reconnects.
                Err(_) => self.controls[index] = None,
            }
        }
        led
    }

    async fn query(&mut self, index: usize) -> Result<Vec<wire::PartitionStatus>, Failure> {
        let slot = &mut self.controls[index];
        let control = match slot {
            Some(control) => control,
            None => slot.insert(Control::connect(&self.nodes[index].control, &self.token).await?),
        };
        let request = control.request(wire::DescribeTopic { topic: self.topic.clone() });
        Ok(control.client().describe_topic(request).await?.into_inner().partitions)
    }

    /// Waits until jobs are leased, and returns the partition with the most.
    ///
    /// # Errors
    /// No job is leased within `limit`.
    pub async fn wait_leased(&mut self, limit: Duration) -> Result<LeasedPartition, Failure> {
        let deadline = Instant::now() + limit;
        loop {
            let leases = self.led().await.into_iter().map(|(node, status)| LeasedPartition {
                node,
                partition: status.partition,
                leased: status.queues.iter().map(|queue| queue.leased).sum(),
            });
            match leases.max_by_key(|leases| leases.leased) {
                Some(leases) if leases.leased > 0 => return Ok(leases),
                _ if Instant::now() >= deadline => {
                    return Err(Failure::failed(format!("no job of {} was leased within {limit:?}", self.topic)));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until every job in all `partition_count` partitions is settled, so that no result is still in flight.
    ///
    /// # Errors
    /// Some jobs are not settled within `limit`.
    pub async fn wait_settled(&mut self, partition_count: u32, limit: Duration) -> Result<(), Failure> {
        let deadline = Instant::now() + limit;
        loop {
            let led = self.led().await;
            let settled = led.iter().filter(|(_, status)| is_settled(status)).count();
            if settled == partition_count as usize {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(Failure::failed(format!(
                    "{}: only {settled} of {partition_count} partitions were settled within {limit:?}",
                    self.topic
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_settled(status: &wire::PartitionStatus) -> bool {
    let settled =
        |queue: &wire::QueueStatus| queue.leased == 0 && queue.pending == 0 && queue.floor >= status.committed;
    // A partition that never had a job has no queue.
    status.queues.iter().all(settled) && (status.committed == 0 || !status.queues.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_settled_when_nothing_is_left_to_do() {
        let queue = wire::QueueStatus { floor: 7, next: 7, ..Default::default() };
        let status = |queues| wire::PartitionStatus { committed: 7, queues, ..Default::default() };
        assert!(is_settled(&status(vec![queue.clone()])));
        assert!(!is_settled(&status(vec![])));
        assert!(!is_settled(&status(vec![wire::QueueStatus { leased: 1, ..queue.clone() }])));
        assert!(!is_settled(&status(vec![wire::QueueStatus { floor: 6, ..queue }])));
        assert!(is_settled(&wire::PartitionStatus::default()));
    }
}
