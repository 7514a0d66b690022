//! A replay compared with the live results of its jobs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use arqon_compare::{About, Comparison, Rules, Summary};
use arqon_proto::wire::ReplayPhase;

use super::live::{Live, Seen};
use super::results::{Side, put_replayed, times};
use super::{Known, operators};
use crate::Failure;
use crate::connect::ConnectControl;
use crate::files::{decode, file_failed};
use crate::time::format_time;

/// What a comparison needs.
#[derive(Clone, Debug, clap::Args)]
pub struct CompareArgs {
    /// Name of the replay
    pub name: String,
    /// What counts as a difference (TOML) [default: everything]
    #[arg(long, value_name = "FILE")]
    pub rules: Option<PathBuf>,
    /// Group of workers whose results are the old ones [default: that of the operators of the replay's type]
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    #[command(flatten)]
    pub connect: ConnectControl,
}

/// By what a replay is judged.
pub(super) struct Criteria {
    /// As their file has them.
    pub rules: String,
    /// Of that file.
    pub origin: String,
    pub group: Option<String>,
}

/// A replay, and what differs.
pub(super) struct Compared {
    pub replay: Known,
    pub criteria: Criteria,
    pub summary: Summary,
    pub about: About,
    /// That made the live results.
    pub old_versions: BTreeSet<String>,
    /// That did the jobs once more.
    pub baseline: Option<String>,
}

/// Text of a file as editors save it.
pub(super) fn read(path: &Path) -> Result<String, Failure> {
    let bytes = std::fs::read(path).map_err(|error| file_failed(path, &error))?;
    decode(&bytes).map_err(|problem| Failure::failed(problem).at(path.display()))
}

impl CompareArgs {
    /// # Errors
    /// As [`compare`]; the file of rules cannot be read.
    pub(super) async fn compare(&self) -> Result<Compared, Failure> {
        let rules = self.rules.as_deref().map(read).transpose()?.unwrap_or_default();
        let origin = self.rules.as_ref().map(|path| path.display().to_string()).unwrap_or_default();
        compare(&self.connect, &self.name, Criteria { rules, origin, group: self.group.clone() }).await
    }
}

impl Criteria {
    /// # Errors
    /// Wrong rules.
    pub(super) fn parsed(&self) -> Result<Rules, Failure> {
        Rules::parse(&self.rules, &self.origin).map_err(Failure::failed)
    }
}

/// Reads all results of a replay and compares them.
///
/// # Errors
/// Wrong rules; no such replay; a topic that cannot be read.
pub(super) async fn compare(connect: &ConnectControl, name: &str, criteria: Criteria) -> Result<Compared, Failure> {
    let mut comparison = Comparison::new(criteria.parsed()?).map_err(Failure::failed)?;
    let mut control = connect.control().await?;
    let replay = Known::find(&mut control, name).await?;
    let all = Known::all(&mut control).await?;
    let client = connect.client().await?;
    let baseline = replay.baseline(&all);
    let [first, last] = times(&client, &replay.spec).await?;
    let live = Live::new(&client, &replay, first).await?;
    let makers = live.makers(criteria.group.as_deref(), &operators(&mut control).await?).await?;
    if makers.groups.len() > 1 {
        let groups = Vec::from_iter(&makers.groups);
        let unclear = format!("the groups {groups:?} have results of these jobs; --group says which are the old ones");
        if baseline.is_some() {
            // All in which the groups differ would be taken for noise, and any new version for good.
            return Err(Failure::usage(unclear));
        }
        eprintln!("arqon: {unclear}; without it, the first of each job is");
    }
    let jobs = put_replayed(&client, &replay, Side::New, &mut comparison).await?;
    if let Some(again) = baseline {
        put_replayed(&client, again, Side::Again, &mut comparison).await?;
    }
    let version_again = baseline.map(|again| again.spec.version.clone());
    let seen = live.put(&makers, &jobs, version_again.as_deref(), &mut comparison).await?;
    caveats(&replay, baseline, &seen).iter().for_each(|caveat| eprintln!("arqon: {caveat}"));
    let summary = comparison.finish().map_err(Failure::failed)?;
    if let Some(again) = baseline.filter(|_| 2 * summary.noise.failing_once > summary.noise.jobs) {
        let (operator, results) = (again.operator(), &again.spec.results);
        eprintln!("arqon: {operator} failed on most jobs only once; is it replay_safe? Its results are on {results}");
    }
    let time = |time_ms: Option<u64>| time_ms.map(format_time).unwrap_or_default();
    let old: Vec<_> = seen.versions.iter().map(|version| format!("{}@{version}", replay.spec.operator_type)).collect();
    let about = About {
        replay: replay.spec.name.clone(),
        topic: replay.spec.source.clone(),
        old_version: old.join(", "),
        new_version: replay.operator(),
        from: time(first),
        until: time(last),
    };
    Ok(Compared { replay, criteria, summary, about, old_versions: seen.versions, baseline: version_again })
}

/// What the figures of a comparison do not tell.
fn caveats(replay: &Known, baseline: Option<&Known>, seen: &Seen) -> Vec<String> {
    let Seen { left_out_count, foreign_count, .. } = seen;
    let again = baseline.map(Known::operator).unwrap_or_default();
    let caveats = [
        (*left_out_count > 0, format!("jobs that were cancelled or expired are left out: {left_out_count}")),
        (
            *foreign_count > 0,
            format!("the baseline tells nothing of {foreign_count} jobs: their old results were not made by {again}"),
        ),
        (!replay.has_ended(), "the replay is not done yet; this is what it has so far".to_owned()),
        (replay.state.phase() == ReplayPhase::Cancelled, "the replay was cancelled; this is what it had".to_owned()),
        (
            baseline.is_some_and(|again| !again.has_ended()),
            format!(
                "the baseline is not done yet, so noise may be taken for a change; it needs workers of {again} that take replays"
            ),
        ),
        (replay.is_cut_short(), "the replay was cut short: some of its jobs were no longer kept".to_owned()),
    ];
    caveats.into_iter().filter_map(|(holds, caveat)| holds.then_some(caveat)).collect()
}

/// Jobs that have a result of both versions.
pub(super) fn compared_count(summary: &Summary) -> u64 {
    summary.counts.jobs - summary.counts.missing - summary.counts.only_new
}

/// Whether no job has come out otherwise.
pub(super) fn is_alike(summary: &Summary) -> bool {
    let counts = &summary.counts;
    counts.changed + counts.newly_failing + counts.newly_fixed + counts.missing == 0
}
