//! The coordinator of Kafka's classic groups. See docs/internals/adr/0053-kafka.md.
//!
//! ```text
//!   requests --> coordinator.rs --> rebalance.rs     one group's members and phase
//!                     |                  |
//!                     '---> outbox.rs <--'           a response waits for all earlier changes to be applied
//! ```

mod coordinator;
mod outbox;
mod rebalance;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use arqon_kafka::{
    Code,
    messages::{JoinGroupResponse, MemberAssignment, SyncGroupResponse},
};
use arqon_proto::{Session, wire};
use arqon_spine_core::state::{ConsumerGroup, GroupKey};
use tokio::time::Instant;

use self::{
    coordinator::{Coordinator, Request},
    outbox::Reply,
};
use super::inbox::Inbox;
use crate::{Replica, term::Leading};

/// Who sends a request, and as which member.
#[derive(Clone, Default)]
pub struct GroupCaller {
    pub session: Arc<Session>,
    pub group: String,
    /// Empty for a new member, or a caller that is none.
    pub member: String,
    pub instance: Option<String>,
    pub generation: i32,
}

/// Everything under one group name.
#[derive(Default)]
pub struct GroupView {
    /// Its Kafka members and its phase, if it has had any lately.
    pub kafka: Option<(wire::KafkaGroup, &'static str)>,
    /// Its offsets and native members, by topic.
    pub topics: Vec<(GroupKey, ConsumerGroup)>,
}

/// Passes requests to the coordinator of the current term, which authorizes members by their stored subscriptions. After
/// NOT_COORDINATOR the outcome is unknown.
pub struct KafkaGroups {
    replica: Arc<Replica>,
    inbox: Inbox<Request>,
}

impl KafkaGroups {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, inbox: Inbox::default() }
    }

    pub(super) async fn run(&self, leading: &Leading) {
        let coordinate = |requests| Coordinator::new(self.replica.clone()).run(leading, requests);
        self.inbox.serve(&self.replica, leading, coordinate).await;
    }

    async fn call<T: Send + 'static>(
        &self,
        request: impl FnOnce(&mut Coordinator, Reply<T>) + Send + 'static,
    ) -> Result<T, Code> {
        let boxed = |reply| -> Request { Box::new(|coordinator| request(coordinator, reply)) };
        self.inbox.call(&self.replica, boxed).await.unwrap_or(Err(Code::NotCoordinator))
    }

    /// Waits for the next generation. `member` has the id that a new member gets. `version` is that of the request.
    pub async fn join(
        &self,
        caller: GroupCaller,
        protocol_type: String,
        member: wire::KafkaMember,
        version: i16,
    ) -> Result<JoinGroupResponse, Code> {
        self.call(move |coordinator, reply| match coordinator.check_join(&caller, &member) {
            Ok(()) => coordinator.with_group(&caller, |group, out| {
                group.join(&caller, (protocol_type, member), version, reply, Instant::now(), out);
            }),
            Err(code) => drop(reply.send(Err(code))),
        })
        .await
    }

    /// Waits for the caller's assignment. The group's leader brings all of them.
    pub async fn sync(&self, caller: GroupCaller, all: Vec<MemberAssignment>) -> Result<SyncGroupResponse, Code> {
        self.call(move |coordinator, reply| {
            coordinator.with_group(&caller, |group, out| group.sync(&caller, &all, reply, Instant::now(), out));
        })
        .await
    }

    pub async fn heartbeat(&self, caller: GroupCaller) -> Result<(), Code> {
        self.call(move |coordinator, reply| {
            coordinator.with_group(&caller, |group, out| out.respond(reply, group.heartbeat(&caller, Instant::now())));
        })
        .await
    }

    pub async fn leave(&self, caller: GroupCaller) -> Result<(), Code> {
        self.call(move |coordinator, reply| {
            coordinator.with_group(&caller, |group, out| {
                let left = group.leave(&caller, Instant::now(), out);
                out.respond(reply, left);
            });
        })
        .await
    }

    /// Stores or deletes offsets. The caller must be authorized for their topics.
    pub async fn commit(&self, caller: GroupCaller, topics: Vec<wire::KafkaTopicCommit>) -> Result<(), Code> {
        self.call(move |coordinator, reply| coordinator.commit(&caller, topics, reply)).await
    }

    /// Deletes a group with its offsets. The caller must be authorized for its topics.
    pub async fn delete(&self, tenant: String, group: String) -> Result<(), Code> {
        self.call(move |coordinator, reply| coordinator.delete((tenant, group), reply)).await
    }

    /// The groups of a tenant by name, or the one with `name`, including all acknowledged commits.
    pub async fn view(&self, tenant: &str, name: Option<&str>) -> Result<BTreeMap<String, GroupView>, Code> {
        self.replica.confirm_leader().await.map_err(|_| Code::NotCoordinator)?;
        let tenant = tenant.to_owned();
        let name = name.map(str::to_owned);
        self.call(move |coordinator, reply| drop(reply.send(Ok(coordinator.view(&tenant, name.as_deref()))))).await
    }
}
