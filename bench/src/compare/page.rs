//! Generates `nats.md` or `kafka.md`, and its charts.

use std::{
    fmt::Write,
    path::{Path, PathBuf},
};

use super::{
    cases::Peer,
    chart::{Bar, Group, svg},
    report::{Figures, Report, Row},
};
use crate::{machine, sync::Sync};

/// What the page says about the other system.
struct Texts {
    title: &'static str,
    name: &'static str,
    /// The setting that makes it fsync.
    fsync: &'static str,
    /// Its default durability, and the case names.
    notes: &'static str,
}

fn texts(peer: Peer) -> Texts {
    match peer {
        Peer::Nats => Texts {
            title: "NATS JetStream",
            name: "JetStream",
            fsync: "`sync_interval: always`",
            notes: "By default JetStream acknowledges from the page cache and fsyncs every two minutes.\n\
                - In a case name, `r3-1024` means three replicas and 1,024-byte messages. `shield` publishes over\n  \
                WebSocket, `queue` leases and acknowledges jobs, and `submit-and-await` also stores and returns results.",
        },
        Peer::Kafka => Texts {
            title: "Apache Kafka",
            name: "Kafka",
            fsync: "`flush.messages=1`",
            notes: "By default Kafka acknowledges from the page cache of its in-sync replicas (`acks=all`).\n\
                - Cases have three replicas and 1,024-byte messages. `keyed-p100-w256` means a different key for each\n  \
                message, 100 partitions and 256 messages in flight.",
        },
    }
}

fn peer_of(report: &Report) -> Peer {
    report.peer.as_ref().expect("a page is written only for a comparison with another system").0
}

/// Writes the page and its charts into `dir`, creating it if needed. Returns the path of the page.
///
/// # Errors
/// A file cannot be written.
pub fn write(dir: &Path, report: &Report) -> Result<PathBuf, String> {
    let failed = |error: std::io::Error| format!("--page {}: {error}", dir.display());
    std::fs::create_dir_all(dir).map_err(failed)?;
    for (file, title, groups) in charts(report) {
        std::fs::write(dir.join(file), svg(title, &groups)).map_err(failed)?;
    }
    let page = dir.join(format!("{}.md", peer_of(report).name()));
    std::fs::write(&page, markdown(report)).map_err(failed).map(|()| page)
}

/// Returns the file name, title and bars of each non-empty chart.
fn charts(report: &Report) -> Vec<(String, &'static str, Vec<Group>)> {
    let throughput = |figures: &Figures| Some(figures.msgs_per_s);
    let rate = |value: f64| format!("{} msg/s", thousands(value));
    let time = |value: f64| format!("{value:.0} us");
    let cpu = |value: f64| format!("{value:.1} s");
    let of = |wanted: bool| report.cases.iter().filter(|row| is_latency(row) == wanted).collect::<Vec<_>>();
    let (throughput_rows, latency_rows) = (of(false), of(true));
    let all = vec![
        ("throughput", "Messages per second (higher is better)", groups(&throughput_rows, throughput, rate)),
        ("latency", "Median latency (lower is better)", groups(&latency_rows, |figures| figures.p50_us, time)),
        ("p99", "99th percentile of latency (lower is better)", groups(&latency_rows, |figures| figures.p99_us, time)),
        (
            "cpu",
            "CPU seconds of all servers per million messages (lower is better)",
            groups(&throughput_rows, |figures| Some(figures.cpu_s_per_million), cpu),
        ),
    ];
    let named = |(name, title, groups)| (format!("{}-{name}.svg", peer_of(report).name()), title, groups);
    all.into_iter().filter(|(_, _, groups)| !groups.is_empty()).map(named).collect()
}

/// Returns one group per case, with a bar for ArqonBus and one for each sync mode of the other system.
fn groups(rows: &[&Row], figure: impl Fn(&Figures) -> Option<f64>, text: impl Fn(f64) -> String) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for row in rows {
        let bar = |label: String, figures: &Figures, is_arqon| {
            figure(figures).map(|value| Bar { label, value, text: text(value), is_arqon })
        };
        if groups.last().is_none_or(|group| group.title != row.name) {
            let own = row.arqon.as_ref().and_then(|figures| bar("ArqonBus (fsync)".into(), figures, true));
            groups.push(Group { title: row.name.clone(), bars: own.into_iter().collect() });
        }
        if let Some(group) = groups.last_mut() {
            let sync = if row.other.sync == Sync::Always { "fsync" } else { "no fsync" };
            group.bars.extend(bar(format!("{} ({sync})", texts(row.other.peer).name), &row.other.figures, false));
        }
    }
    groups
}

/// `1234567` as `1,234,567`.
fn thousands(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

fn markdown(report: &Report) -> String {
    let Texts { title, name, fsync, notes } = texts(peer_of(report));
    let mut out = format!(
        "# ArqonBus compared with {title}\n\n\
         Generated by `{command}`.\n[method.md](method.md) explains the measurement.\n\n\
         - ArqonBus {arqon} and {other}, measured on {date}.\n\
         - {hardware}.\n  All nodes and clients share this machine and one disk, to which three writers append \
         {disk:.0} MB/s with fsync.\n\
         - Medians of {rounds} rounds of {round_s:.1} s. Random payloads, no compression, each side's best client \
         setting.\n\
         - ArqonBus acknowledges after an fsync on a quorum, like {name} with {fsync}.\n  {notes}\n",
        command = machine::command(),
        date = report.date.split('T').next().unwrap_or_default(),
        hardware = machine::hardware(),
        arqon = report.arqon_version,
        other = report.peer_version(),
        disk = report.disk_mb_per_s,
        rounds = report.rounds,
        round_s = report.round_s,
    );
    let (latency, throughput): (Vec<&Row>, Vec<&Row>) = report.cases.iter().partition(|row| is_latency(row));
    let all: Vec<&Row> = report.cases.iter().collect();
    out += &section("Throughput", "Messages per second (slowest to fastest round).", &throughput, |figures| {
        let [slowest, fastest] = figures.msgs_per_s_spread.map(thousands);
        format!("{} ({slowest} to {fastest})", thousands(figures.msgs_per_s))
    });
    out += &section("Latency", "p50 / p99 in µs.", &latency, |figures| {
        [figures.p50_us, figures.p99_us].map(|value| value.map_or("-".to_owned(), thousands)).join(" / ")
    });
    out += &section("Latency at full throughput", "p50 / p99 in ms; mostly queueing.", &throughput, |figures| {
        let text = |value: Option<f64>| value.map_or("-".to_owned(), |value| format!("{:.0}", value / 1e3));
        [figures.p50_us, figures.p99_us].map(text).join(" / ")
    });
    let legend = "CPU seconds per million messages / peak memory in MB, summed over all servers.";
    out += &section("CPU and memory", legend, &all, |figures| {
        format!("{:.2} / {:.0}", figures.cpu_s_per_million, figures.memory_mb)
    });
    out.push_str("\n## Charts\n");
    for (file, title, _) in charts(report) {
        // Writing to a string cannot fail.
        let _ = writeln!(out, "\n![{title}]({file})");
    }
    out
}

/// Formats a section with one table row per case and one column per side, or nothing if `rows` is empty.
fn section(title: &str, legend: &str, rows: &[&Row], cell: impl Fn(&Figures) -> String) -> String {
    let Some(first) = rows.first() else { return String::new() };
    let Texts { name, fsync, .. } = texts(first.other.peer);
    let mut out = format!(
        "\n## {title}\n\n{legend}\n\n| Case | ArqonBus | {name}, default | {name}, {fsync} |\n|---|---|---|---|\n"
    );
    for case in rows.chunk_by(|left, right| left.name == right.name) {
        let other = |sync: Sync| case.iter().find(|row| row.other.sync == sync).map(|row| &row.other.figures);
        let sides = [case[0].arqon.as_ref(), other(Sync::Default), other(Sync::Always)];
        let cells = sides.map(|figures| figures.map_or("-".to_owned(), &cell));
        // Writing to a string cannot fail.
        let _ = writeln!(out, "| {} | {} |", case[0].name, cells.join(" | "));
    }
    out
}

fn is_latency(row: &Row) -> bool {
    row.targets.iter().any(|comparison| comparison.what == "p50")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::report::tests::report;

    #[test]
    fn the_page_has_one_row_per_case_and_links_its_charts() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &report()).unwrap();
        let page = std::fs::read_to_string(dir.path().join("nats.md")).unwrap();
        assert!(page.contains("| publish-r3-128 | 1,000,000 (1,000,000 to 1,000,000) | 50,000 ("), "{page}");
        assert!(page.contains("| publish-r3-128 | 0.50 / 50 | 10.00 / 50 | 10.00 / 50 |"), "{page}");
        assert!(!page.contains("## Latency\n") && !page.contains("at least"), "{page}");
        assert!(page.contains("(nats-throughput.svg)") && !page.contains("nats-latency.svg"), "{page}");
        let chart = std::fs::read_to_string(dir.path().join("nats-throughput.svg")).unwrap();
        assert!(chart.contains("1,000,000 msg/s") && chart.contains("JetStream (fsync)"), "{chart}");
    }

    #[test]
    fn numbers_are_grouped_by_three_digits() {
        assert_eq!([0.0, 999.0, 1_000.0, 1_234_567.4].map(thousands), ["0", "999", "1,000", "1,234,567"]);
    }
}
