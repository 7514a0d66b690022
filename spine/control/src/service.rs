//! Maps each gRPC method to its operation in `arqon_spine_api`, and errors to gRPC status codes.

use std::{net::IpAddr, sync::Arc};

use arqon_proto::{
    Session, TokenError, code_name,
    wire::{self, control_server},
};
use arqon_spine_api::{Api, ChangedVersion, Listing, Revoked};
use arqon_spine_cluster::{
    audit::{Change, Origin},
    identity::Identity,
};
use arqon_spine_core::error::Error;
use futures_util::future::BoxFuture;
use tonic::{
    Code, Request, Response, Status,
    metadata::{Ascii, MetadataMap, MetadataValue},
};

/// Which field of the request is wrong.
const FIELD_HEADER: &str = "arqonbus-field";
/// A more specific error code than the one that starts the message, such as `TOKEN_EXPIRED`.
const CODE_HEADER: &str = "arqonbus-code";
/// Why a call that succeeded may not do what the caller expects.
const WARNING_HEADER: &str = "arqonbus-warning";
/// Present on the response to a change whose audit record is not stored yet.
const AUDIT_HEADER: &str = "arqonbus-audit";
/// Present on a response that may be out of date.
const STALE_HEADER: &str = "arqonbus-stale";
/// Present on a failed read if this node's view may be stale, so that the caller can prefer another node.
const ISOLATED_HEADER: &str = "arqonbus-isolated";

#[expect(clippy::disallowed_types, reason = "wire codes are mapped to gRPC status codes here")]
fn status(error: impl Into<wire::Error>) -> Status {
    use wire::ErrorCode;
    let error = error.into();
    let code = match error.code() {
        ErrorCode::ValidationError => Code::InvalidArgument,
        ErrorCode::AuthenticationFailed => Code::Unauthenticated,
        ErrorCode::AuthorizationDenied => Code::PermissionDenied,
        ErrorCode::PolicyBlocked => Code::FailedPrecondition,
        ErrorCode::TargetNotFound => Code::NotFound,
        ErrorCode::AlreadyExists => Code::AlreadyExists,
        ErrorCode::OffsetOutOfRange => Code::OutOfRange,
        ErrorCode::NotLeader | ErrorCode::Overloaded | ErrorCode::UnknownOutcome => Code::Unavailable,
        _ => Code::Internal,
    };
    let (code, name) = match error.exact() {
        ErrorCode::QuotaExceeded => (Code::ResourceExhausted, error.exact()),
        ErrorCode::VersionRefused => (Code::FailedPrecondition, error.exact()),
        _ => (code, error.code()),
    };
    let mut status = Status::new(code, format!("{}: {}", code_name(name), error.message));
    // User-supplied names may not be valid header values; the message still contains them.
    if !error.field.is_empty()
        && let Ok(field) = error.field.parse()
    {
        status.metadata_mut().insert(FIELD_HEADER, field);
    }
    if error.exact() != ErrorCode::Unspecified {
        status.metadata_mut().insert(CODE_HEADER, MetadataValue::from_static(code_name(error.exact())));
    }
    status
}

/// The gRPC service of the control port.
pub(super) struct Control {
    pub api: Arc<Api>,
    pub identity: Arc<Identity>,
}

/// Starts an operation of the API.
type Start<Q, T> = fn(Arc<Api>, Arc<Session>, Q) -> BoxFuture<'static, Result<Response<T>, Error>>;

impl Control {
    /// Serves one call of `method`, whose request is a message of the type `request_name`.
    fn serve<Q: prost::Message + 'static, T: Send + 'static>(
        &self,
        method: &'static str,
        request_name: &'static str,
        request: Request<Q>,
        start: Start<Q, T>,
    ) -> BoxFuture<'_, Result<Response<T>, Status>> {
        Box::pin(async move {
            let origin = Origin { client: request.remote_addr().map(|address| address.ip()), shield: None };
            let session = Arc::new(self.admit(method, request.metadata(), origin.client).await?);
            let request = request.into_inner();
            let change = self.api.audit.log.change_in_call(request_name, &request);
            let operation = start(self.api.clone(), session.clone(), request);
            self.run((session, origin), change, operation).await
        })
    }

    /// Checks that this node may serve `method`, and returns the caller's session. The future is boxed and not generic, so
    /// that it is compiled once for all methods.
    fn admit<'a>(
        &'a self,
        method: &'a str,
        headers: &'a MetadataMap,
        client: Option<IpAddr>,
    ) -> BoxFuture<'a, Result<Session, Status>> {
        Box::pin(async move {
            self.require_usable_metadata(method).await?;
            self.authenticate(headers, client).await
        })
    }

    /// Verifies the bearer token.
    async fn authenticate(&self, headers: &MetadataMap, client: Option<IpAddr>) -> Result<Session, Status> {
        let header = headers.get("authorization").and_then(|value| value.to_str().ok());
        let token =
            header.and_then(|value| value.split_once(' ')).filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        self.identity.authenticate(token.map_or("", |(_, token)| token.trim())).await.map_err(|error| {
            let client = client.map(|address| address.to_string()).unwrap_or_default();
            // The console's readiness probe has no token, and only needs a response.
            if error != TokenError::Missing {
                tracing::warn!(client, reason = error.to_string(), "client rejected");
            }
            status(self.api.topics.router.token_error(error))
        })
    }

    /// The status of the cluster is served from any metadata, because it explains what is wrong.
    async fn require_usable_metadata(&self, method: &str) -> Result<(), Status> {
        if method == "cluster_status" {
            return Ok(());
        }
        let metadata = &self.api.topics.router.metadata;
        metadata.require_migrated().await.map_err(|error| self.read_status(error))?;
        metadata.checked().await;
        metadata.require_usable().map_err(|error| self.read_status(error))
    }

    fn read_status(&self, error: Error) -> Status {
        let mut status = status(error);
        if self.api.topics.router.may_be_stale() {
            status.metadata_mut().insert(ISOLATED_HEADER, MetadataValue::from_static("true"));
        }
        status
    }

    /// Runs an operation, through the audit log if it changes something.
    async fn run<T: Send + 'static>(
        &self,
        caller: (Arc<Session>, Origin),
        change: Option<Change>,
        operation: BoxFuture<'static, Result<Response<T>, Error>>,
    ) -> Result<Response<T>, Status> {
        let Some(change) = change else { return operation.await.map_err(|error| self.read_status(error)) };
        let is_of_settings = change.is_of_settings();
        let performed = self.api.audit.log.perform(caller, change, operation).await;
        let mut response = performed.result.map_err(status)?;
        if performed.is_pending {
            response.metadata_mut().insert(AUDIT_HEADER, MetadataValue::from_static("pending"));
        }
        if is_of_settings && let Some(nodes) = self.propagate().await {
            response.metadata_mut().insert(arqon_proto::UNCONFIRMED_HEADER, nodes);
        }
        Ok(response)
    }

    /// Returns the value of [`arqon_proto::UNCONFIRMED_HEADER`], which is empty if all nodes confirm the change.
    fn propagate(&self) -> BoxFuture<'_, Option<MetadataValue<Ascii>>> {
        Box::pin(async {
            let nodes = self.api.topics.router.propagate_metadata().await;
            let ids = Vec::from_iter(nodes.iter().map(ToString::to_string));
            ids.join(",").parse().ok()
        })
    }
}

fn listing_response<T>(listing: Listing<T>) -> Response<T> {
    let mut response = Response::new(listing.response);
    if !listing.is_current {
        response.metadata_mut().insert(STALE_HEADER, MetadataValue::from_static("true"));
    }
    response
}

fn revoked_response(Revoked { revocation, is_seen }: Revoked) -> Response<wire::RevokeTokensResponse> {
    let mut response = Response::new(wire::RevokeTokensResponse { revocation: Some(revocation) });
    if !is_seen {
        let warning = "no node has seen such a token in this tenant since it started; check the tenant and the spelling. \
                       A subject must equal a token's subject, user name, email address or oid";
        response.metadata_mut().insert(WARNING_HEADER, MetadataValue::from_static(warning));
    }
    response
}

fn with_warning<T>(message: T, warning: Option<String>) -> Response<T> {
    let mut response = Response::new(message);
    let printable = warning.map(|text| text.replace(|letter: char| !matches!(letter, ' '..='~'), "?"));
    if let Some(Ok(warning)) = printable.map(|warning| warning.parse()) {
        response.metadata_mut().insert(WARNING_HEADER, warning);
    }
    response
}

fn changed_version_response(ChangedVersion { record, warning }: ChangedVersion) -> Response<wire::OperatorVersion> {
    with_warning(record, warning)
}

fn deleted_response(warning: Option<String>) -> Response<wire::DeleteTopicResponse> {
    with_warning(wire::DeleteTopicResponse {}, warning)
}

/// Implements the service from a table. Each section names the function that turns an operation's result into a response.
macro_rules! service {
    ($($respond:path {
        $($method:ident($request:ident) -> $response:ident = $subject:ident.$operation:ident $(.$wait:tt)?;)*
    })*) => {
        // Without `async_trait`, which would make the compiler check the future of `serve` again for each method.
        impl control_server::Control for Control {$($(
            fn $method<'a: 'future, 'future>(
                &'a self,
                request: Request<wire::$request>,
            ) -> BoxFuture<'future, Result<Response<wire::$response>, Status>>
            where
                Self: 'future,
            {
                self.serve(stringify!($method), stringify!($request), request, |api, session, request| {
                    Box::pin(async move { api.$subject.$operation(&session, request)$(.$wait)?.map($respond) })
                })
            }
        )*)*}
    };
}

service! {
    Response::new {
        create_topic(CreateTopicRequest) -> TopicDescription = topics.create.await;
        preview_deletion(PreviewDeletionRequest) -> PreviewDeletionResponse = topics.preview_deletion.await;
        describe_topic(DescribeTopic) -> TopicStatus = topics.status.await;
        alter_topic(AlterTopicRequest) -> TopicDescription = topics.alter.await;
        compact_topic(CompactTopicRequest) -> CompactTopicResponse = topics.compact.await;
        trim_topic(TrimTopicRequest) -> TrimTopicResponse = topics.trim.await;
        create_group(CreateGroupRequest) -> CreateGroupResponse = groups.create.await;
        delete_group(DeleteGroupRequest) -> DeleteGroupResponse = groups.delete.await;
        list_consumer_groups(ListConsumerGroupsRequest) -> ListConsumerGroupsResponse = groups.list_consumer_groups.await;
        reset_consumer_group(ResetConsumerGroupRequest) -> ResetConsumerGroupResponse = groups.reset_consumer_group.await;
        pause_queue(PauseQueueRequest) -> PauseQueueResponse = queues.pause.await;
        list_dead_letters(ListDeadLettersRequest) -> ListDeadLettersResponse = queues.list_dead_letters.await;
        handle_dead_letters(HandleDeadLettersRequest) -> HandleDeadLettersResponse = queues.handle_dead_letters.await;
        start_replay(StartReplayRequest) -> Replay = replays.start.await;
        describe_replay(DescribeReplayRequest) -> Replay = replays.describe.await;
        change_replay(ChangeReplayRequest) -> Replay = replays.change.await;
        drive_replay(DriveReplayRequest) -> Replay = replays.drive.await;
        feed_replay(FeedReplayRequest) -> FeedReplayResponse = replays.feed.await;
        promote_operator(PromoteOperatorRequest) -> PromoteOperatorResponse = operators.promote.await;
        change_canary(ChangeCanaryRequest) -> Canary = operators.change_canary.await;
        change_app(ChangeAppRequest) -> ChangeAppResponse = operators.change_app.await;
        record_verdict(RecordVerdictRequest) -> VersionVerdict = operators.record_verdict.await;
        list_promotions(ListPromotionsRequest) -> ListPromotionsResponse = operators.list_promotions;
        add_policy(AddPolicyRequest) -> AddPolicyResponse = policies.add.await;
        remove_policy(RemovePolicyRequest) -> ListPoliciesResponse = policies.remove.await;
        bind_policy(BindPolicyRequest) -> ListPoliciesResponse = policies.bind.await;
        unbind_policy(UnbindPolicyRequest) -> ListPoliciesResponse = policies.unbind.await;
        get_policy(GetPolicyRequest) -> PolicyState = policies.get;
        restore_tokens(RestoreTokensRequest) -> RestoreTokensResponse = tokens.restore.await;
        read_audit(ReadAuditRequest) -> ReadAuditResponse = audit.read.await;
        apply_circuit(ApplyCircuitRequest) -> ApplyCircuitResponse = circuits.apply.await;
        delete_circuit(DeleteCircuitRequest) -> CircuitChangeResponse = circuits.delete.await;
        pause_circuit(PauseCircuitRequest) -> CircuitChangeResponse = circuits.pause.await;
        resume_circuit(ResumeCircuitRequest) -> CircuitChangeResponse = circuits.resume.await;
        cluster_status(ClusterStatusRequest) -> ClusterStatusResponse = cluster.status.await;
        add_node(AddNodeRequest) -> ClusterChangeResponse = cluster.add_node.await;
        remove_node(RemoveNodeRequest) -> ClusterChangeResponse = cluster.remove_node.await;
        drain_node(DrainNodeRequest) -> ClusterChangeResponse = cluster.drain_node.await;
        move_partition(MovePartitionRequest) -> ClusterChangeResponse = cluster.move_partition.await;
        transfer_leader(TransferLeaderRequest) -> ClusterChangeResponse = cluster.transfer_leader.await;
        accept_time(AcceptTimeRequest) -> ClusterChangeResponse = cluster.accept_time.await;
        recover_partition(RecoverPartitionRequest) -> PartitionRecovery = cluster.recover_partition.await;
        plan_rebalance(PlanRebalanceRequest) -> RebalancePlan = cluster.plan_rebalance.await;
        start_rebalance(StartRebalanceRequest) -> ClusterChangeResponse = cluster.start_rebalance.await;
        cancel_rebalance(CancelRebalanceRequest) -> ClusterChangeResponse = cluster.cancel_rebalance.await;
        finish_upgrade(FinishUpgradeRequest) -> ClusterChangeResponse = cluster.finish_upgrade.await;
        archive_status(ArchiveStatusRequest) -> ArchiveStatusResponse = archive.status.await;
        repair_archive(RepairArchiveRequest) -> RepairArchiveResponse = archive.repair.await;
        release_retention(ReleaseRetentionRequest) -> ClusterChangeResponse = archive.release_retention.await;
        disable_archive(DisableArchiveRequest) -> ClusterChangeResponse = archive.disable.await;
        back_up_metadata(BackUpMetadataRequest) -> MetadataBackup = archive.back_up_metadata.await;
        read_backup(ReadBackupRequest) -> BackupPart = archive.read_backup.await;
        restore_topic(RestoreTopicRequest) -> TopicRestoreStatus = archive.restore_topic.await;
        cancel_topic_restore(CancelTopicRestoreRequest) -> TopicRestoreStatus = archive.cancel_topic_restore.await;
        describe_topic_restore(DescribeTopicRestoreRequest) -> TopicRestoreStatus = archive.describe_topic_restore.await;
        describe_topic_backup(DescribeTopicBackupRequest) -> TopicBackupStatus = archive.describe_topic_backup.await;
        set_quota(SetQuotaRequest) -> Quota = quotas.set.await;
    }
    changed_version_response {
        change_operator_version(ChangeOperatorVersionRequest) -> OperatorVersion = lifecycle.change.await;
    }
    deleted_response {
        delete_topic(DeleteTopicRequest) -> DeleteTopicResponse = topics.delete.await;
    }
    listing_response {
        list_topics(ListTopicsRequest) -> ListTopicsResponse = topics.list.await;
        list_apps(ListAppsRequest) -> ListAppsResponse = operators.list_apps.await;
        list_replays(ListReplaysRequest) -> ListReplaysResponse = replays.list.await;
        list_operators(ListOperatorsRequest) -> ListOperatorsResponse = operators.list.await;
        list_policies(ListPoliciesRequest) -> ListPoliciesResponse = policies.list.await;
        list_revocations(ListRevocationsRequest) -> ListRevocationsResponse = tokens.list_revocations.await;
        list_circuits(ListCircuitsRequest) -> ListCircuitsResponse = circuits.list.await;
        describe_circuit(DescribeCircuitRequest) -> CircuitStatus = circuits.describe.await;
        list_tenants(ListTenantsRequest) -> ListTenantsResponse = quotas.list_tenants.await;
        list_operator_versions(ListOperatorVersionsRequest) -> ListOperatorVersionsResponse = lifecycle.list.await;
    }
    revoked_response {
        revoke_tokens(RevokeTokensRequest) -> RevokeTokensResponse = tokens.revoke.await;
    }
}
