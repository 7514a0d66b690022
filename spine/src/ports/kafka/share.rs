//! The members of share groups. Each is assigned all partitions of its queues, so membership needs no log: after a
//! failover, members repeat their subscriptions to the new coordinator.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use arqon_kafka::{Code, Refusal, RequestHeader, messages::*};
use arqon_proto::limits::KAFKA_SHARE_TOPIC_COUNT_MAX;
use arqon_proto::{Need, TopicClass, check_tenant, check_topic, limits, wire};
use arqon_spine_api::authorize;
use arqon_spine_cluster::routing::leader_requests::RenewWorker;
use arqon_spine_core::error::{Error, ErrorKind, invalid};
use arqon_spine_metadata::Topic;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::{
    client::{Client, printable, uuid_of},
    deduplicate, fingerprint,
};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const SESSION_TIMEOUT: Duration = Duration::from_millis(limits::LEASE_MS_DEFAULT as u64);

/// By tenant, and then by group and worker name.
pub(super) type Members = BTreeMap<String, BTreeMap<(String, String), Member>>;

#[derive(Clone)]
pub(super) struct Member {
    id: String,
    client_id: String,
    host: String,
    epoch: i32,
    subscribed: Vec<String>,
    assigned: Vec<Arc<Topic>>,
    /// When a heartbeat last renewed its leases.
    renewed_at: Instant,
}

impl Member {
    fn is_alive(&self) -> bool {
        self.renewed_at.elapsed() < SESSION_TIMEOUT
    }
}

fn partitions_of(topic: &Topic) -> Vec<u32> {
    (0..topic.key_partition_count()).collect()
}

impl Client {
    /// The name of a member in its leases. It covers the subject, so that no other client can settle them.
    pub(super) fn worker_name(&self, member: &str) -> String {
        format!("kafka-{:024x}", fingerprint(&[&self.session().subject, member]) >> 32)
    }

    /// A queue that the client may work on as a member of `group`.
    pub(super) fn queue(&self, name: &str, group: &str) -> Result<Arc<Topic>, Error> {
        let session = self.session();
        let request = wire::Work { topic: name.to_owned(), group: group.to_owned(), ..Default::default() };
        check_tenant("group", group).and(check_topic(name))?;
        self.api.jobs.check_worker(&session, &request)?;
        let topic = self.router.topic(&session, name)?;
        let problem = match &*topic.config {
            config if config.class != TopicClass::Jobs.name() => {
                "is not a jobs topic; use a consumer group, or create the topic with arqonbus.class=jobs"
            }
            config if config.exclusive => "is an exclusive queue, which needs a native worker",
            _ => return Ok(topic),
        };
        Err(invalid("topic", format_args!("a share group cannot read {name}: it {problem}")))
    }

    pub(super) fn share_heartbeat(
        &self,
        header: &RequestHeader,
        request: ShareGroupHeartbeatRequest,
    ) -> ShareGroupHeartbeatResponse {
        let member = Some(request.member.clone());
        let interval_ms = HEARTBEAT_INTERVAL.as_millis() as i32;
        match self.update_member(&header.client_id, request) {
            Ok(response) => ShareGroupHeartbeatResponse { member, interval_ms, ..response },
            Err(error) => ShareGroupHeartbeatResponse { error, ..Default::default() },
        }
    }

    fn update_member(
        &self,
        client_id: &str,
        request: ShareGroupHeartbeatRequest,
    ) -> Result<ShareGroupHeartbeatResponse, Refusal> {
        let ShareGroupHeartbeatRequest { group, member: id, epoch, topics, .. } = request;
        let session = self.session();
        let is_full_request = topics.is_some();
        self.coordinator(&group)?;
        authorize(&session, &Need::Member(&group))
            .map_err(|cause| Code::GroupAuthorizationFailed.because(cause.message))?;
        let key = (group, self.worker_name(&id));
        let mut all = self.port.share_members.lock();
        let members = all.entry(session.tenant.clone()).or_default();
        let known = members.remove(&key);
        if epoch < 0 {
            return Ok(ShareGroupHeartbeatResponse { epoch, ..Default::default() });
        }
        if known.is_none() {
            members.retain(|_, member| member.is_alive());
        }
        let mut subscribed =
            topics.or_else(|| Some(known.as_ref()?.subscribed.clone())).ok_or(Code::UnknownMemberId)?;
        deduplicate(&mut subscribed, String::clone);
        if members.len() >= limits::KAFKA_SHARE_MEMBER_COUNT_MAX || subscribed.len() > KAFKA_SHARE_TOPIC_COUNT_MAX {
            let count = limits::KAFKA_SHARE_MEMBER_COUNT_MAX;
            let message = format_args!(
                "the limits are {count} share consumers per node, and {KAFKA_SHARE_TOPIC_COUNT_MAX} topics for each"
            );
            return Err(Code::GroupMaxSizeReached.because(message));
        }
        let queues = subscribed.iter().map(|name| self.queue(name, &key.0));
        let assigned = queues.filter(|queue| !matches!(queue, Err(Error { kind: ErrorKind::NotFound, .. })));
        let assigned: Vec<_> = assigned.collect::<Result<_, _>>()?;

        let shape = |topic: &Arc<Topic>| (topic.id, topic.key_partition_count());
        let is_current =
            |known: &Member| known.epoch == epoch && known.assigned.iter().map(shape).eq(assigned.iter().map(shape));
        let has_changed = !known.as_ref().is_some_and(is_current);
        let epoch = epoch.saturating_add(has_changed.into());
        let topics = assigned.iter().map(|topic| ById { id: uuid_of(topic), partitions: partitions_of(topic) });
        let assignment = (has_changed || is_full_request).then(|| ShareAssignment { topics: topics.collect() });
        let recent = known.map(|known| known.renewed_at).filter(|at| at.elapsed() < HEARTBEAT_INTERVAL / 2);
        if recent.is_none() {
            self.renew_leases(key.clone(), assigned.clone());
        }
        let id = printable(&id);
        let client_id = printable(client_id);
        let host = format!("/{}", self.address);
        let renewed_at = recent.unwrap_or_else(Instant::now);
        members.insert(key, Member { id, client_id, host, epoch, subscribed, assigned, renewed_at });
        Ok(ShareGroupHeartbeatResponse { epoch, assignment, ..Default::default() })
    }

    /// A renewal that fails is made up for by the next heartbeat.
    fn renew_leases(&self, (worker_group, worker): (String, String), queues: Vec<Arc<Topic>>) {
        let router = self.router.clone();
        let request = wire::RenewWorkerRequest { group: 0, worker_group, worker };
        let renew = |placement: wire::PartitionPlacement| {
            let router = router.clone();
            let request = wire::RenewWorkerRequest { group: placement.group, ..request.clone() };
            async move { router.call_at_leader::<RenewWorker>(&placement, &request).await.ok() }
        };
        let renewals = join_all(queues.iter().flat_map(|queue| queue.partitions.clone()).map(renew));
        tokio::spawn(timeout(HEARTBEAT_INTERVAL, renewals));
    }

    /// The live members on whose topics the client has a permission, with their groups.
    fn visible_members(&self) -> Vec<(String, Member)> {
        let session = self.session();
        let all = self.port.share_members.lock();
        let is_visible =
            |member: &Member| member.subscribed.iter().all(|topic| Need::AnyOfTopic(topic).is_met_by(&session));
        let members = all.get(&session.tenant).into_iter().flatten().filter(|(_, it)| it.is_alive() && is_visible(it));
        members.map(|((group, _), member)| (group.clone(), member.clone())).collect()
    }

    pub(super) fn list_share_groups(&self) -> Vec<ListedGroup> {
        let groups: BTreeSet<_> = self.visible_members().into_iter().map(|(group, _)| group).collect();
        let own = groups.into_iter().filter(|group| self.coordinator(group).is_ok());
        own.map(|group| ListedGroup {
            group,
            protocol_type: "share".into(),
            state: "Stable".into(),
            kind: "share".into(),
        })
        .collect()
    }

    pub(super) fn describe_share_groups(&self, mut request: ShareGroupDescribeRequest) -> ShareGroupDescribeResponse {
        deduplicate(&mut request.groups, String::clone);
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (group, Member { id, client_id, host, epoch, subscribed, assigned, .. }) in self.visible_members() {
            let topic = |it: &Arc<Topic>| AssignedTopic {
                id: uuid_of(it),
                name: it.config.name.clone(),
                partitions: partitions_of(it),
            };
            let assignment = ShareAssignment { topics: assigned.iter().map(topic).collect() };
            all.entry(group).or_default().push(ShareMember {
                member: id,
                rack: None,
                epoch,
                client_id,
                host,
                topics: subscribed,
                assignment,
            });
        }
        let describe = |group: String| match (self.coordinator(&group), all.remove(&group)) {
            (Ok(_), Some(members)) => {
                DescribedShareGroup { group, members, state: "Stable".into(), ..Default::default() }
            }
            (Ok(_), None) => {
                let error = Code::GroupIdNotFound.because("the share group has no members; see `arqon group list`");
                DescribedShareGroup { group, error, ..Default::default() }
            }
            (Err(code), _) => DescribedShareGroup { group, error: code.into(), ..Default::default() },
        };
        ShareGroupDescribeResponse { throttle_ms: 0, groups: request.groups.into_iter().map(describe).collect() }
    }
}
