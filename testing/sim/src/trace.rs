//! The event trace: a running hash of every event, and optionally a printed line for each.
//!
//! Two runs with the same hash did the same things at the same times, down to the bytes of every packet.

use std::{cell::Cell, fmt::Write as _};

use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    span,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::system::{host, is_active, now_ns};

thread_local! {
    static HASH: Cell<u64> = const { Cell::new(0) };
    static COUNT: Cell<u64> = const { Cell::new(0) };
    /// 0: print nothing; 1: events and the broker log; 2: packets too.
    static VERBOSITY: Cell<u8> = const { Cell::new(0) };
}

/// Prints this thread's trace from now on: `verbosity` 1 prints events and the broker log, and 2 adds packets.
pub fn print(verbosity: u8) {
    VERBOSITY.set(verbosity);
    let level = if verbosity > 1 { Level::DEBUG } else { Level::INFO };
    if verbosity > 0 && tracing::subscriber::set_global_default(Log { level }).is_err() {
        eprintln!("warning: cannot print the broker log: another tracing subscriber is installed");
    }
}

/// Hash and number of the events so far.
#[must_use]
pub fn summary() -> (u64, u64) {
    (HASH.get(), COUNT.get())
}

fn add(bytes: &[u8]) {
    HASH.set(xxh3_64_with_seed(bytes, HASH.get()));
}

/// Records a low-level event, printed at verbosity 2.
pub fn detail(what: &str, numbers: &[u64]) {
    detail_bytes(what, numbers, &[]);
}

/// Like [`detail`], and also hashes `bytes`.
pub fn detail_bytes(what: &str, numbers: &[u64], bytes: &[u8]) {
    COUNT.set(COUNT.get() + 1);
    add(what.as_bytes());
    add(&now_ns().to_le_bytes());
    for number in numbers {
        add(&number.to_le_bytes());
    }
    if !bytes.is_empty() {
        add(bytes);
    }
    if VERBOSITY.get() >= 2 {
        line(&format!("{what} {numbers:?}, {} bytes", bytes.len()));
    }
}

/// Records an event, printed at verbosity 1.
pub fn event(text: &str) {
    event_with(&[text], &[], || text.to_owned());
}

/// Like [`event`], but hashes `words` and `numbers`. Such events are frequent, so `text` is formatted only when it is
/// printed.
pub fn event_with(words: &[&str], numbers: &[u64], text: impl FnOnce() -> String) {
    COUNT.set(COUNT.get() + 1);
    add(&now_ns().to_le_bytes());
    words.iter().for_each(|word| add(word.as_bytes()));
    numbers.iter().for_each(|number| add(&number.to_le_bytes()));
    if VERBOSITY.get() >= 1 {
        line(&text());
    }
}

/// Prints a line with the simulated time in ms.
fn line(text: &str) {
    let us = now_ns() / 1_000;
    eprintln!("{:>10}.{:03} host {:<3} {text}", us / 1_000, us % 1_000, host().0);
}

/// Prints the product's log with simulated times. It must not use hash tables, which would consume randomness and
/// change the run.
struct Log {
    /// The most verbose level to print.
    level: Level,
}

struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        // Writing to a string does not fail.
        let _ = if field.name() == "message" {
            write!(self.0, "{value:?} ")
        } else {
            write!(self.0, "{}={value:?} ", field.name())
        };
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let level = if metadata.target().starts_with("arqon") { self.level } else { Level::WARN };
        *metadata.level() <= level && metadata.is_event()
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        if is_active() {
            let mut text = Text(String::new());
            event.record(&mut text);
            line(&format!("{} {}: {}", event.metadata().level(), event.metadata().target(), text.0));
        }
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
