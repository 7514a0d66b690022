//! Whether the cluster has an archive.

use arqon_proto::{FORMAT_ARCHIVE, wire::ClusterArchive};

use super::MetadataState;
use crate::error::{Error, ErrorKind, error};

impl MetadataState {
    /// The cluster's archive. Partitions use it once it is claimed.
    #[must_use]
    pub fn archive(&self) -> Option<&ClusterArchive> {
        self.archive.as_ref()
    }

    pub(super) fn set_archive(&mut self, mut archive: ClusterArchive) -> Result<(), Error> {
        self.require_format(FORMAT_ARCHIVE)?;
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
