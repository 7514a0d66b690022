//! Administration of hardware: budgets, open pulses and operator stops.

use arqon_sdk::wire;
use pyo3::prelude::*;

use crate::{client::Client, error, pending::Pending};

const MICRO: f64 = 1e6;

/// Infinity becomes the highest number, which removes the limit.
fn limit_of(field: &str, limit: Option<f64>, scale: f64) -> PyResult<Option<u64>> {
    match limit {
        Some(limit) if limit.is_nan() || limit < 0.0 => {
            Err(error::invalid(field, &format!("is {limit}, the minimum is 0")))
        }
        _ => Ok(limit.map(|limit| (limit * scale).round() as u64)),
    }
}

/// The fields of `OpenPulse` in `rigs.py`.
type OpenPulse = (String, u64, Option<String>, Option<u64>, String);

fn open_pulse(topic: String, pulse: wire::OpenPulse) -> OpenPulse {
    let (worker, offset) = pulse.holder.map(|holder| (holder.worker, holder.offset)).unzip();
    (topic, pulse.id, worker, offset, pulse.reason)
}

/// What is spent, and the limit.
type Allowance<T> = (T, Option<T>);

/// The fields of `Budget` in `rigs.py`.
type Budget = (Allowance<u64>, Allowance<f64>, Allowance<f64>, u64, Vec<OpenPulse>, String);

fn budget_of(topic: &str, rig: wire::RigState) -> Budget {
    let limits = rig.budget.unwrap_or_default();
    let spent = rig.spent.unwrap_or_default();
    let whole = |micros: u64| micros as f64 / MICRO;
    (
        (spent.runs, limits.runs),
        (whole(spent.microjoules), limits.microjoules.map(whole)),
        (whole(spent.microseconds), limits.microseconds.map(whole)),
        rig.unreported,
        rig.open.into_iter().map(|pulse| open_pulse(topic.to_owned(), pulse)).collect(),
        rig.silence_error,
    )
}

#[pyfunction]
pub fn budget(
    client: &Client,
    topic: String,
    runs: Option<f64>,
    joules: Option<f64>,
    seconds: Option<f64>,
    reset: bool,
) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let limits = wire::Budget {
        runs: limit_of("runs", runs, 1.0)?,
        microjoules: limit_of("joules", joules, MICRO)?,
        microseconds: limit_of("seconds", seconds, MICRO)?,
    };
    let is_change = reset || limits != wire::Budget::default();
    let reset = if reset { rand::random_range(1..=u64::MAX) } else { 0 };
    let change = is_change.then_some(wire::BudgetChange { limits: Some(limits), reset });
    Ok(Pending::new(async move { Ok(budget_of(&topic, client.budget(&topic, change).await?)) }))
}

#[pyfunction]
pub fn acknowledge_pulses(client: &Client, topic: String, through: i64, reason: String) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let through = u64::try_from(through).map_err(|_| error::invalid("through", "must be the id of an open pulse"))?;
    Ok(Pending::new(async move { Ok(budget_of(&topic, client.acknowledge_pulses(&topic, through, &reason).await?)) }))
}

#[pyfunction]
pub fn stop_operator(client: &Client, operator_type: String, now: bool, reason: String) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        let status = client.stop_operator(&operator_type, now, &reason).await?;
        let names = |gateways: Vec<wire::Gateway>| gateways.into_iter().map(|it| it.instance).collect::<Vec<_>>();
        let not_stored = Some(status.not_stored).filter(|reason| !reason.is_empty());
        let open: Vec<_> =
            status.open.into_iter().map(|it| open_pulse(it.topic, it.pulse.unwrap_or_default())).collect();
        let seconds = f64::from(status.confirmed_ms) / 1e3;
        Ok((
            names(status.confirmed),
            names(status.unconfirmed),
            seconds,
            not_stored,
            status.silent,
            open,
            status.unchecked,
        ))
    }))
}

#[pyfunction]
pub fn resume_operator(client: &Client, operator_type: String) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move { Ok(client.resume_operator(&operator_type).await?.is_some()) }))
}
