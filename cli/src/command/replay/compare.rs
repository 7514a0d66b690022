//! A replay compared with the live results of its jobs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use arqon_compare::{About, Comparison, Rules, Summary};
use arqon_proto::wire;

use super::Known;
use super::live::Live;
use super::results::{Side, put_replayed, times};
use crate::Failure;
use crate::connect::ConnectControl;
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

/// A replay, and what differs.
pub(super) struct Compared {
    pub replay: Known,
    pub rules: String,
    pub summary: Summary,
    pub about: About,
    /// That made the live results.
    pub old_versions: BTreeSet<String>,
}

/// Text of a file as editors save it.
fn read(path: &Path) -> Result<String, Failure> {
    let bytes = std::fs::read(path).map_err(|error| Failure::failed(error).at(path.display()))?;
    String::from_utf8(bytes).map_err(|_| Failure::failed("it is not UTF-8: save it as that").at(path.display()))
}

impl CompareArgs {
    /// Reads all results and compares them.
    ///
    /// # Errors
    /// Wrong rules; no such replay; a topic that cannot be read.
    pub(super) async fn compare(&self) -> Result<Compared, Failure> {
        let (rules_text, rules) = match &self.rules {
            None => (String::new(), Rules::default()),
            Some(path) => {
                let text = read(path)?;
                let rules = Rules::parse(&text, &path.display().to_string()).map_err(Failure::failed)?;
                (text, rules)
            }
        };
        let mut control = self.connect.control().await?;
        let replay = Known::find(&mut control, &self.name).await?;
        let all = Known::all(&mut control).await?;
        let client = self.connect.client().await?;
        let baseline = all.iter().find(|other| other.spec.baseline == replay.spec.name);
        let [first, last] = times(&client, &replay.spec).await?;
        let live = Live::new(&client, &replay, first).await?;
        let request = control.request(wire::ListOperatorsRequest {});
        let operators = control.client().list_operators(request).await?.into_inner().operators;
        let makers = live.makers(self.group.as_deref(), &operators).await?;
        if makers.groups.len() > 1 {
            let groups = Vec::from_iter(&makers.groups);
            let unclear =
                format!("the groups {groups:?} have results of these jobs; --group says which are the old ones");
            if baseline.is_some() {
                // All in which the groups differ would be taken for noise, and any new version for good.
                return Err(Failure::usage(unclear));
            }
            eprintln!("arqon: {unclear}; without it, the first of each job is");
        }
        let mut comparison = Comparison::new(rules).map_err(Failure::failed)?;
        let jobs = put_replayed(&client, &replay, Side::New, &mut comparison).await?;
        for again in all.iter().filter(|other| other.spec.baseline == replay.spec.name) {
            put_replayed(&client, again, Side::Again, &mut comparison).await?;
        }
        let seen = live.put(&makers, &jobs, &mut comparison).await?;
        if seen.left_out_count > 0 {
            eprintln!("arqon: jobs that were cancelled or expired are left out: {}", seen.left_out_count);
        }
        let summary = comparison.finish().map_err(Failure::failed)?;
        let time = |time_ms: Option<u64>| time_ms.map(format_time).unwrap_or_default();
        let about = About {
            replay: replay.spec.name.clone(),
            topic: replay.spec.source.clone(),
            old_version: baseline.map(|old| old.operator()).unwrap_or_default(),
            new_version: replay.operator(),
            from: time(first),
            until: time(last),
        };
        if !replay.has_ended() {
            eprintln!("arqon: the replay is not done yet; this is what it has so far");
        }
        if replay.is_cut_short() {
            eprintln!("arqon: the replay was cut short: some of its jobs were no longer kept");
        }
        Ok(Compared { replay, rules: rules_text, summary, about, old_versions: seen.versions })
    }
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
