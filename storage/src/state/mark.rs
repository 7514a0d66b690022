//! Tracks pending updates to a log's durable mark.

use crate::position::LogPosition;

/// Each flush writes a mark with the committed position, and the next flush syncs it. A mark that no flush has synced
/// is *due*: the housekeeper watches the log and syncs the mark when the log goes idle.
#[derive(Default)]
pub(crate) struct MarkDue {
    committed: Option<LogPosition>,
    /// A mark was written and not synced, or a committed position not written.
    is_due: bool,
    is_watched: bool,
}

impl MarkDue {
    /// For a log whose mark is durable.
    pub fn new(committed: Option<LogPosition>) -> Self {
        Self { committed, ..Self::default() }
    }

    /// The last recorded committed position.
    pub fn committed(&self) -> Option<LogPosition> {
        self.committed
    }

    /// Records a committed position. Returns false if it is not newer.
    pub fn commit(&mut self, position: LogPosition) -> bool {
        let is_newer = self.committed.is_none_or(|committed| committed < position);
        if is_newer {
            self.committed = Some(position);
            self.is_due = true;
        }
        is_newer
    }

    /// A mark was written.
    pub fn note_written(&mut self) {
        self.is_due = true;
    }

    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// Clears and returns the due flag. If it was set, the caller must sync the mark.
    pub fn take(&mut self) -> bool {
        std::mem::take(&mut self.is_due)
    }

    /// Sets the watched flag. Returns false if it was already set.
    pub fn watch(&mut self) -> bool {
        !std::mem::replace(&mut self.is_watched, true)
    }

    /// Clears the watched flag. Call `watch` to have the log checked again.
    pub fn end_watch(&mut self) {
        self.is_watched = false;
    }
}
