//! Whether the cluster has an archive, and the retention hold after a restore.

use arqon_proto::{
    Feature,
    wire::{ClusterArchive, RestoreHold},
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};

use super::{MetadataState, Topic};

impl MetadataState {
    /// The cluster's archive. Partitions use it once it is claimed.
    #[must_use]
    pub fn archive(&self) -> Option<&ClusterArchive> {
        self.archive.as_ref()
    }

    /// The hold that a restore has placed on age-based retention.
    pub fn restore_hold(&self) -> Option<RestoreHold> {
        self.restore_hold
    }

    /// Whether that hold, or the one from its own restore, applies to `topic`.
    pub fn is_held_by_restore(&self, topic: &Topic) -> bool {
        topic.restore_hold || self.restore_hold.is_some_and(|hold| topic.id < hold.next_topic)
    }

    pub(super) fn release_retention(&mut self) -> Result<(), Error> {
        self.require_feature(Feature::RestoreHold)?;
        self.restore_hold = None;
        Ok(())
    }

    pub(super) fn set_archive(&mut self, mut archive: ClusterArchive) -> Result<(), Error> {
        self.require_feature(Feature::Archive)?;
        if let Some(restore) = self.running_restores().next().filter(|_| archive.disabled) {
            let problem = format!(
                "topic {0:?} of tenant {1:?} is being restored; first run `arqon topic undelete {0} --cancel`",
                restore.topic, restore.tenant
            );
            return Err(invalid("archive", problem));
        }
        match &self.archive {
            Some(known) if known.id == archive.id => archive.claimed |= known.claimed,
            // An id is recorded before it is claimed, so a late copy of a command cannot undo a `disabled`.
            None if !archive.claimed => {}
            _ => return Err(error(ErrorKind::AlreadyExists, "the cluster's archive was changed in the meantime")),
        }
        self.archive = (!archive.disabled).then_some(archive);
        Ok(())
    }
}
