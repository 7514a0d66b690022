//! An authenticated client. The other modules add the handlers of its requests.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use antidote::Mutex;
use arqon_kafka::{
    Code, Encode, Request, RequestHeader,
    messages::{ShareGroupHeartbeatResponse, Uuid},
};
use arqon_proto::{Session, limits, wire};
use arqon_spine_api::{Api, Credentials};
use arqon_spine_cluster::{audit::Origin, routing::Router};
use arqon_spine_core::{error::Error, state::truncated, tenants::ClientQuota};
use arqon_spine_metadata::Topic;
use prost::Message;

use super::{KafkaPort, connection::Reply, frames::End, gaps::Gaps, order::Order, produce, work::ShareSession};
use crate::ports::client::{budget::Share, requests::SMALL_SIZE_MAX};

pub(super) struct Client {
    pub port: Arc<KafkaPort>,
    pub api: Arc<Api>,
    pub router: Arc<Router>,
    pub address: IpAddr,
    pub credentials: Credentials,
    pub quota: ClientQuota,
    pub share: Share,
    /// Whether the log says why this client may not read a queue that has grown.
    pub has_logged_hidden_jobs: std::sync::atomic::AtomicBool,
    pub gaps: Mutex<Gaps>,
    pub order: Mutex<Order>,
    /// The group and the topics for which a commit without membership has been audited.
    pub audited_commits: Mutex<(String, BTreeSet<String>)>,
    pub share_session: Mutex<Option<ShareSession>>,
}

pub(super) fn uuid_of(topic: &Topic) -> Uuid {
    topic.uuid()[..].try_into().expect("a topic id has 16 bytes")
}

/// A client's name as listings may show it.
pub(super) fn printable(name: &str) -> String {
    truncated(name, limits::NAME_SIZE_MAX).replace(char::is_control, " ")
}

impl Client {
    pub(super) fn new(port: Arc<KafkaPort>, session: Session, quota: ClientQuota, address: IpAddr) -> Self {
        Self {
            api: port.clients.api.clone(),
            router: port.clients.router.clone(),
            share: Share::new(port.clients.budget.clone()),
            credentials: Credentials::new(session),
            has_logged_hidden_jobs: false.into(),
            gaps: Mutex::default(),
            order: Mutex::default(),
            audited_commits: Mutex::default(),
            share_session: Mutex::default(),
            port,
            address,
            quota: quota.waiting_for_rates(),
        }
    }

    pub(super) fn session(&self) -> Arc<Session> {
        self.credentials.session()
    }

    /// A topic that the client may describe.
    pub(super) fn topic(&self, name: &str) -> Result<Arc<Topic>, Error> {
        self.api.topics.find(&self.session(), &wire::DescribeTopic { topic: name.to_owned() })
    }

    /// The topics of the client's tenant, whatever its permissions.
    pub(super) fn tenant_topics(&self) -> Vec<Arc<Topic>> {
        self.router.metadata.published().state.topics_of(&self.session().tenant).cloned().collect()
    }

    /// Like [`Self::topic`], by id.
    pub(super) fn topic_with_id(&self, id: Uuid) -> Option<Arc<Topic>> {
        let published = self.router.metadata.published();
        let session = self.session();
        let has_id = |topic: &&Arc<Topic>| id.starts_with(&topic.id.to_be_bytes()) && uuid_of(topic) == id;
        let found = published.state.topics_of(&session.tenant).find(has_id);
        found.filter(|topic| self.topic(&topic.config.name).is_ok()).cloned()
    }

    /// Runs an operation, and records it in the audit log as the control call `request`, whose type is `name`.
    pub(super) async fn audited<
        R: Message,
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    >(
        &self,
        name: &'static str,
        request: R,
        operation: impl FnOnce(Arc<Api>, Arc<Session>, R) -> F,
    ) -> Result<T, Error> {
        let log = &self.api.audit.log;
        let origin = Origin { client: Some(self.address), shield: None };
        let change = log.change_in_call(name, &request).expect("only changes are audited");
        let operation = Box::pin(operation(self.api.clone(), self.session(), request));
        log.perform((self.session(), origin), change, operation).await.result
    }

    /// Waits until the response fits in the memory budget.
    pub(super) async fn with_memory(&self, mut reply: Reply) -> Reply {
        if reply.memory.is_none() && reply.size() > SMALL_SIZE_MAX {
            reply.memory = self.share.reserve(&self.share.lock_responses().await, reply.size()).await;
        }
        reply
    }

    pub(super) async fn dispatch(&self, header: &RequestHeader, request: Request) -> Result<Reply, End> {
        match request {
            Request::Fetch(request) => Ok(self.fetch(header, request).await),
            // Boxed, to keep the future of a fetch small.
            other => Box::pin(self.dispatch_rare(header, other)).await,
        }
    }

    async fn dispatch_rare(&self, header: &RequestHeader, request: Request) -> Result<Reply, End> {
        let reply = |response: &dyn Encode| Reply::new(header, response);
        let version = header.version;
        Ok(match request {
            Request::ApiVersions(_) => reply(&header.api_versions()),
            Request::Metadata(request) => reply(&self.metadata(header, request).await),
            Request::DescribeCluster(_) => reply(&self.describe_cluster().await),
            Request::DescribeLogDirs(request) => reply(&self.describe_log_dirs(&request)),
            Request::FindCoordinator(request) => reply(&self.find_coordinator(request).await),
            Request::InitProducerId(request) => reply(&produce::init_producer_id(&request)),
            Request::ListOffsets(request) => reply(&self.list_offsets(request).await),
            Request::OffsetForLeaderEpoch(request) => reply(&self.epoch_ends(request).await),
            Request::CreateTopics(request) => reply(&self.create_topics(request).await),
            Request::DeleteTopics(request) => reply(&self.delete_topics(request).await),
            Request::CreatePartitions(request) => reply(&self.create_partitions(request).await),
            Request::DeleteRecords(request) => reply(&self.delete_records(request).await),
            Request::DescribeConfigs(request) => reply(&self.describe_configs(request)),
            Request::AlterConfigs(request) => reply(&self.replace_configs(request).await),
            Request::IncrementalAlterConfigs(request) => reply(&self.alter_configs(header, request).await),
            Request::JoinGroup(request) => reply(&self.join_group(header, request).await),
            Request::SyncGroup(request) => reply(&self.sync_group(request).await),
            Request::Heartbeat(request) => reply(&self.heartbeat(request).await),
            Request::LeaveGroup(request) => reply(&self.leave_group(version, request).await),
            Request::DescribeGroups(request) => reply(&self.describe_groups(request).await),
            Request::ListGroups(request) => reply(&self.list_groups(request).await),
            Request::DeleteGroups(request) => reply(&self.delete_groups(request).await),
            Request::OffsetCommit(request) => reply(&self.commit_offsets(request).await),
            Request::OffsetFetch(request) => reply(&self.fetch_offsets(version, request).await),
            Request::OffsetDelete(request) => reply(&self.delete_offsets(request).await),
            Request::ConsumerGroupHeartbeat(_) => {
                let error =
                    Code::UnsupportedVersion.because("ArqonBus does not support group.protocol=consumer; use classic");
                reply(&ShareGroupHeartbeatResponse { error, ..Default::default() })
            }
            Request::ShareGroupHeartbeat(request) => reply(&self.share_heartbeat(header, request)),
            Request::ShareGroupDescribe(request) => reply(&self.describe_share_groups(request)),
            Request::ShareAcknowledge(request) => reply(&self.share_acknowledge(request).await),
            Request::ShareFetch(request) => self.share_fetch(header, request).await,
            Request::SaslAuthenticate(_) | Request::SaslHandshake(_) | Request::Produce(_) | Request::Fetch(_) => {
                return Err("the request is out of sequence");
            }
        })
    }
}
