//! The peer port's requests other than Raft's own: dispatches each kind to the component that serves it.

use std::sync::Arc;

use arqon_spine_api::ArchiveApi;
use arqon_spine_cluster::{
    audit::read::FetchAudit,
    canaries::CanaryMonitor,
    cluster::{Balancer, HealthMonitor, JoinHandler, Reports, transfer_leadership},
    identity::Identity,
    quotas::Quotas,
    routing::{
        Router,
        forward::{derive_here, produce_here},
        leader_requests::{
            AddGroup, ChangeConsumers, Compact, CountDeletions, DeadLetters, DeleteGroup, FeedReplay, FindMovedKeys,
            FindOffset, FindResults, FindSteps, LeaderRequest, ListConsumers, ObserveApp, ObserveCanary, OpenJobs,
            PauseQueue, ReadBackup, ReadCanaryResults, ReadRig, RelayFailedResults, RenewWorker, ScheduleStates,
            SyncConsumer, Trim,
        },
        statuses::PartitionStatuses,
    },
    stops::Stops,
};
use arqon_spine_core::{
    operators::Operators,
    peer::{
        Body, Rpc,
        requests::{
            AnnounceShutdown, AnnounceStop, AnnounceTransfers, BackUpNow, Derive, GetArchiveReport, GetClientCaches,
            GetCommitted, GetHealth, GetIdentity, GetLedGroups, GetReplicaLog, GetReplicaStatus, GetReport, GetStatus,
            GetUsage, HasSeenToken, LookUpNode, LookUpNodeOnLeader, RefetchKeys, RefreshMetadata, Rejoin, RelayReport,
            ReviewCanary, RoutedProduce, StartArchiveCheck, SubmitCommand, TransferLeader, UploadAgain,
        },
    },
};
use bytes::Bytes;

/// Serves requests from other nodes.
pub(crate) struct PeerPort {
    pub router: Arc<Router>,
    pub statuses: PartitionStatuses,
    pub identity: Arc<Identity>,
    pub operators: Arc<Operators>,
    pub stops: Arc<Stops>,
    pub quotas: Arc<Quotas>,
    pub archive: Arc<ArchiveApi>,
    pub canaries: Arc<CanaryMonitor>,
    pub joins: JoinHandler,
    pub reports: Arc<Reports>,
    pub monitor: Arc<HealthMonitor>,
    pub balancer: Arc<Balancer>,
}

impl PeerPort {
    /// Serves requests until the port is dropped. The host holds a weak reference, because the port owns the host.
    pub(crate) fn listen(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        self.router.host.on_forward(Arc::new(move |_, kind, body| {
            let weak = weak.clone();
            Box::pin(async move {
                match weak.upgrade() {
                    Some(port) => port.handle(&kind, body).await,
                    None => Err("the node is shutting down".to_owned()),
                }
            })
        }));
    }

    /// Handles an RPC from another node.
    ///
    /// # Errors
    /// A one-line reason for rejecting the request.
    async fn handle(&self, kind: &str, request: Bytes) -> Result<Bytes, String> {
        match kind {
            SubmitCommand::KIND => {
                SubmitCommand::reply(Ok::<_, String>(self.router.metadata.execute(SubmitCommand::read(request)?).await))
            }
            RefreshMetadata::KIND => {
                let index = RefreshMetadata::read(request)?.into();
                RefreshMetadata::reply(Ok::<_, String>(self.router.apply_metadata(index).await))
            }
            GetCommitted::KIND => GetCommitted::reply(self.router.metadata.serve_commit_index().await),
            LookUpNode::KIND => LookUpNode::reply(self.joins.look_up_node(LookUpNode::read(request)?, true).await),
            LookUpNodeOnLeader::KIND => {
                LookUpNodeOnLeader::reply(self.joins.look_up_node(LookUpNode::read(request)?, false).await)
            }
            Rejoin::KIND => Rejoin::reply(self.joins.rejoin(Rejoin::read(request)?).await),
            TransferLeader::KIND => {
                TransferLeader::reply(transfer_leadership(&self.router, TransferLeader::read(request)?).await)
            }
            AnnounceTransfers::KIND => {
                self.router.remote_leaders_stale.notify_one();
                AnnounceTransfers::reply(Ok::<_, String>(()))
            }
            AnnounceShutdown::KIND => {
                self.router.record_shutdown(AnnounceShutdown::read(request)?.0[0].into());
                AnnounceShutdown::reply(Ok::<_, String>(()))
            }
            GetReport::KIND => GetReport::reply(Ok::<_, String>(match &*GetLedGroups::read(request)?.groups {
                [] => self.reports.own(),
                groups => self.reports.own_led(groups),
            })),
            RelayReport::KIND => RelayReport::reply(self.reports.relay(RelayReport::read(request)?.0[0].into()).await),
            GetReplicaStatus::KIND => GetReplicaStatus::reply(Ok::<_, String>(self.balancer.replica_status())),
            GetIdentity::KIND => {
                GetIdentity::reply(self.router.metadata.serve_commit_index().await.map(|_| self.identity.state()))
            }
            HasSeenToken::KIND => {
                HasSeenToken::reply(Ok::<_, String>(self.identity.has_seen(&HasSeenToken::read(request)?)))
            }
            AnnounceStop::KIND => {
                let stop = AnnounceStop::read(request)?;
                self.stops.announce(&stop);
                AnnounceStop::reply(Ok::<_, String>(self.operators.confirmations(&self.stops.with_queues(&stop))))
            }
            GetUsage::KIND => GetUsage::reply(Ok::<_, String>(self.quotas.report(&GetUsage::read(request)?))),
            GetHealth::KIND => GetHealth::reply(Ok::<_, String>(self.monitor.report())),
            GetStatus::KIND => {
                GetStatus::reply(Ok::<_, String>(self.statuses.led_statuses(&GetStatus::read(request)?)))
            }
            GetClientCaches::KIND => GetClientCaches::reply(Ok::<_, String>(())),
            RoutedProduce::KIND => {
                RoutedProduce::reply(produce_here(&self.router, RoutedProduce::read(request)?).await)
            }
            RefetchKeys::KIND => {
                self.identity.request_refetch(&String::from_utf8_lossy(&RefetchKeys::read(request)?.0));
                RefetchKeys::reply(Ok::<_, String>(()))
            }
            Derive::KIND => Derive::reply(Ok::<_, String>(derive_here(&self.router, Derive::read(request)?).await)),
            GetArchiveReport::KIND => GetArchiveReport::reply(Ok::<_, String>(self.archive.report().await)),
            StartArchiveCheck::KIND => {
                let started = self.archive.start_check_here(&StartArchiveCheck::read(request)?);
                StartArchiveCheck::reply(started.ok_or_else(|| "this node is not the metadata leader".to_owned()))
            }
            UploadAgain::KIND => UploadAgain::reply(Ok::<_, String>(
                Box::pin(self.archive.upload_again(&UploadAgain::read(request)?)).await,
            )),
            BackUpNow::KIND => BackUpNow::reply(self.archive.back_up_now(&BackUpNow::read(request)?.partitions).await),
            GetReplicaLog::KIND => {
                GetReplicaLog::reply(self.router.replicas.log_of(GetReplicaLog::read(request)?.0[0].into()).await)
            }
            CountDeletions::KIND => self.handle_as_leader::<CountDeletions>(request).await,
            ReadBackup::KIND => self.handle_as_leader::<ReadBackup>(request).await,
            ObserveApp::KIND => self.handle_as_leader::<ObserveApp>(request).await,
            ObserveCanary::KIND => self.handle_as_leader::<ObserveCanary>(request).await,
            ReadCanaryResults::KIND => self.handle_as_leader::<ReadCanaryResults>(request).await,
            RelayFailedResults::KIND => self.handle_as_leader::<RelayFailedResults>(request).await,
            ReviewCanary::KIND => ReviewCanary::reply(self.canaries.review_here(&ReviewCanary::read(request)?).await),
            RenewWorker::KIND => self.handle_as_leader::<RenewWorker>(request).await,
            ReadRig::KIND => self.handle_as_leader::<ReadRig>(request).await,
            Compact::KIND => self.handle_as_leader::<Compact>(request).await,
            Trim::KIND => self.handle_as_leader::<Trim>(request).await,
            DeleteGroup::KIND => self.handle_as_leader::<DeleteGroup>(request).await,
            PauseQueue::KIND => self.handle_as_leader::<PauseQueue>(request).await,
            AddGroup::KIND => self.handle_as_leader::<AddGroup>(request).await,
            FindSteps::KIND => self.handle_as_leader::<FindSteps>(request).await,
            OpenJobs::KIND => self.handle_as_leader::<OpenJobs>(request).await,
            FindMovedKeys::KIND => self.handle_as_leader::<FindMovedKeys>(request).await,
            FindResults::KIND => self.handle_as_leader::<FindResults>(request).await,
            ScheduleStates::KIND => self.handle_as_leader::<ScheduleStates>(request).await,
            DeadLetters::KIND => self.handle_as_leader::<DeadLetters>(request).await,
            SyncConsumer::KIND => self.handle_as_leader::<SyncConsumer>(request).await,
            ChangeConsumers::KIND => self.handle_as_leader::<ChangeConsumers>(request).await,
            ListConsumers::KIND => self.handle_as_leader::<ListConsumers>(request).await,
            FetchAudit::KIND => self.handle_as_leader::<FetchAudit>(request).await,
            FeedReplay::KIND => self.handle_as_leader::<FeedReplay>(request).await,
            FindOffset::KIND => self.handle_as_leader::<FindOffset>(request).await,
            other => Err(format!("this node does not support peer requests of kind {other:?}")),
        }
    }

    async fn handle_as_leader<R: LeaderRequest>(&self, request: Bytes) -> Result<Bytes, String> {
        let request = R::read(request)?;
        Ok(R::to_response(self.router.execute::<R>(&request).await.map_err(Into::into)).to_bytes())
    }
}
