//! Buffers outgoing frames for vectored writes.

use std::{io::IoSlice, ops::Range};

use bytes::{BufMut, Bytes, BytesMut};

use crate::Batch;

/// Below this size in bytes, copying a piece is cheaper than giving it its own I/O slice.
const COPY_SIZE_MAX: usize = 2 << 10;

/// An ordered write buffer: small pieces are copied together, large ones are referenced.
#[derive(Debug, Default)]
pub struct Gather {
    copied: BytesMut,
    pieces: Vec<Piece>,
    size: usize,
}

#[derive(Debug)]
enum Piece {
    Copied(Range<usize>),
    Shared(Bytes),
}

impl Gather {
    /// Adds a copy of `bytes`.
    pub fn copy(&mut self, bytes: &[u8]) {
        let start = self.copied.len();
        self.copied.put_slice(bytes);
        self.size += bytes.len();
        match self.pieces.last_mut() {
            Some(Piece::Copied(range)) => range.end = self.copied.len(),
            _ => self.pieces.push(Piece::Copied(start..self.copied.len())),
        }
    }

    /// Adds `bytes` by reference, or by copy if they are small.
    pub fn share(&mut self, bytes: &Bytes) {
        if bytes.len() <= COPY_SIZE_MAX {
            self.copy(bytes);
        } else {
            self.size += bytes.len();
            self.pieces.push(Piece::Shared(bytes.clone()));
        }
    }

    /// Adds a batch in wire format.
    pub fn batch(&mut self, batch: &Batch) {
        self.copy(&batch.header.encode());
        self.share(&batch.stamps);
        self.share(&batch.records);
    }

    /// Bytes gathered.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }

    /// Whether nothing was gathered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.size == 0
    }

    /// What was gathered, in order.
    #[must_use]
    pub fn slices(&self) -> Vec<IoSlice<'_>> {
        let bytes = self.pieces.iter().map(|piece| match piece {
            Piece::Copied(range) => &self.copied[range.clone()],
            Piece::Shared(bytes) => bytes,
        });
        bytes.map(IoSlice::new).collect()
    }

    /// Clears the buffer, keeping the allocation for small pieces.
    pub fn clear(&mut self) {
        self.copied.clear();
        self.pieces.clear();
        self.size = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_is_kept_and_large_pieces_are_not_copied() {
        let small = Bytes::from(vec![1; 100]);
        let large = Bytes::from(vec![2; 10_000]);
        let mut gather = Gather::default();
        for _ in 0..2 {
            gather.copy(b"head");
            gather.share(&small);
            gather.share(&large);
            gather.copy(b"tail");
            let slices = gather.slices();
            let bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
            assert_eq!(bytes, [b"head", &small[..], &large, b"tail"].concat());
            assert_eq!((slices.len(), gather.size()), (3, 10_108));
            assert_eq!(slices[1].as_ptr(), large.as_ptr());
            gather.clear();
            assert!(gather.is_empty() && gather.slices().is_empty());
        }
    }
}
