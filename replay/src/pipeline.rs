//! Replays a whole pipeline: handovers, joins and the edges of a circuit (ADR 60).
//!
//! ```text
//!   history.rs ──┐                                ┌ feeder.rs   runs a job on opted-in workers
//!                ├─ Case ─► drive.rs ─► walk.rs ──┼ edges.rs    evaluates the circuit's edges
//!   a saved set ─┘             │                  └ the case's recorded steps
//!                              ▼ trial.rs, one per case
//!                          journal.rs ─► compare.rs ─► the usual verdict and reports
//! ```
//!
//! A *case* is one source event with all that it caused. The *plan* says which version runs each queue's steps. The
//! *driver* is the client that runs the cases.

mod budget;
mod call;
mod calls;
mod case;
mod compare;
mod digests;
mod drive;
mod edges;
mod feeder;
mod finals;
mod history;
mod journal;
mod options;
mod outcomes;
mod plan;
mod recordings;
mod runner;
mod start;
mod trial;
mod walk;

pub(crate) use case::application_headers;
pub use case::{Case, Cases, Step, Trace, Via, is_same};
pub(super) use compare::read_trials;
pub(crate) use digests::referenced_digest;
pub use drive::drive;
pub use edges::Edges;
pub use finals::{FinalResult, Finals};
pub(crate) use history::Picker;
pub use history::history;
pub(super) use journal::Trials;
pub(crate) use journal::{step_uses, unplanned_queues};
pub use options::PipelineOptions;
pub(crate) use outcomes::json_text;
pub use plan::{
    Action, Edge, MissingWorker, NotRun, Plan, PlanOptions, Queue, Selection, Shape, StepOptions, StepRule,
};
pub(crate) use plan::{Operator, Side, missing_workers};
pub(crate) use start::submit;
pub use start::{check_declarations, start};
pub use walk::MEMBERS_UNREAD_HEADER;
