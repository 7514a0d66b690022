//! A replay compared with the live results of its jobs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use arqon_compare::{About, Comparison, Rules, Summary};

use super::Known;
use super::results::{Side, put_live, put_replayed, times};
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
        let mut comparison = Comparison::new(rules).map_err(Failure::failed)?;
        let jobs = put_replayed(&client, &replay, Side::New, &mut comparison).await?;
        for again in all.iter().filter(|other| other.spec.baseline == replay.spec.name) {
            put_replayed(&client, again, Side::Again, &mut comparison).await?;
        }
        let chosen = (!replay.takes_all()).then_some(&jobs);
        let old_versions = put_live(&client, &replay, chosen, &mut comparison).await?;
        let summary = comparison.finish().map_err(Failure::failed)?;
        let baseline = all.iter().find(|other| other.spec.baseline == replay.spec.name);
        let time = |time_ms: Option<u64>| time_ms.map(format_time).unwrap_or_default();
        let [first, last] = times(&client, &replay.spec).await?;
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
        Ok(Compared { replay, rules: rules_text, summary, about, old_versions })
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
