//! Calls to the cluster's control plane.

use std::time::Duration;

use arqon_proto::wire::{self, control_client::ControlClient};
use tokio::time::timeout;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};

use super::{Cluster, Error, Node, fail};

/// Transport timeout for one call.
const CONTROL_SECONDS_MAX: u64 = 20;
/// Timeout for a status query.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a change to be committed.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the 10 s for which a node waits for the leaders of a new topic.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);

impl Cluster {
    /// Creates a topic of class `events`, replicated on all nodes.
    ///
    /// # Errors
    /// The request fails.
    pub async fn create_topic(&self, name: &str, partition_count: u32) -> Result<(), Error> {
        self.create_topic_with_retention(name, partition_count, 0).await
    }

    /// Like [`Cluster::create_topic`], with a retention limit in bytes per partition; 0 means unlimited.
    ///
    /// # Errors
    /// The request fails.
    pub async fn create_topic_with_retention(
        &self,
        name: &str,
        partition_count: u32,
        kept_size: u64,
    ) -> Result<(), Error> {
        let config = wire::TopicConfig {
            name: name.to_owned(),
            class: "events".to_owned(),
            partitions: partition_count,
            replication: self.members().count() as u32,
            retention_ms: 24 * 3_600_000,
            retention_bytes: kept_size,
            ..Default::default()
        };
        self.create_topic_as(config).await
    }

    /// Creates a topic with these settings.
    ///
    /// # Errors
    /// The request fails.
    pub async fn create_topic_as(&self, config: wire::TopicConfig) -> Result<(), Error> {
        let response = self.call_any_node(vec![0], CREATE_TIMEOUT, async |mut client| {
            let request = self.authorized(wire::CreateTopicRequest { config: Some(config.clone()) })?;
            let result = client.create_topic(request).await;
            result.map_err(|status| request_error(&format!("create topic {}", config.name), &status))
        });
        response.await.map(|_| ())
    }

    /// Changes a topic's settings.
    ///
    /// # Errors
    /// The request fails.
    pub async fn alter_topic(&self, wanted: wire::AlterTopicRequest) -> Result<(), Error> {
        let response = self.call_any_node(vec![0], CHANGE_TIMEOUT, async |mut client| {
            let result = client.alter_topic(self.authorized(wanted.clone())?).await;
            result.map_err(|status| request_error(&format!("alter topic {}", wanted.topic), &status))
        });
        response.await.map(|_| ())
    }

    /// Requests a compaction pass, and waits a few seconds for it.
    ///
    /// # Errors
    /// The request fails.
    pub async fn compact_topic(&self, wanted: wire::CompactTopicRequest) -> Result<wire::CompactTopicResponse, Error> {
        let response = self.call_any_node(vec![0], CHANGE_TIMEOUT, async |mut client| {
            let result = client.compact_topic(self.authorized(wanted.clone())?).await;
            result.map_err(|status| request_error(&format!("compact topic {}", wanted.topic), &status))
        });
        Ok(response.await?.into_inner())
    }

    /// Applies a circuit.
    ///
    /// # Errors
    /// The request fails.
    pub async fn apply_circuit(&self, wanted: wire::ApplyCircuitRequest) -> Result<(), Error> {
        let response = self.call_any_node(vec![0], CHANGE_TIMEOUT, async |mut client| {
            let request = self.authorized(wanted.clone())?;
            let result = client.apply_circuit(request).await;
            result.map_err(|status| request_error(&format!("apply circuit {}", wanted.name), &status))
        });
        response.await.map(|_| ())
    }

    /// Deletes a circuit.
    ///
    /// # Errors
    /// The request fails.
    pub async fn delete_circuit(&self, name: &str) -> Result<(), Error> {
        let response = self.call_any_node(vec![0], CHANGE_TIMEOUT, async |mut client| {
            let request = self.authorized(wire::DeleteCircuitRequest { name: name.to_owned() })?;
            let result = client.delete_circuit(request).await;
            result.map_err(|status| request_error(&format!("delete circuit {name}"), &status))
        });
        response.await.map(|_| ())
    }

    /// Deletes a topic and its data.
    ///
    /// # Errors
    /// The request fails.
    pub async fn delete_topic(&self, name: &str) -> Result<(), Error> {
        let response = self.call_any_node(vec![0], CHANGE_TIMEOUT, async |mut client| {
            let request = self.authorized(wire::DeleteTopicRequest { topic: name.to_owned() })?;
            let result = client.delete_topic(request).await;
            result.map_err(|status| request_error(&format!("delete topic {name}"), &status))
        });
        response.await.map(|_| ())
    }

    /// The leader of each partition (0 if unknown), according to a running node other than `except`.
    ///
    /// # Errors
    /// No node responds.
    pub async fn leaders(&self, topic: &str, except: u64) -> Result<Vec<(u32, u64)>, Error> {
        let partitions = self.partitions(topic, except).await?;
        Ok(partitions.iter().map(|part| (part.partition, part.leader_node)).collect())
    }

    /// The leaders and replicas of a topic's partitions, according to a running node other than `except`.
    ///
    /// # Errors
    /// No node responds.
    pub async fn partitions(&self, topic: &str, except: u64) -> Result<Vec<wire::PartitionDescription>, Error> {
        Ok(self.topic_status(topic, except).await?.description.unwrap_or_default().partitions)
    }

    /// A topic's status, according to a running node other than `except`.
    ///
    /// # Errors
    /// No node responds.
    pub async fn topic_status(&self, topic: &str, except: u64) -> Result<wire::TopicStatus, Error> {
        let response = self.call_any_node(vec![except], DESCRIBE_TIMEOUT, async |mut client| {
            let request = self.authorized(wire::DescribeTopic { topic: topic.to_owned() })?;
            client
                .describe_topic(request)
                .await
                .map_err(|status| request_error(&format!("describe topic {topic}"), &status))
        });
        Ok(response.await?.into_inner())
    }

    /// The cluster status, according to a running node other than `except`.
    ///
    /// # Errors
    /// No node responds.
    pub async fn status(&self, except: u64) -> Result<wire::ClusterStatusResponse, Error> {
        self.status_within(&[except], DESCRIBE_TIMEOUT).await
    }

    /// Like [`Cluster::status`], from any node not in `except` that responds within `limit`.
    ///
    /// # Errors
    /// No node responds.
    pub async fn status_within(&self, except: &[u64], limit: Duration) -> Result<wire::ClusterStatusResponse, Error> {
        let response = self.call_any_node(except.to_vec(), limit, async |mut client| {
            let request = self.authorized(wire::ClusterStatusRequest {})?;
            client.cluster_status(request).await.map_err(|status| request_error("get the cluster status", &status))
        });
        Ok(response.await?.into_inner())
    }

    /// Adds a running node that is waiting to join.
    ///
    /// # Errors
    /// The request fails.
    pub async fn add_node(&self, number: u64) -> Result<(), Error> {
        let node = &self.nodes[self.index(number)?];
        let info = wire::NodeInfo {
            node: number,
            client_address: node.client.clone(),
            peer_address: node.peer.clone(),
            control_address: node.control.clone(),
            ..Default::default()
        };
        let response = self.call_any_node(vec![number], CHANGE_TIMEOUT, async |mut client| {
            let request = self.authorized(wire::AddNodeRequest { info: Some(info.clone()) })?;
            client.add_node(request).await.map_err(|status| request_error(&format!("add node {number}"), &status))
        });
        response.await.map(|_| ())
    }

    /// Starts moving all replicas off a node, or cancels that.
    ///
    /// # Errors
    /// The request fails.
    pub async fn drain_node(&self, node: u64, cancel: bool) -> Result<(), Error> {
        let response = self.call_any_node(vec![node], CHANGE_TIMEOUT, async |mut client| {
            let request = self.authorized(wire::DrainNodeRequest { node, cancel })?;
            client.drain_node(request).await.map_err(|status| request_error(&format!("drain node {node}"), &status))
        });
        response.await.map(|_| ())
    }

    /// Removes a drained node from the cluster.
    ///
    /// # Errors
    /// The request fails.
    pub async fn remove_node(&self, node: u64) -> Result<(), Error> {
        let response = self.call_any_node(vec![node], CHANGE_TIMEOUT, async |mut client| {
            let request = self.authorized(wire::RemoveNodeRequest { node })?;
            client.remove_node(request).await.map_err(|status| request_error(&format!("remove node {node}"), &status))
        });
        response.await.map(|_| ())
    }

    /// Moves a partition's replica from one node to another. The request is never sent to the target node.
    ///
    /// # Errors
    /// The request fails.
    pub async fn move_partition(&self, topic: &str, partition: u32, from: u64, to: u64) -> Result<(), Error> {
        let wanted = wire::MovePartitionRequest { topic: topic.to_owned(), partition, from, to, ..Default::default() };
        let response = self.call_any_node(vec![to], CHANGE_TIMEOUT, async |mut client| {
            let request = self.authorized(wanted.clone())?;
            client
                .move_partition(request)
                .await
                .map_err(|status| request_error(&format!("move {topic}/{partition}"), &status))
        });
        response.await.map(|_| ())
    }

    /// Transfers the leadership of a partition to a node.
    ///
    /// # Errors
    /// The request fails.
    pub async fn transfer_leader(&self, topic: &str, partition: u32, to: u64) -> Result<(), Error> {
        let wanted = wire::TransferLeaderRequest { topic: topic.to_owned(), partition, to, ..Default::default() };
        let response = self.call_any_node(vec![0], CHANGE_TIMEOUT, async |mut client| {
            let request = self.authorized(wanted.clone())?;
            let result = client.transfer_leader(request).await;
            result.map_err(|status| request_error(&format!("transfer leadership of {topic}/{partition}"), &status))
        });
        response.await.map(|_| ())
    }

    /// Tries each running node in turn and returns the first success.
    async fn call_any_node<T>(
        &self,
        except: Vec<u64>,
        limit: Duration,
        call: impl AsyncFn(ControlClient<Channel>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut last = Error("no node is running".into());
        for node in self.members().filter(|node| node.child.is_some() && !except.contains(&node.number)) {
            match timeout(limit, async { call(self.control(node).await?).await }).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => last = error,
                Err(_) => last = Error(format!("node {} did not respond", node.number)),
            }
        }
        Err(last)
    }

    async fn control(&self, node: &Node) -> Result<ControlClient<Channel>, Error> {
        let unreachable = |error| Error(format!("control plane of node {} at {}: {error}", node.number, node.control));
        let endpoint = endpoint(&node.control, self.ca()).map_err(unreachable)?;
        let endpoint = endpoint.timeout(Duration::from_secs(CONTROL_SECONDS_MAX));
        Ok(ControlClient::new(endpoint.connect().await.map_err(unreachable)?))
    }

    fn authorized<T>(&self, message: T) -> Result<tonic::Request<T>, Error> {
        let mut request = tonic::Request::new(message);
        let Ok(bearer) = format!("Bearer {}", self.token).parse() else {
            return fail("the token from arqon up is not a valid header value");
        };
        request.metadata_mut().insert("authorization", bearer);
        Ok(request)
    }
}

/// The endpoint of the control plane at `address`. Uses TLS if `ca` is given.
pub(crate) fn endpoint(address: &str, ca: Option<&[u8]>) -> Result<Endpoint, tonic::transport::Error> {
    let Some(ca) = ca else { return Endpoint::from_shared(format!("http://{address}")) };
    let trust = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
    Endpoint::from_shared(format!("https://{address}"))?.tls_config(trust)
}

fn request_error(what: &str, status: &tonic::Status) -> Error {
    Error(format!("cannot {what}: {}", status.message()))
}
