//! Membership and administration of classic groups. Native consumer groups are listed too.

use std::collections::BTreeSet;

use arqon_kafka::{Code, RequestHeader, consumer, messages::*};
use arqon_proto::limits::KAFKA_PROTOCOL_COUNT_MAX;
use arqon_proto::{Need, Session, TopicClass, Verb, limits, wire};
use arqon_spine_api::{authorize, check_group_name};
use arqon_spine_core::error::{ErrorKind, error};
use arqon_spine_partition::{GroupCaller, GroupView};
use bytes::Bytes;

use super::{
    client::{Client, printable},
    deduplicate, random_id,
    topology::Topology,
};

/// The topics that a group reads or has offsets for, or the name that stands in for them.
fn topics_of(view: &GroupView) -> BTreeSet<&str> {
    let kafka = view.kafka.iter().map(|(group, _)| group);
    let subscribed = kafka.clone().flat_map(|group| &group.members).flat_map(|member| &member.topics);
    let mut topics: BTreeSet<_> =
        subscribed.map(|it| &*it.topic).chain(view.topics.iter().map(|(_, it)| &*it.topic)).collect();
    if topics.is_empty() || kafka.clone().any(|group| group.protocol_type != consumer::PROTOCOL_TYPE) {
        topics.insert(Need::GROUPS);
    }
    topics
}

fn may_describe(session: &Session, view: &GroupView) -> bool {
    topics_of(view).into_iter().all(|topic| Need::AnyOfTopic(topic).is_met_by(session))
}

fn describe(group: String, view: GroupView) -> DescribedGroup {
    let native =
        || (wire::KafkaGroup { protocol_type: consumer::PROTOCOL_TYPE.to_owned(), ..Default::default() }, "Empty");
    let (wire::KafkaGroup { protocol_type, protocol, members, .. }, state) = view.kafka.unwrap_or_else(native);
    let members = members.into_iter().map(|it| DescribedMember {
        metadata: it.protocols.into_iter().find(|offered| offered.name == protocol).unwrap_or_default().metadata,
        member: it.id,
        instance: it.instance_id,
        client_id: it.client_id,
        host: it.host,
        assignment: it.assignment,
    });
    let mut members = members.collect::<Vec<_>>();
    let mut state = state;
    for (_, native) in view.topics.iter().filter(|(_, group)| group.has_native_members()) {
        state = if members.is_empty() { "Stable" } else { state };
        members.extend(native.members().map(|(id, member)| {
            let partitions =
                native.shares().filter(|(_, share)| share.owner == Some(id)).map(|(index, _)| index).collect();
            DescribedMember {
                member: format!("{id:?}"),
                client_id: member.client.clone(),
                metadata: consumer::encode(vec![native.topic.clone()]),
                assignment: consumer::encode(vec![ByName { name: native.topic.clone(), partitions }]),
                ..Default::default()
            }
        }));
    }
    DescribedGroup { group, state: state.to_owned(), protocol_type, protocol, members, ..Default::default() }
}

impl Client {
    pub(super) fn caller(
        &self,
        group: String,
        member: String,
        instance: Option<String>,
        generation: i32,
    ) -> GroupCaller {
        GroupCaller {
            session: self.session(),
            group,
            member,
            instance: instance.filter(|id| !id.is_empty()),
            generation,
        }
    }

    /// A group that this node coordinates; `None` if it does not exist.
    pub(super) async fn group(&self, name: &str) -> Result<Option<GroupView>, Code> {
        Ok(self.coordinator(name)?.kafka_groups().view(&self.session().tenant, Some(name)).await?.remove(name))
    }

    pub(super) async fn join_group(&self, header: &RequestHeader, request: JoinGroupRequest) -> JoinGroupResponse {
        let new = self.new_member(&header.client_id, &request);
        let JoinGroupRequest { group, member, instance, protocol_type, protocols, .. } = request;
        // They keep the whole frame in memory.
        drop(protocols);
        let coordinator = self.coordinator(&group);
        let caller = self.caller(group, member.clone(), instance, -1);
        let joined = async { coordinator?.kafka_groups().join(caller, protocol_type, new?, header.version).await };
        joined.await.unwrap_or_else(|code| JoinGroupResponse { code, member, ..Default::default() })
    }

    fn new_member(&self, client_id: &str, request: &JoinGroupRequest) -> Result<wire::KafkaMember, Code> {
        let session_ms = request.session_ms as u32;
        if !(limits::CONSUMER_SESSION_MS_MIN..=limits::CONSUMER_SESSION_MS_MAX).contains(&session_ms) {
            return Err(Code::InvalidSessionTimeout);
        }
        let instance_id = request.instance.clone().filter(|id| !id.is_empty());
        instance_id.iter().try_for_each(|id| check_group_name(id))?;
        if check_group_name(&request.protocol_type).is_err() || request.protocols.len() > KAFKA_PROTOCOL_COUNT_MAX {
            return Err(Code::InconsistentGroupProtocol);
        }
        if request.protocols.iter().map(|it| it.metadata.len()).sum::<usize>() > limits::KAFKA_GROUP_SIZE_MAX {
            return Err(Code::GroupMaxSizeReached);
        }
        let mut names = BTreeSet::new();
        for protocol in request.protocols.iter().filter(|_| request.protocol_type == consumer::PROTOCOL_TYPE) {
            names.extend(consumer::subscribed_topics(&protocol.metadata).ok_or(Code::InconsistentGroupProtocol)?);
        }
        // Such a client means to be a worker. One whose pattern also matches a queue must keep running.
        let is_queue =
            |name: &String| self.topic(name).is_ok_and(|topic| topic.config.class == TopicClass::Jobs.name());
        if !names.is_empty() && names.iter().all(is_queue) {
            return Err(Code::InvalidTopic);
        }
        let copy = |it: &Protocol| wire::KafkaProtocol {
            name: it.name.clone(),
            metadata: Bytes::copy_from_slice(&it.metadata),
        };
        let uuid = uuid::Uuid::from_u128(random_id());
        let client_id = printable(client_id);
        Ok(wire::KafkaMember {
            id: format!("{}-{uuid}", instance_id.as_ref().unwrap_or(&client_id)),
            uuid: Bytes::copy_from_slice(uuid.as_bytes()),
            instance_id,
            client_id,
            host: format!("/{}", self.address),
            session_ms,
            rebalance_ms: request.rebalance_ms.try_into().unwrap_or(session_ms),
            protocols: request.protocols.iter().map(copy).collect(),
            assignment: Bytes::new(),
            topics: names
                .into_iter()
                .map(|topic| self.subscription(&request.group, topic))
                .collect::<Result<_, _>>()?,
        })
    }

    fn subscription(&self, group: &str, topic: String) -> Result<wire::KafkaSubscription, Code> {
        let session = self.session();
        authorize(&session, &Need::Group(Verb::Subscribe, &topic, group)).or(Err(Code::GroupAuthorizationFailed))?;
        let known = self.router.topic(&session, &topic);
        let (topic_id, partition_count) = known.map(|it| (it.uuid(), it.partitions.len() as u32)).unwrap_or_default();
        Ok(wire::KafkaSubscription { topic, topic_id, partition_count, assigned: Vec::new() })
    }

    pub(super) async fn sync_group(&self, request: SyncGroupRequest) -> SyncGroupResponse {
        let SyncGroupRequest { group, member, instance, generation, assignments, .. } = request;
        let coordinator = self.coordinator(&group);
        let caller = self.caller(group, member, instance, generation);
        let synced = async { coordinator?.kafka_groups().sync(caller, assignments).await };
        synced.await.unwrap_or_else(|code| SyncGroupResponse { code, ..Default::default() })
    }

    pub(super) async fn heartbeat(&self, request: HeartbeatRequest) -> HeartbeatResponse {
        let HeartbeatRequest { group, member, instance, generation } = request;
        let coordinator = self.coordinator(&group);
        let caller = self.caller(group, member, instance, generation);
        let heard = async { coordinator?.kafka_groups().heartbeat(caller).await };
        HeartbeatResponse { throttle_ms: 0, code: heard.await.err().unwrap_or_default() }
    }

    pub(super) async fn leave_group(&self, version: i16, mut request: LeaveGroupRequest) -> LeaveGroupResponse {
        request.members.extend((version < 3).then(|| LeavingMember { member: request.member, ..Default::default() }));
        let mut response = LeaveGroupResponse::default();
        for LeavingMember { member, instance, .. } in request.members {
            let caller = self.caller(request.group.clone(), member.clone(), instance.clone(), -1);
            let left = async { self.coordinator(&request.group)?.kafka_groups().leave(caller).await };
            let code = left.await.err().unwrap_or_default();
            if version < 3 || !matches!(code, Code::None | Code::UnknownMemberId | Code::FencedInstanceId) {
                response.code = code;
            }
            response.members.push(LeftMember { member, instance, code });
        }
        response
    }

    pub(super) async fn describe_groups(&self, mut request: DescribeGroupsRequest) -> DescribeGroupsResponse {
        deduplicate(&mut request.groups, String::clone);
        let mut response = DescribeGroupsResponse::default();
        for group in request.groups {
            response.groups.push(match self.group(&group).await {
                Ok(Some(view)) if may_describe(&self.session(), &view) => describe(group, view),
                Ok(Some(_)) => DescribedGroup { group, code: Code::GroupAuthorizationFailed, ..Default::default() },
                Ok(None) => DescribedGroup { group, state: "Dead".to_owned(), ..Default::default() },
                Err(code) => DescribedGroup { group, code, ..Default::default() },
            });
        }
        response
    }

    pub(super) async fn list_groups(&self, request: ListGroupsRequest) -> ListGroupsResponse {
        let Some(mut groups) = self.coordinated_groups().await else {
            return ListGroupsResponse { code: Code::CoordinatorLoadInProgress, ..Default::default() };
        };
        let allows = |filter: &[String], value: &str| {
            filter.is_empty() || filter.iter().any(|it| it.eq_ignore_ascii_case(value))
        };
        groups.retain(|group| allows(&request.states, &group.state) && allows(&request.kinds, &group.kind));
        ListGroupsResponse { groups, ..Default::default() }
    }

    /// Clients merge the lists of all brokers. `None` if that would leave out the groups of a partition without a leader.
    async fn coordinated_groups(&self) -> Option<Vec<ListedGroup>> {
        let session = self.session();
        let mut groups = self.list_share_groups();
        let topology = Topology::of(&self.router).await;
        for placement in &self.api.groups.consumer_topic().ok()?.partitions {
            if topology.leader(placement)? != self.router.node {
                continue;
            }
            let views = self
                .router
                .replicas
                .get(placement.group.into())?
                .kafka_groups()
                .view(&session.tenant, None)
                .await
                .ok()?;
            for (name, view) in views.into_iter().filter(|(_, view)| may_describe(&session, view)) {
                let DescribedGroup { group, protocol_type, state, .. } = describe(name, view);
                groups.push(ListedGroup { group, protocol_type, state, kind: "classic".to_owned() });
            }
        }
        Some(groups)
    }

    pub(super) async fn delete_groups(&self, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
        let mut response = DeleteGroupsResponse::default();
        for group in request.groups {
            response
                .groups
                .push(DeletedGroup { code: self.delete_group(&group).await.err().unwrap_or_default(), group });
        }
        response
    }

    async fn delete_group(&self, group: &str) -> Result<(), Code> {
        let view = self.group(group).await?.ok_or(Code::GroupIdNotFound)?;
        let coordinator = self.coordinator(group)?;
        let topics = Vec::from_iter(topics_of(&view));
        let session = self.session();
        let is_allowed = topics.iter().all(|topic| Need::Group(Verb::Admin, topic, group).is_met_by(&session));
        let request = wire::DeleteGroupRequest { topic: topics.join(","), group: group.to_owned(), force: false };
        let group = group.to_owned();
        self.audited_group_change("DeleteGroupRequest", request, async move {
            is_allowed.then_some(()).ok_or(Code::GroupAuthorizationFailed)?;
            coordinator.kafka_groups().delete(session.tenant.clone(), group).await
        })
        .await
    }

    /// Like [`Self::audited`], for an operation of the coordinator.
    pub(super) async fn audited_group_change(
        &self,
        name: &'static str,
        request: impl prost::Message,
        operation: impl Future<Output = Result<(), Code>> + Send + 'static,
    ) -> Result<(), Code> {
        let (sender, outcome) = tokio::sync::oneshot::channel();
        let recorded = self.audited(name, request, |_, _, _| async {
            let outcome = operation.await;
            sender.send(outcome).ok();
            outcome.map_err(|code| match code {
                Code::GroupAuthorizationFailed => {
                    error(ErrorKind::Denied, "the token does not allow admin on the group")
                }
                Code::NotCoordinator => error(ErrorKind::UnknownOutcome, "the group's coordinator has changed"),
                _ => error(ErrorKind::Invalid, format_args!("the group's coordinator answered {code:?}")),
            })
        });
        recorded.await.ok();
        // The audit log may have refused to start it.
        outcome.await.unwrap_or(Err(Code::CoordinatorLoadInProgress))
    }
}
