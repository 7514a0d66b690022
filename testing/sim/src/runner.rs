//! Runs many seeds in parallel, each in its own process so that they cannot affect each other.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use antidote::Mutex;
use arqon_queue_checks::Operation;

use crate::run::Report;

/// Runs a range of seeds.
#[derive(Clone, Debug)]
pub struct Runner {
    /// Path to `arqon-sim`.
    pub program: PathBuf,
    /// Arguments of each process, before the seed.
    pub arguments: Vec<String>,
    /// First seed.
    pub from: u64,
    /// Number of seeds. If absent, only `time` limits the run.
    pub count: Option<u64>,
    /// Minimum number of seeds, regardless of `time`.
    pub count_min: u64,
    /// No seed starts after this time.
    pub time: Option<Duration>,
    /// Number of parallel processes.
    pub parallelism: usize,
    /// Wall-clock timeout for one seed.
    pub timeout: Duration,
    /// Run each seed twice and require identical runs.
    pub twice: bool,
    /// No seed starts after a failure.
    pub stop_at_first: bool,
}

/// Totals over all seeds. Reports are not kept, because there may be a hundred thousand.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// Number of seeds run.
    pub count: u64,
    /// Seeds that violated an invariant, in order of completion.
    pub failed: Vec<u64>,
    /// Simulated time in ms.
    pub simulated_ms: u64,
    /// CPU time in ms.
    pub cpu_ms: u64,
    /// Number of injected faults.
    pub fault_count: u64,
    /// Number of acknowledged values.
    pub acked_count: u64,
    /// Number of completed jobs.
    pub completed_count: u64,
    /// Number of pulses.
    pub pulse_count: u64,
    /// Number of those that were interrupted or orphaned.
    pub cut_pulse_count: u64,
    /// Number of events that were only in the archive.
    pub remote_count: u64,
    /// As in [`Report`].
    pub operations: BTreeMap<Operation, u64>,
    /// Wall-clock time.
    pub took: Duration,
}

impl Totals {
    fn add(&mut self, report: &Report) {
        self.count += 1;
        self.failed.extend((!report.violation.is_empty()).then_some(report.seed));
        self.simulated_ms += report.simulated_ms;
        self.cpu_ms += report.cpu_ms;
        self.fault_count += report.faults.values().sum::<u64>();
        self.acked_count += report.acked_count;
        self.completed_count += report.completed_count;
        self.pulse_count += report.pulse_count;
        self.cut_pulse_count += report.cut_pulse_count;
        self.remote_count += report.remote_count;
        self.add_operations(&report.operations);
    }

    fn add_operations(&mut self, counts: &BTreeMap<Operation, u64>) {
        for (operation, count) in counts {
            *self.operations.entry(*operation).or_default() += count;
        }
    }

    /// Adds the totals of later seeds.
    pub fn join(&mut self, other: Self) {
        self.count += other.count;
        self.failed.extend(other.failed);
        self.simulated_ms += other.simulated_ms;
        self.cpu_ms += other.cpu_ms;
        self.fault_count += other.fault_count;
        self.acked_count += other.acked_count;
        self.completed_count += other.completed_count;
        self.pulse_count += other.pulse_count;
        self.cut_pulse_count += other.cut_pulse_count;
        self.remote_count += other.remote_count;
        self.add_operations(&other.operations);
        self.took += other.took;
    }
}

impl Runner {
    /// Runs the seeds and passes each report to `on_report`.
    pub fn run(&self, on_report: impl Fn(&Report) + Sync) -> Totals {
        let begin = Instant::now();
        let next = AtomicU64::new(0);
        let has_failed = AtomicBool::new(false);
        let totals = Mutex::new(Totals::default());
        let work = || {
            loop {
                let number = next.fetch_add(1, Relaxed);
                let is_late = number >= self.count_min && self.time.is_some_and(|time| begin.elapsed() >= time);
                let is_over = self.stop_at_first && has_failed.load(Relaxed);
                if is_late || is_over || self.count.is_some_and(|count| number >= count) {
                    return;
                }
                let report = self.run_seed(self.from + number);
                on_report(&report);
                has_failed.fetch_or(!report.violation.is_empty(), Relaxed);
                totals.lock().add(&report);
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..self.parallelism.max(1) {
                scope.spawn(work);
            }
        });
        Totals { took: begin.elapsed(), ..totals.into_inner() }
    }

    fn run_seed(&self, seed: u64) -> Report {
        let mut report = self.run_once(seed);
        if self.twice {
            let again = self.run_once(seed);
            if (again.hash, again.event_count) != (report.hash, report.event_count) {
                let text = format!(
                    "two runs differ: {:016x} after {} events, {:016x} after {}",
                    report.hash, report.event_count, again.hash, again.event_count
                );
                report.violation.insert(0, ("same-run-twice".to_owned(), text));
            }
        }
        report
    }

    fn run_once(&self, seed: u64) -> Report {
        self.try_run(seed).unwrap_or_else(|reason| Report {
            seed,
            violation: vec![("run-ends".to_owned(), reason)],
            ..Report::default()
        })
    }

    fn try_run(&self, seed: u64) -> Result<Report, String> {
        let describe = |error: io::Error| error.to_string();
        let mut child = Command::new(&self.program)
            .args(&self.arguments)
            .args(["--with-parent", "--seed"])
            .arg(seed.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(describe)?;
        // Drain stderr concurrently, or a process that panics often would block on a full pipe.
        let stderr = child.stderr.take().ok_or("stderr is not piped")?;
        let reader = std::thread::spawn(move || io::read_to_string(stderr).unwrap_or_default());
        let begin = Instant::now();
        while child.try_wait().map_err(describe)?.is_none() {
            if begin.elapsed() > self.timeout {
                child.kill().and_then(|()| child.wait()).map_err(describe)?;
                return Err(format!("timed out after {} s", self.timeout.as_secs()));
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        // A report fits in the pipe buffer, so stdout never blocks the process.
        let output = child.wait_with_output().map_err(describe)?;
        serde_json::from_slice(&output.stdout).map_err(|_| {
            let text = reader.join().unwrap_or_default();
            let last = text.lines().last().unwrap_or("no error output");
            format!("the process ended with {} without a report: {last}", output.status)
        })
    }
}
