//! The committed offsets of classic groups.

use std::{collections::BTreeSet, sync::Arc};

use arqon_kafka::{Code, messages::*};
use arqon_proto::{Need, Verb, limits, wire};
use arqon_spine_cluster::routing::{leader_requests::ListConsumers, placement};
use arqon_spine_core::error::ErrorKind;
use arqon_spine_metadata::{ExpectedTopic, Topic};
use arqon_spine_partition::{GroupCaller, GroupView};

use super::{client::Client, deduplicate};

/// A negative offset deletes the committed one.
fn commit_of(topic: &Topic, new: &NewOffset) -> Result<wire::ConsumerCommit, Code> {
    let metadata = new.metadata.clone().unwrap_or_default();
    if metadata.len() > limits::CONSUMER_METADATA_SIZE_MAX {
        return Err(Code::OffsetMetadataTooLarge);
    }
    // Without an epoch, the offset counts as one of the current log.
    let recoveries = placement(topic, new.index)?.recoveries.min(new.leader_epoch.try_into().unwrap_or(u32::MAX));
    let position = new.offset.try_into().ok().map(|offset| wire::ConsumerPosition {
        offset,
        recoveries,
        metadata: metadata.into(),
    });
    Ok(wire::ConsumerCommit { partition: new.index, position, ..Default::default() })
}

fn committed(index: u32, position: &wire::ConsumerPosition) -> CommittedOffset {
    let metadata = String::from_utf8_lossy(&position.metadata).into_owned();
    CommittedOffset {
        index,
        offset: position.offset as i64,
        leader_epoch: position.recoveries as i32,
        metadata,
        code: Code::None,
    }
}

impl Client {
    /// A topic for which the client has one of these permissions in `group`.
    fn topic_of_group(&self, name: &str, group: &str, verbs: &[Verb]) -> Result<Arc<Topic>, Code> {
        let session = self.session();
        if !verbs.iter().any(|verb| Need::Group(*verb, name, group).is_met_by(&session)) {
            return Err(Code::GroupAuthorizationFailed);
        }
        Ok(self.router.topic(&session, name)?)
    }

    /// Commits the valid offsets in one entry.
    async fn commit(
        &self,
        caller: GroupCaller,
        topics: &[ByName<NewOffset>],
        verbs: &[Verb],
    ) -> Vec<ByName<PartitionCode>> {
        let mut commits = Vec::new();
        let mut codes = Vec::new();
        for wanted in topics {
            let topic = self.topic_of_group(&wanted.name, &caller.group, verbs);
            let mut partitions = Vec::new();
            codes.push(wanted.map(|new| {
                let added =
                    topic.clone().and_then(|topic| commit_of(&topic, new)).map(|commit| partitions.push(commit));
                PartitionCode { index: new.index, code: added.err().unwrap_or_default() }
            }));
            if let (Ok(topic), false) = (topic, partitions.is_empty()) {
                let topic_id = topic.uuid();
                let partition_count = topic.partitions.len() as u32;
                commits.push(wire::KafkaTopicCommit {
                    topic: wanted.name.clone(),
                    topic_id,
                    partition_count,
                    partitions,
                });
            }
        }
        if !commits.is_empty()
            && let Err(code) = self.store(caller, commits).await
        {
            let all = codes.iter_mut().flat_map(|topic| &mut topic.partitions);
            all.filter(|it| it.code == Code::None).for_each(|it| it.code = code);
        }
        codes
    }

    /// A reset looks like the commit of a consumer that chooses its own partitions, so only the first one is audited.
    async fn store(&self, caller: GroupCaller, commits: Vec<wire::KafkaTopicCommit>) -> Result<(), Code> {
        let coordinator = self.coordinator(&caller.group)?;
        let group = caller.group.clone();
        let topics: Vec<_> = commits.iter().map(|commit| commit.topic.clone()).collect();
        let deletes = commits.iter().flat_map(|commit| &commit.partitions).any(|new| new.position.is_none());
        let is_audited = caller.member.is_empty() && {
            let (audited_group, audited_topics) = &*self.audited_commits.lock();
            deletes || *audited_group != group || topics.iter().any(|topic| !audited_topics.contains(topic))
        };
        let commit = async move { coordinator.kafka_groups().commit(caller, commits).await };
        if !is_audited {
            return commit.await;
        }
        let request =
            wire::ResetConsumerGroupRequest { topic: topics.join(","), group: group.clone(), ..Default::default() };
        self.audited_group_change("ResetConsumerGroupRequest", request, commit).await?;
        let mut audited = self.audited_commits.lock();
        if audited.0 != group {
            *audited = (group, Default::default());
        }
        audited.1.extend(topics);
        Ok(())
    }

    pub(super) async fn commit_offsets(&self, request: OffsetCommitRequest) -> OffsetCommitResponse {
        let OffsetCommitRequest { group, generation, member, instance, topics, .. } = request;
        let caller = self.caller(group, member, instance, generation);
        OffsetCommitResponse {
            throttle_ms: 0,
            topics: self.commit(caller, &topics, &[Verb::Subscribe, Verb::Admin]).await,
        }
    }

    pub(super) async fn delete_offsets(&self, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
        if let Err(code) = self.group(&request.group).await.and_then(|view| view.ok_or(Code::GroupIdNotFound)) {
            return OffsetDeleteResponse { code, ..Default::default() };
        }
        let caller = self.caller(request.group, String::new(), None, -1);
        let mut response = OffsetDeleteResponse::default();
        for topic in request.topics {
            let deletions = topic.map(|&index| NewOffset { index, offset: -1, ..Default::default() });
            response.topics.extend(self.commit(caller.clone(), &[deletions], &[Verb::Admin]).await);
        }
        let all = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        all.filter(|it| it.code == Code::UnknownMemberId).for_each(|it| it.code = Code::GroupSubscribedToTopic);
        response
    }

    pub(super) async fn fetch_offsets(&self, version: i16, mut request: OffsetFetchRequest) -> OffsetFetchResponse {
        if version < 8 {
            let GroupOffsets { topics, code, .. } = self.group_offsets(request.group, request.topics).await;
            return OffsetFetchResponse { topics, code, ..Default::default() };
        }
        deduplicate(&mut request.groups, |wanted| wanted.group.clone());
        let mut response = OffsetFetchResponse::default();
        for wanted in request.groups {
            response.groups.push(self.group_offsets(wanted.group, wanted.topics).await);
        }
        response
    }

    async fn group_offsets(&self, group: String, wanted: Option<Vec<ByName<u32>>>) -> GroupOffsets {
        let stored = match (self.group(&group).await, &wanted) {
            (Err(Code::NotCoordinator), Some(wanted)) => {
                self.remote_offsets(&group, wanted).await.ok_or(Code::NotCoordinator)
            }
            (view, _) => view.map(|view| self.stored_offsets(&view.unwrap_or_default())),
        };
        let code = stored.as_ref().err().copied().unwrap_or_default();
        let mut stored = stored.unwrap_or_default();
        let Some(wanted) = wanted else { return GroupOffsets { group, topics: stored, code } };
        let session = self.session();
        let mut topics = Vec::new();
        let mut seen = BTreeSet::new();
        for topic in &wanted {
            let code =
                if Need::AnyOfTopic(&topic.name).is_met_by(&session) { code } else { Code::TopicAuthorizationFailed };
            let known = stored.iter_mut().find(|it| it.name == topic.name).map_or(&mut [][..], |it| &mut it.partitions);
            let unique = topic.partitions.iter().filter(|index| seen.insert((&topic.name, **index)));
            let partitions = unique.map(|&index| match known.binary_search_by_key(&index, |it| it.index) {
                Ok(at) => CommittedOffset { metadata: std::mem::take(&mut known[at].metadata), ..known[at] },
                Err(_) => CommittedOffset { index, code, ..Default::default() },
            });
            topics.push(ByName { name: topic.name.clone(), partitions: partitions.collect() });
        }
        GroupOffsets { group, topics, code }
    }

    /// Asks the new coordinator, because librdkafka retries only briefly, and then leaves its partitions unread.
    async fn remote_offsets(&self, group: &str, wanted: &[ByName<u32>]) -> Option<Vec<ByName<CommittedOffset>>> {
        let session = self.session();
        let coordinator = self.coordinator_placement(group).ok()?;
        let mut topics = Vec::new();
        let names: BTreeSet<_> = wanted.iter().map(|topic| &topic.name).collect();
        for name in names.into_iter().filter(|name| Need::AnyOfTopic(name).is_met_by(&session)) {
            let tenant = session.tenant.clone();
            let topic_id = self.topic(name).ok()?.uuid();
            let request = wire::ListConsumersRequest { group: coordinator.group, tenant, topic_id };
            let all = self.router.call_at_leader::<ListConsumers>(&coordinator, &request).await.ok()?.groups;
            let own = all.iter().filter(|it| it.key.as_ref().is_some_and(|key| key.name == group));
            let partitions =
                own.flat_map(|it| &it.shares).filter_map(|it| Some(committed(it.partition, it.position.as_ref()?)));
            topics.push(ByName { name: name.clone(), partitions: partitions.collect() });
        }
        Some(topics)
    }

    /// The offsets that the client may see, without those of deleted topics.
    fn stored_offsets(&self, view: &GroupView) -> Vec<ByName<CommittedOffset>> {
        let session = self.session();
        let mut topics = Vec::new();
        for (key, group) in view.topics.iter().filter(|(_, group)| Need::AnyOfTopic(&group.topic).is_met_by(&session)) {
            // A topic that this node has yet to hear of keeps its offsets, or the client would reset them.
            let expected = ExpectedTopic { topic_id: &key.topic_id, partition: u32::MAX, recoveries: 0 };
            let checked =
                self.router.metadata.published().state.check_expected(&session.tenant, &group.topic, expected);
            if checked.is_err_and(|cause| matches!(cause.kind, ErrorKind::NotFound | ErrorKind::TopicRecreated)) {
                continue;
            }
            let partitions =
                group.shares().filter_map(|(index, share)| Some(committed(index, share.position.as_ref()?)));
            topics.push(ByName { name: group.topic.clone(), partitions: partitions.collect() });
        }
        topics.retain(|topic| !topic.partitions.is_empty());
        topics
    }
}
