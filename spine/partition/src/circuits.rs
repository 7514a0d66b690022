//! Circuit edges: those that read this partition, and the writes of those that target it.
//! See docs/internals/adr/0016-circuits.md.
//!
//! ```text
//!   source partition's leader                                       target partition's leader
//!   runner.rs --> edge.rs --> outlet.rs --Services::derive--------> sink.rs
//!
//!   runner.rs  reads the log once for all edges, and commits their cursors
//!   edge.rs    progress of one edge, and which definition applies to which event
//!   gate.rs    keeps key order when the source gets more partitions
//!   source.rs  the input of `arqon-edges`, which transforms one event deterministically
//!   outlet.rs  ordered in-flight batches for one target partition
//!   blocked.rs references to the events whose outputs the target has refused
//!   sink.rs    writes each output exactly once
//! ```

mod blocked;
mod edge;
mod gate;
mod outlet;
mod runner;
mod sink;
mod source;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use antidote::Mutex;
use arqon_proto::wire;
use arqon_spine_core::state::{self, layouts::partition_count_at};

use self::runner::Runner;
pub use self::sink::Derived;
pub(super) use self::{sink::EdgeSink, source::Source};
use super::{Replica, term::Leading};

/// The edges that read this partition.
#[derive(Clone)]
pub(super) struct Circuits {
    replica: Arc<Replica>,
    /// Progress of the running edges, while this replica leads.
    progress: Arc<Mutex<Vec<wire::EdgeProgress>>>,
}

impl Circuits {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, progress: Arc::default() }
    }

    /// Runs the circuits for as long as this replica leads.
    pub(super) async fn run(self, leading: Leading) {
        let Self { replica, progress } = self;
        // Most partitions have none.
        let has_edges = |_: &u64| replica.machine.lock().state.edges().iter().next().is_some();
        if replica.machine.edges().wait_for(has_edges).await.is_ok() {
            Runner::new(replica, leading, progress).run().await;
        }
    }

    /// The edges recorded in this log, with their progress on this leader.
    pub(super) fn statuses(&self) -> Vec<wire::EdgeProgress> {
        let running = self.progress.lock().clone();
        let shared = self.replica.machine.lock();
        let status = |(edge_id, edge): (u64, &state::Edge)| {
            let known = running.iter().find(|progress| progress.edge_id == edge_id).cloned().unwrap_or_default();
            let stopped = edge.stopped().map(|stop| vec![stop.reason.clone()]);
            let target = edge.boundaries().first().and_then(|boundary| boundary.definition.as_ref()?.target.as_ref());
            let next = if stopped.is_some() { edge.cursor() } else { known.next.max(edge.cursor()) };
            // Only the committed cursor also binds a later leader.
            let is_at_fence = edge.fenced_from().is_some_and(|from| from <= edge.cursor());
            wire::EdgeProgress {
                edge_id,
                next,
                reached_fence: edge.definition().target.as_ref().filter(|_| is_at_fence).map_or(0, |it| it.edge_fence),
                stopped: stopped.is_some(),
                problems: stopped.unwrap_or(known.problems),
                revision: edge.definition().revision,
                resumes: edge.resumes(),
                source_partition_count: partition_count_at(shared.state.layouts(), edge.cursor()),
                target_partition_count: target.map_or(0, |target| target.partition_count),
                ..known
            }
        };
        shared.state.edges().iter().map(status).collect()
    }
}
