//! Medians and ratios. A [`Report`] serializes to the JSON output.

use std::collections::BTreeMap;

use serde::Serialize;

use super::{RunArgs, cases::Case, measure::Counts, side::System, turn::Round};
use crate::report::{date_now, median};

/// The side that runs the first side's binary again.
pub const CONTROL: &str = "control";
/// The side that runs Kafka's client on ArqonBus. It is also compared with Kafka's sides.
pub const ARQON_KAFKA: &str = "arqon_kafka";
/// For spreads, and the range of a single round, each round is cut into this many intervals.
const INTERVAL_COUNT: usize = 6;

/// One side of one case. Figures are medians of the rounds.
#[derive(Debug, Default, Serialize)]
pub struct Figures {
    pub msgs_per_s: f64,
    /// Payload MB (10^6 bytes) per second, before compression.
    pub mb_per_s: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    /// The slowest second of all rounds, divided by the median second.
    pub slowest_second: f64,
    /// The payload rate of all replicas, divided by the raw disk's rate.
    pub disk_share: f64,
    /// Bytes that a replica writes per byte of payload.
    pub disk_ratio: f64,
    /// CPU seconds of all servers per million messages.
    pub cpu_s_per_million: f64,
    pub client_cpu_s_per_million: f64,
    /// Only for ArqonBus with its own SDK.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_message: Option<Counts>,
    /// Sum of the servers' peak resident memory.
    pub memory_mb: f64,
    /// The lowest and highest value of an interval.
    pub msgs_per_s_spread: [f64; 2],
    pub p50_us_spread: [f64; 2],
    pub rounds: Vec<Round>,
}

impl Figures {
    fn new(case: &Case, rounds: Vec<Round>, disk_mb_per_s: f64) -> Self {
        let of = |figure: &dyn Fn(&Round) -> f64| median(&rounds.iter().map(figure).collect::<Vec<_>>());
        let per_message = |total: fn(&Round) -> f64| of(&|round| total(round) / round.timeline.messages() as f64);
        let floats = |values: &[u64]| values.iter().map(|value| *value as f64).collect::<Vec<_>>();
        let mut seconds = Vec::new();
        let mut rates = Vec::new();
        let mut p50s = Vec::new();
        for Round { timeline, .. } in &rounds {
            let counts = floats(&timeline.msgs_by_second);
            let mut latencies = floats(&timeline.p50_us_by_second);
            let length = counts.len().div_ceil(INTERVAL_COUNT);
            latencies.retain(|p50| *p50 > 0.0);
            rates.extend(counts.chunks(length).map(|part| part.iter().sum::<f64>() / part.len() as f64));
            p50s.extend(latencies.chunks(length).map(median).chain([timeline.p50_us as f64]));
            seconds.extend(counts);
        }
        let msgs_per_s = of(&|round| round.timeline.msgs_per_s());
        let mb_per_s = msgs_per_s * case.size as f64 / 1e6;
        Self {
            msgs_per_s,
            mb_per_s,
            p50_us: of(&|round| round.timeline.p50_us as f64),
            p99_us: of(&|round| round.timeline.p99_us as f64),
            p999_us: of(&|round| round.timeline.p999_us as f64),
            slowest_second: spread(&seconds)[0] / median(&seconds).max(1.0),
            disk_share: mb_per_s * case.nodes as f64 / disk_mb_per_s,
            disk_ratio: per_message(|round| round.usage.written_size as f64) / (case.size * case.nodes) as f64,
            cpu_s_per_million: per_message(|round| round.usage.server_cpu_s) * 1e6,
            client_cpu_s_per_million: per_message(|round| round.usage.client_cpu_s) * 1e6,
            per_message: rounds.iter().all(|round| round.counts.is_some()).then(|| Counts {
                requests: per_message(|round| round.counts.map_or(0.0, |counts| counts.requests)),
                entries: per_message(|round| round.counts.map_or(0.0, |counts| counts.entries)),
                flushes: per_message(|round| round.counts.map_or(0.0, |counts| counts.flushes)),
            }),
            memory_mb: of(&|round| round.usage.memory_size as f64 / 1e6),
            msgs_per_s_spread: spread(&rates),
            p50_us_spread: spread(&p50s),
            rounds,
        }
    }
}

fn spread(values: &[f64]) -> [f64; 2] {
    values.iter().fold([f64::INFINITY, 0.0], |[low, high], value| [value.min(low), value.max(high)])
}

/// One side's figure, divided by that of another side or another case.
#[derive(Debug, Serialize)]
pub struct Ratio {
    pub case: &'static str,
    /// `throughput` or `p50`.
    pub what: &'static str,
    pub of: &'static str,
    pub to: &'static str,
    /// The median of `rounds`.
    pub ratio: f64,
    /// The lowest and highest of `rounds`. With a single round, the extreme ratios between any two of its intervals.
    pub range: [f64; 2],
    pub rounds: Vec<f64>,
}

impl Ratio {
    fn new(case: &Case, (of, own): (&'static str, &Figures), (to, other): (&'static str, &Figures)) -> Self {
        let is_latency = case.is_latency_case();
        let value = |round: &Round| if is_latency { round.timeline.p50_us as f64 } else { round.timeline.msgs_per_s() };
        let rounds: Vec<f64> =
            own.rounds.iter().zip(&other.rounds).map(|(own, other)| value(own) / value(other)).collect();
        let [own, other] =
            [own, other].map(|side| if is_latency { side.p50_us_spread } else { side.msgs_per_s_spread });
        let what = if is_latency { "p50" } else { "throughput" };
        Self {
            case: case.name,
            what,
            of,
            to,
            ratio: median(&rounds),
            range: if rounds.len() > 1 { spread(&rounds) } else { [own[0] / other[1], own[1] / other[0]] },
            rounds,
        }
    }
}

/// One case.
#[derive(Debug, Serialize)]
pub struct Row {
    #[serde(skip)]
    pub case: Case,
    pub name: &'static str,
    size: usize,
    nodes: usize,
    #[serde(flatten)]
    pub sides: BTreeMap<&'static str, Figures>,
}

/// All results, and their conditions.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub cases: Vec<Row>,
    pub ratios: Vec<Ratio>,
    /// The description of each side.
    pub sides: BTreeMap<&'static str, String>,
    pub warnings: Vec<String>,
    pub failures: Vec<String>,
    /// Per server; `None` if no limit could be set.
    pub memory_limit_mib: Option<u64>,
    pub disk_mb_per_s: f64,
    pub rounds: u32,
    pub round_s: u64,
    pub date: String,
    pub arqon_version: &'static str,
    kernel: String,
    cpus: usize,
}

impl Report {
    pub fn new(args: &RunArgs, systems: &[System]) -> Self {
        Self {
            sides: systems.iter().map(|system| (system.name(), system.description())).collect(),
            rounds: args.rounds,
            round_s: args.time,
            date: date_now(),
            arqon_version: env!("CARGO_PKG_VERSION"),
            kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
            cpus: std::thread::available_parallelism().map_or(0, usize::from),
            ..Self::default()
        }
    }

    pub fn warn(&mut self, warning: String) {
        eprintln!("warning: {warning}");
        self.warnings.push(warning);
    }

    pub fn fail(&mut self, failure: String) {
        eprintln!("failed: {failure}");
        self.failures.push(failure);
    }

    pub fn add(&mut self, case: Case, side: &'static str, round: Round) {
        if round.is_underfilled {
            self.warn(format!(
                "{} on {side}: the topic was not full, so retention started late or not at all",
                case.name
            ));
        }
        if round.timeline.unsteady_start().is_some() {
            self.warn(format!(
                "{} on {side}: the rate was not steady; use an idle machine or a longer --warm-up",
                case.name
            ));
        }
        let index = self.cases.iter().position(|row| row.name == case.name).unwrap_or(self.cases.len());
        if index == self.cases.len() {
            self.cases.push(Row { case, name: case.name, size: case.size, nodes: case.nodes, sides: BTreeMap::new() });
        }
        self.cases[index].sides.entry(side).or_default().rounds.push(round);
    }

    /// Computes the figures, and compares the side `first` with the others and each case with its base.
    pub fn finish(&mut self, first: &'static str, disk_mb_per_s: f64) {
        self.disk_mb_per_s = disk_mb_per_s;
        for row in &mut self.cases {
            for figures in row.sides.values_mut() {
                *figures = Figures::new(&row.case, std::mem::take(&mut figures.rounds), disk_mb_per_s);
            }
        }
        for row in &self.cases {
            let base = self.cases.iter().find(|base| Some(base.name) == row.case.base);
            for (&side, figures) in &row.sides {
                if let Some(own) = row.sides.get(first).filter(|_| side != first) {
                    self.ratios.push(Ratio::new(&row.case, (first, own), (side, figures)));
                }
                if let Some(own) =
                    row.sides.get(ARQON_KAFKA).filter(|_| first != ARQON_KAFKA && side.starts_with("kafka"))
                {
                    self.ratios.push(Ratio::new(&row.case, (ARQON_KAFKA, own), (side, figures)));
                }
                if let Some(base) = base.and_then(|base| Some((base.name, base.sides.get(side)?))) {
                    self.ratios.push(Ratio::new(&row.case, (side, figures), base));
                }
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::{compare::cases::PUBLISH, load::Timeline};

    /// Each round has two seconds for each of the two sides.
    pub fn report(other: &'static str, rounds: &[[[u64; 2]; 2]]) -> Report {
        let mut report = Report::default();
        for (side, seconds) in rounds.iter().flat_map(|round| ["arqon", other].into_iter().zip(round)) {
            let timeline = Timeline { msgs_by_second: seconds.to_vec(), ..Timeline::default() };
            report.add(PUBLISH, side, Round { timeline, ..Round::default() });
        }
        report.finish("arqon", 100.0);
        report
    }

    #[test]
    fn a_ratio_is_the_true_median_and_has_the_range_of_its_rounds() {
        let report = report("nats", &[[[100, 300], [100, 100]], [[300, 500], [100, 100]]]);
        assert_eq!((report.ratios[0].ratio, report.ratios[0].range), (3.0, [2.0, 4.0]));
        assert_eq!(report.cases[0].sides["arqon"].slowest_second, 1.0 / 3.0);
        assert_eq!(serde_json::to_value(&report).unwrap()["cases"][0]["arqon"]["msgs_per_s"], 300.0);
    }

    #[test]
    fn the_control_is_reported_for_each_round_and_fails_nothing() {
        let report = report(CONTROL, &[[[100; 2], [50; 2]], [[50; 2], [100; 2]]]);
        assert_eq!(report.ratios[0].rounds, [2.0, 0.5]);
        assert!(report.failures.is_empty());
    }

    #[test]
    fn counts_are_divided_by_the_messages() {
        let timeline = Timeline { msgs_by_second: vec![4, 6], ..Timeline::default() };
        let counts = Some(Counts { requests: 30.0, entries: 20.0, flushes: 60.0 });
        let figures = Figures::new(&PUBLISH, vec![Round { timeline, counts, ..Round::default() }], 100.0);
        let Counts { requests, entries, flushes } = figures.per_message.unwrap();
        assert_eq!([requests, entries, flushes], [3.0, 2.0, 6.0]);
    }
}
