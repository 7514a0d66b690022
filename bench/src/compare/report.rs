//! Medians and ratios, as a table and as JSON.

use serde::{Serialize, Serializer};

use super::{
    cases::{Case, Peer, Setting, Target, Work},
    measure::SideRound,
    testbed::Load,
};
use crate::{
    machine,
    report::{date_now, median},
    sync::Sync,
};

/// One side of one case: each figure is the median of the rounds.
#[derive(Clone, Debug, Serialize)]
pub struct Figures {
    /// Messages acknowledged, read or confirmed per second.
    pub msgs_per_s: f64,
    /// Payload MB (10^6 bytes) per second.
    pub mb_per_s: f64,
    /// Median latency in microseconds, if measured.
    pub p50_us: Option<f64>,
    /// 99th percentile in microseconds.
    pub p99_us: Option<f64>,
    /// CPU seconds of all servers per million messages.
    pub cpu_s_per_million: f64,
    /// CPU seconds of the clients per million messages.
    pub client_cpu_s_per_million: f64,
    /// Sum of the servers' peak memory in a round, in MB (10^6 bytes).
    pub memory_mb: f64,
    /// Slowest and fastest round, in messages per second.
    pub msgs_per_s_spread: [f64; 2],
    /// Lowest and highest median latency of a round, in microseconds.
    pub p50_us_spread: Option<[f64; 2]>,
    /// Bytes allocated by the smallest replica, divided by payload bytes.
    pub disk_ratio: Option<f64>,
    /// Durability guarantee of an acknowledgement.
    pub durability: String,
    /// The client and its fastest setting.
    pub client: String,
}

impl Figures {
    /// The medians of `rounds`.
    pub fn new(case: &Case, durability: &str, client: String, rounds: &[SideRound]) -> Self {
        let of = |figure: &dyn Fn(&SideRound) -> f64| rounds.iter().map(figure).collect::<Vec<_>>();
        let rates = of(&|round| round.measured.messages as f64 / round.measured.seconds);
        let p50 = of(&|round| round.measured.p50_us);
        let has_latency = p50.iter().any(|p50| *p50 > 0.0);
        let per_million = |seconds: f64, round: &SideRound| seconds * 1e6 / round.measured.messages.max(1) as f64;
        let disk = of(&|round| round.disk_size as f64 / (round.measured.messages.max(1) * case.size as u64) as f64);
        let msgs_per_s = median(&rates);
        Self {
            msgs_per_s,
            mb_per_s: msgs_per_s * case.size as f64 / 1e6,
            p50_us: has_latency.then(|| median(&p50)),
            p99_us: has_latency.then(|| median(&of(&|round| round.measured.p99_us))),
            cpu_s_per_million: median(&of(&|round| per_million(round.server_seconds, round))),
            client_cpu_s_per_million: median(&of(&|round| per_million(round.client_seconds, round))),
            memory_mb: median(&of(&|round| round.memory_size as f64 / 1e6)),
            msgs_per_s_spread: spread(&rates),
            p50_us_spread: has_latency.then(|| spread(&p50)),
            disk_ratio: rounds.iter().any(|round| round.disk_size > 0).then(|| median(&disk)),
            durability: durability.to_owned(),
            client,
        }
    }
}

fn spread(values: &[f64]) -> [f64; 2] {
    let least = values.iter().copied().reduce(f64::min).unwrap_or_default();
    [least, values.iter().copied().reduce(f64::max).unwrap_or_default()]
}

/// The ratio of one metric between two sides. `target` and `met` appear only in the JSON output.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    /// The metric.
    pub what: &'static str,
    /// ArqonBus / the other system, or after / before.
    pub ratio: f64,
    /// The threshold, for example `at least 5x`.
    pub target: String,
    /// Whether the ratio is within the threshold.
    pub met: bool,
}

impl std::fmt::Display for Comparison {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "    {}: {:.2}x", self.what, self.ratio)
    }
}

/// One case, compared with one sync mode of another system.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The case's name.
    pub name: String,
    /// Payload size in bytes.
    pub size: usize,
    /// Nodes on each side.
    pub nodes: usize,
    /// ArqonBus.
    pub arqon: Option<Figures>,
    /// The other system.
    #[serde(flatten)]
    pub other: Other,
    /// The main ratio: throughput, or median latency.
    pub ratio: Option<f64>,
    /// All ratios.
    pub targets: Vec<Comparison>,
}

/// The figures of another system. In JSON, they are the fields `nats_sync` and `nats`, or `kafka_sync` and `kafka`.
#[derive(Clone, Debug)]
pub struct Other {
    pub peer: Peer,
    pub sync: Sync,
    pub figures: Figures,
}

impl Serialize for Other {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap;
        let mut fields = serializer.serialize_map(Some(2))?;
        fields.serialize_entry(&format!("{}_sync", self.peer.name()), self.sync.name())?;
        fields.serialize_entry(self.peer.name(), &self.figures)?;
        fields.end()
    }
}

impl Row {
    /// Compares the two sides.
    pub fn new(
        case: &Case,
        (peer, sync): (Peer, Sync),
        target: Target,
        arqon: Option<Figures>,
        figures: Figures,
    ) -> Self {
        let targets = arqon.as_ref().map(|arqon| comparisons(case, target, arqon, &figures)).unwrap_or_default();
        Self {
            name: case.name.to_owned(),
            size: case.size,
            nodes: case.nodes,
            ratio: targets.first().map(|comparison| comparison.ratio),
            arqon,
            other: Other { peer, sync, figures },
            targets,
        }
    }
}

fn comparisons(case: &Case, target: Target, arqon: &Figures, theirs: &Figures) -> Vec<Comparison> {
    let part = |own: Option<f64>, other: Option<f64>| own.unwrap_or(f64::NAN) / other.unwrap_or(f64::NAN);
    let at_most = |what, ratio: f64, limit: f64| Comparison {
        what,
        ratio,
        target: format!("at most {limit}x"),
        met: ratio <= limit,
    };
    match target {
        Target::Times(times) => {
            let ratio = arqon.msgs_per_s / theirs.msgs_per_s;
            let throughput =
                Comparison { what: "throughput", ratio, target: format!("at least {times}x"), met: ratio >= times };
            let cpu = arqon.cpu_s_per_million / theirs.cpu_s_per_million;
            let below = Comparison { what: "server CPU", ratio: cpu, target: "below 1x".into(), met: cpu < 1.0 };
            vec![throughput, below]
        }
        Target::Latency(p50, p99) => {
            let mut out = vec![at_most("p50", part(arqon.p50_us, theirs.p50_us), p50)];
            out.extend(p99.map(|p99| at_most("p99", part(arqon.p99_us, theirs.p99_us), p99)));
            debug_assert!(matches!(case.work, Work::OneAtATime | Work::Consume));
            out
        }
    }
}

/// The trial of one client setting.
#[derive(Clone, Debug, Serialize)]
pub struct Trial {
    /// The case's name.
    pub case: &'static str,
    /// For example `arqon` or `nats default`.
    pub side: String,
    /// Description of the setting.
    pub setting: String,
    /// Messages per second.
    pub msgs_per_s: f64,
    /// Median latency in microseconds; 0 if not measured.
    pub p50_us: f64,
    /// 99th percentile in microseconds.
    pub p99_us: f64,
}

impl Trial {
    /// Records the result of a trial.
    pub fn new(case: &Case, side: &str, setting: &Setting, measured: &crate::load::Measured) -> Self {
        Self {
            case: case.name,
            side: side.to_owned(),
            setting: setting.text(),
            msgs_per_s: measured.messages as f64 / measured.seconds,
            p50_us: measured.p50_us,
            p99_us: measured.p99_us,
        }
    }
}

/// All results, and the machine that they were measured on.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The comparisons.
    pub cases: Vec<Row>,
    /// Every setting that was tried.
    pub tries: Vec<Trial>,
    /// Highest CPU usage of the idle sides' servers, in cores.
    pub idle_cpu: f64,
    /// Kernel release (`uname -r`).
    pub kernel: String,
    /// CPUs of the machine.
    pub cpus: usize,
    /// RFC 3339, UTC.
    pub date: String,
    /// Version of arqon.
    pub arqon_version: &'static str,
    /// The other system and its version. In JSON, the field `nats_version` or `kafka_version`.
    #[serde(flatten, serialize_with = "version_field")]
    pub peer: Option<(Peer, String)>,
    /// MB per second that three writers append to the disk together, with an fdatasync after each MiB.
    pub disk_mb_per_s: f64,
    /// Rounds of each case.
    pub rounds: u32,
    /// Duration of a round of one side, in seconds.
    pub round_s: f64,
    /// The ArqonBus producer's linger, in ms.
    pub linger_ms: f64,
    /// Compression on both sides.
    pub compression: &'static str,
}

fn version_field<S: Serializer>(peer: &Option<(Peer, String)>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(peer.iter().map(|(peer, version)| (format!("{}_version", peer.name()), version)))
}

impl Report {
    /// Creates a report with the current date and machine details.
    pub fn new(load: &Load) -> Self {
        Self {
            cases: Vec::new(),
            tries: Vec::new(),
            idle_cpu: 0.0,
            kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
            cpus: std::thread::available_parallelism().map_or(0, usize::from),
            date: date_now(),
            arqon_version: env!("CARGO_PKG_VERSION"),
            peer: None,
            disk_mb_per_s: 0.0,
            rounds: load.plan.rounds,
            round_s: load.plan.round_time.as_secs_f64(),
            linger_ms: load.linger.as_secs_f64() * 1e3,
            compression: "none",
        }
    }

    /// Formats the report as one line of JSON.
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("a report always serializes")
    }

    /// Formats the report as a text table.
    pub fn table(&self) -> String {
        let mut lines = vec![figures_header()];
        for row in &self.cases {
            if let Some(arqon) = &row.arqon {
                lines.push(figures_line(&row.name, "arqon", arqon));
            }
            let Other { peer, sync, figures } = &row.other;
            lines.push(figures_line(&row.name, &format!("{} {}", peer.name(), sync.name()), figures));
            lines.extend(row.targets.iter().map(ToString::to_string));
        }
        lines.push(format!("raw disk: three writers append {:.0} MB/s with an fdatasync per MiB", self.disk_mb_per_s));
        lines.push(format!("{}, {}", self.peer_version(), self.footer()));
        lines.join("\n")
    }

    /// The other system's server and version.
    pub fn peer_version(&self) -> String {
        match &self.peer {
            Some((Peer::Nats, version)) => format!("nats-server {version}"),
            Some((Peer::Kafka, version)) => format!("Kafka {version}"),
            None => String::new(),
        }
    }

    /// Describes the settings, command and hardware.
    pub fn footer(&self) -> String {
        format!(
            "no compression, linger {} ms, median of {} rounds of {} s; idle servers use {:.3} cores; {}\n{}",
            self.linger_ms,
            self.rounds,
            self.round_s,
            self.idle_cpu,
            self.date,
            machine::footer()
        )
    }
}

/// The header for [`figures_line`].
pub fn figures_header() -> String {
    format!(
        "{:<27} {:<13} {:>9} {:>7} {:>8} {:>8} {:>7} {:>7} {:>6}  {}",
        "case", "side", "msg/s", "MB/s", "p50 us", "p99 us", "CPU s/M", "client", "MB", "setting; spread"
    )
}

/// Formats one side of one case as a table row.
pub fn figures_line(name: &str, side: &str, figures: &Figures) -> String {
    let optional = |value: Option<f64>| value.map_or("-".to_owned(), |value| format!("{value:.0}"));
    format!(
        "{:<27} {:<13} {:>9.0} {:>7.1} {:>8} {:>8} {:>7.2} {:>7.2} {:>6.0}  {}; {:.0} to {:.0} msg/s",
        name,
        side,
        figures.msgs_per_s,
        figures.mb_per_s,
        optional(figures.p50_us),
        optional(figures.p99_us),
        figures.cpu_s_per_million,
        figures.client_cpu_s_per_million,
        figures.memory_mb,
        figures.client,
        figures.msgs_per_s_spread[0],
        figures.msgs_per_s_spread[1],
    )
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::{
        compare::{Plan, cases::CASES},
        load::Measured,
    };

    pub fn side_round(messages: u64, p50_us: f64) -> SideRound {
        SideRound {
            measured: Measured { messages, seconds: 1.0, p50_us, p99_us: p50_us * 3.0 },
            server_seconds: 0.5,
            client_seconds: 0.25,
            idle_seconds: 0.0,
            memory_size: 50_000_000,
            disk_size: messages * 150,
        }
    }

    pub fn report() -> Report {
        let case = &CASES[0];
        let own = Figures::new(case, "fsync on a majority", "sdk".into(), &[side_round(1_000_000, 100.0)]);
        let nats = Figures::new(case, "page cache", "windowed".into(), &[side_round(50_000, 400.0)]);
        let load = Load { plan: Plan::quick(), linger: std::time::Duration::from_millis(1), rate: 1, seed: 1 };
        let mut report = Report { peer: Some((Peer::Nats, "2.15.1".into())), ..Report::new(&load) };
        for (sync, target) in case.against(Peer::Nats) {
            report.cases.push(Row::new(case, (Peer::Nats, *sync), *target, Some(own.clone()), nats.clone()));
        }
        report
    }

    #[test]
    fn figures_are_medians_and_show_their_spread() {
        let rounds = [side_round(100, 10.0), side_round(900, 30.0), side_round(500, 20.0)];
        let figures = Figures::new(&CASES[0], "d", "c".into(), &rounds);
        assert_eq!((figures.msgs_per_s, figures.p50_us, figures.p99_us), (500.0, Some(20.0), Some(60.0)));
        assert_eq!((figures.msgs_per_s_spread, figures.p50_us_spread), ([100.0, 900.0], Some([10.0, 30.0])));
        assert_eq!((figures.mb_per_s, figures.cpu_s_per_million), (0.064, 1_000.0));
        assert_eq!(figures.disk_ratio, Some(150.0 / 128.0));
        let reading = SideRound { disk_size: 0, ..side_round(10, 0.0) };
        let figures = Figures::new(&CASES[0], "d", "c".into(), &[reading]);
        assert_eq!((figures.p50_us, figures.disk_ratio), (None, None));
    }

    #[test]
    fn ratios_are_checked_against_their_thresholds() {
        let rows = report().cases;
        assert_eq!(rows[0].ratio, Some(20.0));
        let of = |row: &Row| row.targets.iter().map(|comparison| comparison.met).collect::<Vec<_>>();
        assert_eq!((of(&rows[0]), of(&rows[1])), (vec![true, true], vec![true, true]));
        let case = &CASES[3];
        let figures = |p50| Figures::new(case, "d", "c".into(), &[side_round(10, p50)]);
        for (own, is_met) in [(100.0, true), (126.0, false)] {
            let row = Row::new(
                case,
                (Peer::Nats, Sync::Default),
                case.against(Peer::Nats)[0].1,
                Some(figures(own)),
                figures(100.0),
            );
            assert_eq!((row.targets.len(), row.targets[0].met), (1, is_met));
        }
    }

    #[test]
    fn json_and_table_contain_the_documented_fields() {
        let report = report();
        let document: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
        let case = &document["cases"][0];
        for field in ["msgs_per_s", "mb_per_s", "p50_us", "p99_us", "cpu_s_per_million", "durability"] {
            assert!(!case["arqon"][field].is_null() && !case["nats"][field].is_null(), "{field}");
        }
        assert_eq!((case["name"].as_str(), case["ratio"].as_f64()), (Some("publish-r3-128"), Some(20.0)));
        assert_eq!((&case["nats_sync"], &document["nats_version"]), (&"default".into(), &"2.15.1".into()));
        assert!(report.table().contains("throughput: 20.00x\n"), "{}", report.table());
    }
}
