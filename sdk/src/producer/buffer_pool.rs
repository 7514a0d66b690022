//! Buffer pool: reuses the memory of written batches, which is already mapped and warm.

use antidote::Mutex;
use bytes::{Bytes, BytesMut};

use crate::limits;

#[derive(Debug, Default)]
pub(crate) struct BufferPool {
    buffers: Mutex<Vec<BytesMut>>,
}

impl BufferPool {
    /// An empty buffer.
    pub(crate) fn take(&self) -> BytesMut {
        self.buffers.lock().pop().unwrap_or_default()
    }

    /// Keeps the memory of `bytes` for reuse, unless it is still shared.
    pub(crate) fn recycle(&self, bytes: Bytes) {
        let Ok(buffer) = bytes.try_into_mut() else { return };
        if buffer.capacity() > limits::POOLED_BUFFER_SIZE_MAX {
            return;
        }
        let mut buffers = self.buffers.lock();
        if buffers.len() < limits::POOLED_BUFFER_COUNT_MAX {
            buffers.push(buffer);
        }
    }
}
