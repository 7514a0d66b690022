//! What a circuit edge derives from one event. The broker and pipeline replays share it, so that they cannot disagree.
//!
//! ```text
//!   SourceEvent --> Rule (when, map, key, JobOptions) --> Transformed
//! ```

mod job_options;
mod rule;
mod source;

pub use job_options::JobOptions;
pub use rule::{FAILED_EDGE_HEADER, FAILED_REASON_HEADER, LANGUAGE, Rule, Transformed};
pub use source::SourceEvent;
