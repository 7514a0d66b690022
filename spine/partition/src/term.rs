//! Leader-only tasks, which change state only by proposing entries.
//!
//! Their in-memory state is dropped when the term ends. The next leader, which may be this node again, starts from the
//! applied state. An entry with an unknown outcome may still be applied, so call [`Leading::barrier`] before
//! making decisions based on the state.

use std::sync::Arc;

use arqon_proto::{Term, wire};
use arqon_raft::{Applied, ProposeError};
use futures_util::future::BoxFuture;
use tokio::{sync::watch, time::Instant};

use super::{
    Replica,
    log::{SubmitQueue, WeakSubmitQueue},
    replica::leading_term_of,
};

/// A term in which this replica leads and takes writes.
#[derive(Clone)]
pub(crate) struct Leading {
    replica: Arc<Replica>,
    submissions: SubmitQueue,
    term: Term,
}

impl Leading {
    /// The current term, if this replica leads and the partition is not closing.
    pub(super) fn now(replica: &Arc<Replica>, submissions: &WeakSubmitQueue) -> Option<Self> {
        let term = replica.leading_term()?;
        let submissions = submissions.upgrade()?;
        Some(Self { replica: replica.clone(), submissions, term })
    }

    pub(super) fn term(&self) -> Term {
        self.term
    }

    pub(super) fn submissions(&self) -> &SubmitQueue {
        &self.submissions
    }

    pub(super) fn is_over(&self) -> bool {
        self.replica.leading_term() != Some(self.term)
    }

    /// Waits for the end of the term.
    async fn over(&self) {
        let mut status = self.replica.group.watch();
        // The predicate runs under the status lock. Borrowing the status again would deadlock behind a waiting writer.
        // An error means that the group is gone.
        let _ = status.wait_for(|status| leading_term_of(status) != Some(self.term)).await;
    }

    /// Proposes a control entry. Resolves when the entry is applied locally.
    ///
    /// # Errors
    /// NotLeader and Overloaded: nothing was written. After other errors the entry may have been written.
    pub(super) fn propose(
        &self,
        record: wire::ControlRecord,
    ) -> impl Future<Output = Result<Applied, ProposeError>> + Send + use<> {
        self.submissions.propose_control(self.term, record)
    }

    /// Barrier: commits an empty entry. After that, every earlier proposal is either applied or never will be.
    ///
    /// # Errors
    /// As [`Self::propose`]. The outcome of earlier proposals then remains unknown.
    pub(super) async fn barrier(&self) -> Result<(), ProposeError> {
        self.propose(wire::ControlRecord::default()).await.map(drop)
    }
}

/// Runs `work` in each term in which this replica leads, and drops it when the term ends, until `closing` turns true.
/// Restarts `work` if it returns.
pub(super) async fn in_each_term(
    replica: Arc<Replica>,
    submissions: WeakSubmitQueue,
    mut closing: watch::Receiver<bool>,
    mut work: impl FnMut(Leading) -> BoxFuture<'static, ()> + Send,
) {
    let mut status = replica.group.watch();
    let terms = async {
        loop {
            status.borrow_and_update();
            if let Some(leading) = Leading::now(&replica, &submissions) {
                if replica.elected.borrow().is_none_or(|(term, _)| term < leading.term) {
                    replica.elected.send_replace(Some((leading.term, Instant::now())));
                }
                tokio::select! {
                    biased;
                    () = leading.over() => {}
                    () = work(leading.clone()) => {}
                }
            } else if status.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        _ = closing.wait_for(|is_closing| *is_closing) => {}
        () = terms => {}
    }
}
