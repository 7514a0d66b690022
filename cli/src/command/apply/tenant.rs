//! Reads the objects of the token's tenant from the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use arqon_proto::{Permission, Session, wire};
use tokio::time::{Instant, sleep};
use tonic::{Code, Response, Status};

use super::objects::{Id, Kind, Objects, Topic};
use crate::connect::Control;
use crate::{Failure, output};

/// How long to wait for the leaders of a topic, which another client may just have created.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(10);
const LEADERS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A tenant, as far as the token may see it.
#[derive(Debug)]
pub struct Tenant {
    /// `unknown` if the node is too old to report it.
    pub name: String,
    /// What the token grants; absent if the node is too old to report it.
    pub session: Option<Session>,
    pub cluster: wire::ClusterStatusResponse,
    /// Policies are without their modules.
    pub objects: Objects,
    /// The kinds that the token may not list, each with the cluster's rejection.
    pub denied: BTreeMap<Kind, Failure>,
}

impl Tenant {
    /// # Errors
    /// The control plane is unreachable, or cannot confirm that its state is current.
    pub async fn read(control: &mut Control) -> Result<Self, Failure> {
        let request = control.request(wire::ClusterStatusRequest {});
        let cluster = control.client().cluster_status(request).await?.into_inner();
        let session = cluster.caller.as_ref().map(|caller| Session {
            tenant: caller.tenant.clone(),
            admin: caller.admin,
            permissions: caller.permissions.iter().filter_map(|text| Permission::parse(text)).collect(),
            ..Default::default()
        });
        let name = session.as_ref().map_or(output::UNKNOWN, |session| &session.tenant).to_owned();
        let mut tenant = Self { name, session, cluster, objects: Objects::default(), denied: BTreeMap::new() };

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
        let request = control.request(wire::ListTopicsRequest {});
        for topic in tenant.listing(&[Kind::Topic], control.client().list_topics(request).await)?.topics {
            tenant.objects.topics.insert(topic.topic.clone(), settings(control, topic).await?);
        }
        let request = control.request(wire::ListTenantsRequest::default());
        let listed = tenant.listing(&[Kind::Quota], control.client().list_tenants(request).await)?;
        let quota = listed.tenants.into_iter().find_map(|status| status.quota);
        tenant.objects.quota = quota.filter(|quota| !super::write::quota(quota).is_empty());
        Ok(tenant)
    }

    /// The listing, or an empty one if the token may not read it or the node is too old to have such objects.
    fn listing<T: Default>(&mut self, kinds: &[Kind], response: Result<Response<T>, Status>) -> Result<T, Failure> {
        match response {
            Ok(response) if arqon_admin::is_stale(&response) => {
                Err(Failure::failed("the node cannot reach a quorum, so the current state is unknown; retry later"))
            }
            Ok(response) => Ok(response.into_inner()),
            Err(status) if status.code() == Code::Unimplemented => Ok(T::default()),
            Err(status) if status.code() == Code::PermissionDenied => {
                let failure = Failure::from(status);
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

async fn settings(control: &mut Control, topic: wire::TopicDescription) -> Result<Topic, Failure> {
    let mut budget = wire::Budget::default();
    if topic.exclusive {
        let rig = leaders(control, &topic.topic).await?.pop().and_then(|leader| leader.rig);
        budget = rig.and_then(|rig| rig.budget).unwrap_or_default();
    }
    let config = wire::TopicConfig {
        tenant: String::new(),
        name: topic.topic,
        class: topic.class,
        partitions: topic.partitions.len() as u32,
        replication: topic.replication,
        retention_ms: topic.retention_ms,
        retention_bytes: topic.retention_bytes,
        attempts_max: topic.attempts_max,
        results_topic: topic.results_topic,
        artifacts_of: topic.artifacts_of,
        exclusive: topic.exclusive,
        local_retention_ms: topic.local_retention_ms,
        local_retention_bytes: topic.local_retention_bytes,
    };
    Ok(Topic { config, keeps_unworked: topic.keeps_unworked, budget })
}

/// The status of every partition of a topic.
///
/// # Errors
/// The request fails, or a leader does not respond.
pub async fn leaders(control: &mut Control, topic: &str) -> Result<Vec<wire::PartitionStatus>, Failure> {
    let deadline = Instant::now() + LEADERS_TIMEOUT;
    while Instant::now() < deadline {
        let request = control.request(wire::DescribeTopic { topic: topic.to_owned() });
        let status = control.client().describe_topic(request).await?.into_inner();
        if status.leaders.len() >= status.description.map_or(0, |topic| topic.partitions.len()) {
            return Ok(status.leaders);
        }
        sleep(LEADERS_POLL_INTERVAL).await;
    }
    Err(Failure::failed(format!("a partition leader of topic {topic:?} does not respond; retry later")))
}
