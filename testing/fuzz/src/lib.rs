//! Fuzz targets: invariants that must hold for arbitrary bytes from a disk or a network.
//!
//! Each target takes bytes and panics if an invariant is violated. There are two drivers: libFuzzer through
//! `fuzz_targets/`, for hours (`testing/fuzz/run`), and a seeded mutator in `storage/tests/fuzz/`, for seconds in every
//! test run.
//!
//! A checksum rejects nearly every mutation early. So each target runs its input as it is, and again with the checksums
//! fixed, to reach the code behind the check.

mod batch;
mod frame;
mod log;

pub use batch::{batch, records, stamps};
pub use frame::frame;
pub use log::{index, recovery};

/// A fuzz target. It panics if an invariant is violated.
pub type Target = fn(&[u8]);

/// Every target by its name, which is also that of its corpus.
pub const TARGETS: [(&str, Target); 6] = [
    ("batch", batch),
    ("records", records),
    ("stamps", stamps),
    ("frame", frame),
    ("recovery", recovery),
    ("index", index),
];

/// Reads bytes from the front of the input, and zeroes once it is exhausted.
struct Source<'a>(&'a [u8]);

impl<'a> Source<'a> {
    fn byte(&mut self) -> u8 {
        self.take(1).first().copied().unwrap_or(0)
    }

    fn number(&mut self) -> usize {
        usize::from(u16::from_le_bytes([self.byte(), self.byte()]))
    }

    /// At most `size` bytes.
    fn take(&mut self, size: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(size.min(self.0.len()));
        self.0 = rest;
        taken
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
