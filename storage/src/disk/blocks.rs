//! Page-aligned buffers for block I/O.

use std::io;
use std::sync::OnceLock;

use antidote::{Mutex, MutexGuard};
use bytes::Bytes;
use memmap2::{Mmap, MmapMut};

use crate::layout::BLOCK_SIZE;

/// Maximum zero bytes per write.
const ZEROES_SIZE: usize = 1 << 20;

/// Maximum size of one direct I/O read: 1 MiB of batches, plus the distance from an index point to the first of them.
pub(crate) const READ_SIZE_MAX: usize = (1 << 20) + (128 << 10);
/// Maximum direct I/O read buffers per process. A buffer is in use until its last slice is dropped.
const READ_BUFFER_COUNT_MAX: usize = 64;

/// Allocates whole blocks, page-aligned and zeroed. Uses no memory until it is touched.
///
/// # Errors
/// Out of memory.
pub(crate) fn buffer(size: usize) -> io::Result<MmapMut> {
    assert!(size > 0 && size.is_multiple_of(BLOCK_SIZE), "the size is a positive multiple of the block size");
    MmapMut::map_anon(size)
}

/// Up to `size` zero bytes in whole blocks, at most one write's worth. The buffer is never written, so it is backed
/// entirely by the kernel's zero page.
///
/// # Errors
/// Out of memory.
pub(crate) fn zeroes(size: u64) -> io::Result<&'static [u8]> {
    static ZEROES: OnceLock<Mmap> = OnceLock::new();
    let zeroes = match ZEROES.get() {
        Some(zeroes) => zeroes,
        None => {
            let fresh = buffer(ZEROES_SIZE)?.make_read_only()?;
            ZEROES.get_or_init(|| fresh)
        }
    };
    Ok(&zeroes[..usize::try_from(size).unwrap_or(usize::MAX).min(ZEROES_SIZE)])
}

/// The first block boundary at or after `at`.
pub(crate) fn round_up(at: u64) -> u64 {
    at.next_multiple_of(BLOCK_SIZE as u64)
}

/// The last block boundary at or before `at`.
pub(crate) fn round_down(at: u64) -> u64 {
    at - at % BLOCK_SIZE as u64
}

/// Pool of read buffers. Faulting in new memory costs more than the read itself.
#[derive(Default)]
struct ReadBuffers {
    free: Vec<MmapMut>,
    allocated_count: usize,
}

fn read_buffers() -> MutexGuard<'static, ReadBuffers> {
    static BUFFERS: Mutex<ReadBuffers> = Mutex::new(ReadBuffers { free: Vec::new(), allocated_count: 0 });
    BUFFERS.lock()
}

/// A buffer that returns to the pool when dropped.
pub(crate) struct ReadBuffer(Option<MmapMut>);

impl ReadBuffer {
    /// A buffer of [`READ_SIZE_MAX`] bytes; `None` when all are in use.
    pub fn take() -> Option<Self> {
        let mut buffers = read_buffers();
        if let Some(buffer) = buffers.free.pop() {
            return Some(Self(Some(buffer)));
        }
        if buffers.allocated_count == READ_BUFFER_COUNT_MAX {
            return None;
        }
        let fresh = buffer(READ_SIZE_MAX).ok()?;
        buffers.allocated_count += 1;
        Some(Self(Some(fresh)))
    }

    pub fn bytes_mut(&mut self) -> &mut [u8] {
        self.0.as_deref_mut().unwrap_or_default()
    }

    /// The first `size` bytes. The buffer returns to the pool when the last slice is dropped.
    pub fn into_bytes(self, size: usize) -> Bytes {
        Bytes::from_owner(self).slice(..size)
    }
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        read_buffers().free.extend(self.0.take());
    }
}
