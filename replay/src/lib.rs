//! Starts a replay, compares its results with the original results, and promotes the replayed version.
//!
//! ```text
//!   diff      reads the results of a queue's or a pipeline's replay, and calls.rs their calls; live.rs says
//!             which count; arqon-compare compares them; inputs.rs reads the jobs that a report shows
//!   promote   candidate.rs compares the replays of an operator or an app, and gate.rs judges them; the cluster stores
//!             the verdict, and manifest.rs the outcome; canary.rs gives the version a share of the live jobs first
//!   pipeline  replays a job with all its steps
//!   eval      saves jobs as an evaluation set, and replays a set on another bus
//!   app       replays, releases and undoes a version on all queues of an app
//!   lifecycle load-tests operator versions, changes their stage, and compares their figures with their SLO
//! ```
//!
//! The operations run on the client, and follow the conventions of [`arqon_admin`].
//!
//! A *baseline* is a second replay of the same jobs on the old version. The differences between the two runs of the
//! old version are *noise*, which the new version's differences are tested against.

pub mod app;
mod calls;
mod canary;
mod candidate;
mod contents;
mod description;
mod diff;
pub mod eval;
mod gate;
mod inputs;
pub mod lifecycle;
mod live;
mod manifest;
mod operator;
pub mod pipeline;
mod promote;
mod results;
mod safety;
mod score;
mod skipped;
mod start;
mod status;
mod steps;
pub mod verdict;
mod wait;

pub use arqon_compare::ScoreSettings;
pub(crate) use canary::evidence_warnings;
pub use canary::{CanaryOptions, canary_document, canary_text};
pub use description::Replay;
pub use diff::{Diff, DiffOptions, Found, StepCoverage, diff};
pub use gate::{Finding, FindingState, Judgement, preview_promotion, task_of};
pub use manifest::{Manifest, Range};
pub(crate) use operator::listed as listed_operators;
pub use operator::{list_operators, live_versions, resolve_operator, split_operator, waiting_reason};
pub(crate) use promote::list_promotions;
pub use promote::{
    Check, Obstacle, PromoteError, PromoteOptions, Promoted, Undone, canary_of, promote, undo_promotion,
};
pub(crate) use results::publish_times;
pub use safety::check_replay_safety;
pub(crate) use score::{Expected, ids_of, read_table};
pub use score::{Scorer, ScorerError, Scoring};
pub use skipped::Skipped;
pub use start::{Rate, StartOptions, parse_filter, parse_rate, start};
pub use status::{
    Throughput, document, promotion_document, retired_operators, status, status_document, steps_document,
};
pub use steps::{StepSummary, StepUses};
pub use wait::until_done;
