//! The administrator of an exclusive queue: keeps its budget tight, stops and resumes its gateways, and acknowledges
//! open pulses.

use std::{sync::Arc, time::Duration};

use arqon_sdk::{Client, wire};
use rand::{RngExt, rngs::StdRng};
use tokio::time::{Instant, sleep};

use super::{
    RETRY_DELAY, Shared,
    gateway::{GATEWAYS, OPERATOR_TYPE},
};
use crate::{Fact, Usage};

/// More than the worst case of any pulse, which could otherwise never fire.
pub(super) const FIRST_BUDGET: Usage = Usage { runs: 4, microjoules: 6_000_000 };
/// Enough for all remaining jobs.
const LAST_BUDGET: Usage = Usage { runs: 1 << 40, microjoules: 1 << 60 };
const EMERGENCY_PERCENT: u32 = 70;

/// Sets the budget, and returns what was spent if that succeeds.
async fn set_budget(shared: &Shared, connection: &Client, client: u64, limit: Usage) -> Option<Usage> {
    shared.note(client, 0, Fact::Budgets { limit });
    let limits = wire::Budget { runs: Some(limit.runs), microjoules: Some(limit.microjoules), microseconds: None };
    spent(shared, connection, Some(wire::BudgetChange { limits: Some(limits), reset: 0 })).await
}

async fn spent(shared: &Shared, connection: &Client, change: Option<wire::BudgetChange>) -> Option<Usage> {
    let rig = connection.budget(&shared.jobs, change).await;
    let rig = rig.inspect_err(|error| tracing::debug!("budget request for {} failed: {error}", shared.jobs)).ok()?;
    let wire::Cost { runs, microjoules, .. } = rig.spent.unwrap_or_default();
    Some(Usage { runs, microjoules })
}

/// Sets the first budget and the safeguards, retrying until that succeeds.
pub(super) async fn set_up(shared: &Shared) {
    let Some(connection) = shared.connect() else { return };
    while set_budget(shared, &connection, 0, FIRST_BUDGET).await.is_none() {
        sleep(RETRY_DELAY).await;
    }
    let change = wire::QueueSettingsChange {
        require_silence: Some(shared.setup.requires_silence()),
        // The submitters have no producer id, because they send each batch only once.
        require_idempotence: Some(false),
        ..Default::default()
    };
    // An upgrade test starts with a cluster that lacks the settings.
    while let Err(error) = connection.configure_queue(&shared.jobs, change).await
        && error.code() != Some(wire::ErrorCode::UpgradeUnfinished)
    {
        tracing::debug!("cannot configure {}: {error}", shared.jobs);
        sleep(RETRY_DELAY).await;
    }
}

/// Now and then switches the rig off and acknowledges its open pulses, if it has any, until all jobs have finished.
pub(super) async fn acknowledge(shared: Arc<Shared>, mut random: StdRng) {
    let Some(connection) = shared.connect() else { return };
    let client = shared.new_client();
    while !shared.over.is_set() {
        let pause_ms = if shared.stop_flag.is_set() { 500 } else { random.random_range(500..5_000) };
        sleep(Duration::from_millis(pause_ms)).await;
        let Ok(rig) = connection.budget(&shared.jobs, None).await else { continue };
        let Some(last) = rig.open.last() else { continue };
        shared.note(client, 0, Fact::AdminSilences);
        if let Err(error) = connection.acknowledge_pulses(&shared.jobs, last.id, "switched off by hand").await {
            tracing::debug!("the acknowledgement may have failed: {error}");
        }
    }
}

/// Raises the budget in steps so small that it often runs out, until submission stops.
pub(super) async fn raise_budget(shared: Arc<Shared>, mut random: StdRng) {
    let Some(connection) = shared.connect() else { return };
    let client = shared.new_client();
    let mut limit = shared.first_budget;
    while !shared.stop_flag.is_set() {
        shared.pause(&mut random, 500..3_000).await;
        let Some(spent) = spent(&shared, &connection, None).await else { continue };
        limit.runs = limit.runs.max(spent.runs + random.random_range(1..10));
        limit.microjoules = limit.microjoules.max(spent.microjoules + random.random_range(500_000..6_000_000));
        set_budget(&shared, &connection, client, limit).await;
    }
}

/// Stops and resumes the gateways until submission stops.
pub(super) async fn stop(shared: Arc<Shared>, mut random: StdRng) {
    let Some(connection) = shared.connect() else { return };
    let client = shared.new_client();
    loop {
        shared.pause(&mut random, 3_000..12_000).await;
        if shared.stop_flag.is_set() {
            return;
        }
        let now = random.random_range(0..100) < EMERGENCY_PERCENT;
        if now {
            shared.note(client, 0, Fact::StopsNow);
        }
        let response = connection.stop_operator(OPERATOR_TYPE, now, "drill").await;
        if response.as_ref().is_ok_and(|status| status.silent) {
            shared.note(client, 0, Fact::ReportedSilent);
        }
        match response {
            Ok(status) if status.not_stored.is_empty() => {
                let has_confirmed = |operator: &str| status.confirmed.iter().any(|it| it.operator_id == operator);
                let silent = GATEWAYS.iter().filter(|(operator, _)| has_confirmed(operator)).map(|(_, id)| *id);
                shared.note(client, 0, Fact::Stopped { silent: silent.collect() });
            }
            other => tracing::debug!("the stop may not be stored: {other:?}"),
        }
        shared.pause(&mut random, 300..2_500).await;
        while !resume(&shared, &connection, client).await && !shared.stop_flag.is_set() {
            sleep(RETRY_DELAY).await;
        }
    }
}

pub(super) async fn resume(shared: &Shared, connection: &Client, client: u64) -> bool {
    shared.note(client, 0, Fact::Resumes);
    let resumed = connection.resume_operator(OPERATOR_TYPE).await;
    resumed.inspect_err(|error| tracing::debug!("lifting the stop may have failed: {error}")).is_ok()
}

/// Lets the remaining jobs run. It repeats its requests, because an earlier one that timed out may still take effect.
pub(super) async fn let_drain(shared: Arc<Shared>) {
    let Some(connection) = shared.connect() else { return };
    let client = shared.new_client();
    while !shared.over.is_set() {
        resume(&shared, &connection, client).await;
        set_budget(&shared, &connection, client, LAST_BUDGET).await;
        sleep(10 * RETRY_DELAY).await;
    }
}

/// Records what the queue has spent, unless that times out.
pub(super) async fn read_spent(shared: &Shared) {
    let Some(connection) = shared.connect() else { return };
    let deadline = Instant::now() + shared.setup.timeout;
    while Instant::now() < deadline {
        if let Some(spent) = spent(shared, &connection, None).await {
            return shared.note(shared.new_client(), 0, Fact::Spent { spent });
        }
        sleep(RETRY_DELAY).await;
    }
}
