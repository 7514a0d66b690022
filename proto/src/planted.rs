//! Injected bugs and crash points for the fault tests. Without the feature `planted`, every check here is a constant
//! and the code is compiled out.
//!
//! Injected bugs show that the fault tests can detect real ones. `testing/planted/` builds the same binaries with this
//! feature, and an environment variable selects the bug ([`BUG_VARIABLE`]) or the point at which the process dies as in
//! a power failure ([`CRASH_VARIABLE`]).

/// Names the one planted bug of a process.
pub const BUG_VARIABLE: &str = "ARQON_PLANTED";
/// Overrides the segment size, in bytes, so that per-segment crash points are reached quickly.
pub const SEGMENT_VARIABLE: &str = "ARQON_SEGMENT_SIZE";
/// Selects a crash point and how many times to pass it before crashing, as in `segment-named:3`.
pub const CRASH_VARIABLE: &str = "ARQON_CRASH_AT";
/// Triggers [`Bug::ApplyPanics`] and [`Bug::TaskPanics`].
pub const PANIC_TRIGGER: &str = "planted-panic";

/// A deliberately broken guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Groups are acknowledged without a flush of the disk.
    AckBeforeFlush,
    /// Direct writes on ext4 are acknowledged while they are still in the device's write cache.
    NoSharedFlush,
    /// Recovery treats any damage as the end of the log.
    CutAtDamage,
    /// A vote is granted without being persisted.
    VoteNotSaved,
    /// Bytes read from a segment are not compared with their checksums.
    ReadWithoutChecksum,
    /// Directories are never fsynced, so new file names may not be durable.
    NoDirectorySync,
    /// Checkpoints forget the producers' sequences.
    SequencesNotInCheckpoint,
    /// A linearizable read skips the quorum check.
    StaleLeaderRead,
    /// A former lease owner can still write a result and settle the job again.
    UnfencedLease,
    /// What recovery found above the durable mark is taken as durable.
    RecoveredTailNotSynced,
    /// Access tokens never expire.
    ExpiryIgnored,
    /// A circuit commits its input offset while the outputs are still in flight.
    OffsetBeforeOutput,
    /// A former owner of a partition can commit offsets for its consumer group, even as a non-member.
    UnfencedCommit,
    /// An event is written although its policy returned no verdict.
    PolicyFailsOpen,
    /// Applying an event whose payload is [`PANIC_TRIGGER`] panics after it has changed the partition's state.
    ApplyPanics,
    /// A node-wide background task panics once a topic is named [`PANIC_TRIGGER`].
    TaskPanics,
    /// An exclusive queue forgets which jobs have fired, so a job fires again after its gateway fails.
    FiresTwice,
    /// Local retention deletes segments that are not in the archive yet.
    TrimBeforeUpload,
    /// A new leader's first upload starts one entry late, and the archive's index accepts the gap.
    ArchiveGap,
    /// Releasing a rig drops its unreported pulse, so an emergency stop reports silence while the hardware is on.
    ForgetsOpenPulse,
    /// A compaction pass drops new tombstones, so a reader that has seen the value never learns of its deletion.
    TombstoneDroppedEarly,
    /// The log of a compacted partition is trimmed past the entries of its base.
    TrimPastBase,
    /// A change of the settings is acknowledged for all nodes without asking them, and a node that has missed it keeps
    /// serving and deleting.
    OutdatedSettings,
    /// A node ignores its saved time, so it deletes by a wrong clock as soon as it starts.
    TimeNotHeld,
    /// A former lease owner can still store steps while another worker has the job.
    UnfencedStep,
}

impl Bug {
    /// All of them.
    pub const ALL: [Self; 25] = [
        Self::AckBeforeFlush,
        Self::NoSharedFlush,
        Self::CutAtDamage,
        Self::VoteNotSaved,
        Self::ReadWithoutChecksum,
        Self::NoDirectorySync,
        Self::SequencesNotInCheckpoint,
        Self::StaleLeaderRead,
        Self::UnfencedLease,
        Self::RecoveredTailNotSynced,
        Self::ExpiryIgnored,
        Self::OffsetBeforeOutput,
        Self::UnfencedCommit,
        Self::PolicyFailsOpen,
        Self::ApplyPanics,
        Self::TaskPanics,
        Self::FiresTwice,
        Self::TrimBeforeUpload,
        Self::ArchiveGap,
        Self::ForgetsOpenPulse,
        Self::TombstoneDroppedEarly,
        Self::TrimPastBase,
        Self::OutdatedSettings,
        Self::TimeNotHeld,
        Self::UnfencedStep,
    ];

    /// As it is written in [`BUG_VARIABLE`].
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::AckBeforeFlush => "ack-before-flush",
            Self::NoSharedFlush => "no-shared-flush",
            Self::CutAtDamage => "cut-at-damage",
            Self::VoteNotSaved => "vote-not-saved",
            Self::ReadWithoutChecksum => "read-without-checksum",
            Self::NoDirectorySync => "no-directory-sync",
            Self::SequencesNotInCheckpoint => "sequences-not-in-checkpoint",
            Self::StaleLeaderRead => "stale-leader-read",
            Self::UnfencedLease => "unfenced-lease",
            Self::RecoveredTailNotSynced => "recovered-tail-not-synced",
            Self::ExpiryIgnored => "expiry-ignored",
            Self::OffsetBeforeOutput => "offset-before-output",
            Self::UnfencedCommit => "unfenced-commit",
            Self::PolicyFailsOpen => "policy-fails-open",
            Self::ApplyPanics => "apply-panics",
            Self::TaskPanics => "task-panics",
            Self::FiresTwice => "fires-twice",
            Self::TrimBeforeUpload => "trim-before-upload",
            Self::ArchiveGap => "archive-gap",
            Self::ForgetsOpenPulse => "forgets-open-pulse",
            Self::TombstoneDroppedEarly => "tombstone-dropped-early",
            Self::TrimPastBase => "trim-past-base",
            Self::OutdatedSettings => "outdated-settings",
            Self::TimeNotHeld => "time-not-held",
            Self::UnfencedStep => "unfenced-step",
        }
    }
}

/// Whether this binary was built with injected bugs.
pub const IS_PLANTED: bool = cfg!(feature = "planted");

/// Every crash point, by the name that [`crash_point`] is given.
pub const CRASH_POINTS: &[&str] = &[
    // Flushing a group of entries.
    "group-written",
    "group-flushed",
    "mark-written",
    // A new segment.
    "segment-written",
    "segment-named",
    "segment-begun",
    "segment-in-manifest",
    // A new segment in a recycled file.
    "recycle-written",
    "recycle-named",
    // Replacing the manifest, which each of these operations does.
    "manifest-written",
    "manifest-named",
    // A truncation.
    "truncate-marked",
    "truncate-in-manifest",
    "truncate-removed",
    // Retention.
    "retention-proposed",
    "retention-checkpoint",
    "purge-in-manifest",
    "purge-removed",
    // A compaction pass.
    "base-part-written",
    "base-installed",
    // Moving purged segment files into the pool.
    "retire-renamed",
    "retire-removed",
    "retire-pooled",
    // Sending and installing a snapshot.
    "snapshot-part-sent",
    "snapshot-received",
    "install-checkpoint",
    "install-in-manifest",
    "install-removed",
    // Replacing small files.
    "vote-written",
    "vote-named",
    "checkpoint-written",
    "checkpoint-named",
    "checkpoint-pruned",
    "index-written",
    // Repair of damage.
    "repair-written",
    "repair-named",
    // Top-level files of the data directory.
    "node-file-written",
    "node-file-named",
    // A circuit's outputs, and the entry that records its offset.
    "outputs-written",
    "cursor-written",
    // Between the commit of a result and the ack that came with it.
    "result-unsettled",
    // A log that is created or deleted.
    "log-created",
    "log-deleted",
    // Opening a log after a crash.
    "recovery-marked",
    "recovery-cleaned",
];

/// Whether this process has `bug`.
#[cfg(not(feature = "planted"))]
#[must_use]
#[inline(always)]
pub const fn has(_bug: Bug) -> bool {
    false
}

/// Kills the process if this is the selected crash point.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn crash_point(_name: &'static str) {}

/// Whether this is the selected crash point.
#[cfg(not(feature = "planted"))]
#[must_use]
#[inline(always)]
pub const fn crashes_at(_name: &'static str) -> bool {
    false
}

/// The segment size override in bytes, if set.
#[cfg(not(feature = "planted"))]
#[must_use]
#[inline(always)]
pub const fn segment_size() -> Option<u64> {
    None
}

#[cfg(feature = "planted")]
pub use chosen::{crash_point, crashes_at, has, segment_size};

#[cfg(feature = "planted")]
mod chosen {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::{BUG_VARIABLE, Bug, CRASH_POINTS, CRASH_VARIABLE, SEGMENT_VARIABLE};

    static BUG: LazyLock<Option<Bug>> = LazyLock::new(|| {
        let name = std::env::var(BUG_VARIABLE).ok()?;
        let bug = Bug::ALL.into_iter().find(|bug| bug.name() == name);
        Some(bug.unwrap_or_else(|| panic!("{BUG_VARIABLE}: no planted bug has the name {name:?}")))
    });

    struct Crash {
        name: String,
        /// How many more times the point is passed before the crash.
        left: AtomicU64,
    }

    static CRASH: LazyLock<Option<Crash>> = LazyLock::new(|| {
        let text = std::env::var(CRASH_VARIABLE).ok()?;
        let (name, count) = text.split_once(':').unwrap_or((&text, "0"));
        let left = count.parse().unwrap_or_else(|_| panic!("{CRASH_VARIABLE}: {count:?} is not a number"));
        assert!(CRASH_POINTS.contains(&name), "{CRASH_VARIABLE}: no crash point has the name {name:?}");
        Some(Crash { name: name.to_owned(), left: AtomicU64::new(left) })
    });

    /// Whether this process has `bug`.
    #[must_use]
    pub fn has(bug: Bug) -> bool {
        *BUG == Some(bug)
    }

    /// The segment size override in bytes, if set.
    ///
    /// # Panics
    /// If the value is not a number.
    #[must_use]
    pub fn segment_size() -> Option<u64> {
        let text = std::env::var(SEGMENT_VARIABLE).ok()?;
        Some(text.parse().unwrap_or_else(|_| panic!("{SEGMENT_VARIABLE}: {text:?} is not a number")))
    }

    /// Whether this is the selected crash point.
    #[must_use]
    pub fn crashes_at(name: &'static str) -> bool {
        CRASH.as_ref().is_some_and(|crash| crash.name == name)
    }

    /// Kills the process if this is the selected crash point, without flushing, closing or notifying anything.
    ///
    /// # Panics
    /// If `name` is not in [`CRASH_POINTS`].
    pub fn crash_point(name: &'static str) {
        assert!(CRASH_POINTS.contains(&name), "{name} is not listed");
        let Some(crash) = CRASH.as_ref().filter(|crash| crash.name == name) else { return };
        let before = crash.left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        if before.is_err() {
            eprintln!("crash point {name} reached");
            std::process::abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique() {
        let names = Bug::ALL.map(Bug::name);
        for names in [&names[..], CRASH_POINTS] {
            let different: std::collections::BTreeSet<_> = names.iter().collect();
            assert_eq!(different.len(), names.len());
        }
    }
}
