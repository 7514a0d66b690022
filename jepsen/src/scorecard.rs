//! The scorecard: totals from the ledger for each kind of fault and the guarantee that must hold under it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    path::PathBuf,
};

use arqon_proto::planted::CRASH_POINTS;

use crate::{
    check::{CRASH_POINT_FAULT, FILE_FAULTS, FaultCount},
    edge::Part,
    ledger::{self, Entry},
    results,
};

/// The unit of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// Faults proven to have taken effect.
    Faults,
    /// Writes acknowledged in runs with such a fault.
    Acked,
    /// Total hours of those runs.
    Hours,
}

/// Selects the runs that count for a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counts {
    /// Runs with faults of these names, as recorded in the history.
    Kinds(&'static [&'static str]),
    /// Runs in which a node stopped at one of these crash points.
    Points(&'static [&'static str]),
    /// Runs with any fault; counts partitions reassigned between members of a consumer group.
    Handovers,
    /// Runs that mix at least [`MIXED_COUNT_MIN`] kinds of fault.
    Mixed,
    /// Runs of one part of `edge`; counts the rejected requests.
    Edge(Part),
}

/// A run is mixed if it has proven faults of at least this many kinds.
const MIXED_COUNT_MIN: usize = 3;

/// One row of the scorecard.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The row number.
    pub number: u32,
    /// The injected fault.
    pub fault: &'static str,
    /// The guarantee that must hold under the fault.
    pub guarantee: &'static str,
    /// The runs that count for this row.
    pub counts: Counts,
    /// The coverage to aim for over all runs. `soak` runs the row that is furthest from its target.
    pub target: &'static [(Measure, u64)],
}

const NOTHING_LOST: &str = "no acknowledged write is lost, duplicated or reordered";
const NO_ERROR: &str = "no request fails after client retries";

/// All rows. The two halves of row 13 are counted separately. Fault names are those that `list` prints.
pub const ROWS: &[Row] = &[
    row(
        1,
        "power cut with lost unsynced writes and torn sectors",
        NOTHING_LOST,
        &["power-cut-all", "power-cut-one"],
        &[(Measure::Faults, 500), (Measure::Acked, 5_000_000)],
    ),
    row(
        2,
        "quorum swap: one node paused or isolated, a second loses power",
        NOTHING_LOST,
        &["majority-swap"],
        &[(Measure::Faults, 300)],
    ),
    row(
        3,
        "bit flip on a minority of nodes",
        "corruption is detected, reported and repaired",
        &["bit-flip"],
        &[(Measure::Faults, 2_000)],
    ),
    row(
        4,
        "file truncated, deleted, zeroed or partly rolled back",
        "corruption is detected, reported and repaired",
        &["file-damage"],
        &[(Measure::Faults, 500)],
    ),
    row(
        5,
        "the same record corrupted on all replicas",
        "readers get an error, never wrong data",
        &["bad-record-all"],
        &[(Measure::Faults, 100)],
    ),
    row(
        6,
        "disk full, EIO on write, EIO on fsync",
        "no write is acknowledged without a working quorum",
        &["disk-full", "eio-write", "eio-fsync"],
        &[(Measure::Faults, 300)],
    ),
    row(7, "slow disk, 50 ms to 5 s", NOTHING_LOST, &["slow-disk"], &[(Measure::Faults, 200)]),
    row(
        8,
        "network partitions: halves, one-way, bridge, ring",
        NOTHING_LOST,
        &["partition-halves", "partition-one-way", "partition-bridge", "partition-ring"],
        &[(Measure::Faults, 1_000)],
    ),
    row(9, "packet loss 1 to 20 %, delay", NOTHING_LOST, &["loss", "delay"], &[(Measure::Faults, 300)]),
    row(
        10,
        "leader paused 1 to 60 s",
        "no stale reads or writes from a deposed leader",
        &["pause-leader", "pause"],
        &[(Measure::Faults, 500)],
    ),
    row(
        11,
        "crash during segment roll, retention, snapshot, truncation, repair, checkpoint, vote or recovery",
        NOTHING_LOST,
        &["fail-point"],
        &[(Measure::Faults, 1_000)],
    ),
    row(
        12,
        "membership change during a network partition or kill",
        NOTHING_LOST,
        &["membership"],
        &[(Measure::Faults, 300)],
    ),
    row(13, "rolling restart", NO_ERROR, &["roll"], &[(Measure::Faults, 100)]),
    row(13, "rolling upgrade", NO_ERROR, &["upgrade"], &[(Measure::Faults, 100)]),
    row(
        14,
        "one-hour clock jumps and clock strobing",
        "nothing expires early",
        &["clock-jump", "clock-strobe"],
        &[(Measure::Faults, 300)],
    ),
    Row {
        number: 15,
        fault: "consumer group rebalances and killed queue workers",
        guarantee: "exactly one result per job; no lost commits or skipped events",
        counts: Counts::Handovers,
        target: &[(Measure::Faults, 2_000)],
    },
    Row {
        number: 16,
        fault: "circuit (pipeline) crashes between writing outputs and committing its offset",
        guarantee: "each step produces exactly one output per event",
        counts: Counts::Points(&["outputs-written", "cursor-written"]),
        target: &[(Measure::Faults, 2_000), (Measure::Acked, 5_000_000)],
    },
    Row {
        number: 17,
        fault: "slow, oversized and malformed frames, and floods, at the Shield (WebSocket gateway)",
        guarantee: "other clients keep working",
        counts: Counts::Edge(Part::Frames),
        target: &[(Measure::Faults, 1_000_000)],
    },
    Row {
        number: 18,
        fault: "expired, forged and revoked tokens, and other tenants' tokens",
        guarantee: "none is accepted",
        counts: Counts::Edge(Part::Tokens),
        // Every run tries all of them.
        target: &[],
    },
    Row {
        number: 19,
        fault: "policy that loops, traps, exhausts memory, or returns an invalid verdict or none",
        guarantee: "the event is blocked (fail closed)",
        counts: Counts::Edge(Part::Policies),
        target: &[(Measure::Faults, 10_000)],
    },
    Row {
        number: 20,
        fault: "three or more kinds of fault in one run",
        guarantee: NOTHING_LOST,
        counts: Counts::Mixed,
        target: &[(Measure::Hours, 24), (Measure::Faults, 10_000), (Measure::Acked, 50_000_000)],
    },
];

const fn row(
    number: u32,
    fault: &'static str,
    guarantee: &'static str,
    kinds: &'static [&'static str],
    target: &'static [(Measure, u64)],
) -> Row {
    Row { number, fault, guarantee, counts: Counts::Kinds(kinds), target }
}

/// The totals of one row.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tally {
    /// Valid runs that count.
    pub runs: u64,
    /// Faults proven in them.
    pub faults: u64,
    /// Proven faults by file type or crash point, where the run recorded one.
    pub parts: BTreeMap<String, u64>,
    /// Writes acknowledged in them.
    pub acked: u64,
    /// Their total duration in hours.
    pub hours: f64,
    /// Runs with anomalies, with or without a twin.
    pub anomalous: u64,
    /// Seeds of the runs with anomalies.
    pub seeds: Vec<u64>,
}

impl Tally {
    fn of(&self, measure: Measure) -> f64 {
        match measure {
            Measure::Faults => self.faults as f64,
            Measure::Acked => self.acked as f64,
            Measure::Hours => self.hours,
        }
    }
}

impl Row {
    /// Returns how many injections of `fault` in `entry` count for this row.
    fn counted(&self, entry: &Entry, fault: &FaultCount) -> u64 {
        match self.counts {
            Counts::Kinds(kinds) if kinds.contains(&&*fault.kind) => fault.proven,
            Counts::Points(points) if fault.kind == CRASH_POINT_FAULT => {
                points.iter().filter_map(|point| fault.parts.get(*point)).sum()
            }
            Counts::Mixed if entry.faults.iter().filter(|fault| fault.proven > 0).count() >= MIXED_COUNT_MIN => {
                fault.proven
            }
            Counts::Kinds(_) | Counts::Points(_) | Counts::Handovers | Counts::Mixed | Counts::Edge(_) => 0,
        }
    }

    /// Totals `entries` for this row. Faults, writes and hours come from valid runs with a fault-free twin. Anomalies
    /// come from all runs.
    #[must_use]
    pub fn tally(&self, entries: &[Entry]) -> Tally {
        let twins = twins(entries);
        let mut tally = Tally::default();
        for entry in entries {
            let faults = entry.faults.iter().filter(|fault| self.counted(entry, fault) > 0);
            let has_faults = entry.faults.iter().any(|fault| fault.proven > 0);
            let is_of_edge = matches!(self.counts, Counts::Edge(part) if part.name() == entry.faults_asked);
            let proven: u64 = match self.counts {
                Counts::Edge(_) if is_of_edge => entry.refused.unwrap_or(0),
                Counts::Handovers if has_faults => entry.handovers,
                _ => faults.clone().map(|fault| self.counted(entry, fault)).sum(),
            };
            if proven == 0 && !is_of_edge {
                continue;
            }
            if !entry.anomaly_counts.is_empty() {
                tally.anomalous += 1;
                tally.seeds.extend(entry.seed);
            }
            if counts(entry, &twins) {
                tally.runs += 1;
                tally.faults += proven;
                tally.acked += entry.acked;
                tally.hours += entry.seconds / 3_600.0;
                for (part, count) in faults.flat_map(|fault| &fault.parts) {
                    *tally.parts.entry(part.clone()).or_default() += count;
                }
            }
        }
        tally
    }

    /// The fraction of the target that is reached: the minimum over its measures.
    #[must_use]
    pub fn share(&self, tally: &Tally) -> f64 {
        let shares = self.target.iter().map(|(measure, wanted)| tally.of(*measure) / *wanted as f64);
        shares.fold(f64::INFINITY, f64::min)
    }
}

/// Commit, number of nodes and workload of each valid run without faults.
type Twins<'a> = BTreeSet<(&'a str, usize, &'a str)>;

fn twins(entries: &[Entry]) -> Twins<'_> {
    let run_twin = entries.iter().filter(|entry| entry.valid && entry.faults.is_empty());
    run_twin
        .flat_map(|entry| entry.workloads.iter().map(|kind| (entry.commit.as_str(), entry.nodes, kind.as_str())))
        .collect()
}

/// Whether a run counts: it is valid and has a valid fault-free twin, either its own or one per workload in the ledger.
fn counts(entry: &Entry, twins: &Twins<'_>) -> bool {
    let exists = |kind: &String| twins.contains(&(entry.commit.as_str(), entry.nodes, kind.as_str()));
    let has_own = entry.twin.as_ref().is_some_and(|twin| twin.valid);
    entry.valid && (has_own || entry.workloads.iter().all(exists))
}

/// Whether the ledger has a valid fault-free run for each of these workloads.
#[must_use]
pub fn has_fault_free_run(entries: &[Entry], commit: &str, nodes: usize, workloads: &[String]) -> bool {
    let twins = twins(entries);
    workloads.iter().all(|kind| twins.contains(&(commit, nodes, kind.as_str())))
}

/// The runs of `entries` that count towards the scorecard.
#[must_use]
pub fn counted_runs(entries: &[Entry]) -> Vec<&Entry> {
    let twins = twins(entries);
    entries.iter().filter(|entry| counts(entry, &twins)).collect()
}

/// Renders the scorecard as a Markdown table, followed by the file types and crash points that were covered.
#[must_use]
pub fn markdown(entries: &[Entry]) -> String {
    let mut out = String::from(
        "| # | fault | guarantee | runs | faults | acknowledged writes | hours | seeds of failed runs |\n\
         |---|---|---|---|---|---|---|---|\n",
    );
    for row in ROWS {
        let tally = row.tally(entries);
        // Writing to a String cannot fail.
        let _ = writeln!(
            out,
            "| {} | {} | {} | {} | {} | {} | {:.2} | {} |",
            row.number,
            row.fault,
            row.guarantee,
            grouped(tally.runs),
            grouped(tally.faults),
            grouped(tally.acked),
            tally.hours,
            failed_runs(&tally)
        );
    }
    for row in ROWS {
        if let Some(coverage) = coverage(row, &row.tally(entries)) {
            let _ = writeln!(out, "\n{coverage}");
        }
    }
    out
}

/// The file types or crash points that a row's faults hit; `None` if its faults affect a whole node.
fn coverage(row: &Row, tally: &Tally) -> Option<String> {
    let Counts::Kinds(kinds) = row.counts else { return None };
    let is_at_points = kinds.contains(&CRASH_POINT_FAULT);
    if !is_at_points && !kinds.iter().any(|kind| FILE_FAULTS.contains(kind)) {
        return None;
    }
    let parts: Vec<String> = tally.parts.iter().map(|(part, count)| format!("{part} {}", grouped(*count))).collect();
    let unrecorded = tally.faults.saturating_sub(tally.parts.values().sum());
    let unrecorded = (unrecorded > 0).then(|| format!("not recorded {}", grouped(unrecorded)));
    let all: Vec<String> = parts.into_iter().chain(unrecorded).collect();
    let all = if all.is_empty() { "none".to_owned() } else { all.join(", ") };
    if !is_at_points {
        return Some(format!("Row {} by file type: {all}.", row.number));
    }
    let missing: Vec<&str> = CRASH_POINTS.iter().copied().filter(|point| !tally.parts.contains_key(*point)).collect();
    let reached = CRASH_POINTS.len() - missing.len();
    let count = CRASH_POINTS.len();
    let missing =
        if missing.is_empty() { String::new() } else { format!(" No crash recorded at: {}.", missing.join(", ")) };
    Some(format!("Row {} by crash point ({reached} of {count}): {all}.{missing}", row.number))
}

/// The last column of a row. Runs of `edge` have no seed.
fn failed_runs(tally: &Tally) -> String {
    if tally.anomalous == 0 {
        return if tally.runs == 0 { "no counted runs" } else { "none" }.to_owned();
    }
    let unseeded = tally.anomalous - tally.seeds.len() as u64;
    let unseeded = (unseeded > 0).then(|| format!("{unseeded} without a seed"));
    tally.seeds.iter().map(u64::to_string).chain(unseeded).collect::<Vec<_>>().join(", ")
}

/// Formats a number with thousands separators.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Arguments of `scorecard`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:\n  arqon-jepsen scorecard --ledger ledger.jsonl --commit 3fb1\n  \
    arqon-jepsen scorecard --ledger jepsen/ledger.jsonl > jepsen/RESULTS.md")]
pub struct ScorecardArgs {
    /// The ledger that `soak` writes
    #[arg(long, value_name = "FILE", default_value = ledger::DEFAULT_PATH)]
    ledger: PathBuf,
    /// Only include commits with this prefix, and show the last of them; can be repeated [default: all]
    #[arg(long, value_name = "COMMIT")]
    commit: Vec<String>,
}

/// Renders the results page for a ledger.
///
/// # Errors
/// The ledger cannot be read, or has no run for a requested commit.
pub fn scorecard(args: &ScorecardArgs) -> Result<String, String> {
    if !args.ledger.is_file() {
        return Err(format!("--ledger {}: no such file", args.ledger.display()));
    }
    let mut entries = ledger::read(&args.ledger)?;
    if let Some(unknown) =
        args.commit.iter().find(|begin| !entries.iter().any(|entry| entry.commit.starts_with(begin.as_str())))
    {
        return Err(format!("--commit {unknown}: {} has no run for this commit", args.ledger.display()));
    }
    entries.retain(|entry| args.commit.is_empty() || args.commit.iter().any(|begin| entry.commit.starts_with(begin)));
    Ok(results::page(&entries))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{check::FaultCount, fault::Fault, ledger::Twin};

    fn entry(faults: &[(&str, u64)]) -> Entry {
        let fault = |(kind, proven): &(&str, u64)| FaultCount {
            kind: (*kind).to_owned(),
            injected: proven + 1,
            proven: *proven,
            ..FaultCount::default()
        };
        Entry {
            commit: "c1".into(),
            seed: Some(7),
            nodes: 3,
            workloads: vec!["append".into()],
            valid: true,
            acked: 1_500,
            seconds: 1_800.0,
            faults: faults.iter().map(fault).collect(),
            ..Entry::default()
        }
    }

    fn row_of(number: u32) -> &'static Row {
        ROWS.iter().find(|row| row.number == number).unwrap()
    }

    fn tally(number: u32, entries: &[Entry]) -> Tally {
        row_of(number).tally(entries)
    }

    #[test]
    fn only_proven_faults_of_runs_with_a_twin_count() {
        let run = entry(&[("loss", 4), ("delay", 2), ("kill", 9)]);
        assert_eq!(tally(9, std::slice::from_ref(&run)), Tally::default(), "no fault-free twin");
        let entries = [entry(&[]), run.clone()];
        let loss = tally(9, &entries);
        assert_eq!((loss.runs, loss.faults, loss.acked), (1, 6, 1_500));
        assert!((loss.hours - 0.5).abs() < 1e-9);
        assert_eq!(tally(20, &entries).faults, 15, "three kinds make a mixed run");
        assert_eq!(tally(8, &entries), Tally::default());
        let other = Entry { commit: "c2".into(), ..run.clone() };
        assert_eq!(tally(9, &[entry(&[]), other]), Tally::default(), "the twin is from another commit");
        let not_counted = vec!["no write was acknowledged during the faults".into()];
        let silent = Entry { valid: false, not_counted, ..run };
        assert_eq!(tally(9, &[entry(&[]), silent]), Tally::default());
    }

    #[test]
    fn own_twin_counts_only_if_it_is_valid() {
        let with = |valid| Entry { twin: Some(Twin { valid, ..Twin::default() }), ..entry(&[("loss", 4)]) };
        assert_eq!(tally(9, &[with(true)]).faults, 4);
        assert_eq!(tally(9, &[with(false)]), Tally::default());
    }

    /// A fault without a row would go unreported, and a row without a fault would stay empty.
    #[test]
    fn every_fault_counts_for_exactly_its_own_row() {
        for number in 1..=20 {
            let of_table: Vec<&str> = ROWS
                .iter()
                .filter(|row| row.number == number)
                .flat_map(|row| if let Counts::Kinds(kinds) = row.counts { kinds } else { &[] })
                .copied()
                .collect();
            let of_faults = Fault::ALL.iter().filter(|fault| fault.row() == number).map(|fault| fault.name());
            assert_eq!(of_table, of_faults.collect::<Vec<_>>(), "row {number}");
        }
        let has_row = |fault: &&Fault| ROWS.iter().any(|row| row.number == fault.row());
        let without: Vec<&Fault> = Fault::ALL.iter().filter(|fault| !has_row(fault)).collect();
        let alone = [
            &Fault::Kill,
            &Fault::WrongNode,
            &Fault::ForeignCa,
            &Fault::Refill,
            &Fault::KillShield,
            &Fault::FsyncPowerCut,
            &Fault::EioRead,
            &Fault::CorruptRead,
            &Fault::Join,
            &Fault::ClockMajority,
            &Fault::Reorder,
            &Fault::BadSector,
            &Fault::ClockAll,
            &Fault::ClockBoot,
        ];
        assert_eq!(without, alone, "these count only for row 20");
    }

    #[test]
    fn failed_run_is_listed_but_its_faults_are_not_counted() {
        let anomaly_counts = [("lost-write".to_owned(), 3)].into();
        let run = Entry { valid: false, anomaly_counts, ..entry(&[("loss", 4)]) };
        for entries in [&[run.clone()][..], &[entry(&[]), run]] {
            let found = tally(9, entries);
            assert_eq!((found.faults, found.acked, found.runs), (0, 0, 0), "{entries:?}");
            assert_eq!((found.anomalous, found.seeds.as_slice()), (1, &[7][..]));
            assert!(markdown(entries).contains("| 0 | 0 | 0 | 0.00 | 7 |"));
        }
    }

    #[test]
    fn rolling_restarts_and_upgrades_are_counted_separately() {
        let table = markdown(&[entry(&[]), entry(&[("roll", 30), ("upgrade", 4)])]);
        let rows: Vec<&str> = table.lines().filter(|line| line.starts_with("| 13 |")).collect();
        assert_eq!(rows.len(), 2, "{table}");
        assert!(rows[0].contains("rolling restart") && rows[0].contains("| 1 | 30 |"), "{}", rows[0]);
        assert!(rows[1].contains("rolling upgrade") && rows[1].contains("| 1 | 4 |"), "{}", rows[1]);
    }

    #[test]
    fn table_lists_every_row_including_those_without_runs() {
        let table = markdown(&[entry(&[]), entry(&[("power-cut-all", 50)])]);
        for number in 1..=20 {
            let wanted = if number == 13 { 2 } else { 1 };
            assert_eq!(table.matches(&format!("\n| {number} |")).count(), wanted, "row {number}");
        }
        assert!(table.contains("| 1 | 50 | 1,500 | 0.50 | none |"), "{table}");
        assert!(table.contains("| 0 | 0 | 0 | 0.00 | no counted runs |"), "{table}");
    }

    #[test]
    fn edge_part_counts_only_for_its_own_row() {
        let run = Entry { faults_asked: Part::Policies.name().to_owned(), ..Entry::default() };
        let failed = Entry { anomaly_counts: [("any".to_owned(), 1)].into(), ..run.clone() };
        let entries = [Entry { refused: Some(10_000), valid: true, ..run }, failed];
        for row in ROWS {
            let Tally { faults, anomalous, .. } = row.tally(&entries);
            assert_eq!((faults, anomalous), if row.number == 19 { (10_000, 1) } else { (0, 0) }, "row {}", row.number);
        }
    }

    #[test]
    fn coverage_is_reported_by_file_type_and_crash_point() {
        let mut flips = entry(&[("bit-flip", 9)]);
        flips.faults[0].parts = [("segment".to_owned(), 4), ("vote".to_owned(), 2)].into();
        let mut points = entry(&[("fail-point", 3)]);
        points.faults[0].parts = [("vote-named".to_owned(), 3)].into();
        let table = markdown(&[entry(&[]), flips, points]);
        assert!(table.contains("Row 3 by file type: segment 4, vote 2, not recorded 3."), "{table}");
        assert!(table.contains("Row 4 by file type: none."), "{table}");
        let prefix =
            format!("Row 11 by crash point (1 of {}): vote-named 3. No crash recorded at: ", CRASH_POINTS.len());
        let line = table.lines().find(|line| line.starts_with(&prefix)).unwrap();
        assert!(line.contains("vote-written") && !line[prefix.len()..].contains("vote-named"), "{line}");
    }
}
