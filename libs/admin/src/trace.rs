//! Follows the provenance of events: an event's causes, and the events derived from it.
//!
//! ```text
//!   event.rs         reads one event and its cause
//!   search.rs        finds derived events by their provenance stamps, without an index
//!   dead_letter.rs   follows a job to its dead letter, and that to its retry
//!   tree.rs          builds the lineage tree, level by level
//!   operator.rs      finds the results of one operator
//! ```

mod dead_letter;
mod event;
mod operator;
mod search;
mod tree;

pub use dead_letter::{DeadLetter, find_dead_letter, find_retry};
pub use event::{Event, EventPosition, read_payload};
pub use operator::{OperatorQuery, operator_results};
pub use tree::Tree;
