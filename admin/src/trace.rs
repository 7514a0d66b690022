//! Follows the provenance of events: an event's causes, and the events derived from it.
//!
//! ```text
//!   event.rs         reads one event and its cause
//!   search.rs        finds derived events by their provenance stamps, without an index
//!   job.rs           follows a job to its result or dead letter, and that to its retry
//!   children.rs      finds the jobs that a job's handler submitted
//!   tree.rs          builds the lineage tree, level by level
//!   operator.rs      finds the results of one operator
//!   provenance.rs    finds the results of a calibration, instrument or commit, and all that derives from them
//!   merged.rs        reads many partitions in the order of their timestamps
//!   lineage.rs       tracks the descendants of those results during that scan
//! ```

mod children;
mod event;
mod job;
mod lineage;
mod merged;
mod operator;
mod provenance;
mod search;
mod tree;

pub use event::{Event, EventPosition, Parent, Provenance, is_effect_unknown, read_payload};
pub use job::{DeadLetter, SourceFilter, find_dead_letter, find_result, find_retry};
pub use merged::{Trimmed, Unsearched};
pub use operator::{OperatorQuery, operator_results};
pub use provenance::{Coverage, Found, ProvenanceQuery, find_by_provenance};
pub use tree::Tree;
