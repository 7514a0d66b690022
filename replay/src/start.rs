//! Starts a replay and its baseline.

use std::time::Duration;

use arqon_admin::{Connector, Error, Point, Progress, ProgressFn};
use arqon_expressions::{Expression, ResultType};
use arqon_proto::wire;
use tokio::time::sleep;

use super::pipeline::Selection;
use super::{Replay, list_operators, live_versions, publish_times, resolve_operator, waiting_reason};

/// How long a node may take to learn of a worker that has just registered.
pub(crate) const REGISTRATION_LAG: Duration = Duration::from_millis(500);

/// Which jobs to replay, and on what. `arqon replay start` describes the fields.
#[derive(Clone, Debug, Default)]
pub struct StartOptions {
    pub source: String,
    pub operator: String,
    pub from: Option<Point>,
    pub to: Option<Point>,
    pub name: String,
    pub filter: String,
    /// In jobs per million.
    pub sample: Option<u32>,
    pub rate: Rate,
    pub limit_jobs: Option<u64>,
    pub hold_bytes: u64,
    pub allow_effects: bool,
    /// `Some(None)` selects the other running version.
    pub baseline: Option<Option<String>>,
}

/// # Errors
/// The filter is neither empty nor a Boolean expression.
pub fn parse_filter(text: &str) -> Result<String, String> {
    if !text.is_empty() {
        Expression::compile(text, ResultType::Bool).map_err(|error| error.to_string())?;
    }
    Ok(text.to_owned())
}

/// How fast jobs are replayed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rate {
    #[default]
    Max,
    Original,
    PerSecond(u32),
}

/// # Errors
/// The text is not a rate.
pub fn parse_rate(text: &str) -> Result<Rate, String> {
    match text {
        "max" => Ok(Rate::Max),
        "original" => Ok(Rate::Original),
        number => match number.parse() {
            Ok(rate) if rate > 0 => Ok(Rate::PerSecond(rate)),
            _ => Err("expected a whole number of jobs per second, `original` or `max`".to_owned()),
        },
    }
}

impl StartOptions {
    /// The request and the baseline version for [`start`].
    ///
    /// # Errors
    /// The operator or its old version is ambiguous, or the cluster is unreachable.
    pub async fn resolve(self, connect: &dyn Connector) -> Result<(wire::StartReplayRequest, Option<String>), Error> {
        let known = list_operators(&mut connect.control().await?).await?;
        let (operator_type, version) = resolve_operator(&self.operator, &known)?;
        let rate = match self.rate {
            Rate::Max => 0,
            Rate::PerSecond(rate) => rate,
            Rate::Original => original_rate(connect, &self).await?,
        };
        let baseline = match self.baseline {
            Some(None) => Some(other_version(&known, &operator_type, &version)?),
            Some(Some(named)) => Some(baseline_version(&named, &operator_type, &known)?),
            None => None,
        };
        let spec = wire::ReplaySpec {
            name: self.name,
            source: self.source,
            operator_type,
            version,
            filter: self.filter,
            sample: self.sample.filter(|sample| *sample < 1_000_000).unwrap_or(0),
            rate,
            job_count_max: self.limit_jobs.unwrap_or(0),
            hold_bytes: self.hold_bytes,
            effects: self.allow_effects,
            may_skip: true,
            ..Default::default()
        };
        let request =
            wire::StartReplayRequest { spec: Some(spec), from: self.from.map(Into::into), to: self.to.map(Into::into) };
        Ok((request, baseline))
    }
}

/// The version in `VERSION` or `NAME@VERSION`. A baseline runs on the replayed `operator`, so the name must be its own.
fn baseline_version(named: &str, operator: &str, known: &[wire::OperatorStatus]) -> Result<String, Error> {
    let (name, version) = named.split_once('@').unwrap_or((operator, named));
    let mut known = known.iter().filter_map(|status| status.registration.as_ref());
    let is_same = name == operator || known.any(|one| one.is_named(name) && one.is_named(operator));
    if !is_same || version.is_empty() || named == operator {
        return Err(Error::invalid_argument(format!(
            "--baseline {named:?} must be a version of the replayed operator, such as 1 or {operator}@1"
        )));
    }
    Ok(version.to_owned())
}

/// The only other version of an operator that has live workers.
fn other_version(known: &[wire::OperatorStatus], operator_type: &str, version: &str) -> Result<String, Error> {
    let mut others = live_versions(known, operator_type);
    others.remove(version);
    let found = match others.len() {
        0 => format!("no other running version of {operator_type} was found"),
        1 => return Ok(others.pop_first().unwrap_or_default()),
        _ => format!("versions {:?} of {operator_type} are running", Vec::from_iter(others)),
    };
    Err(Error::invalid_argument(format!("--baseline needs the old version, such as --baseline 1: {found}")))
}

/// Starts the replay and then its baseline, and passes each to `started`.
///
/// # Errors
/// A task has not declared `replay_safe`, the control plane rejects a request, or `started` fails.
pub async fn start<E: std::convert::From<Error>>(
    connect: &dyn Connector,
    request: wire::StartReplayRequest,
    baseline: Option<String>,
    started: impl Fn(&Replay) -> Result<(), E>,
    progress: ProgressFn<'_>,
) -> Result<Vec<Replay>, E> {
    if let Some(spec) = &request.spec {
        let operators = list_operators(&mut connect.control().await?).await?;
        crate::check_replay_safety(&operators, spec, baseline.as_deref())?;
    }
    let replay = start_one(connect, request, progress).await?;
    started(&replay)?;
    let Some(version) = baseline else { return Ok(vec![replay]) };
    let context = |error: Error| error.at(format!("replay {} started, but its baseline did not", replay.spec.name));
    let baseline = start_one(connect, replay.baseline_request(version), progress).await.map_err(context)?;
    started(&baseline)?;
    Ok(vec![replay, baseline])
}

async fn start_one(
    connect: &dyn Connector,
    request: wire::StartReplayRequest,
    progress: ProgressFn<'_>,
) -> Result<Replay, Error> {
    let mut control = connect.control().await?;
    let request = control.request(request);
    let mut replay: Replay = control.client().start_replay(request).await?.into_inner().into();
    if !replay.has_workers() && !replay.has_ended() {
        sleep(REGISTRATION_LAG).await;
        if let Ok(refreshed) = Replay::describe(&mut control, &replay.spec.name).await {
            replay = Replay { trimmed: replay.trimmed, ..refreshed };
        }
    }
    if !replay.has_workers()
        && let Some(reason) = waiting_reason(&replay, &list_operators(&mut control).await.unwrap_or_default())
    {
        progress(Progress::Notice(format!("replay {} is waiting: {reason}", replay.spec.name)));
    }
    if let Some(warning) = replay.effects_warning() {
        progress(Progress::Warning(warning));
    }
    if !replay.trimmed.is_empty() {
        let source = &replay.spec.source;
        progress(Progress::Notice(format!(
            "retention has removed older jobs of {source}, so the range may be incomplete"
        )));
    }
    Ok(replay)
}

/// The mean rate, in jobs per second, at which the jobs in the range were published.
async fn original_rate(connect: &dyn Connector, args: &StartOptions) -> Result<u32, Error> {
    let client = connect.client().await?;
    let all = Selection { source: args.source.clone(), ..Default::default() };
    let Selection { source, ranges, .. } = all.within(&client, args.from, args.to).await?;
    let ranges = ranges.into_iter().map(|(partition, first, end)| wire::ReplayRange { partition, first, end });
    let spec = wire::ReplaySpec { source, ranges: ranges.collect(), ..Default::default() };
    let count: u64 = spec.ranges.iter().map(|range| range.end - range.first).sum();
    let [first_ms, last_ms] = publish_times(&client, &spec).await?.map(Option::unwrap_or_default);
    let seconds = (last_ms.saturating_sub(first_ms) as f64 / 1e3).max(1.0);
    Ok((count as f64 / seconds).ceil().clamp(1.0, f64::from(u32::MAX)) as u32)
}

#[cfg(test)]
mod tests {
    use super::{super::operator::tests::status, *};

    #[test]
    fn a_baseline_is_a_version_of_the_replayed_operator() {
        let known = [status("model", "generic", "1", true), status("other", "ranker", "1", true)];
        for named in ["1", "generic@1", "model@1"] {
            assert_eq!(baseline_version(named, "generic", &known).unwrap(), "1");
        }
        for named in ["other@1", "generic@", "@1", "generic", ""] {
            assert!(baseline_version(named, "generic", &known).unwrap_err().to_string().contains("--baseline"));
        }
    }
}
