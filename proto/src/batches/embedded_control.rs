//! Queue commands in a data entry, so that a job and its grant take one commit (ADR 57).
//!
//! ```text
//!   stamp section:  0x7a | length (varint) | ControlRecord | stamps (from format 20 on)
//! ```
//!
//! The commands are applied after the records. Clients never receive them.

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};

use crate::{Batch, BatchKind};

/// The key of a field that `Stamps` reserves, so that no stamps start with it.
const MARKER: u8 = 15 << 3 | 2;

/// Splits a stamp section that has commands into those and the stamps.
fn split(section: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = section.strip_prefix(&[MARKER])?;
    let size = decode_varint(&mut rest).ok()?;
    rest.split_at_checked(usize::try_from(size).ok()?)
}

/// The stamps of a stamp section; `None` if it has none.
pub(crate) fn stamps_in(section: &Bytes) -> Option<Bytes> {
    let stamps = split(section).map_or(&section[..], |(_, stamps)| stamps);
    (!stamps.is_empty()).then(|| section.slice_ref(stamps))
}

impl Batch {
    /// Whether the stamp section has stamps, and not only commands.
    #[must_use]
    pub fn has_stamps(&self) -> bool {
        stamps_in(&self.stamps).is_some()
    }

    /// The encoded commands of a control entry, or those that are embedded in a data entry.
    #[must_use]
    pub fn control(&self) -> Option<&[u8]> {
        match self.header.kind {
            BatchKind::Control => Some(&self.records),
            BatchKind::Data => split(&self.stamps).map(|(record, _)| record),
            BatchKind::Raft => None,
        }
    }

    /// Embeds an encoded `ControlRecord`.
    ///
    /// # Panics
    /// If the batch would exceed its size limit.
    pub fn embed_control(&mut self, record: &[u8]) {
        let mut section = vec![MARKER];
        encode_varint(record.len() as u64, &mut section);
        section.extend_from_slice(record);
        section.extend_from_slice(&self.stamps);
        self.set_stamps(section.into());
    }

    /// Removes embedded commands, which leaves the batch as its producer sent it.
    pub fn clear_control(&mut self) {
        if self.stamps.starts_with(&[MARKER]) {
            self.set_stamps(stamps_in(&self.stamps).unwrap_or_default());
        }
    }
}
