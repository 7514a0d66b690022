//! The ledger: an append-only file with one JSON line per run.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::Command,
};

use serde::{Deserialize, Serialize};

use crate::check::{FailoverMs, FaultCount, MemoryMib};

/// The default ledger path.
pub const DEFAULT_PATH: &str = "jepsen-ledger.jsonl";

/// The record of one run. The fields after `script` come from the verdict's JSON. Missing fields get their default,
/// because older lines lack some.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// When the run ended, in Unix seconds.
    pub unix_seconds: u64,
    /// The commit that the node binary was built from, with `+` if there were uncommitted changes.
    pub commit: String,
    /// The requested fault list.
    pub faults_asked: String,
    /// For a result of `controls`: the planted bug. `valid` then says whether it was caught.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub planted: Option<String>,
    /// The script, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub script: Option<String>,
    pub seed: Option<u64>,
    pub nodes: usize,
    pub workloads: Vec<String>,
    pub seconds: f64,
    pub ops: u64,
    pub acked: u64,
    pub unknown: u64,
    pub failed: u64,
    pub acked_during_faults: u64,
    pub acked_after_heal: u64,
    pub handovers: u64,
    /// For a part of `edge`: the number of correctly rejected inputs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<u64>,
    pub valid: bool,
    pub not_counted: Vec<String>,
    pub not_run: Vec<String>,
    pub faults: Vec<FaultCount>,
    pub anomaly_counts: BTreeMap<String, u64>,
    pub failover_ms: Option<FailoverMs>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stalls: Vec<String>,
    pub memory_mib: Option<MemoryMib>,
    /// The run's own fault-free twin, if it had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub twin: Option<Twin>,
}

/// The result of a run's twin: the same run without faults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Twin {
    /// The twin counts and has no anomaly.
    pub valid: bool,
    /// Duration of its history.
    pub seconds: f64,
    /// Writes acknowledged in it.
    pub acked: u64,
    /// Reasons why it is inconclusive; empty if it counts.
    pub not_counted: Vec<String>,
    /// Anomalies by kind.
    pub anomaly_counts: BTreeMap<String, u64>,
}

impl From<Entry> for Twin {
    fn from(entry: Entry) -> Self {
        let Entry { valid, seconds, acked, not_counted, anomaly_counts, .. } = entry;
        Self { valid, seconds, acked, not_counted, anomaly_counts }
    }
}

impl Twin {
    /// The reason that this twin makes its run inconclusive; `None` if the twin is valid.
    #[must_use]
    pub fn invalid_reason(&self) -> Option<String> {
        if self.valid {
            return None;
        }
        let anomalies = self.anomaly_counts.iter().map(|(kind, count)| format!("{kind} ({count})"));
        let reason: Vec<String> = anomalies.chain(self.not_counted.iter().cloned()).collect();
        Some(format!("its fault-free twin is not valid: {}", reason.join("; ")))
    }
}

/// The current time in Unix seconds.
pub fn now() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Reads all entries of the ledger at `path`. A missing file is an empty ledger.
///
/// # Errors
/// The file cannot be read or a line is invalid. The error names both.
pub fn read(path: &Path) -> Result<Vec<Entry>, String> {
    let to_error = |error: std::io::Error| format!("ledger {}: {error}", path.display());
    let file = match std::fs::File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(to_error(error)),
    };
    let mut entries = Vec::new();
    for (index, line) in BufReader::new(file).lines().enumerate() {
        let line = line.map_err(to_error)?;
        if !line.trim().is_empty() {
            let entry = serde_json::from_str(&line);
            let line_error =
                |reason: &dyn std::fmt::Display| format!("ledger {} line {}: {reason}", path.display(), index + 1);
            let entry: Entry = entry.map_err(|error| line_error(&error))?;
            if entry.commit.is_empty() {
                return Err(line_error(&"commit is missing"));
            }
            entries.push(entry);
        }
    }
    Ok(entries)
}

/// Appends an entry and fsyncs the file.
///
/// # Errors
/// An I/O error, with the path.
pub fn append(path: &Path, entry: &Entry) -> Result<(), String> {
    let to_error = |error: std::io::Error| format!("ledger {}: {error}", path.display());
    let mut line = serde_json::to_vec(entry).expect("contains only numbers and strings");
    line.push(b'\n');
    let mut file = std::fs::OpenOptions::new().create(true).append(true).open(path).map_err(to_error)?;
    // Use a single write, so that concurrent runs do not interleave their lines.
    file.write_all(&line).and_then(|()| file.sync_all()).map_err(to_error)
}

/// Extracts the commit from a version such as `0.1.0-5f0c1c2ad3b4`. Adds `+` if that commit is checked out here with
/// uncommitted source changes.
#[must_use]
pub fn commit(version: &str) -> String {
    let commit = version.rsplit_once('-').map_or("unknown", |(_, commit)| commit);
    let git = |arguments: &[&str]| {
        let output = Command::new("git").arg("-C").arg(env!("CARGO_MANIFEST_DIR")).args(arguments).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let is_here = git(&["rev-parse", "--short=12", "HEAD"]).is_some_and(|head| head == commit);
    let sources =
        ["status", "--porcelain", "--untracked-files=no", "--", ":/*.rs", ":/*.toml", ":/*.lock", ":/*.proto"];
    let differs = is_here && git(&sources).is_none_or(|changes| !changes.is_empty());
    format!("{commit}{}", if differs { "+" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Origin;

    #[test]
    fn entries_round_trip_and_errors_name_the_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger.jsonl");
        assert!(read(&path).unwrap().is_empty(), "a missing ledger is empty");
        for seed in 1..=2 {
            append(&path, &Entry { seed: Some(seed), commit: "c".into(), ..Entry::default() }).unwrap();
        }
        let seeds: Vec<_> = read(&path).unwrap().iter().map(|entry| entry.seed).collect();
        assert_eq!(seeds, [Some(1), Some(2)]);
        std::fs::write(&path, "{\"commit\":\"c\"}\n{\"seed\":\n").unwrap();
        assert!(read(&path).unwrap_err().contains("ledger.jsonl line 2"));
        std::fs::write(&path, "{\"process\":3,\"type\":\"invoke\"}\n").unwrap();
        assert!(read(&path).unwrap_err().contains("line 1: commit is missing"));
    }

    #[test]
    fn verdict_json_parses_as_an_entry() {
        let verdict = crate::check::check_history(&crate::history::History::default());
        let text = crate::report::json(&verdict, &Origin::of(Path::new("h")));
        let entry: Entry = serde_json::from_str(&text).unwrap();
        assert!(!entry.valid && entry.not_counted == ["no write was acknowledged"]);
    }

    #[test]
    fn old_and_new_entry_formats_parse() {
        let old = r#"{"commit":"c","faults":[{"kind":"bit-flip","injected":3,"proven":2}],"valid":true}"#;
        let entry: Entry = serde_json::from_str(old).unwrap();
        assert!(entry.faults[0].parts.is_empty() && entry.twin.is_none() && entry.script.is_none());
        assert!(!serde_json::to_string(&entry).unwrap().contains("twin"), "an absent twin stays absent");
        let parts = BTreeMap::from([("vote".to_owned(), 2)]);
        let twin = Twin { not_counted: vec!["no write was acknowledged".into()], ..Twin::default() };
        let mut new = Entry { twin: Some(twin.clone()), ..entry };
        new.faults[0].parts.clone_from(&parts);
        let again: Entry = serde_json::from_str(&serde_json::to_string(&new).unwrap()).unwrap();
        assert_eq!((&again.faults[0].parts, again.twin.as_ref()), (&parts, Some(&twin)));
        let invalid_reason = twin.invalid_reason().unwrap();
        assert_eq!(invalid_reason, "its fault-free twin is not valid: no write was acknowledged");
        assert_eq!(Twin { valid: true, ..twin }.invalid_reason(), None);
    }
}
