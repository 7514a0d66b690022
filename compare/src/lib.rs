//! What differs between the results of an old and a new version of an operator.
//!
//! ```text
//! put_new, put_again -> file          rules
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
//! - A job that failed in both versions, whatever the reasons were. `both_failed` tells how many did.
//! - Payloads of the same bytes, and payloads that are the same by the rules for their schema.
//! - With a baseline, a job that differs only in *noise*: paths in which the old version differs from itself.
//!
//! # What a baseline cannot see
//!
//! - Noise that no job of the sample showed. A path that changes once in a thousand runs wants a sample of thousands.
//! - Real changes in a noisy path: they are taken off with the noise. The summary tells how far the versions are apart
//!   there, and how far the old one is from itself.
//! - A payload that is no JSON is one path: a single noisy one takes all of its schema off the comparison.
//! - Failures that come and go. They are counted, and a job that fails by chance in the new version is newly failing.

mod about;
mod class;
mod comparison;
mod differences;
mod excerpt;
mod html;
mod job;
mod json;
mod junit;
mod limits;
mod markdown;
mod markup;
mod number;
mod path;
mod payload;
mod rules;
mod signal;
mod store;
mod summary;
mod terminal;
mod visible;

pub use about::About;
pub use class::Class;
pub use comparison::{Comparison, Error};
pub use html::html;
pub use job::{Job, Outcome};
pub use junit::junit;
pub use markdown::markdown;
pub use rules::{Refusal, Rules};
pub use summary::{Counts, Example, Examples, Extremes, JobExample, Noise, NoisyPath, PathDifference, Summary};
pub use terminal::terminal;
