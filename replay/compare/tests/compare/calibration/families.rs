//! Simulated operators. A result depends on the job's input, on the noise of the run, and on the version.

use std::{f64::consts::PI, fmt::Debug};

use Version::{Labels, Other, Shift, Spread, Wrong};
use arqon_compare::{Layout, Outcome};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{failed, succeeded};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Same,
    /// By one standard deviation of the noise.
    Shift,
    /// Twice the noise.
    Spread,
    /// Ten points more changed labels.
    Labels,
    /// Each job is wholly wrong with a probability of 5%.
    Wrong,
    /// The regression that the family is named after.
    Other,
}

/// A generator whose sequence does not depend on the platform or on the version of a library.
pub struct Random(u64);

impl Random {
    pub fn below(&mut self, limit: u64) -> u64 {
        self.0 = xxh3_64_with_seed(&self.0.to_le_bytes(), 1);
        self.0 % limit
    }

    pub fn uniform(&mut self) -> f64 {
        (self.below(1 << 52) as f64 + 0.5) / (1u64 << 52) as f64
    }

    pub fn normal(&mut self) -> f64 {
        (-2.0 * libm::log(self.uniform())).sqrt() * libm::cos(2.0 * PI * self.uniform())
    }

    /// Student's t with three degrees of freedom, scaled to a variance of 1.
    fn student(&mut self) -> f64 {
        self.normal() / (0..3).map(|_| self.normal().powi(2)).sum::<f64>().sqrt()
    }

    /// It has no standard deviation. As with the normal distribution, 68% of its values are within ±1.
    fn cauchy(&mut self) -> f64 {
        libm::tan(PI * (self.uniform() - 0.5)) / 1.84
    }
}

/// One run of one job.
pub struct Run {
    pub input: Random,
    pub noise: Random,
    pub version: Version,
    pub is_wrong: bool,
    pub offset: u64,
    time: u64,
}

impl Run {
    pub fn new(family: &str, seed: u64, offset: u64, run: u64, version: Version) -> Self {
        let random = |stream: u64| Random(xxh3_64_with_seed(family.as_bytes(), seed << 40 | offset << 8 | stream));
        let is_wrong = version == Wrong && random(8).uniform() < 0.05;
        let time = 1_750_000_000 + 9000 * run + offset;
        Self { input: random(9), noise: random(run), version, is_wrong, offset, time }
    }

    /// The input from 0 to 1, or an unrelated one if the job is wrong.
    fn truth(&mut self) -> f64 {
        if self.is_wrong { self.noise.uniform() } else { self.input.uniform() }
    }

    fn error(&mut self, draw: fn(&mut Random) -> f64) -> f64 {
        draw(&mut self.noise) * if self.version == Spread { 2.0 } else { 1.0 } + f64::from(self.version == Shift)
    }

    pub fn number(&mut self, draw: fn(&mut Random) -> f64, deviation: f64) -> f64 {
        rounded(self.truth() + deviation * self.error(draw), 1e7)
    }

    pub fn score(&mut self) -> f64 {
        self.number(Random::normal, 0.01)
    }

    fn mostly_exact_score(&mut self) -> f64 {
        let deviation = if self.noise.uniform() < 0.1 { 0.01 } else { 0.0 };
        self.number(Random::normal, deviation)
    }

    pub fn vector(&mut self, length: u64) -> Vec<f64> {
        (0..length).map(|_| self.score()).collect()
    }

    pub fn flips(&mut self, rate: f64) -> bool {
        self.is_wrong || self.noise.uniform() < rate + if self.version == Labels { 0.1 } else { 0.0 }
    }

    fn class(&mut self, count: u64, rate: f64) -> u64 {
        (self.input.below(count) + if self.flips(rate) { 1 + self.noise.below(count - 1) } else { 0 }) % count
    }

    pub fn label(&mut self, count: u64, rate: f64) -> String {
        format!("c{}", self.class(count, rate))
    }

    pub fn ranking(&mut self) -> Vec<String> {
        let mut ids: Vec<_> = (0..8).map(|_| format!("d{}", (self.truth() * 1e6) as u64)).collect();
        if self.noise.uniform() < 0.3 {
            let index = self.noise.below(7) as usize;
            ids.swap(index, index + 1);
        }
        ids
    }

    fn tags(&mut self) -> Vec<String> {
        let length = 3 + self.input.below(4) + u64::from(self.noise.uniform() < 0.2);
        (0..length).map(|_| format!("t{}", (self.truth() * 50.0) as u64)).collect()
    }

    /// The five best of eight ids, by noisy scores.
    fn top_ids(&mut self) -> Vec<usize> {
        let mut scored: Vec<_> = (0..8).map(|id| (self.number(Random::normal, 0.03), id)).collect();
        scored.sort_by(|one, other| one.0.total_cmp(&other.0));
        scored[..5].iter().map(|(_, id)| *id).collect()
    }

    /// The time of the run plus `usual` seconds, or plus `regressed` in the version [`Other`].
    fn time_after(&mut self, usual: f64, regressed: f64) -> Outcome {
        let time = self.time as f64 - self.noise.uniform() + if self.version == Other { regressed } else { usual };
        let result = succeeded(&format!(r#"{{"same":1,"at":{time}}}"#));
        Outcome { appended_ms: 1000 * self.time, replay_created_ms: 1000 * (self.time - self.offset), ..result }
    }

    /// The result of `make`, to which the version [`Other`] applies `regression`.
    fn planted<T: Debug>(&mut self, make: fn(&mut Self) -> T, regression: fn(&mut Self, &mut T)) -> Outcome {
        let mut value = make(self);
        if self.version == Other {
            regression(self, &mut value);
        }
        field(value)
    }
}

pub fn rounded(number: f64, scale: f64) -> f64 {
    (number * scale).round() / scale
}

/// The debug format of the simulated values is JSON.
pub fn field(value: impl Debug) -> Outcome {
    succeeded(&format!(r#"{{"v":{value:?}}}"#))
}

pub struct Family {
    pub name: &'static str,
    pub job_count: u64,
    pub baseline_count: u64,
    pub regressions: &'static [Version],
    pub result: fn(&mut Run) -> Outcome,
    /// The last fields of the input: of most jobs, and of the first 20.
    pub group: [&'static str; 2],
    /// Set if the result is a score with this limit.
    pub not_worse_by: Option<f64>,
}

impl Family {
    pub const fn jobs(self, job_count: u64, baseline_count: u64) -> Self {
        Self { job_count, baseline_count, ..self }
    }
}

const fn family(name: &'static str, regressions: &'static [Version], result: fn(&mut Run) -> Outcome) -> Family {
    Family { name, job_count: 400, baseline_count: 400, regressions, result, group: [""; 2], not_worse_by: None }
}

pub const fn other(name: &'static str, result: fn(&mut Run) -> Outcome) -> Family {
    family(name, &[Other], result)
}

const LABELS: &[Version] = &[Labels, Wrong];
const NUMBERS: &[Version] = &[Shift, Spread, Wrong];

pub const FAMILIES: &[Family] = &[
    family("Booleans, 1% noise", LABELS, |run| field(run.class(2, 0.01) == 0)),
    family("Five labels, 2% noise", LABELS, |run| field(run.label(5, 0.02))),
    family("Five labels, 10% noise", LABELS, |run| field(run.label(5, 0.1))).jobs(2500, 2500),
    family("Class ids, 5% noise", LABELS, |run| field(run.class(10, 0.05))).jobs(1200, 1200),
    family("Text, 1% noise", LABELS, |run| {
        let word = if run.flips(0.01) { run.noise.below(1 << 30) } else { run.input.below(1 << 30) };
        succeeded(&format!("the answer is {word:x}"))
    }),
    family("Flaky, 2% failures", LABELS, |run| if run.flips(0.02) { failed("timeout") } else { field(1) }),
    family("Scores", NUMBERS, |run| field(run.score())),
    family("Scores with large noise", NUMBERS, |run| field(run.number(Random::normal, 0.05))),
    family("Rounded scores", NUMBERS, |run| succeeded(&rounded(run.score(), 100.0).to_string())),
    family("Scores, 10% of them noisy", &[Spread, Wrong], |run| field(run.mostly_exact_score())).jobs(1000, 1000),
    family("Scores, a third in the baseline", NUMBERS, |run| field(run.score())).jobs(1200, 400),
    family("Heavy tails (Student)", NUMBERS, |run| field(run.number(Random::student, 0.01))),
    family("Heavy tails (Cauchy)", NUMBERS, |run| field(run.number(Random::cauchy, 0.001))),
    family("Noise that grows with the value", NUMBERS, |run| {
        field(rounded(libm::exp(12.0 * run.number(Random::normal, 0.002)), 1e6))
    }),
    family("Vectors", NUMBERS, |run| field(run.vector(8))),
    family("Arrays with correlated noise", NUMBERS, |run| {
        let error = 0.01 * run.error(Random::normal);
        let payload = (0..8).flat_map(|_| ((run.truth() + error) as f32).to_le_bytes()).collect();
        Outcome { payload, layout: Some(Layout { dtype: "<f4".into(), shape: "8".into() }), ..Outcome::default() }
    }),
    family("Rankings with swaps", &[Wrong], |run| field(run.ranking())),
    family("Lists of varying length", &[Wrong], |run| field(run.tags())),
    family("Maps with dynamic keys", NUMBERS, |run| {
        let entries = (0..4).map(|_| (format!("k{}", run.input.below(1 << 20)), run.score()));
        field(entries.collect::<std::collections::BTreeMap<_, _>>())
    }),
    family("Label, score, time and UUID", &[Shift, Spread, Labels, Wrong], |run| {
        let label = run.label(3, 0.01);
        let score = run.score();
        let time = run.time;
        let id = format!("00000000-0000-4000-8000-{:012x}", run.noise.below(1 << 48));
        succeeded(&format!(r#"{{"label":"{label}","score":{score},"at":{time},"id":"{id}"}}"#))
    }),
    family("One of ten noisy fields", NUMBERS, |run| {
        let others: Vec<_> =
            (0..9).map(|index| format!(r#""f{index}":{}"#, rounded(run.noise.normal(), 1e4))).collect();
        succeeded(&format!(r#"{{{},"v":{}}}"#, others.join(","), run.score()))
    }),
];

pub const OTHERS: &[Family] = &[
    other("Random numbers collapse to their mean", |run| run.planted(|run| run.noise.normal(), |_, x| *x = 0.0)),
    other("Scores shrink toward the mean by 3%", |run| run.planted(Run::score, |_, x| *x -= 0.03 * (*x - 0.5))),
    other("Scores grow by 2%", |run| run.planted(Run::score, |_, x| *x *= 1.02)),
    other("Scores are rounded to one digit", |run| run.planted(Run::score, |_, x| *x = rounded(*x, 10.0))),
    other("1% of scores change sign", |run| {
        run.planted(Run::score, |run, x| *x *= if run.offset % 100 == 0 { -1.0 } else { 1.0 })
    }),
    other("Two hidden groups shift by ±1 standard deviation", |run| {
        run.planted(Run::score, |run, x| *x += if run.offset % 2 == 0 { 0.01 } else { -0.01 })
    }),
    other("Results belong to other jobs", |run| run.planted(Run::score, |run, x| *x = run.noise.uniform())),
    other("Three huge outliers under Cauchy noise", |run| {
        run.planted(|run| run.number(Random::cauchy, 0.001), |run, x| *x += 1e4 * f64::from(run.offset < 3))
    }),
    other("Only jobs outside the baseline shift", |run| {
        run.planted(Run::score, |run, x| *x += 0.01 * f64::from(run.offset >= 400))
    })
    .jobs(800, 400),
    other("Numbers that look like Unix times shift", |run| {
        run.planted(|run| 1.7e9 + 1e3 * run.score(), |_, x| *x += 10.0)
    }),
    other("One of 32 dimensions shifts", |run| run.planted(|run| run.vector(32), |_, x| x[7] += 0.01)),
    other("Two dimensions are swapped", |run| run.planted(|run| run.vector(4), |_, x| x.swap(0, 1))),
    other("The top two of a ranking are swapped", |run| run.planted(Run::ranking, |_, x| x.swap(0, 1))),
    other("Lists are cut to five elements", |run| run.planted(Run::tags, |_, x| x.truncate(5))),
    other("Borderline jobs always get one label", |run| {
        let is_random = run.offset % 25 == 0 && run.version != Other;
        field(if is_random { run.noise.below(2) == 0 } else { run.offset % 25 == 1 })
    })
    .jobs(1200, 1200),
    other("A class of 1% of jobs is always wrong", |run| {
        field(if run.offset < 4 && run.version != Other { "rare".to_owned() } else { run.label(3, 0.01) })
    }),
    other("Two jobs get an unknown label", |run| {
        field(if run.offset < 2 && run.version == Other { "c9".to_owned() } else { run.label(3, 0.01) })
    }),
    other("A date that rarely varies is a day late", |run| {
        field(format!("2026-03-{:02}", 1 + run.input.below(20) + u64::from(run.version == Other || run.flips(0.01))))
    }),
    other("The 2% of numbers that are tiny become ten times larger", |run| {
        let tiny = if run.version == Other { 1e-3 } else { 1e-4 };
        field((1.0 + run.score()) * if run.offset % 50 == 0 { tiny } else { 100.0 })
    }),
    other("The 10% of numbers that are tiny become zero", |run| {
        let tiny = if run.version == Other { 0.0 } else { 1e-4 };
        field((1.0 + run.score()) * if run.offset % 10 == 0 { tiny } else { 100.0 })
    }),
    other("2% of scores are no longer clamped at zero", |run| {
        let score = run.number(Random::normal, 0.03) - 0.02;
        field(if run.version == Other { score } else { score.max(0.0) })
    }),
    other("2% of rankings repeat an id", |run| {
        run.planted(Run::top_ids, |run, x| x[4] = x[4 - usize::from(run.offset % 50 == 0)])
    }),
    other("6% of lists of detections lose one class", |run| {
        let count = 8 - u64::from(run.version == Other && run.offset % 8 == 0);
        let found = run.vector(count).into_iter().enumerate().filter(|(_, score)| *score > 0.5);
        let found: Vec<_> = found.map(|(class, score)| format!(r#"{{"c":{class},"s":{score}}}"#)).collect();
        succeeded(&format!("[{}]", found.join(",")))
    }),
    other("An expiry time moves from one hour to two", |run| run.time_after(3600.0, 7200.0)),
    other("A timestamp is in the wrong time zone", |run| run.time_after(0.0, -3600.0)),
    other("A noisy arrival time is 10% further away", |run| {
        let duration = 86_400.0 * run.score();
        run.time_after(duration, 1.1 * duration)
    }),
];
