//! A random combination of job options and queue settings. Leaving some out reaches code that the others would bypass.

use std::fmt;

use arqon_proto::wire;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{JobOptions, Kind};

/// An option's name, the workloads that can check it, and how to remove it from a job.
type OptionSpec = (&'static str, &'static [Kind], fn(&mut JobOptions));

const UNTIMED: &[Kind] = &[Kind::Jobs, Kind::Composed, Kind::Rig, Kind::Replay];
const TIMED: &[Kind] = &[Kind::Jobs, Kind::Composed, Kind::Rig];
const OPTIONS: [OptionSpec; 8] = [
    ("delay", TIMED, |options| options.delay_ms = 0),
    ("ttl", TIMED, |options| options.ttl_ms = 0),
    ("priority", UNTIMED, |options| options.priority = 0),
    ("id", UNTIMED, |options| options.id = None),
    ("in-order", UNTIMED, |options| options.key = None),
    ("fairness-key", &[Kind::Composed, Kind::Rig, Kind::Replay], |options| options.fairness_key = None),
    ("needs", &[Kind::Composed], |options| options.needs.clear()),
    ("after", &[Kind::Composed, Kind::Rig], |options| options.after = None),
];

/// A queue's settings. Limits are per partition, rates are per second, and 0 is unlimited.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Settings {
    pub concurrency: u32,
    pub rate: u32,
    pub key_concurrency: u32,
    pub key_rate: u32,
    pub fair: bool,
}

impl Settings {
    /// Low enough for the workers to reach them.
    pub const ALL: Self = Self { concurrency: 4, rate: 50, key_concurrency: 1, key_rate: 10, fair: true };

    fn draw(random: &mut StdRng) -> Self {
        let mut limit = |range| if random.random() { random.random_range(range) } else { 0 };
        let concurrency = limit(2..6);
        let rate = limit(15..60);
        let key_concurrency = limit(1..3);
        let key_rate = limit(3..12);
        Self { concurrency, rate, key_concurrency, key_rate, fair: random.random() }
    }

    pub fn change(self, partitions: u32) -> wire::QueueSettingsChange {
        wire::QueueSettingsChange {
            concurrency: Some(self.concurrency * partitions),
            rate: Some(wire::Rate { count: self.rate * partitions, period_ms: 1_000 }),
            key_concurrency: Some(self.key_concurrency),
            key_rate: Some(wire::Rate { count: self.key_rate, period_ms: 1_000 }),
            fair: Some(self.fair),
            ..Default::default()
        }
    }
}

/// The options that the jobs of one queue may have, and its initial settings.
#[derive(Clone, Debug)]
pub struct Mix {
    options: Vec<&'static str>,
    pub(crate) settings: Settings,
}

impl Mix {
    /// Draws a combination for a workload. [`Kind::Jobs`] gets no settings, so that it tests grants in log order.
    #[must_use]
    pub fn draw(kind: Kind, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let has_settings = kind == Kind::Composed || (kind != Kind::Jobs && random.random());
        let settings = if has_settings { Settings::draw(&mut random) } else { Settings::default() };
        let options = OPTIONS.iter().filter(|(_, kinds, _)| kinds.contains(&kind) && random.random_bool(0.75));
        Self { options: options.map(|(name, ..)| *name).collect(), settings }
    }

    /// Removes the options that were not drawn.
    pub(crate) fn restrict(&self, options: &mut JobOptions) {
        OPTIONS.iter().filter(|(name, ..)| !self.options.contains(name)).for_each(|(.., remove)| remove(options));
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Settings { concurrency, rate, key_concurrency, key_rate, fair } = self.settings;
        let limits = [
            ("concurrency", concurrency),
            ("rate", rate),
            ("key-concurrency", key_concurrency),
            ("key-rate", key_rate),
        ];
        let mut words: Vec<_> = self.options.iter().map(ToString::to_string).collect();
        words.extend(limits.iter().filter(|(_, limit)| *limit > 0).map(|(name, limit)| format!("{name}={limit}")));
        words.extend(fair.then(|| "fair".to_owned()));
        out.write_str(&words.join(" "))
    }
}
