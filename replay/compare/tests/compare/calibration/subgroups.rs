//! Simulated regressions that affect few jobs, or only their errors or run time.

use arqon_compare::Outcome;

use super::families::{Family, Random, Run, Version, field, other, rounded};
use crate::{failed, succeeded};

/// The first 12 jobs have one language. Apart from `group`, the other fields are unrelated to the result.
pub fn input(run: &mut Run, group: [&str; 2]) -> Outcome {
    let random = &mut run.noise;
    let is_rare = run.offset < 12 && group == [""; 2];
    let language = if is_rare { "ja" } else { ["en", "en", "en", "de", "fr", "es"][random.below(6) as usize] };
    let user = format!(r#"{{"shop":"s{}","age":{}}}"#, random.below(30), 18 + random.below(60));
    let text = "a".repeat(1 + random.below(40) as usize);
    let fraction = random.below(1000).to_string();
    let group = group[usize::from(run.offset < 20)].replace("TEXT", &text).replace("DIGITS", &fraction);
    succeeded(&format!(r#"{{"lang":"{language}","user":{user},"title":"{text}"{group}}}"#))
}

impl Run {
    fn is_hit(&self, job_count: u64) -> bool {
        self.version == Version::Other && self.offset < job_count
    }

    fn wrong_in(&mut self, job_count: u64) -> &mut Self {
        self.is_wrong = self.is_hit(job_count);
        self
    }

    fn capped(&self, number: f64, cap: f64) -> Outcome {
        field(if self.version == Version::Other { number.min(cap) } else { number })
    }

    /// Fails with `usual` in 2% of runs, and with `new` in the first `job_count` jobs of the regression.
    fn flaky(&mut self, usual: &str, new: &str, job_count: u64) -> Outcome {
        match self.flips(0.02) {
            _ if self.is_hit(job_count * 50) && self.offset.is_multiple_of(50) => failed(new),
            true => failed(usual),
            false => field(1),
        }
    }
}

const PLAN: [&str; 2] = [r#","plan":"free""#, r#","plan":"team""#];

const fn grouped(name: &'static str, result: fn(&mut Run) -> Outcome) -> Family {
    Family { group: PLAN, ..other(name, result) }
}

const fn wrong_labels(name: &'static str, group: [&'static str; 2]) -> Family {
    Family { group, ..other(name, |run| field(run.wrong_in(20).label(5, 0.02))).jobs(700, 700) }
}

const fn scored(name: &'static str, result: fn(&mut Run) -> Outcome) -> Family {
    Family { not_worse_by: Some(0.05), ..other(name, result).jobs(1000, 0) }
}

pub const SUBGROUPS: &[Family] = &[
    wrong_labels("20 wrong labels, by a string", PLAN),
    wrong_labels("20 wrong labels, by a nested boolean", [r#","a":[{"b":false}]"#, r#","a":[{"b":true}]"#]),
    wrong_labels("20 wrong labels, by a range of numbers", [r#","price":1.DIGITS"#, r#","price":2.DIGITS"#]),
    wrong_labels("20 wrong labels, by a missing field", [r#","note":"TEXTDIGITS""#, ""]),
    wrong_labels("20 wrong labels, by length", [r#","q":"aDIGITS""#, r#","q":"aaaaTEXTDIGITS""#]),
    wrong_labels("20 wrong labels, by script", [r#","q":"aTEXTDIGITS""#, r#","q":"яTEXTDIGITS""#]),
    grouped("20 wrong labels under 10% noise", |run| field(run.wrong_in(20).label(5, 0.1))).jobs(2500, 2500),
    grouped("20 wrong labels in a group with 30% noise", |run| {
        let rate = if run.offset < 20 { 0.3 } else { 0.02 };
        field(run.wrong_in(20).label(5, rate))
    })
    .jobs(1000, 1000),
    grouped("20 wrong numbers under large noise", |run| field(run.wrong_in(20).number(Random::normal, 0.05))),
    grouped("20 wrong numbers in a group with five times the noise", |run| {
        let deviation = if run.offset < 20 { 0.05 } else { 0.01 };
        let [a, b] = [(); 2].map(|()| run.number(Random::normal, deviation));
        succeeded(&format!(r#"{{"a":{a},"b":{b},"c":{}}}"#, run.wrong_in(20).number(Random::normal, deviation)))
    })
    .jobs(700, 700),
    grouped("20 wrong rankings", |run| field(run.wrong_in(20).ranking())).jobs(700, 700),
    grouped("20 jobs time out half of the time", |run| {
        if run.flips(if run.is_hit(20) { 0.5 } else { 0.02 }) { failed("timeout") } else { field(1) }
    })
    .jobs(1000, 1000),
    other("12 jobs of one language always get one label", |run| {
        field(if run.is_hit(12) { "c0".to_owned() } else { run.label(3, 0.01) })
    }),
    other("Their scores drop by three standard deviations", |run| {
        field(run.score() - 0.03 * f64::from(run.is_hit(12)))
    }),
    other("Their vectors have three times the noise", |run| {
        let deviation = if run.is_hit(12) { 0.03 } else { 0.01 };
        field([(); 8].map(|()| run.number(Random::normal, deviation)))
    }),
    scored("Their accuracy falls to zero, and the mean is within its limit", |run| {
        field(u8::from(!run.wrong_in(12).flips(0.05)))
    }),
    scored("Their score falls by 0.15, and the mean is within its limit", |run| {
        field(run.number(Random::normal, 0.03) - 0.15 * f64::from(run.is_hit(12)))
    }),
    other("The top 3% of scores are capped", |run| {
        let score = run.score();
        run.capped(score, 0.97)
    }),
    other("The top 3% of rounded scores with large noise are capped", |run| {
        let score = rounded(run.number(Random::normal, 0.05), 1000.0);
        run.capped(score, 0.982)
    }),
    other("8 jobs raise a new exception among timeouts", |run| {
        run.flaky("TimeoutError: upstream", "UnicodeError: ja", 8)
    })
    .jobs(800, 800),
    other("8 jobs raise a flaky exception with a new message", |run| {
        let usual = format!("RuntimeError: shard {} is busy", run.offset);
        run.flaky(&usual, "RuntimeError: cannot encode", 8)
    })
    .jobs(800, 800),
    other("3 jobs raise a new exception among five flaky kinds", |run| {
        let kinds = ["TimeoutError", "JSONDecodeError", "the worker answered 503", "ConnectionError", "RateLimitError"];
        let usual = kinds[run.noise.below(1 << 20).trailing_zeros().min(4) as usize];
        run.flaky(usual, "KeyError: 'text'", 3)
    })
    .jobs(800, 800),
    other("Jobs take twice as long, with the condition `data.run_time_ratio < 1.5`", |run| {
        let time_us = libm::exp(9.0 + run.input.normal() + 0.5 * run.noise.normal()) as u64;
        Outcome { run_us: Some(time_us << u8::from(run.version == Version::Other)), ..field(1) }
    }),
];
