//! Tracks which bytes of a segment file readers hold, so that erasing never changes mapped memory that is in use.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use antidote::{Mutex, MutexGuard};
use bytes::Bytes;

use crate::disk::File;

/// The zero-copy views of one segment's current file.
#[derive(Clone, Default)]
pub(crate) struct Views(Arc<Mutex<Held>>);

#[derive(Default)]
struct Held {
    ranges: BTreeMap<u64, Range<u64>>,
    next_id: u64,
    is_overwriting: bool,
}

/// Holds its range until the last slice of it is dropped.
struct View {
    bytes: Bytes,
    views: Views,
    id: u64,
}

impl AsRef<[u8]> for View {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.views.lock().ranges.remove(&self.id);
    }
}

impl Views {
    fn lock(&self) -> MutexGuard<'_, Held> {
        self.0.lock()
    }

    /// Like [`File::view`], but copies during an overwrite.
    pub fn read(
        &self,
        current_file: impl FnOnce() -> io::Result<Arc<dyn File>>,
        at: u64,
        size: usize,
        capacity: u64,
    ) -> io::Result<Bytes> {
        let mut held = self.lock();
        let file = current_file()?;
        if held.is_overwriting {
            drop(held);
            let mut bytes = vec![0; size];
            if file.read_at(&mut bytes, at)? < size {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            return Ok(bytes.into());
        }
        let id = held.next_id;
        held.next_id += 1;
        held.ranges.insert(id, at..at + size as u64);
        drop(held);
        let mut view = View { bytes: Bytes::new(), views: self.clone(), id };
        view.bytes = file.view(at, size, capacity)?;
        Ok(Bytes::from_owner(view))
    }

    /// Runs `write` unless a reader holds a part of `range`. Only the log's queued operations may call this.
    pub fn overwrite<T>(&self, range: Range<u64>, write: impl FnOnce() -> T) -> Option<T> {
        let mut held = self.lock();
        if held.ranges.values().any(|view| view.start < range.end && range.start < view.end) {
            return None;
        }
        held.is_overwriting = true;
        drop(held);
        let written = write();
        self.lock().is_overwriting = false;
        Some(written)
    }

    /// Runs `replace`, which changes the current file, and forgets the views of the old one.
    pub fn replace_file<T>(&self, replace: impl FnOnce() -> T) -> T {
        let mut held = self.lock();
        held.ranges.clear();
        replace()
    }
}
