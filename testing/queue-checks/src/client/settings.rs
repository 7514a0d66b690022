//! An administrator who changes settings during the faults, and tries the old ones after each acknowledgement.
//!
//! Each round has its own topic, token and operator version, and changes each in one direction only. A request that has
//! timed out can therefore undo nothing when it arrives late.

use std::{sync::Arc, time::Duration};

use arqon_proto::wire;
use arqon_sdk::{Client, From, NewEvent, ProducerOptions};
use rand::rngs::StdRng;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{Code, Request, Response, Status, transport::Endpoint};

use super::{CALL_TIMEOUT, Control, RETENTION_MS, RETRY_DELAY, Shared, authorized, finish};
use crate::{Fact, Setting};

/// It returns no verdict, and so blocks every event.
const MODULE: &[u8] = include_bytes!("../../../../shield/overseer/tests/policies/minimal.wasm");
const POLICY: &str = "block-all";
const OPERATOR_TYPE: &str = "settings";
const SHORT_RETENTION_MS: u64 = 4_000;
/// By then, a node that has not confirmed a change has stopped deleting.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(6);
/// Longer than the cluster waits for confirmations.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// Spreads about ten rounds over a minute.
const ROUND_PAUSE_MS: std::ops::Range<u64> = 3_000..9_000;
const PROBE_COUNT: usize = 3;
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Stores the policy, and the quota that an approval needs.
pub(super) async fn set_up(shared: &Shared, random: &mut StdRng) {
    let policy = wire::PolicyState { name: POLICY.into(), module: MODULE.into(), ..Default::default() };
    let add = wire::AddPolicyRequest { policy: Some(policy) };
    change(shared, random, add, |mut control, request| async move { control.add_policy(request).await }).await;
    let quota = Some(wire::Quota { policies: Some(10), ..Default::default() });
    let set = wire::SetQuotaRequest { quota, unset: Vec::new() };
    change(shared, random, set, |mut control, request| async move { control.set_quota(request).await }).await;
}

pub(super) async fn run(shared: Arc<Shared>, mut random: StdRng) {
    let Some(client) = shared.connect() else { return };
    let mut rounds = JoinSet::new();
    while !shared.stop_flag.is_set() {
        let number = shared.new_client();
        let name = format!("{}.{number}", shared.setup.name);
        let round = Round { shared: shared.clone(), client: client.clone(), number, name };
        rounds.spawn(round.run(rand::SeedableRng::from_rng(&mut random)));
        shared.pause(&mut random, ROUND_PAUSE_MS).await;
    }
    if timeout(shared.setup.timeout, finish(&mut rounds)).await.is_ok() {
        shared.note(0, 0, Fact::Closed);
    }
}

/// Repeats a change until it is acknowledged, and returns the nodes that have not confirmed it.
async fn change<Q: Clone, A, F: Future<Output = Result<Response<A>, Status>>>(
    shared: &Shared,
    random: &mut StdRng,
    message: Q,
    call: impl Fn(Control, Request<Q>) -> F,
) -> Vec<u64> {
    loop {
        let endpoint = shared.any_control(random);
        let request = authorized(message.clone(), &shared.setup.bearer);
        match timeout(CHANGE_TIMEOUT, call(Control::new(endpoint.connect_lazy()), request)).await {
            Ok(Ok(response)) => {
                let ids = response.metadata().get("arqonbus-unconfirmed").and_then(|ids| ids.to_str().ok());
                return ids.unwrap_or_default().split(',').filter_map(|id| id.parse().ok()).collect();
            }
            Ok(Err(status)) if status.code() == Code::AlreadyExists => return Vec::new(),
            Ok(Err(status)) => tracing::debug!("cannot change a setting: {}", status.message()),
            Err(_) => {}
        }
        sleep(RETRY_DELAY).await;
    }
}

#[derive(Clone)]
struct Round {
    shared: Arc<Shared>,
    client: Client,
    /// Its client id in the history, and its operator version.
    number: u64,
    /// Of its topic, and the id of its token.
    name: String,
}

impl Round {
    async fn run(self, mut random: StdRng) {
        let revoke = wire::RevokeTokensRequest { id: self.name.clone(), ..Default::default() };
        let unconfirmed =
            change(&self.shared, &mut random, revoke, |mut to, it| async move { to.revoke_tokens(it).await }).await;
        let mut probes = JoinSet::new();
        self.probe_nodes(Setting::Token, unconfirmed, &mut probes);

        self.raise_retention(&mut random, &mut probes).await;

        let binding = wire::PolicyBinding { pattern: self.name.clone(), policy: POLICY.into(), ..Default::default() };
        let bind = wire::BindPolicyRequest { binding: Some(binding), replace: false };
        let unconfirmed =
            change(&self.shared, &mut random, bind, |mut to, it| async move { to.bind_policy(it).await }).await;
        self.note(Fact::Changed { setting: Setting::Policy, unconfirmed });
        if let Some(is_written) = self.publish().await {
            self.note(Fact::Probed { setting: Setting::Policy, node: None, is_in_effect: !is_written });
        }

        if let Some(unconfirmed) = self.approve_and_withdraw(&mut random).await {
            self.probe_nodes(Setting::Approval, unconfirmed, &mut probes);
        }
        finish(&mut probes).await;
    }

    fn note(&self, fact: Fact) {
        self.shared.note(self.number, 0, fact);
    }

    /// Whether an event was written or blocked, if that is known.
    async fn publish(&self) -> Option<bool> {
        let publish = async {
            self.client.producer(&self.name, ProducerOptions::default()).await?.publish(NewEvent::new("{}")).await
        };
        match timeout(CALL_TIMEOUT, publish).await.ok()? {
            Ok(_) => Some(true),
            Err(error) => (error.code() == Some(wire::ErrorCode::PolicyBlocked)).then_some(false),
        }
    }

    /// Raises the retention at about the time when the topic's event expires.
    async fn raise_retention(&self, random: &mut StdRng, probes: &mut JoinSet<()>) {
        let shared = &*self.shared;
        let config = wire::TopicConfig {
            name: self.name.clone(),
            replication: shared.setup.replication,
            retention_ms: SHORT_RETENTION_MS,
            ..Default::default()
        };
        let create = wire::CreateTopicRequest { config: Some(config) };
        change(shared, random, create, |mut to, it| async move { to.create_topic(it).await }).await;
        self.publish().await;
        shared.pause(random, 0..SHORT_RETENTION_MS * 3 / 2).await;
        let alter = wire::AlterTopicRequest {
            topic: self.name.clone(),
            retention_ms: Some(RETENTION_MS),
            ..Default::default()
        };
        let unconfirmed = change(shared, random, alter, |mut to, it| async move { to.alter_topic(it).await }).await;
        let round = self.clone();
        probes.spawn(async move {
            if !unconfirmed.is_empty() {
                sleep(CONFIRMATION_LIFETIME).await;
            }
            round.note(Fact::Changed { setting: Setting::Retention, unconfirmed: Vec::new() });
            let before = round.log_start().await;
            sleep(Duration::from_millis(2 * SHORT_RETENTION_MS)).await;
            let is_in_effect = round.log_start().await == before;
            round.note(Fact::Probed { setting: Setting::Retention, node: None, is_in_effect });
        });
    }

    async fn log_start(&self) -> u64 {
        loop {
            match self.client.list_offsets(&self.name, 0, From::Earliest).await {
                Ok(offset) => return offset,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// `None` if the approval was not acknowledged, and so could still follow the withdrawal.
    async fn approve_and_withdraw(&self, random: &mut StdRng) -> Option<Vec<u64>> {
        let withdraw = wire::ChangeOperatorVersionRequest {
            operator_type: OPERATOR_TYPE.into(),
            version: self.number.to_string(),
            stage: Some(wire::Stage::Staging.into()),
            ..Default::default()
        };
        let approve = wire::ChangeOperatorVersionRequest {
            stage: Some(wire::Stage::Production.into()),
            slo: Some(wire::Slo { success_ppm: 900_000, ..Default::default() }),
            load_test: Some(wire::LoadTest { topic: self.name.clone(), job_count: 1_000, ..Default::default() }),
            ..withdraw.clone()
        };
        self.shared.call(random, approve, async |mut to, it| to.change_operator_version(it).await).await.ok()?;
        Some(
            change(&self.shared, random, withdraw, |mut to, it| async move { to.change_operator_version(it).await })
                .await,
        )
    }

    fn probe_nodes(&self, setting: Setting, unconfirmed: Vec<u64>, probes: &mut JoinSet<()>) {
        self.note(Fact::Changed { setting, unconfirmed });
        for endpoint in self.shared.setup.controls.clone() {
            let round = self.clone();
            probes.spawn(async move {
                for _ in 0..PROBE_COUNT {
                    if let Ok(Some(fact)) = timeout(CALL_TIMEOUT, round.probe(setting, &endpoint)).await {
                        round.note(fact);
                    }
                    sleep(PROBE_INTERVAL).await;
                }
            });
        }
    }

    /// `None` if the node refuses to serve, or does not respond.
    async fn probe(&self, setting: Setting, endpoint: &Endpoint) -> Option<Fact> {
        let setup = &self.shared.setup;
        let mut control = Control::new(endpoint.connect().await.ok()?);
        let is_in_effect = if setting == Setting::Token {
            let describe = wire::DescribeTopic { topic: setup.topic() };
            match control.describe_topic(authorized(describe, &format!("Bearer {}", (setup.mint)(&self.name)))).await {
                Ok(_) => false,
                Err(status) => status.message().contains("revoked").then_some(true)?,
            }
        } else {
            let list = wire::ListOperatorVersionsRequest { operator_type: OPERATOR_TYPE.into(), ..Default::default() };
            let listed = control.list_operator_versions(authorized(list, &setup.bearer)).await.ok()?.into_inner();
            listed
                .versions
                .iter()
                .all(|it| it.version != self.number.to_string() || it.stage() != wire::Stage::Production)
        };
        let mut node = None;
        if !is_in_effect {
            let status = control.cluster_status(authorized(wire::ClusterStatusRequest {}, &setup.bearer)).await.ok()?;
            let status = status.into_inner();
            // A node that has left the cluster is not asked to confirm.
            status
                .nodes
                .iter()
                .flat_map(|it| &it.info)
                .find(|info| info.node == status.answered_by && !info.leaving)?;
            node = Some(status.answered_by);
        }
        Some(Fact::Probed { setting, node, is_in_effect })
    }
}
