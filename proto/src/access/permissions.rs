//! The permission that each request requires, in one table shared by the Shield and the Spine.

use crate::access::token::{OPERATOR_TOPIC, SYSTEM_PREFIX, Session, Verb};
use crate::wire::{self, frame::Body};

const FOLLOW_OPERATORS: &str = "follow your tenant's operators with `arqon operator watch`";

/// A required permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need<'a> {
    /// Any valid token passes this table. The handler in the Spine may require more; see the comment on each row.
    Token,
    /// This verb on this topic.
    Topic(Verb, &'a str),
    /// `read` on this topic, or `subscribe`, which includes it.
    Read(&'a str),
    /// This verb on this topic, for at least this group. The empty group means all groups.
    Group(Verb, &'a str, &'a str),
    /// `subscribe` on any topic, for at least this group. For a Kafka consumer that has no topics yet.
    Member(&'a str),
    /// `read` or `admin` on this name: a circuit, or `policies`.
    Inspect(&'a str),
    /// Publishing to this topic with lease tokens. The lease tokens are the permission, and only the Spine can verify
    /// them. A read-only access token is still rejected.
    Results(&'a str),
    /// Any verb on this topic, or being an operator. An operator must be able to look up its results topic, on which it
    /// has no other permission.
    AnyOfTopic(&'a str),
    /// Permission to change the cluster itself.
    Cluster,
    /// Being an operator, or `read` or `admin` on `operators`.
    Operators,
    /// Being a Shield.
    Shield,
}

/// A request that comes with a token.
pub trait Needs {
    /// The permission that the request requires.
    fn need(&self) -> Need<'_>;
}

impl wire::ConfigureQueue {
    /// Whether it only claims the queue for an app, which submitters and workers may do.
    #[must_use]
    pub fn is_claim(&self) -> bool {
        self.change.is_none()
            && self.answer_schema.is_empty()
            && self.task.as_ref().is_some_and(|task| task.settings.is_none() && task.cron.is_none())
    }
}

macro_rules! needs {
    ($($message:ident($request:ident) => $need:expr,)*) => {
        $(impl Needs for wire::$message {
            fn need(&self) -> Need<'_> {
                let $request = self;
                $need
            }
        })*

        #[cfg(test)]
        const MESSAGES: &[&str] = &[$(stringify!($message)),*];
    };
}

needs! {
    // Frames.
    Produce(request) => match request.lease_tokens.is_empty() {
        true => Need::Topic(Verb::Publish, &request.topic),
        false => Need::Results(&request.topic),
    },
    Fetch(request) => Need::Read(&request.topic),
    ListOffsets(request) => Need::Read(&request.topic),
    // In strict mode the Spine also asks these four for `publish` on the results topic.
    Work(request) => Need::Group(Verb::Subscribe, &request.topic, &request.group),
    Ack(request) => Need::Group(Verb::Subscribe, &request.topic, &request.group),
    Nack(request) => Need::Group(Verb::Subscribe, &request.topic, &request.group),
    Renew(request) => Need::Group(Verb::Subscribe, &request.topic, &request.group),
    // The ack and the request for jobs are checked as if they were sent alone.
    Complete(request) => request.produce.as_ref().map_or(Need::Token, Needs::need),
    // Each watch is checked as its `Work` request.
    WatchWork(_request) => Need::Token,
    ConsumerSync(request) => Need::Group(Verb::Subscribe, &request.topic, &request.group),
    // The handlers of these three limit a client that may only publish to the jobs of its subject.
    DescribeJob(request) => Need::AnyOfTopic(&request.topic),
    CancelJob(request) => Need::Topic(Verb::Publish, &request.topic),
    AnswerJob(request) => Need::Topic(Verb::Answer, &request.topic),
    // Keys, errors and logs need `Read` on the topic or its results, and a filter expression on the topic.
    ListJobs(request) => Need::AnyOfTopic(&request.topic),
    ReadJobLog(request) => Need::AnyOfTopic(&request.topic),
    ReportJob(request) => Need::Group(Verb::Subscribe, &request.topic, &request.group),
    StoreSteps(request) => match request.lease {
        Some(_) => Need::Group(Verb::Subscribe, &request.topic, &request.group),
        None => Need::Topic(Verb::Admin, &request.topic),
    },
    // Names and times need `Read` on the topic or its results, and values on the topic.
    ReadSteps(request) => Need::AnyOfTopic(&request.topic),
    // For a claim, the handler requires `publish` or `subscribe`.
    ConfigureQueue(request) => match request.is_claim() {
        true => Need::AnyOfTopic(&request.topic),
        false => Need::Topic(Verb::Admin, &request.topic),
    },
    // The handler requires `admin` on the topic of an existing schedule, and `publish` on the topic of one that is set.
    ChangeSchedule(request) => match &request.change {
        Some(wire::change_schedule::Change::Set(schedule)) => Need::Topic(Verb::Admin, &schedule.topic),
        _ => Need::Token,
    },
    // The handler lists only schedules of topics on which the token has `AnyOfTopic`.
    ListSchedules(_request) => Need::Token,
    // The handler also requires `execute` on the operator's type.
    Fire(request) => Need::Group(Verb::Subscribe, &request.topic, &request.group),
    ReportPulse(request) => Need::Group(Verb::Subscribe, &request.topic, &request.group),
    // The handler also requires `execute` on the operator's type.
    SilenceRig(request) => Need::Group(Verb::Subscribe, &request.topic, &request.group),
    AcknowledgePulses(request) => Need::Topic(Verb::Admin, &request.topic),
    ChangeBudget(request) => match request.change {
        Some(_) => Need::Topic(Verb::Admin, &request.topic),
        None => Need::AnyOfTopic(&request.topic),
    },
    StopOperator(_request) => Need::Topic(Verb::Admin, "operators"),
    // The handler requires `execute` on the operator's type for a confirmation.
    WatchStop(_request) => Need::Operators,
    Attach(_request) => Need::Shield,
    WatchPolicies(_request) => Need::Shield,
    FetchPolicy(_request) => Need::Shield,
    ReportVerdicts(_request) => Need::Shield,
    WatchIdentity(_request) => Need::Shield,
    // The handler denies it to everyone.
    ReportRefusal(_request) => Need::Token,
    // Frames, and calls of the control plane.
    PauseQueueRequest(request) => Need::Group(Verb::Admin, &request.topic, &request.group),
    ListDeadLettersRequest(request) => Need::AnyOfTopic(&request.topic),
    HandleDeadLettersRequest(request) => Need::Topic(Verb::Admin, &request.topic),
    DescribeTopic(request) => Need::AnyOfTopic(&request.topic),
    // A request without a config is rejected as invalid.
    CreateTopic(request) => create_need(request.config.as_ref()),
    // Calls of the control plane.
    CreateTopicRequest(request) => create_need(request.config.as_ref()),
    DeleteTopicRequest(request) => Need::Topic(Verb::Admin, &request.topic),
    AlterTopicRequest(request) => Need::Topic(Verb::Admin, &request.topic),
    CompactTopicRequest(request) => Need::Topic(Verb::Admin, &request.topic),
    TrimTopicRequest(request) => Need::Topic(Verb::Admin, &request.topic),
    CreateGroupRequest(request) => Need::Group(Verb::Admin, &request.topic, &request.group),
    DeleteGroupRequest(request) => Need::Group(Verb::Admin, &request.topic, &request.group),
    ListConsumerGroupsRequest(request) => Need::AnyOfTopic(&request.topic),
    ResetConsumerGroupRequest(request) => Need::Group(Verb::Admin, &request.topic, &request.group),
    StartReplayRequest(request) => match &request.spec {
        Some(spec) => Need::Topic(Verb::Admin, &spec.source),
        None => Need::Token,
    },
    // The handler lists only replays of topics on which the token has `AnyOfTopic`.
    ListReplaysRequest(_request) => Need::Token,
    // The handler requires `AnyOfTopic` on the replay's source topic.
    DescribeReplayRequest(_request) => Need::Token,
    // The handlers of these three require `admin` on the replay's source topic.
    ChangeReplayRequest(_request) => Need::Token,
    DriveReplayRequest(_request) => Need::Token,
    FeedReplayRequest(_request) => Need::Token,
    // The handler requires `admin` on the promotion's topic.
    PromoteOperatorRequest(_request) => Need::Token,
    ChangeCanaryRequest(_request) => Need::Token,
    // The handler requires `admin` on each queue of the app.
    ChangeAppRequest(_request) => Need::Token,
    // The handler requires what the version's promotion does, and `admin` on `operators` for an override.
    RecordVerdictRequest(_request) => Need::Token,
    // The handler lists only promotions of topics on which the token has `AnyOfTopic`.
    ListPromotionsRequest(_request) => Need::Token,
    ListAppsRequest(_request) => Need::Token,
    // The handlers of these two filter the response by the token's permissions.
    ListTopicsRequest(_request) => Need::Token,
    ClusterStatusRequest(_request) => Need::Token,
    ListOperatorsRequest(_request) => Need::Operators,
    AddNodeRequest(_request) => Need::Cluster,
    RemoveNodeRequest(_request) => Need::Cluster,
    DrainNodeRequest(_request) => Need::Cluster,
    MovePartitionRequest(_request) => Need::Cluster,
    TransferLeaderRequest(_request) => Need::Cluster,
    PlanRebalanceRequest(_request) => Need::Cluster,
    StartRebalanceRequest(_request) => Need::Cluster,
    CancelRebalanceRequest(_request) => Need::Cluster,
    FinishUpgradeRequest(_request) => Need::Cluster,
    ReleaseRetentionRequest(_request) => Need::Cluster,
    AcceptTimeRequest(_request) => Need::Cluster,
    RecoverPartitionRequest(_request) => Need::Cluster,
    PreviewDeletionRequest(request) => match request.topic.as_str() {
        "" => Need::Cluster,
        topic => Need::AnyOfTopic(topic),
    },
    ArchiveStatusRequest(_request) => Need::Cluster,
    RepairArchiveRequest(_request) => Need::Cluster,
    DisableArchiveRequest(_request) => Need::Cluster,
    BackUpMetadataRequest(_request) => Need::Cluster,
    ReadBackupRequest(_request) => Need::Cluster,
    // The handler also requires `admin` on the companion topics, and `admin:cluster` for a URL.
    RestoreTopicRequest(request) => Need::Topic(Verb::Admin, &request.topic),
    CancelTopicRestoreRequest(request) => Need::Topic(Verb::Admin, &request.topic),
    DescribeTopicRestoreRequest(request) => Need::Topic(Verb::Admin, &request.topic),
    DescribeTopicBackupRequest(request) => Need::Topic(Verb::Admin, &request.topic),
    // Applying a circuit also requires `subscribe` on the source and `publish` on the target of each edge.
    ApplyCircuitRequest(request) => Need::Topic(Verb::Admin, &request.name),
    DescribeCircuitRequest(request) => Need::Inspect(&request.name),
    DeleteCircuitRequest(request) => Need::Topic(Verb::Admin, &request.name),
    PauseCircuitRequest(request) => Need::Topic(Verb::Admin, &request.name),
    ResumeCircuitRequest(request) => Need::Topic(Verb::Admin, &request.name),
    // The handler lists only circuits on which the token has `Inspect`.
    ListCircuitsRequest(_request) => Need::Token,
    AddPolicyRequest(_request) => POLICIES,
    RemovePolicyRequest(_request) => POLICIES,
    BindPolicyRequest(_request) => POLICIES,
    UnbindPolicyRequest(_request) => POLICIES,
    ListPoliciesRequest(_request) => Need::Inspect("policies"),
    GetPolicyRequest(_request) => Need::Inspect("policies"),
    // The handlers of these three require the admin role in the tenant concerned, or `admin:cluster`.
    RevokeTokensRequest(_request) => Need::Token,
    RestoreTokensRequest(_request) => Need::Token,
    ListRevocationsRequest(_request) => Need::Token,
    ReadAuditRequest(request) => if request.all { Need::Cluster } else { Need::Topic(Verb::Admin, "audit") },
    SetQuotaRequest(_request) => Need::Cluster,
    // The handler requires `admin:cluster`, or `Inspect` on `quotas` for the token's own tenant.
    ListTenantsRequest(_request) => Need::Token,
    ChangeOperatorVersionRequest(_request) => Need::Topic(Verb::Admin, "operators"),
    ListOperatorVersionsRequest(_request) => Need::Operators,
}

/// Policies can evaluate events of any topic of their tenant.
const POLICIES: Need<'static> = Need::Topic(Verb::Admin, "policies");

/// Prefix of the queue groups of replays.
const REPLAY_GROUP: &str = "replay/";

fn create_need(config: Option<&wire::TopicConfig>) -> Need<'_> {
    config.map_or(Need::Token, |config| Need::Topic(Verb::Admin, &config.name))
}

impl Needs for Need<'_> {
    fn need(&self) -> Need<'_> {
        *self
    }
}

impl<'a> Need<'a> {
    /// The permissions that membership of a Kafka group requires. `topics` is `None` for a group that does not consume,
    /// such as that of Kafka Connect. All other Kafka requests are checked as the requests that they translate to.
    pub fn of_kafka_member(group: &'a str, topics: Option<impl Iterator<Item = &'a str>>) -> Vec<Self> {
        let Some(topics) = topics else { return vec![Self::Group(Verb::Subscribe, Self::GROUPS, group)] };
        topics.map(|topic| Self::Group(Verb::Subscribe, topic, group)).chain([Self::Member(group)]).collect()
    }

    /// Takes the place of the topic in permissions for Kafka groups that have none.
    pub const GROUPS: &'static str = "groups";

    /// The permission that the request in a frame requires. `None` for responses and connection-level frames.
    #[must_use]
    pub fn of(body: &'a Body) -> Option<Self> {
        Some(match body {
            Body::Produce(request) => request.need(),
            Body::Fetch(request) => request.need(),
            Body::ListOffsets(request) => request.need(),
            Body::Work(request) => request.need(),
            Body::Ack(request) => request.need(),
            Body::Nack(request) => request.need(),
            Body::Renew(request) => request.need(),
            Body::Complete(request) => request.need(),
            Body::WatchWork(request) => request.need(),
            Body::ConsumerSync(request) => request.need(),
            Body::DescribeJob(request) => request.need(),
            Body::CancelJob(request) => request.need(),
            Body::AnswerJob(request) => request.need(),
            Body::ListJobs(request) => request.need(),
            Body::ReadJobLog(request) => request.need(),
            Body::ReportJob(request) => request.need(),
            Body::StoreSteps(request) => request.need(),
            Body::ReadSteps(request) => request.need(),
            Body::ConfigureQueue(request) => request.need(),
            Body::ChangeSchedule(request) => request.need(),
            Body::ListSchedules(request) => request.need(),
            Body::DescribeTopic(request) => request.need(),
            Body::CreateTopic(request) => request.need(),
            Body::PauseQueue(request) => request.need(),
            Body::ListDeadLetters(request) => request.need(),
            Body::HandleDeadLetters(request) => request.need(),
            Body::Fire(request) => request.need(),
            Body::ReportPulse(request) => request.need(),
            Body::SilenceRig(request) => request.need(),
            Body::AcknowledgePulses(request) => request.need(),
            Body::ChangeBudget(request) => request.need(),
            Body::StopOperator(request) => request.need(),
            Body::WatchStop(request) => request.need(),
            Body::Attach(request) => request.need(),
            Body::WatchPolicies(request) => request.need(),
            Body::FetchPolicy(request) => request.need(),
            Body::ReportVerdicts(request) => request.need(),
            Body::WatchIdentity(request) => request.need(),
            Body::ReportRefusal(request) => request.need(),
            Body::Hello(_) | Body::Credit(_) | Body::Ping(_) | Body::Pong(_) | Body::Detach(_) => return None,
            Body::CheckNode(_) | Body::NodeChecked(_) => return None,
            Body::Welcome(_)
            | Body::Error(_)
            | Body::Produced(_)
            | Body::Fetched(_)
            | Body::TopicDescription(_)
            | Body::Leased(_)
            | Body::Settled(_)
            | Body::Completed(_)
            | Body::WorkReady(_)
            | Body::OffsetsListed(_)
            | Body::JobDescription(_)
            | Body::JobAnswered(_)
            | Body::JobList(_)
            | Body::JobLog(_)
            | Body::JobReported(_)
            | Body::StepsStored(_)
            | Body::StepPage(_)
            | Body::ScheduleList(_)
            | Body::QueuePaused(_)
            | Body::DeadLettersListed(_)
            | Body::DeadLettersHandled(_)
            | Body::Rig(_)
            | Body::StopStatus(_)
            | Body::Policies(_)
            | Body::Policy(_)
            | Body::VerdictsTaken(_)
            | Body::Identity(_)
            | Body::ConsumerAssignment(_) => return None,
        })
    }

    /// Whether `session` allows it.
    #[must_use]
    pub fn is_met_by(self, session: &Session) -> bool {
        match self {
            Self::Token => true,
            Self::Topic(verb, topic) => session.allows(verb, topic),
            Self::Read(topic) => session.allows(Verb::Read, topic) || session.allows_some_group(Verb::Subscribe, topic),
            // An operator settles the jobs of a replay in the replay's group, whichever group it works for.
            Self::Group(Verb::Subscribe, topic, group) if group.starts_with(REPLAY_GROUP) && session.executes_any() => {
                session.allows_some_group(Verb::Subscribe, topic)
            }
            Self::Group(verb, topic, group) => session.allows_group(verb, topic, group),
            Self::Member(group) => session.subscribes_as(group),
            Self::Inspect(name) => session.allows(Verb::Read, name) || session.allows(Verb::Admin, name),
            Self::Results(_) => !session.is_read_only(),
            Self::AnyOfTopic(topic) => {
                [Verb::Read, Verb::Publish, Verb::Admin, Verb::Subscribe, Verb::Answer]
                    .into_iter()
                    .any(|verb| session.allows_some_group(verb, topic))
                    || session.executes_any() && !topic.starts_with(SYSTEM_PREFIX)
            }
            Self::Cluster => session.administers_cluster(),
            Self::Shield => session.is_shield(),
            Self::Operators => session.executes_any() || Need::Inspect("operators").is_met_by(session),
        }
    }

    /// The topic that the permission concerns; empty if there is none.
    #[must_use]
    pub fn topic(self) -> &'a str {
        match self {
            Self::Topic(_, topic)
            | Self::Read(topic)
            | Self::Group(_, topic, _)
            | Self::Inspect(topic)
            | Self::Results(topic)
            | Self::AnyOfTopic(topic) => topic,
            Self::Token | Self::Member(_) | Self::Cluster | Self::Operators | Self::Shield => "",
        }
    }

    /// The error for a request whose token lacks the permission. `topic` is the topic name as it should be displayed.
    #[must_use]
    pub fn refusal(self, topic: &str) -> String {
        match self {
            Self::Token => "a token is needed".to_owned(),
            Self::Topic(Verb::Publish, OPERATOR_TOPIC) | Self::AnyOfTopic(OPERATOR_TOPIC) => {
                format!(
                    "the token does not allow execute:TYPE, where TYPE is the operator's type; an operator needs that to register in {topic}; {FOLLOW_OPERATORS}"
                )
            }
            Self::Read(OPERATOR_TOPIC) | Self::Group(Verb::Subscribe, OPERATOR_TOPIC, _) => {
                format!("no token may read {topic}, which all tenants share; {FOLLOW_OPERATORS}")
            }
            Self::Topic(verb, _) | Self::Group(verb, _, "") => format!("the token does not allow {verb}:{topic}"),
            Self::Read(_) => format!("the token does not allow subscribe:{topic} or read:{topic}"),
            Self::Group(verb, _, group) => {
                format!("the token does not allow {verb}:{topic} or {verb}:{topic}/{group:.200}")
            }
            Self::Member(group) => format!("the token does not allow subscribe:TOPIC or subscribe:TOPIC/{group:.200}"),
            Self::Inspect(_) => format!("the token does not allow admin:{topic} or read:{topic}"),
            Self::Results(_) => format!("the token does not allow publish:{topic}"),
            Self::AnyOfTopic(_) => {
                format!(
                    "the token does not allow subscribe:{topic} or read:{topic} (to read), or publish:{topic} (to \
                     publish); it has no permission on this topic"
                )
            }
            Self::Cluster => "the token does not have the permission admin:cluster".to_owned(),
            Self::Shield => "the token does not have the permission shield:cluster".to_owned(),
            Self::Operators => "the token does not allow read:operators, admin:operators or execute:TYPE".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const FRAME: &str = include_str!("../../proto/arqonbus/v1/frame.proto");
    const CONTROL: &str = include_str!("../../proto/arqonbus/v1/control.proto");

    /// Connection-level frames, which need no permission, and responses.
    const OTHERS: [&str; 35] = [
        "Detach",
        "Hello",
        "Credit",
        "Ping",
        "Pong",
        "CheckNode",
        "NodeChecked",
        "Welcome",
        "Error",
        "Produced",
        "Fetched",
        "TopicDescription",
        "Leased",
        "Settled",
        "Completed",
        "WorkReady",
        "OffsetsListed",
        "ConsumerAssignment",
        "JobDescription",
        "PauseQueueResponse",
        "ListDeadLettersResponse",
        "HandleDeadLettersResponse",
        "Policies",
        "PolicyState",
        "VerdictsTaken",
        "Identity",
        "RigState",
        "StopStatus",
        "JobList",
        "JobLog",
        "JobAnswered",
        "JobReported",
        "StepsStored",
        "StepPage",
        "ScheduleList",
    ];

    /// The message type and field number of each variant of a frame's body.
    fn bodies() -> Vec<(&'static str, u8)> {
        let (_, rest) = FRAME.split_once("oneof body {").unwrap();
        let (fields, _) = rest.split_once('}').unwrap();
        let field = |line: &'static str| {
            let (declared, number) = line.trim().strip_suffix(';')?.split_once(" = ")?;
            Some((declared.split_once(' ')?.0, number.parse().unwrap()))
        };
        fields.lines().filter_map(field).collect()
    }

    #[test]
    fn every_request_of_a_frame_is_in_the_table() {
        let bodies = bodies();
        assert_eq!(bodies.len(), 74);
        for (message, number) in bodies {
            // An empty message in the field of that number.
            let tag = (u32::from(number) << 3) | 2;
            let mut frame = Vec::new();
            prost::encoding::encode_varint(tag.into(), &mut frame);
            frame.push(0);
            let frame: wire::Frame = prost::Message::decode(frame.as_slice()).unwrap();
            let is_request = Need::of(&frame.body.unwrap()).is_some();
            assert_eq!(is_request, MESSAGES.contains(&message), "{message}");
            assert_ne!(is_request, OTHERS.contains(&message), "{message}");
        }
    }

    #[test]
    fn every_call_of_the_control_plane_is_in_the_table() {
        let calls = CONTROL.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split(['(', ')']).nth(1));
        let calls: BTreeSet<_> = calls.map(|call| call.trim_start_matches(".arqonbus.v1.")).collect();
        assert_eq!(calls.len(), 70);
        for call in calls {
            assert!(MESSAGES.contains(&call), "{call}");
        }
    }
}
