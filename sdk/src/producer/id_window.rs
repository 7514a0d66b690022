//! Warns a submitter whose queue forgets job ids early.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use antidote::Mutex;

const INTERVAL: Duration = Duration::from_secs(600);

/// The topics that were warned about recently, and when.
static WARNED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

pub(super) fn warn(topic: &str, window_ms: u64) {
    let mut warned = WARNED.lock();
    warned.retain(|_, at| at.elapsed() < INTERVAL);
    if !warned.contains_key(topic) {
        warned.insert(topic.to_owned(), Instant::now());
        tracing::warn!(
            "{topic} remembers job ids for only {} s instead of a day, so an older id makes a new job; raise its limit \
             with `arqon queue set {topic} --job-ids N`, or add partitions",
            window_ms / 1_000
        );
    }
}
