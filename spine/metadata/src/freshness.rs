//! The one rule for everything that a node decides from its copy of the metadata (ADR 55).
//!
//! ```text
//!   Unchecked ──caught up, or no peer is ahead after 3 s──► Usable ◄──caught up── Outdated
//!                                                             '──behind a peer for 3 s──^
//! ```
//!
//! Only a usable copy serves clients. That needs no quorum, so an election stalls nothing. Deleting data also needs a
//! recent confirmation from a quorum.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{
    RaftIndex,
    planted::{self, Bug},
};
use arqon_spine_core::error::{Error, ErrorKind, error, starting};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{MetadataGroup, Published};

/// How long a node may lack an entry that it knows to be committed.
const LAG_TIME_MAX: Duration = Duration::from_secs(3);
/// How long a starting node waits to hear from the others.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a quorum's confirmation allows deletions, from when it was requested.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(5);
const RETRY_AFTER_MS: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Unchecked,
    Usable,
    Outdated,
}

/// What this node knows about the age of its metadata.
pub(super) struct Freshness {
    state: watch::Sender<State>,
    /// The highest index that is known to be committed.
    committed: watch::Sender<RaftIndex>,
    started_at: Instant,
    confirmed_at: Mutex<Option<Instant>>,
    /// The metadata with which tokens are verified.
    verifier: Follower,
}

impl Default for Freshness {
    fn default() -> Self {
        Self {
            state: watch::Sender::new(State::Unchecked),
            committed: watch::Sender::default(),
            started_at: Instant::now(),
            confirmed_at: Mutex::default(),
            verifier: Follower::default(),
        }
    }
}

impl Freshness {
    /// Records that this node has applied everything that was committed at `time`.
    pub(super) fn confirm(&self, time: Instant) {
        let mut confirmed_at = self.confirmed_at.lock();
        *confirmed_at = Some(time).max(*confirmed_at);
    }

    /// Corrects an index that a peer has reported from before an unsafe recovery, and that was never committed here.
    pub(super) fn reset_committed(&self, index: RaftIndex) {
        self.committed.send_replace(index);
    }

    /// Returns the previous state.
    fn set(&self, state: State) -> State {
        let previous = *self.state.borrow();
        self.state.send_if_modified(|known| std::mem::replace(known, state) != state);
        previous
    }

    async fn wait_for(&self, is_wanted: impl FnMut(&State) -> bool) {
        self.state.subscribe().wait_for(is_wanted).await.expect("self holds the sender");
    }
}

/// The progress of a task that derives its own state from the metadata.
#[derive(Default)]
pub struct Follower(watch::Sender<Weak<Published>>);

impl Follower {
    pub fn record(&self, published: &Arc<Published>) {
        self.0.send_replace(Arc::downgrade(published));
    }

    pub fn is_current(&self, metadata: &MetadataGroup) -> bool {
        self.0.borrow().as_ptr() == Arc::as_ptr(&metadata.published())
    }

    /// Checks `condition` now and after each step of the task, until it holds.
    pub async fn wait_until(&self, condition: impl Fn() -> bool) {
        let mut steps = self.0.subscribe();
        while !condition() {
            steps.changed().await.expect("self holds the sender");
        }
    }

    pub async fn caught_up(&self, metadata: &MetadataGroup) {
        self.wait_until(|| self.is_current(metadata)).await;
    }
}

impl MetadataGroup {
    pub fn verifier_progress(&self) -> &Follower {
        &self.freshness.verifier
    }

    fn applied_index(&self) -> RaftIndex {
        self.group().readable().borrow().index.unwrap_or_default()
    }

    /// The highest index that this node knows to be committed.
    pub(super) fn known_index(&self) -> RaftIndex {
        self.applied_index().max(*self.freshness.committed.borrow())
    }

    /// The index for health reports. Only an outdated node passes on what it has heard, so that a wrong index dies out.
    pub fn reported_index(&self) -> RaftIndex {
        if self.is_outdated() { self.known_index() } else { self.applied_index() }
    }

    /// Records what a peer knows to be committed.
    pub fn note_committed(&self, index: RaftIndex) {
        self.freshness.committed.send_if_modified(|known| std::mem::replace(known, index.max(*known)) < index);
    }

    /// Waits until the entries through `index` are applied, also to the verification of tokens.
    pub async fn applied_through(&self, index: RaftIndex) {
        if self.group().readable().wait_for(|readable| readable.index.unwrap_or_default() >= index).await.is_err() {
            // The replica has stopped.
            return std::future::pending().await;
        }
        self.freshness.verifier.caught_up(self).await;
    }

    /// Whether this node has missed a change that another node knows.
    pub fn is_outdated(&self) -> bool {
        *self.freshness.state.borrow() == State::Outdated
    }

    /// Waits until [`Self::is_outdated`], and returns the error for clients.
    pub async fn outdated(&self) -> Error {
        self.freshness.wait_for(|state| *state == State::Outdated).await;
        self.outdated_error()
    }

    /// Waits for the check after the start, which takes at most three seconds.
    pub async fn checked(&self) {
        self.freshness.wait_for(|state| *state != State::Unchecked).await;
    }

    /// Checks that this node may serve a request.
    ///
    /// # Errors
    /// OVERLOADED, with a retry delay.
    pub fn require_usable(&self) -> Result<(), Error> {
        let state = *self.freshness.state.borrow();
        match state {
            State::Usable if self.may_serve() => Ok(()),
            State::Usable | State::Unchecked => Err(starting(self.node())),
            State::Outdated => Err(self.outdated_error()),
        }
    }

    fn outdated_error(&self) -> Error {
        let message = format_args!(
            "node {} has outdated metadata, and serves no clients until it has caught up; use another node, and see \
             `arqon cluster status`",
            self.node()
        );
        error(ErrorKind::Overloaded, message).retry_after(RETRY_AFTER_MS)
    }

    /// The time since a quorum last confirmed this node's metadata, or since the start.
    pub fn unconfirmed_time(&self) -> Duration {
        self.freshness.confirmed_at.lock().unwrap_or(self.freshness.started_at).elapsed()
    }

    /// Whether data may be deleted by this node's metadata.
    pub fn is_confirmed(&self) -> bool {
        let is_recent = self.freshness.confirmed_at.lock().is_some_and(|at| at.elapsed() <= CONFIRMATION_LIFETIME);
        (is_recent && self.applied_index() >= self.known_index()) || planted::has(Bug::OutdatedSettings)
    }

    /// One line for the cluster's status, unless this node serves and deletes as usual.
    pub fn freshness_problem(&self) -> Option<String> {
        if self.is_outdated() {
            let problem = "the metadata is outdated, so this node serves no clients and deletes nothing; check its disk and \
                           its links to the other nodes";
            return Some(problem.to_owned());
        }
        let problem = "retention and compaction are paused until a quorum confirms this node's metadata";
        (self.unconfirmed_time() > 2 * CONFIRMATION_LIFETIME).then(|| problem.to_owned())
    }

    /// Runs until it is aborted.
    pub async fn track_freshness(self) {
        let mut committed = self.freshness.committed.subscribe();
        let mut has_grace = timeout(CHECK_TIMEOUT, self.caught_up()).await.is_ok();
        // This node may have confirmed such a command, and crashed before it recorded the commit.
        if !has_grace
            && !self.published().state.is_bootstrapping()
            && self.may_have_command_from(self.applied_index().next())
        {
            self.freshness.set(State::Outdated);
            self.caught_up().await;
        }
        self.freshness.verifier.caught_up(&self).await;
        loop {
            let goal = *committed.borrow_and_update();
            let grace = if has_grace && self.group().stopped().is_none() { LAG_TIME_MAX } else { Duration::ZERO };
            let started_at = Instant::now();
            let expiry = async {
                sleep(grace).await;
                if !planted::has(Bug::OutdatedSettings) && self.freshness.set(State::Outdated) != State::Outdated {
                    tracing::error!(index = goal.0, "the metadata is outdated; this node stops serving clients");
                }
                std::future::pending().await
            };
            tokio::select! {
                biased;
                () = self.applied_through(goal) => {}
                _ = committed.wait_for(|index| *index < goal) => continue,
                () = expiry => {}
            }
            // After a long wait, the goal itself may be outdated.
            if started_at.elapsed() < LAG_TIME_MAX || *committed.borrow() == goal {
                if self.freshness.set(State::Usable) == State::Outdated {
                    tracing::info!("the metadata is current again");
                }
                committed.wait_for(|index| *index > goal).await.expect("self holds the sender");
            }
            has_grace = !self.is_starting();
        }
    }
}
