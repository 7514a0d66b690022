//! The report of `arqon-bench self`, as a table and as JSON, and shared statistics.

use std::time::{Duration, SystemTime};

use serde::Serialize;

use crate::{disk::Disk, load::Measured};

/// One round of one case.
#[derive(Clone, Copy, Debug)]
pub struct Round {
    /// Client-side measurements.
    pub measured: Measured,
    /// CPU time of all nodes during the round, in seconds, if they run on this machine.
    pub cpu_seconds: Option<f64>,
}

/// One case: each figure is the median of its rounds.
#[derive(Clone, Debug, Serialize)]
pub struct Case {
    /// For example `publish` or `fetch`.
    pub name: &'static str,
    /// Payload size in bytes.
    pub size: usize,
    /// Number of nodes; with `--servers`, of replicas.
    pub nodes: u32,
    /// Messages per round.
    pub messages: u64,
    /// Messages per second.
    pub msgs_per_s: f64,
    /// Payload in MB (10^6 bytes) per second.
    pub mb_per_s: f64,
    /// Median latency in microseconds, if measured.
    pub p50_us: Option<f64>,
    /// 99th percentile in microseconds.
    pub p99_us: Option<f64>,
    /// CPU seconds of all nodes per million messages, if they run on this machine.
    pub cpu_s_per_million: Option<f64>,
    /// Durability guarantee of an acknowledgement.
    pub durability: &'static str,
    /// For `publish` and `publish-keyed`, MB/s divided by the disk's. For the latency cases, p50 divided by the disk's 4 KiB p50.
    pub ratio_to_disk: Option<f64>,
}

impl Case {
    /// The medians of `rounds`.
    pub fn new(name: &'static str, size: usize, nodes: u32, rounds: &[Round], disk: Option<&Disk>) -> Self {
        let of = |figure: fn(&Round) -> f64| median(&rounds.iter().map(figure).collect::<Vec<_>>());
        let msgs_per_s = of(|round| round.measured.messages as f64 / round.measured.seconds);
        let mb_per_s = msgs_per_s * size as f64 / 1e6;
        let p50 = of(|round| round.measured.p50_us);
        let p99 = of(|round| round.measured.p99_us);
        let ratio_to_disk = disk.and_then(|disk| match name {
            "publish" | "publish-keyed" => Some(mb_per_s / disk.mb_per_s),
            "fetch" | "submit-and-await" => None,
            _ => Some(p50 / disk.p50_us),
        });
        let cpu = |round: &Round| Some(round.cpu_seconds? * 1e6 / round.measured.messages.max(1) as f64);
        Self {
            name,
            size,
            nodes,
            messages: of(|round| round.measured.messages as f64) as u64,
            msgs_per_s,
            mb_per_s,
            p50_us: (p50 > 0.0).then_some(p50),
            p99_us: (p99 > 0.0).then_some(p99),
            cpu_s_per_million: rounds.iter().map(cpu).collect::<Option<Vec<_>>>().map(|all| median(&all)),
            durability: "majority-fsync",
            ratio_to_disk,
        }
    }
}

/// All results, and the machine that they were measured on.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    cases: Vec<Case>,
    disk: Option<Disk>,
    kernel: String,
    cpus: usize,
    date: String,
    rounds: u32,
    window: u32,
    linger_ms: f64,
    compression: &'static str,
}

impl Report {
    /// Creates a report with the current date and machine details.
    pub fn new(cases: Vec<Case>, disk: Option<Disk>, window: u32, linger: Duration, rounds: u32) -> Self {
        let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
        Self {
            cases,
            disk,
            kernel,
            cpus: std::thread::available_parallelism().map_or(0, usize::from),
            date: date_now(),
            rounds,
            window,
            linger_ms: linger.as_secs_f64() * 1e3,
            compression: "none",
        }
    }

    /// Formats the report as one line of JSON.
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("a report always serializes")
    }

    /// Formats the report as a text table.
    pub fn table(&self) -> String {
        let mut lines = vec![format!(
            "{:<22} {:>6} {:>5} {:>10} {:>8} {:>10} {:>10} {:>9} {:>7}",
            "case", "bytes", "nodes", "msg/s", "MB/s", "p50 us", "p99 us", "CPU s/M", "x disk"
        )];
        let optional =
            |value: Option<f64>, digits: usize| value.map_or("-".to_owned(), |value| format!("{value:.digits$}"));
        for case in &self.cases {
            lines.push(format!(
                "{:<22} {:>6} {:>5} {:>10.0} {:>8.1} {:>10} {:>10} {:>9} {:>7}",
                case.name,
                case.size,
                case.nodes,
                case.msgs_per_s,
                case.mb_per_s,
                optional(case.p50_us, 0),
                optional(case.p99_us, 0),
                optional(case.cpu_s_per_million, 2),
                optional(case.ratio_to_disk, 2)
            ));
        }
        lines.push(self.disk.map_or("the hardware below is the client's".to_owned(), |disk| {
            format!(
                "raw disk: 1 MiB write + fdatasync {:.0} MB/s; 4 KiB write + fdatasync p50 {:.0} us (rounds \
             {:.0} to {:.0}), p99 {:.0} us{}",
                disk.mb_per_s,
                disk.p50_us,
                disk.p50_us_min,
                disk.p50_us_max,
                disk.p99_us,
                if disk.tmpfs { " (tmpfs, not a disk)" } else { "" }
            )
        }));
        lines.push(format!(
            "majority-fsync, no compression, window {}, linger {} ms, median of {} rounds; {}\n{}",
            self.window,
            self.linger_ms,
            self.rounds,
            self.date,
            crate::machine::footer()
        ));
        lines.join("\n")
    }
}

/// Returns the median; for an even count, the mean of the two middle values.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).map_or(0.0, |upper| upper.midpoint(sorted[(sorted.len() - 1) / 2]))
}

/// Returns the quantile `part` (0 to 1) of a sorted list, or 0 if it is empty.
pub fn percentile(sorted: &[f64], part: f64) -> f64 {
    let index = (sorted.len() as f64 * part) as usize;
    sorted.get(index.min(sorted.len().saturating_sub(1))).copied().unwrap_or(0.0)
}

/// Now, in RFC 3339 and UTC.
pub fn date_now() -> String {
    humantime::format_rfc3339_seconds(SystemTime::now()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(messages: u64, seconds: f64, p50_us: f64) -> Round {
        Round { measured: Measured { messages, seconds, p50_us, p99_us: p50_us * 2.0 }, cpu_seconds: Some(0.5) }
    }

    const DISK: Disk =
        Disk { mb_per_s: 100.0, p50_us: 200.0, p99_us: 400.0, p50_us_min: 190.0, p50_us_max: 300.0, tmpfs: false };

    #[test]
    fn a_case_reports_medians_and_its_ratio_to_the_disk() {
        let rounds = [round(1_000, 1.0, 10.0), round(500_000, 1.0, 400.0), round(3_000_000, 1.0, 900.0)];
        let publish = Case::new("publish", 100, 3, &rounds, Some(&DISK));
        assert_eq!((publish.msgs_per_s, publish.mb_per_s, publish.ratio_to_disk), (500_000.0, 50.0, Some(0.5)));
        assert_eq!((publish.p50_us, publish.cpu_s_per_million), (Some(400.0), Some(1.0)));
        let single = Case::new("publish-one-at-a-time", 100, 3, &rounds, Some(&DISK));
        assert_eq!(single.ratio_to_disk, Some(2.0));
        let fetch = Case::new("fetch", 100, 3, &[round(10, 1.0, 0.0)], Some(&DISK));
        assert_eq!((fetch.p50_us, fetch.ratio_to_disk), (None, None));
    }

    #[test]
    fn json_contains_the_documented_fields() {
        let case = Case::new("publish", 128, 1, &[round(10, 1.0, 5.0)], Some(&DISK));
        let report = Report::new(vec![case], Some(DISK), 500, Duration::from_millis(1), 3);
        let document: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
        for field in ["cases", "disk", "kernel", "cpus", "date"] {
            assert!(!document[field].is_null(), "{field}");
        }
        assert_eq!(document["cases"][0]["durability"], "majority-fsync");
        assert!(report.table().contains("publish"));
    }
}
