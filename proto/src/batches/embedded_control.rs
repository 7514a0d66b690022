//! Queue commands in a data entry, so that a job and its grant take one commit (ADR 57).
//!
//! ```text
//!   stamp section of a batch without stamps:  0x7a | length (varint) | ControlRecord
//! ```
//!
//! The commands are applied after the records. Clients never receive them.

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};

use crate::{Batch, BatchKind};

/// The key of a field that `Stamps` reserves, so that no stamps start with it.
const MARKER: u8 = 15 << 3 | 2;

/// Whether a batch with this stamp section has stamps.
pub(crate) fn has_stamps(section: &[u8]) -> bool {
    section.first().is_some_and(|first| *first != MARKER)
}

impl Batch {
    /// The encoded commands of a control entry, or those that are embedded in a data entry.
    #[must_use]
    pub fn control(&self) -> Option<&[u8]> {
        match self.header.kind {
            BatchKind::Control => Some(&self.records),
            BatchKind::Data => {
                let mut record = self.stamps.strip_prefix(&[MARKER])?;
                decode_varint(&mut record).ok()?;
                Some(record)
            }
            BatchKind::Raft => None,
        }
    }

    /// Embeds an encoded `ControlRecord`.
    ///
    /// # Panics
    /// If the batch has stamps, or would exceed its size limit.
    pub fn embed_control(&mut self, record: &[u8]) {
        assert!(self.stamps.is_empty(), "commands would replace the stamps");
        let mut section = vec![MARKER];
        encode_varint(record.len() as u64, &mut section);
        section.extend_from_slice(record);
        self.set_stamps(section.into());
    }

    /// Removes embedded commands, which leaves the batch as its producer sent it.
    pub fn clear_control(&mut self) {
        if self.stamps.starts_with(&[MARKER]) {
            self.set_stamps(Bytes::new());
        }
    }
}
