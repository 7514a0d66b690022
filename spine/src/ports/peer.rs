//! The peer port's requests other than Raft's own: dispatches each kind to the component that serves it.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    cluster::{Balancer, HealthMonitor, JoinHandler, Reports, hand_to},
    identity::Identity,
    peer::{
        Body, Request,
        requests::{
            AskProvider, Derive, GetCommitted, GetPulse, GetReport, GetStanding, GetStatus, HasSeenToken, Rejoin,
            RoutedProduce, SubmitCommand, TransferLeader, WhoIs, WhoIsByLeader,
        },
    },
    routing::{
        Router,
        forward::{derive_here, produce_here},
        leader_requests::{
            ChangeConsumers, FindOffset, ForgetGroup, LeaderRequest, Letters, ListConsumers, PauseQueue, SyncConsumer,
            Trim,
        },
        statuses::PartitionStatuses,
    },
};

pub(crate) struct PeerPort {
    pub router: Arc<Router>,
    pub statuses: PartitionStatuses,
    pub identity: Arc<Identity>,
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
                    Some(port) => port.answer(&kind, body).await,
                    None => Err("the node is shutting down".to_owned()),
                }
            })
        }));
    }

    /// Handles an RPC from another node.
    ///
    /// # Errors
    /// A one-line reason for rejecting the request.
    async fn answer(&self, kind: &str, question: Bytes) -> Result<Bytes, String> {
        match kind {
            SubmitCommand::KIND => SubmitCommand::reply(Ok::<_, String>(
                self.router.metadata.carry_out(SubmitCommand::read(question)?).await,
            )),
            GetCommitted::KIND => GetCommitted::reply(self.router.metadata.answer_committed().await),
            WhoIs::KIND => WhoIs::reply(self.joins.who_is(WhoIs::read(question)?, true).await),
            WhoIsByLeader::KIND => WhoIsByLeader::reply(self.joins.who_is(WhoIs::read(question)?, false).await),
            Rejoin::KIND => Rejoin::reply(self.joins.rejoin(Rejoin::read(question)?).await),
            TransferLeader::KIND => TransferLeader::reply(hand_to(&self.router, TransferLeader::read(question)?).await),
            GetReport::KIND => GetReport::reply(Ok::<_, String>(self.reports.own())),
            GetStanding::KIND => GetStanding::reply(Ok::<_, String>(self.balancer.standing())),
            HasSeenToken::KIND => {
                HasSeenToken::reply(Ok::<_, String>(self.identity.has_seen(&HasSeenToken::read(question)?)))
            }
            GetPulse::KIND => GetPulse::reply(Ok::<_, String>(self.monitor.pulse())),
            GetStatus::KIND => {
                GetStatus::reply(Ok::<_, String>(self.statuses.led_statuses(&GetStatus::read(question)?)))
            }
            RoutedProduce::KIND => {
                RoutedProduce::reply(produce_here(&self.router, RoutedProduce::read(question)?).await)
            }
            AskProvider::KIND => {
                self.identity.ask_again(&String::from_utf8_lossy(&AskProvider::read(question)?.0));
                AskProvider::reply(Ok::<_, String>(()))
            }
            Derive::KIND => Derive::reply(Ok::<_, String>(derive_here(&self.router, Derive::read(question)?).await)),
            Trim::KIND => self.answer_as_leader::<Trim>(question).await,
            ForgetGroup::KIND => self.answer_as_leader::<ForgetGroup>(question).await,
            PauseQueue::KIND => self.answer_as_leader::<PauseQueue>(question).await,
            Letters::KIND => self.answer_as_leader::<Letters>(question).await,
            SyncConsumer::KIND => self.answer_as_leader::<SyncConsumer>(question).await,
            ChangeConsumers::KIND => self.answer_as_leader::<ChangeConsumers>(question).await,
            ListConsumers::KIND => self.answer_as_leader::<ListConsumers>(question).await,
            FindOffset::KIND => self.answer_as_leader::<FindOffset>(question).await,
            other => Err(format!("this node does not know requests of the kind {other:?}")),
        }
    }

    async fn answer_as_leader<R: LeaderRequest>(&self, question: Bytes) -> Result<Bytes, String> {
        let question = R::read(question)?;
        Ok(R::to_answer(self.router.carry_out::<R>(&question).await.map_err(Into::into)).to_bytes())
    }
}
