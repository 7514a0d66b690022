//! Every operation, and the tokens that allow it. Node and Shield tests share this table.

use arqon_proto::wire::change_schedule::Change;
use arqon_proto::wire::{self, control_client::ControlClient, frame::Body};
use futures_util::future::BoxFuture;
use tonic::{Code, Status, transport::Channel};

use crate::{Cluster, authorized, batch};

/// A token with the role `admin` and no permissions.
const ROLE: &str = "role admin";
/// The permissions that strict mode requires of a worker.
const WORKER: &str = "subscribe:a.jobs publish:a.results";
const GROUP_WORKER: &str = "subscribe:a.jobs/g publish:a.results";

/// The permissions of each token that is tried. Requests name topics under `a.` and the group `g`.
pub const TOKENS: &[&str] = &[
    "",
    "read:*",
    "read:a.*",
    "subscribe:a.*",
    "subscribe:a.*/g",
    "subscribe:a.*/other publish:a.results",
    "publish:a.*",
    "admin:*",
    "admin:a.*",
    "admin:a.*/g",
    "admin:a.*/other",
    "execute:t",
    "read:b.* publish:b.* subscribe:b.* admin:b.*",
    "admin:cluster",
    "shield:cluster",
    WORKER,
    GROUP_WORKER,
    ROLE,
];

/// Sets of tokens that may do an operation.
type Allowed = &'static [&'static [&'static str]];

const READERS: &[&str] = &["read:*", "read:a.*"];
const SUBSCRIBERS: &[&str] = &["subscribe:a.*", "subscribe:a.*/g"];
const WORKERS: &[&str] = &[WORKER, GROUP_WORKER, ROLE];
const ADMINS: &[&str] = &["admin:*", "admin:a.*", ROLE];

const ANYONE: Allowed = &[TOKENS];
const READ: Allowed = &[READERS, SUBSCRIBERS, WORKERS, &["subscribe:a.*/other publish:a.results"]];
const DESCRIBE: Allowed = &[
    READERS,
    SUBSCRIBERS,
    WORKERS,
    ADMINS,
    &["subscribe:a.*/other publish:a.results", "publish:a.*", "admin:a.*/g", "admin:a.*/other", "execute:t"],
];
const PUBLISH: Allowed = &[&["publish:a.*", ROLE]];
const ADMIN: Allowed = &[ADMINS];
const ADMIN_GROUP: Allowed = &[ADMINS, &["admin:a.*/g"]];
const READ_CIRCUIT: Allowed = &[READERS, ADMINS];
const ADMIN_POLICIES: Allowed = &[&["admin:*", ROLE]];
const READ_POLICIES: Allowed = &[&["read:*", "admin:*", ROLE]];
const REVOKE: Allowed = &[&["admin:cluster", ROLE]];
const CLUSTER: Allowed = &[&["admin:cluster"]];
const SHIELD: Allowed = &[&["shield:cluster"]];

pub fn mint(cluster: &Cluster, token: &str) -> String {
    if token == ROLE { cluster.admin() } else { cluster.token("acme", &token.split(' ').collect::<Vec<_>>()) }
}

/// A request with these fields, and defaults for the rest.
macro_rules! request {
    ($message:ident $(, $field:ident: $value:expr)*) => {{
        #[allow(unused_mut, reason = "some requests set no field")]
        let mut request = <wire::$message as Default>::default();
        $(request.$field = $value.into();)*
        request
    }};
}

fn topic(name: &str) -> wire::TopicConfig {
    wire::TopicConfig { name: name.into(), retention_ms: 3_600_000, ..Default::default() }
}

fn replay(name: &str) -> wire::ReplaySpec {
    request!(ReplaySpec, name: name, source: "a.jobs", operator_type: "t", version: "2")
}

fn yearly() -> Change {
    Change::Set(request!(Schedule, topic: "a.jobs", cron: "@yearly"))
}

/// Creates the topics, schedule, replay and circuit that the requests refer to.
pub async fn prepare(cluster: &Cluster) {
    for name in ["a.jobs", "a.events", "a.copies"] {
        cluster.create(0, name, 1).await.unwrap();
    }
    let admin = cluster.admin();
    let mut control = cluster.control(0).await;
    cluster.connect(0, &admin).await.produce("a.jobs", 0, batch(&["job"])).await.unwrap();
    let schedule = Body::ChangeSchedule(request!(ChangeSchedule, name: "yearly", change: yearly()).into());
    cluster.connect(0, &admin).await.request(schedule, &[]).await.unwrap();
    control.start_replay(authorized(request!(StartReplayRequest, spec: replay("r")), &admin)).await.unwrap();
    let edge = request!(EdgeSpec, name: "copy", from: "a.events", to: "a.copies");
    control
        .apply_circuit(authorized(request!(ApplyCircuitRequest, name: "a.flow", edges: [edge]), &admin))
        .await
        .unwrap();
}

pub struct Frame {
    pub message: &'static str,
    pub body: Body,
    pub allowed: Vec<&'static str>,
}

/// The frames that a client may send. Past the permission check most fail or change nothing, so their order is free.
pub fn frames(is_strict: bool) -> Vec<Frame> {
    let work: Allowed = if is_strict { &[WORKERS] } else { &[WORKERS, SUBSCRIBERS] };
    macro_rules! table {
        ($($variant:ident($message:ident $(, $field:ident: $value:expr)*) => $allowed:expr,)*) => {
            vec![$({
                let request = request!($message $(, $field: $value)*);
                let allowed: Allowed = $allowed;
                Frame { message: stringify!($message), body: Body::$variant(request.into()), allowed: allowed.concat() }
            }),*]
        };
    }
    table! {
        Produce(Produce, topic: "a.jobs") => PUBLISH,
        Produce(Produce, topic: "a.jobs", producer_id: vec![7; 16]) => PUBLISH,
        Produce(Produce, topic: "system.control.operators") => &[&["execute:t", ROLE]],
        // The lease token is the permission, for all but read-only tokens.
        Produce(Produce, topic: "a.results", lease_tokens: ["lease".into()]) => const { &[&[""], TOKENS.split_at(3).1] },
        Fetch(Fetch, topic: "a.jobs") => READ,
        ListOffsets(ListOffsets, topic: "a.jobs") => READ,
        Work(Work, topic: "a.jobs", group: "g", worker: "w", jobs_max: 1u32) => work,
        Ack(Ack, topic: "a.jobs", group: "g") => work,
        Nack(Nack, topic: "a.jobs", group: "g") => work,
        Renew(Renew, topic: "a.jobs", group: "g") => work,
        Complete(Complete, produce: request!(Produce, topic: "a.results", lease_tokens: ["lease".into()]))
            => const { &[&[""], TOKENS.split_at(3).1] },
        // Each watch needs the permission for its `Work` request.
        WatchWork(WatchWork) => ANYONE,
        ConsumerSync(ConsumerSync, topic: "a.events", group: "g") => &[SUBSCRIBERS, &[ROLE]],
        DescribeJob(DescribeJob, topic: "a.jobs") => DESCRIBE,
        CancelJob(CancelJob, topic: "a.jobs", offset: 99u64) => PUBLISH,
        AnswerJob(AnswerJob, topic: "a.jobs") => &[&[ROLE]],
        ListJobs(ListJobs, topic: "a.jobs") => DESCRIBE,
        ListJobs(ListJobs, topic: "a.jobs", filter: "true") => READ,
        ListJobs(ListJobs, topic: "a.jobs", key: Some("k".into())) => READ,
        ReadJobLog(ReadJobLog, topic: "a.jobs") => READ,
        ReportJob(ReportJob, topic: "a.jobs", group: "g") => work,
        StoreSteps(StoreSteps, topic: "a.jobs", group: "g", lease: Some(wire::LeaseRef::default())) => work,
        ReadSteps(ReadSteps, topic: "a.jobs") => READ,
        ConfigureQueue(ConfigureQueue, topic: "a.jobs") => ADMIN,
        ChangeSchedule(ChangeSchedule, name: "yearly", change: Change::Paused(true)) => ADMIN,
        ChangeSchedule(ChangeSchedule, name: "yearly", change: yearly()) => &[&[ROLE]],
        ListSchedules(ListSchedules) => ANYONE,
        DescribeTopic(DescribeTopic, topic: "a.jobs") => DESCRIBE,
        CreateTopic(CreateTopic, config: topic("a.events")) => ADMIN,
        PauseQueue(PauseQueueRequest, topic: "a.jobs") => ADMIN,
        PauseQueue(PauseQueueRequest, topic: "a.jobs", group: "g") => ADMIN_GROUP,
        ListDeadLetters(ListDeadLettersRequest, topic: "a.jobs") => DESCRIBE,
        HandleDeadLetters(HandleDeadLettersRequest, topic: "a.jobs") => ADMIN,
        Fire(Fire, topic: "a.jobs", group: "g") => work,
        ReportPulse(ReportPulse, topic: "a.jobs", group: "g") => work,
        SilenceRig(SilenceRig, topic: "a.jobs", group: "g") => work,
        AcknowledgePulses(AcknowledgePulses, topic: "a.jobs") => ADMIN,
        ChangeBudget(ChangeBudget, topic: "a.jobs") => DESCRIBE,
        ChangeBudget(ChangeBudget, topic: "a.jobs", change: wire::BudgetChange::default()) => ADMIN,
        StopOperator(StopOperator) => ADMIN_POLICIES,
        WatchStop(WatchStop, operator_type: "t") => &[&["read:*", "admin:*", "execute:t", ROLE]],
        Attach(Attach, client: 1u64) => SHIELD,
        WatchPolicies(WatchPolicies) => SHIELD,
        FetchPolicy(FetchPolicy) => SHIELD,
        ReportVerdicts(ReportVerdicts) => SHIELD,
        WatchIdentity(WatchIdentity) => SHIELD,
        ReportRefusal(ReportRefusal) => &[],
    }
}

pub struct Call {
    pub method: &'static str,
    /// Whether the call is allowed with this token.
    pub run: fn(ControlClient<Channel>, String) -> BoxFuture<'static, bool>,
    pub allowed: Vec<&'static str>,
}

fn is_allowed(error: &Status) -> bool {
    assert_ne!(error.code(), Code::Unauthenticated, "{error}");
    error.code() != Code::PermissionDenied
}

/// The calls of the control plane. One with `lists FIELD` counts as allowed when that list is not empty.
pub fn calls() -> Vec<Call> {
    macro_rules! table {
        ($($method:ident($($request:tt)*) $(lists $list:ident)? => $allowed:expr,)*) => {
            vec![$({
                let allowed: Allowed = $allowed;
                Call {
                    method: stringify!($method),
                    run: |mut control, token| Box::pin(async move {
                        let response = control.$method(authorized(request!($($request)*), &token)).await;
                        $(if let Ok(listed) = &response { return !listed.get_ref().$list.is_empty() })?
                        response.as_ref().err().is_none_or(is_allowed)
                    }),
                    allowed: allowed.concat(),
                }
            }),*]
        };
    }
    table! {
        create_topic(CreateTopicRequest, config: topic("a.events")) => ADMIN,
        delete_topic(DeleteTopicRequest, topic: "a.missing") => ADMIN,
        list_topics(ListTopicsRequest) lists topics => DESCRIBE,
        describe_topic(DescribeTopic, topic: "a.jobs") => DESCRIBE,
        alter_topic(AlterTopicRequest, topic: "a.missing") => ADMIN,
        compact_topic(CompactTopicRequest, topic: "a.missing") => ADMIN,
        trim_topic(TrimTopicRequest, topic: "a.missing") => ADMIN,
        cluster_status(ClusterStatusRequest) => ANYONE,
        list_operators(ListOperatorsRequest) => &[&["read:*", "admin:*", "execute:t", ROLE]],
        create_group(CreateGroupRequest, topic: "a.missing", group: "g") => ADMIN_GROUP,
        delete_group(DeleteGroupRequest, topic: "a.missing", group: "g") => ADMIN_GROUP,
        list_consumer_groups(ListConsumerGroupsRequest, topic: "a.jobs") => DESCRIBE,
        reset_consumer_group(ResetConsumerGroupRequest, topic: "a.missing", group: "g") => ADMIN_GROUP,
        pause_queue(PauseQueueRequest, topic: "a.jobs") => ADMIN,
        pause_queue(PauseQueueRequest, topic: "a.jobs", group: "g") => ADMIN_GROUP,
        list_dead_letters(ListDeadLettersRequest, topic: "a.jobs") => DESCRIBE,
        handle_dead_letters(HandleDeadLettersRequest, topic: "a.jobs") => ADMIN,
        add_node(AddNodeRequest) => CLUSTER,
        remove_node(RemoveNodeRequest, node: 99u64) => CLUSTER,
        drain_node(DrainNodeRequest, node: 99u64) => CLUSTER,
        move_partition(MovePartitionRequest, topic: "a.missing") => CLUSTER,
        transfer_leader(TransferLeaderRequest, topic: "a.missing") => CLUSTER,
        plan_rebalance(PlanRebalanceRequest) => CLUSTER,
        start_rebalance(StartRebalanceRequest) => CLUSTER,
        cancel_rebalance(CancelRebalanceRequest) => CLUSTER,
        finish_upgrade(FinishUpgradeRequest) => CLUSTER,
        archive_status(ArchiveStatusRequest) => CLUSTER,
        repair_archive(RepairArchiveRequest) => CLUSTER,
        disable_archive(DisableArchiveRequest) => CLUSTER,
        release_retention(ReleaseRetentionRequest) => CLUSTER,
        accept_time(AcceptTimeRequest) => CLUSTER,
        recover_partition(RecoverPartitionRequest, topic: "a.missing") => CLUSTER,
        preview_deletion(PreviewDeletionRequest) => CLUSTER,
        preview_deletion(PreviewDeletionRequest, topic: "a.jobs") => DESCRIBE,
        back_up_metadata(BackUpMetadataRequest) => CLUSTER,
        read_backup(ReadBackupRequest) => CLUSTER,
        restore_topic(RestoreTopicRequest, topic: "a.missing") => ADMIN,
        cancel_topic_restore(CancelTopicRestoreRequest, topic: "a.missing") => ADMIN,
        describe_topic_restore(DescribeTopicRestoreRequest, topic: "a.missing") => ADMIN,
        describe_topic_backup(DescribeTopicBackupRequest, topic: "a.missing") => ADMIN,
        apply_circuit(ApplyCircuitRequest, name: "a.missing", dry_run: true) => ADMIN,
        list_circuits(ListCircuitsRequest) lists circuits => READ_CIRCUIT,
        describe_circuit(DescribeCircuitRequest, name: "a.flow") => READ_CIRCUIT,
        delete_circuit(DeleteCircuitRequest, name: "a.missing") => ADMIN,
        pause_circuit(PauseCircuitRequest, name: "a.missing") => ADMIN,
        resume_circuit(ResumeCircuitRequest, name: "a.missing") => ADMIN,
        start_replay(StartReplayRequest, spec: replay("r")) => ADMIN,
        list_replays(ListReplaysRequest) lists replays => DESCRIBE,
        describe_replay(DescribeReplayRequest, name: "r") => DESCRIBE,
        change_replay(ChangeReplayRequest, name: "r", change: wire::ReplayChange::Pause) => ADMIN,
        drive_replay(DriveReplayRequest, name: "r") => ADMIN,
        feed_replay(FeedReplayRequest, name: "r") => ADMIN,
        promote_operator(PromoteOperatorRequest, promotion: request!(Promotion, topic: "a.jobs")) => ADMIN,
        change_canary(ChangeCanaryRequest, promotion: request!(Promotion, topic: "a.jobs")) => ADMIN,
        change_app(ChangeAppRequest, queues: vec![request!(Promotion, topic: "a.jobs")]) => ADMIN,
        record_verdict(RecordVerdictRequest, verdict: request!(VersionVerdict, topic: "a.jobs")) => ADMIN,
        list_apps(ListAppsRequest) => ANYONE,
        list_promotions(ListPromotionsRequest) => ANYONE,
        add_policy(AddPolicyRequest) => ADMIN_POLICIES,
        remove_policy(RemovePolicyRequest) => ADMIN_POLICIES,
        bind_policy(BindPolicyRequest) => ADMIN_POLICIES,
        unbind_policy(UnbindPolicyRequest) => ADMIN_POLICIES,
        list_policies(ListPoliciesRequest) => READ_POLICIES,
        get_policy(GetPolicyRequest) => READ_POLICIES,
        revoke_tokens(RevokeTokensRequest) => REVOKE,
        restore_tokens(RestoreTokensRequest) => REVOKE,
        list_revocations(ListRevocationsRequest) => REVOKE,
        set_quota(SetQuotaRequest) => CLUSTER,
        list_tenants(ListTenantsRequest) => &[&["read:*", "admin:*", "admin:cluster", ROLE]],
        list_tenants(ListTenantsRequest, all: true) => CLUSTER,
        list_tenants(ListTenantsRequest, tenant: "other") => CLUSTER,
        change_operator_version(ChangeOperatorVersionRequest) => ADMIN_POLICIES,
        list_operator_versions(ListOperatorVersionsRequest) => &[&["read:*", "admin:*", "execute:t", ROLE]],
        read_audit(ReadAuditRequest) => ADMIN_POLICIES,
        read_audit(ReadAuditRequest, all: true) => CLUSTER,
    }
}
