//! Reads the objects of the token's tenant from the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use arqon_proto::{Need, Session, wire};
use tokio::time::{Instant, sleep};
use tonic::{Code, Response, Status};

use super::objects::{Id, Kind, Objects, Topic};
use crate::settings::read_schedules;
use crate::{Connector, Control, Error};

/// How long to wait for the leaders of a topic, which another client may just have created.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(10);
const LEADERS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A tenant, as far as the token may see it.
#[derive(Debug, Default)]
pub struct Tenant {
    pub name: String,
    /// What the token grants.
    pub session: Session,
    pub cluster: wire::ClusterStatusResponse,
    /// Policies are without their modules.
    pub objects: Objects,
    /// The kinds that the token may not list, each with the cluster's rejection.
    pub denied: BTreeMap<Kind, Error>,
    /// The queue settings of each topic, as the cluster stores them.
    pub queues: BTreeMap<String, wire::QueueSettings>,
    /// The queues whose keys use only some of their partitions, with that number.
    pub key_partitions: BTreeMap<String, u32>,
    /// The restored topics whose new edges start paused.
    pub restored: Vec<String>,
    /// Without the later steps of pipeline replays, which the cluster does not list.
    pub replays: Vec<wire::ReplayState>,
    /// The exclusive queues with a pulse that is open or in progress.
    pub active_rigs: Vec<String>,
    /// Empty before [`Self::read_schedules`].
    pub schedules: Vec<wire::Schedule>,
    /// The source of each pipeline replay, by its journal topic. A journal is created and deleted with its replay.
    pub journals: BTreeMap<String, String>,
    /// By name. A topic that is deleted and created again has another id.
    pub topic_ids: BTreeMap<String, bytes::Bytes>,
}

impl Tenant {
    /// # Errors
    /// The control plane is unreachable.
    pub async fn without_objects(control: &mut Control) -> Result<Self, Error> {
        let request = control.request(wire::ClusterStatusRequest {});
        let cluster = control.client().cluster_status(request).await?.into_inner();
        let session = crate::caller_session(&cluster);
        Ok(Self { name: session.tenant.clone(), session, cluster, ..Self::default() })
    }

    /// Reads the topics, without their budgets.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_topics(&mut self, control: &mut Control) -> Result<(), Error> {
        let request = control.request(wire::ListTopicsRequest {});
        for topic in self.listing(&[Kind::Topic], control.client().list_topics(request).await)?.topics {
            self.queues.extend(topic.queue.as_deref().map(|queue| (topic.topic.clone(), *queue)));
            self.key_partitions
                .extend(topic.growth.as_ref().map(|growth| (topic.topic.clone(), growth.key_partitions)));
            self.topic_ids.insert(topic.topic.clone(), topic.topic_id.clone());
            self.restored.extend(topic.restore_hold.then(|| topic.topic.clone()));
            self.objects.topics.insert(topic.topic.clone(), Topic::from(topic));
        }
        Ok(())
    }

    /// # Errors
    /// The control plane is unreachable, or cannot confirm that its state is current.
    pub async fn read(control: &mut Control) -> Result<Self, Error> {
        let mut tenant = Self::without_objects(control).await?;
        // Each kind is read before those that it depends on, which another client may be creating meanwhile.
        let request = control.request(wire::ListOperatorVersionsRequest::default());
        let response = control.client().list_operator_versions(request).await;
        for version in tenant.listing(&[Kind::Operator], response)?.versions {
            tenant.objects.operators.insert(version.name(), version);
        }
        let request = control.request(wire::ListCircuitsRequest {});
        for circuit in tenant.listing(&[Kind::Circuit], control.client().list_circuits(request).await)?.circuits {
            tenant.objects.circuits.insert(circuit.name.clone(), circuit);
        }
        let request = control.request(wire::ListPoliciesRequest {});
        let response = control.client().list_policies(request).await;
        let listed = tenant.listing(&[Kind::Policy, Kind::Binding, Kind::ShadowBinding], response)?;
        tenant.objects.policies.extend(listed.policies.into_iter().map(|policy| (policy.name.clone(), policy)));
        tenant.objects.bindings.extend(listed.bindings.into_iter().map(|binding| (Id::of_binding(&binding), binding)));
        tenant.read_topics(control).await?;
        for (name, topic) in &mut tenant.objects.topics {
            if topic.config.exclusive
                && let Some(rig) = leaders(control, name).await?.pop().and_then(|leader| leader.rig)
            {
                topic.budget = rig.budget.unwrap_or_default();
                let is_active = !rig.open.is_empty() || rig.holder.is_some_and(|holder| holder.firing);
                tenant.active_rigs.extend(is_active.then(|| name.clone()));
            }
        }
        tenant.read_replays_and_quota(control).await?;
        Ok(tenant)
    }

    pub(super) async fn read_replays_and_quota(&mut self, control: &mut Control) -> Result<(), Error> {
        let request = control.request(wire::ListReplaysRequest {});
        let replays = self.listing(&[], control.client().list_replays(request).await)?.replays;
        self.replays = replays.into_iter().filter_map(|replay| replay.state).collect();
        let pipelines = self.replays.iter().filter_map(|replay| replay.spec.as_ref()).filter(|spec| spec.is_pipeline());
        self.journals = pipelines.map(|spec| (spec.results.clone(), spec.source.clone())).collect();
        let request = control.request(wire::ListTenantsRequest::default());
        let listed = self.listing(&[Kind::Quota], control.client().list_tenants(request).await)?;
        let quota = listed.tenants.into_iter().find_map(|status| status.quota);
        self.objects.quota = quota.filter(|quota| !super::write::quota(quota).is_empty());
        Ok(())
    }

    /// Only a node's client port serves schedules and changes queue settings. Without one, the kind is `denied`.
    ///
    /// # Errors
    /// The node fails to list them.
    pub async fn read_schedules(&mut self, connector: &dyn Connector) -> Result<(), Error> {
        let problem = match connector.client().await {
            Ok(client) if client.welcome().await?.node != 0 => {
                let is_known = |topic: &str| self.objects.topics.contains_key(topic);
                self.schedules = read_schedules(&client, is_known).await?;
                return Ok(());
            }
            Ok(_) => Error::failed("a Shield does not manage schedules or queue settings"),
            Err(error) => error,
        };
        self.denied.insert(Kind::Schedule, problem.with_advice("pass a node's address to --server"));
        Ok(())
    }

    /// # Errors
    /// The cluster has withheld the payload and headers of the schedule.
    pub fn check_readable(&self, schedule: &wire::Schedule) -> Result<(), Error> {
        if Need::Read(&schedule.topic).is_met_by(&self.session) {
            return Ok(());
        }
        Err(Error::failed(format!(
            "AUTHORIZATION_DENIED: the token may not read the schedule's payload; use one that may subscribe to {}",
            schedule.topic
        )))
    }

    /// The listing, or an empty one if the token may not read it.
    fn listing<T: Default>(&mut self, kinds: &[Kind], response: Result<Response<T>, Status>) -> Result<T, Error> {
        match response {
            Ok(response) if crate::is_stale(&response) => {
                Err(Error::failed("the node cannot reach a quorum, so the current state is unknown; retry later"))
            }
            Ok(response) => Ok(response.into_inner()),
            Err(status) if status.code() == Code::PermissionDenied => {
                let failure = Error::from(status);
                self.denied.extend(kinds.iter().map(|kind| (*kind, failure.clone())));
                Ok(T::default())
            }
            Err(status) => Err(status.into()),
        }
    }

    /// The replication factor of a topic that is created without one.
    pub fn default_replication(&self) -> u32 {
        let nodes = self.cluster.nodes.iter().filter_map(|node| node.info.as_ref());
        nodes.filter(|info| !info.leaving).take(3).count() as u32
    }
}

/// The status of every partition of a topic.
///
/// # Errors
/// The request fails, or a leader does not respond.
pub async fn leaders(control: &mut Control, topic: &str) -> Result<Vec<wire::PartitionStatus>, Error> {
    let deadline = Instant::now() + LEADERS_TIMEOUT;
    while Instant::now() < deadline {
        let request = control.request(wire::DescribeTopic { topic: topic.to_owned() });
        let status = control.client().describe_topic(request).await?.into_inner();
        if status.leaders.len() >= status.description.map_or(0, |topic| topic.partitions.len()) {
            return Ok(status.leaders);
        }
        sleep(LEADERS_POLL_INTERVAL).await;
    }
    Err(Error::failed(format!("a partition leader of topic {topic:?} does not respond; retry later")))
}
