//! Seeds that found bugs, with a description of each bug and the options of the run.
//!
//! A seed reproduces a run only while the code and its random draws are unchanged, so it eventually stops triggering
//! its bug. Each bug therefore needs its own regression test, which is named here if it exists.

use serde::Deserialize;

/// One JSON object per line, oldest first.
const LIST: &str = include_str!("../found.jsonl");

/// A seed that found a bug.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Found {
    /// The seed.
    pub seed: u64,
    /// The `--length` option, if not the default.
    pub length: Option<String>,
    /// The `--nodes` option, if it was given.
    pub nodes: Option<u8>,
    /// The `--faults` option, if it was given.
    #[serde(default)]
    pub faults: Vec<String>,
    /// Whether `--queues` was given.
    #[serde(default)]
    pub queues: bool,
    /// Whether `--rigs` was given.
    #[serde(default)]
    pub rigs: bool,
    /// Whether `--compaction` was given.
    #[serde(default)]
    pub compaction: bool,
    /// Whether `--pipelines` was given.
    #[serde(default)]
    pub pipelines: bool,
    /// Whether `--restore` was given.
    #[serde(default)]
    pub restore: bool,
    /// Whether `--reshape` was given or drawn. A recorded seed does not draw it.
    #[serde(default)]
    pub reshape: bool,
    /// The violated invariants.
    pub found: Vec<String>,
    /// Description of the bug.
    pub what: String,
    /// The commit that fixed it.
    pub fixed: String,
    /// The regression test: its path from the repository root, and its function name.
    pub test: Option<(String, String)>,
}

impl Found {
    /// Returns the run's options for `arqon-sim one`.
    #[must_use]
    pub fn arguments(&self) -> Vec<String> {
        let mut out: Vec<String> = self.length.iter().map(|length| format!("--length={length}")).collect();
        out.extend(self.nodes.map(|count| format!("--nodes={count}")));
        let flags = [
            ("--queues", self.queues),
            ("--rigs", self.rigs),
            ("--compaction", self.compaction),
            ("--pipelines", self.pipelines),
            ("--restore", self.restore),
            ("--reshape", self.reshape),
        ];
        out.extend(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned()));
        if !self.faults.is_empty() {
            out.push(format!("--faults={}", self.faults.join(",")));
        }
        out
    }
}

/// Returns all recorded seeds.
///
/// # Panics
/// The list is malformed, which a test rules out.
#[must_use]
pub fn all() -> Vec<Found> {
    let lines = LIST.lines().filter(|line| !line.trim().is_empty());
    lines.map(|line| serde_json::from_str(line).expect("every line of testing/sim/found.jsonl is valid")).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{faults::KINDS, invariants};

    #[test]
    fn recorded_seeds_name_existing_rules_faults_and_tests() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let all = all();
        for found in &all {
            let seed = found.seed;
            let same = all.iter().filter(|other| other.seed == seed && other.arguments() == found.arguments());
            assert_eq!(same.count(), 1, "{seed} is listed twice");
            assert!(!found.found.is_empty() && !found.what.is_empty() && found.fixed.len() >= 7, "{seed}");
            for rule in &found.found {
                assert!(invariants::names().any(|name| name == rule), "{seed}: unknown rule {rule}");
            }
            for fault in &found.faults {
                assert!(KINDS.iter().any(|kind| format!("{kind:?}") == *fault), "{seed}: unknown fault {fault}");
            }
            if let Some((file, function)) = &found.test {
                let text = std::fs::read_to_string(root.join(file)).unwrap_or_default();
                assert!(text.contains(&format!("fn {function}(")), "{seed}: no test {function} in {file}");
            }
        }
    }

    #[test]
    fn a_recorded_seed_keeps_its_options() {
        let line = r#"{"seed":7,"length":"30s","nodes":5,"faults":["Kill","Rot"],"found":["order"],"what":"x","fixed":"0ec82bc"}"#;
        let found: Found = serde_json::from_str(line).unwrap();
        assert_eq!(found.arguments(), ["--length=30s", "--nodes=5", "--faults=Kill,Rot"]);
        assert!(found.test.is_none());
    }
}
