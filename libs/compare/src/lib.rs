//! Compares the results of an old and a new version of an operator.
//!
//! ```text
//! put_new, put_baseline -> file       rules
//!                        |              |
//! put_old ---------------+-> compared by schema and path -> differences -+-> summary -> terminal, markdown,
//!                                                            noise ------+              junit, html
//! ```
//!
//! ```
//! use arqon_compare::{About, Comparison, Job, Outcome, Rules, terminal};
//!
//! let rules = Rules::parse("[[rule]]\nschema = 'order.*'\nignore = ['made_at']", "rules.toml")?;
//! let outcome = |payload| Outcome { schema: "order.v1".into(), payload, ..Default::default() };
//! let job = Job { partition: 0, offset: 7 };
//!
//! let mut comparison = Comparison::new(rules)?;
//! comparison.put_new(job, &outcome(r#"{"total": 12.5, "made_at": "today"}"#.into()))?;
//! comparison.put_old(job, &outcome(r#"{"total": 12, "made_at": "yesterday"}"#.into()))?;
//! let summary = comparison.finish()?;
//! assert_eq!(summary.paths[0].path, "total");
//! assert_eq!(summary.paths[0].extremes.absolute_max, Some(0.5));
//! println!("{}", terminal(&summary, &About::default(), false));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # What counts as equal
//!
//! Only a job that succeeded in both versions can be equal:
//!
//! - Identical payloads, and payloads that are equal under the rules for their schema.
//! - With a baseline, a job that differs only by *noise*: in paths that vary between two runs of the old version, in
//!   the same way, and by at most three times as much (ten times with fewer than 10 baseline jobs). Noise never
//!   overrides a rule: a difference beyond a `tolerance`, `cosine` or `bits` limit is always a change.
//!
//! # What a baseline cannot detect
//!
//! - Noise that is absent from the sample. A path that changes once in a thousand runs needs a sample of thousands.
//! - Real changes in a noisy string or binary payload, which have no magnitude. A job in which nothing else was
//!   compared is counted as `unchecked`.
//! - Intermittent failures. They are counted, but a job that fails by chance in the new version is newly failing.

mod about;
mod array;
mod class;
mod comparison;
mod coverage;
mod differences;
mod display;
mod distribution;
mod excerpt;
mod html;
mod input;
mod job;
mod json;
mod junit;
mod limits;
mod markdown;
mod markup;
mod noise;
mod number;
mod parsed;
mod path;
mod payload;
mod record;
mod rules;
mod similarity;
mod store;
mod summary;
mod terminal;
mod worst;

pub use about::About;
pub use class::Class;
pub use comparison::{Comparison, Error};
pub use distribution::{Bin, Distribution};
pub use html::html;
pub use job::{Job, Layout, Outcome};
pub use junit::junit;
pub use markdown::markdown;
pub use record::Jobs;
pub use rules::{Rules, RulesError};
pub use summary::{
    Counts, Example, Examples, Extremes, JobExample, Noise, NoisyPath, PathDifference, RuleProblem, RuleWarning,
    Summary,
};
pub use terminal::terminal;
pub use worst::{JobDifference, Measure};
