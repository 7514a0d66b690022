//! Renders a verdict for the terminal, as JSON, and as an HTML page.

mod page;
mod plot;
mod timeline;

use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::{
    check::{FaultCount, Verdict},
    history::History,
    ledger::Twin,
};

/// Maximum anomalies shown on the terminal. The JSON document has the rest.
const SHOWN_COUNT_MAX: usize = 20;

/// Prints a progress line unless `quiet` is set.
pub fn progress(quiet: bool, text: &str) {
    if !quiet {
        eprintln!("{text}");
    }
}

/// Where a verdict came from.
#[derive(Clone, Copy, Debug)]
pub struct Origin<'a> {
    /// The history that was checked.
    pub history: &'a Path,
    /// The command that repeats the run's choices; `None` for a stored history.
    pub replay: Option<&'a str>,
    /// The fault-free twin, if the run had one.
    pub twin: Option<&'a Twin>,
}

impl<'a> Origin<'a> {
    /// The origin of a stored history.
    #[must_use]
    pub fn of(history: &'a Path) -> Self {
        Self { history, replay: None, twin: None }
    }
}

#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    verdict: &'a Verdict,
    history: &'a Path,
    #[serde(skip_serializing_if = "Option::is_none")]
    replay: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    twin: Option<&'a Twin>,
}

/// The verdict as one JSON document.
#[must_use]
pub fn json(verdict: &Verdict, origin: &Origin<'_>) -> String {
    let Origin { history, replay, twin } = *origin;
    serde_json::to_string(&Document { verdict, history, replay, twin }).expect("contains only numbers and strings")
}

/// A fault's counts by file type or crash point, in parentheses; empty if it has none.
fn parts(fault: &FaultCount) -> String {
    let parts: Vec<String> = fault.parts.iter().map(|(part, count)| format!("{part} {count}")).collect();
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
}

/// The verdict as human-readable text.
#[must_use]
pub fn text(verdict: &Verdict, origin: &Origin<'_>) -> String {
    let mut lines = vec![
        format!(
            "{} writes acknowledged, {} unknown, {} failed; {} values in {} reads",
            verdict.acked, verdict.unknown, verdict.failed, verdict.values_read, verdict.reads
        ),
        format!(
            "{} acknowledged during the faults, {} after they were healed",
            verdict.acked_during_faults, verdict.acked_after_heal
        ),
    ];
    lines.extend(
        verdict.faults.iter().map(|fault| {
            format!("{}: {} injected, {} proven{}", fault.kind, fault.injected, fault.proven, parts(fault))
        }),
    );
    if let Some(failover) = &verdict.failover_ms {
        lines.push(format!(
            "partition failover: p50 {:.0} ms, max {:.0} ms ({} measured); stalled with a connected quorum for \
             {:.0} ms of the slowest, and for at most {:.0} ms of any ({})",
            failover.p50,
            failover.max,
            failover.count,
            failover.max_with_majority,
            failover.with_majority_max,
            failover.with_majority_at
        ));
    }
    lines.extend(verdict.stalls.iter().map(|stall| format!("stall: {stall}")));
    if let Some(memory) = &verdict.memory_mib {
        lines.push(format!(
            "memory per node: {:.0} MiB at the start, {:.0} MiB at the end, peak {:.0} MiB",
            memory.begin, memory.end, memory.max
        ));
    }
    lines.extend(verdict.anomaly_counts.iter().map(|(kind, count)| format!("ANOMALY {kind}: {count}")));
    lines.extend(
        verdict.anomalies.iter().take(SHOWN_COUNT_MAX).map(|anomaly| format!("  {}: {}", anomaly.kind, anomaly.detail)),
    );
    lines.extend(verdict.not_run.iter().map(|reason| format!("NOT RUN: {reason}")));
    lines.extend(verdict.not_counted.iter().map(|reason| format!("NOT COUNTED: {reason}")));
    if let Some(twin) = origin.twin {
        let described = if twin.valid { "valid" } else { "NOT VALID" };
        lines
            .push(format!("fault-free twin: {described}, {} writes acknowledged in {:.0} s", twin.acked, twin.seconds));
    }
    lines.push(format!("history: {}", origin.history.display()));
    lines.extend(origin.replay.map(|replay| format!("replay:  {replay}")));
    lines.push(if verdict.valid { "valid".to_owned() } else { "NOT VALID".to_owned() });
    lines.join("\n")
}

/// Writes the report files to `dir`: `verdict.json`, `latency.svg`, `rate.svg`, `memory.svg`, `timeline.txt`, and
/// `index.html`, which combines them. Returns the path of `index.html`.
///
/// # Errors
/// A file cannot be written.
pub fn write(dir: &Path, history: &History, verdict: &Verdict, origin: &Origin<'_>) -> Result<PathBuf, String> {
    let put = |name: &str, text: &str| {
        let path = dir.join(name);
        std::fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        Ok::<_, String>(path)
    };
    let latency = plot::latency(history);
    let rate = plot::rate(history);
    let memory = plot::memory(history);
    let timeline = timeline::of(history, verdict);
    put("verdict.json", &json(verdict, origin))?;
    put("latency.svg", &latency)?;
    put("rate.svg", &rate)?;
    put("memory.svg", &memory)?;
    put("timeline.txt", &timeline)?;
    let files = page::files(dir).map_err(|error| format!("cannot list {}: {error}", dir.display()))?;
    put("index.html", &page::of(&page::Page { verdict, origin, latency, rate, memory, timeline, files }))
}

/// Escapes text for HTML and SVG.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;
    use crate::check::check_history;

    /// A history that fills every field of a verdict: a kill, a crash point, a memory sample and a lost write.
    const RUN: &str = r#"{"process":"nemesis","type":"info","f":"start","nodes":[1],"keys":["t/0"],"seed":7,"workloads":["append"],"time":0}
{"process":"nemesis","type":"info","f":"memory","node":1,"value":1048576,"time":1}
{"process":"nemesis","type":"invoke","f":"kill","node":1,"leads":["t/0"],"time":2}
{"process":"nemesis","type":"info","f":"kill","node":1,"proven":true,"time":3}
{"process":"nemesis","type":"invoke","f":"fail-point","node":1,"time":4}
{"process":"nemesis","type":"info","f":"fail-point","node":1,"proven":true,"detail":"vote-named after 1 times: reached","time":5}
{"process":1,"type":"invoke","f":"append","key":"t/0","value":1,"time":6}
{"process":1,"type":"ok","f":"append","key":"t/0","value":1,"offset":0,"time":7}
{"process":9,"type":"ok","f":"read","key":"t/0","node":1,"final":true,"tail":true,"value":[[1,2]],"time":8}
"#;

    /// The keys of a JSON object.
    fn keys(value: &Value) -> BTreeSet<&str> {
        value.as_object().unwrap().keys().map(String::as_str).collect()
    }

    /// The key and description from each row of the verdict table in the documentation.
    fn documented() -> Vec<(&'static str, &'static str)> {
        let docs = include_str!("../../docs/internals/testing.md");
        let (_, table) = docs.split_once("| key | what it is |\n|---|---|\n").unwrap();
        let row = |line: &'static str| line.strip_prefix("| `")?.split_once("` | ");
        table.lines().map_while(row).collect()
    }

    #[test]
    fn verdict_json_has_exactly_the_documented_keys() {
        let verdict = check_history(&History::read(RUN.as_bytes()).unwrap());
        let history = Path::new("history.jsonl");
        let twin = Twin::default();
        let origin = Origin { history, replay: Some("run --seed 7"), twin: Some(&twin) };
        let document: Value = serde_json::from_str(&json(&verdict, &origin)).unwrap();
        let described = documented();
        let names: BTreeSet<&str> = described.iter().map(|(key, _)| *key).collect();
        assert_eq!(keys(&document), names);
        for key in ["valid", "acked", "ops", "faults", "anomalies", "failover_ms", "seed", "history"] {
            assert!(!document[key].is_null(), "{key} is empty: {document}");
        }
        let parts = [
            ("faults", &document["faults"][0], vec!["injected", "kind", "parts", "proven"]),
            ("anomalies", &document["anomalies"][0], vec!["detail", "key", "kind", "node", "offset", "value"]),
            (
                "failover_ms",
                &document["failover_ms"],
                vec!["count", "max", "max_with_majority", "p50", "with_majority_at", "with_majority_max"],
            ),
            ("memory_mib", &document["memory_mib"], vec!["begin", "end", "max"]),
            ("twin", &document["twin"], vec!["acked", "anomaly_counts", "not_counted", "seconds", "valid"]),
        ];
        for (key, value, wanted) in parts {
            let about = described.iter().find(|(name, _)| *name == key).unwrap().1;
            for part in wanted.iter().copied().chain(keys(value)) {
                assert!(about.contains(&format!("`{part}`")), "{part} of {key} is not documented");
            }
            assert!(keys(value).into_iter().all(|part| wanted.contains(&part)), "{key}: {value}");
        }
    }

    #[test]
    fn stored_history_verdict_has_no_replay_or_twin() {
        let verdict = check_history(&History::read(RUN.as_bytes()).unwrap());
        let document: Value = serde_json::from_str(&json(&verdict, &Origin::of(Path::new("h")))).unwrap();
        let mut wanted: BTreeSet<&str> = documented().into_iter().map(|(key, _)| key).collect();
        assert!(wanted.remove("replay") && wanted.remove("twin"));
        assert_eq!(keys(&document), wanted);
    }

    #[test]
    fn text_shows_fault_targets_and_the_twin_result() {
        let verdict = check_history(&History::read(RUN.as_bytes()).unwrap());
        let twin = Twin { valid: true, acked: 12, seconds: 11.7, ..Twin::default() };
        let shown = text(&verdict, &Origin { twin: Some(&twin), ..Origin::of(Path::new("h")) });
        assert!(
            shown.contains("fail-point: 1 injected, 1 proven (vote-named 1)\nkill: 1 injected, 1 proven\n"),
            "{shown}"
        );
        assert!(shown.contains("\nfault-free twin: valid, 12 writes acknowledged in 12 s\n"), "{shown}");
    }
}
