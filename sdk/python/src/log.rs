//! Forwards the Rust client's logs to the Python logger `arqonbus`.

use std::{
    collections::VecDeque,
    fmt::{self, Write},
    sync::{
        Once,
        atomic::{AtomicU64, Ordering},
    },
};

use antidote::Mutex;
use pyo3::prelude::*;
use tokio::sync::Notify;
use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    span,
};

use crate::{pending::block_on, process::Process};

/// Maximum lines queued for Python. Further lines are dropped and counted.
const LINE_COUNT_MAX: usize = 1_024;
/// The targets to forward: the client and this library.
const OWN: [&str; 2] = ["arqon_sdk", "_core"];
/// Modules whose errors are retried. Their warnings are logged as INFO, because they need no action and Python prints
/// warnings even if logging is not configured.
const RETRYING: [&str; 5] = [
    "_core::presence",
    "arqon_sdk::consumer",
    "arqon_sdk::producer::in_flight",
    "arqon_sdk::worker::leases",
    "arqon_sdk::worker",
];

/// The lines of one process.
#[derive(Default)]
pub struct Log {
    lines: Mutex<Lines>,
    notify: Notify,
}

#[derive(Default)]
struct Lines {
    waiting: VecDeque<(u8, String)>,
    lost_count: u64,
    /// The reader is to end once it has all lines.
    is_ending: bool,
}

impl Log {
    fn add(&self, level: u8, text: String) {
        let mut lines = self.lines.lock();
        match lines.waiting.len() {
            LINE_COUNT_MAX => lines.lost_count += 1,
            _ => lines.waiting.push_back((level, text)),
        }
        self.notify.notify_one();
    }

    /// The next lines, and whether they are the last.
    async fn next(&self) -> (Vec<(u8, String)>, bool) {
        loop {
            let lines = std::mem::take(&mut *self.lines.lock());
            let mut waiting = Vec::from(lines.waiting);
            if lines.lost_count > 0 {
                waiting.push((WARNING, format!("{} log lines were dropped", lines.lost_count)));
            }
            if !waiting.is_empty() || lines.is_ending {
                return (waiting, lines.is_ending);
            }
            self.notify.notified().await;
        }
    }
}

// The levels of Python's `logging`.
const DEBUG: u8 = 10;
const INFO: u8 = 20;
const WARNING: u8 = 30;
const ERROR: u8 = 40;

struct Collector {
    spans: AtomicU64,
}

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
            && *metadata.level() <= Level::DEBUG
            && OWN.iter().any(|own| metadata.target().starts_with(own))
    }

    fn new_span(&self, _span: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(self.spans.fetch_add(1, Ordering::Relaxed).max(1))
    }

    fn record(&self, _span: &span::Id, _values: &span::Record<'_>) {}

    fn record_follows_from(&self, _span: &span::Id, _follows: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        // A worker of `arqon eval run` is not meant to get live jobs.
        if metadata.target() == "arqon_sdk::worker::admission" && std::env::var_os("ARQON_EVAL").is_some() {
            return;
        }
        let is_retried = RETRYING.contains(&metadata.target()) && metadata.fields().field("error").is_some();
        let level = match *metadata.level() {
            Level::ERROR => ERROR,
            Level::WARN if !is_retried => WARNING,
            Level::WARN => INFO,
            Level::INFO => INFO,
            _ => DEBUG,
        };
        let mut line = Line::default();
        event.record(&mut line);
        Process::current().log.add(level, line.message + &line.fields);
    }

    fn enter(&self, _span: &span::Id) {}

    fn exit(&self, _span: &span::Id) {}
}

#[derive(Default)]
struct Line {
    message: String,
    fields: String,
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let _infallible = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}

/// Installs the log subscriber, once.
pub fn listen() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        // No other code in this library sets a subscriber.
        let _is_set = tracing::subscriber::set_global_default(Collector { spans: AtomicU64::new(1) });
    });
}

#[pyfunction]
pub fn next_log_lines(py: Python<'_>) -> PyResult<(Vec<(u8, String)>, bool)> {
    block_on(py, Process::current().log.next())
}

#[pyfunction]
pub fn end_log() {
    let log = &Process::current().log;
    log.lines.lock().is_ending = true;
    log.notify.notify_one();
}
