//! Evaluation sets: the jobs of a pipeline with their recorded steps or expected values, in a directory that can be
//! replayed on another bus. docs/reference/evaluation-sets.md defines the format.
//!
//! ```text
//!   history ── save ────┐
//!                       ├─► directory ── Set::open ── Set::run ─► a pipeline replay
//!   CSV, JSON ─ import ─┘
//! ```

mod artifacts;
mod format;
mod import;
mod json;
mod reader;
mod save;
mod set;
mod writer;

pub use import::{ImportOptions, import};
pub use save::{SaveOptions, Saved, save};
pub use set::Set;
