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
//! - With a baseline, a job that differs only in timestamps, in UUIDs, and in paths that pass their test: over all
//!   jobs, the new version differs from the old results as a second run of the old version does. Noise never overrides
//!   a rule: a difference beyond a `tolerance`, `cosine` or `bits` limit is always a change.
//!
//! The same holds for the [`Calls`] that the job has made.
//!
//! [`Summary::verdict`] says whether the new version passes, and what the sample could have missed.

mod about;
mod array;
mod calls;
mod change;
mod class;
mod comparison;
mod content;
mod coverage;
mod differences;
mod display;
mod distribution;
mod errors;
mod excerpt;
mod groups;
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
mod order;
mod parsed;
mod path;
mod payload;
mod record;
mod rules;
mod run_time;
mod score;
mod sections;
mod similarity;
mod store;
mod summary;
mod tagged;
mod terminal;
mod verdict;
mod worst;

pub use about::{About, StepReport};
pub use calls::{Call, Calls};
pub use change::{Argument, CallChange, Change, ChangedCall, Subject};
pub use class::Class;
pub use comparison::{Comparison, Error};
pub use content::{CONTENT_SIZE_MAX, is_known_format};
pub use distribution::{Bin, Distribution};
pub use errors::NewError;
pub use groups::GroupFinding;
pub use html::html;
pub use job::{Job, Layout, Outcome};
pub use json::{canonical_json, repeated_name};
pub use junit::junit;
pub use markdown::markdown;
pub use noise::binomial_tail;
pub use record::Jobs;
pub use rules::{Rules, RulesError};
pub use run_time::RunTime;
pub use score::{Estimate, Loss, Pairs, Score, ScoreCheck, ScoreGroup, ScoreSettings, ScoredJob, Scores};
pub use summary::{Counts, Example, Extremes, Noise, NoisyPath, PathDifference, RuleProblem, RuleWarning, Summary};
pub use terminal::terminal;
pub use verdict::{Decision, FAILURE_PATH, PathStatus, PathVerdict, Reason, ReasonKind, Verdict};
pub use worst::{JobDifference, Measure};
