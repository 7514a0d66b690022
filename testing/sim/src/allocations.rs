//! Counts the memory allocations of each simulated machine.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

use crate::system::{self, HostId};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

thread_local! {
    static COUNTS: [Cell<u64>; 256] = const { [const { Cell::new(0) }; 256] };
}

/// The allocations and reallocations that `host` has made on the simulation thread.
pub(crate) fn count(host: HostId) -> u64 {
    COUNTS.with(|counts| counts[usize::from(host.0)].get())
}

fn record() {
    COUNTS.with(|counts| counts[usize::from(system::host().0)].update(|count| count + 1));
}

struct Counting;

// SAFETY: every call is passed on to the system allocator unchanged, and counting does not allocate.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record();
        // SAFETY: the caller's guarantees are those that `System` requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record();
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record();
        // SAFETY: as above.
        unsafe { System.realloc(memory, layout, size) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(memory, layout) }
    }
}
