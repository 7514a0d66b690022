//! Concurrent writes and syncs of many files through io_uring. One system call submits and waits, so the device is
//! notified once and no other thread is involved.

use std::io;
use std::os::fd::RawFd;

use io_uring::{IoUring, Probe, opcode, squeue, types};

/// One I/O operation.
pub(crate) enum Job<'a> {
    /// Write these bytes at this file position.
    Write(RawFd, &'a [u8], u64),
    /// fdatasync.
    Sync(RawFd),
}

impl Job<'_> {
    fn entry(&self) -> squeue::Entry {
        match self {
            // A larger buffer becomes a short write, which the kernel reports.
            Self::Write(fd, bytes, at) => {
                let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
                opcode::Write::new(types::Fd(*fd), bytes.as_ptr(), size).offset(*at).build()
            }
            Self::Sync(fd) => opcode::Fsync::new(types::Fd(*fd)).flags(types::FsyncFlags::DATASYNC).build(),
        }
    }
}

pub(crate) struct Ring {
    ring: IoUring,
    entry_count: u32,
}

/// Counts entries that the kernel may still be processing. Leaving the stack frame that lends their buffers, on an
/// error or a panic, could make the kernel write the wrong bytes to a log.
struct InFlight(usize);

impl Drop for InFlight {
    fn drop(&mut self) {
        if self.0 > 0 {
            tracing::error!("io_uring failed with {} writes in flight; aborting", self.0);
            std::process::abort();
        }
    }
}

impl Ring {
    /// Creates a ring for `entry_count` concurrent jobs, a power of two. Fails if the kernel does not allow io_uring or
    /// one of the operations.
    pub fn new(entry_count: u32) -> io::Result<Self> {
        let ring = IoUring::new(entry_count)?;
        let mut probe = Probe::new();
        ring.submitter().register_probe(&mut probe)?;
        for code in [opcode::Write::CODE, opcode::Fsync::CODE] {
            if !probe.is_supported(code) {
                return Err(io::Error::new(io::ErrorKind::Unsupported, format!("operation {code} is not supported")));
            }
        }
        Ok(Self { ring, entry_count })
    }

    /// Runs all `jobs`, in any order, and waits for them. Returns for each the bytes written, 0 for a sync, or its
    /// error.
    ///
    /// # Errors
    /// The ring is no longer usable. An unknown subset of the jobs was executed.
    pub fn run(&mut self, jobs: &[Job<'_>]) -> io::Result<Vec<io::Result<usize>>> {
        let mut results = Vec::with_capacity(jobs.len());
        for part in jobs.chunks(self.entry_count as usize) {
            let base = results.len();
            results.extend(part.iter().map(|_| Ok(0)));
            let mut in_flight = InFlight(part.len());
            for (number, job) in part.iter().enumerate() {
                let entry = job.entry().user_data((base + number) as u64);
                // SAFETY: the job's memory and descriptor are borrowed for this call, which does not return until
                // `in_flight` is zero: each entry has either completed, or was never seen by the kernel and is in a
                // queue that is never submitted again.
                if unsafe { self.ring.submission().push(&entry) }.is_err() {
                    unreachable!("the queue is empty and has room for {} entries", self.entry_count);
                }
            }
            while in_flight.0 > 0 {
                match self.ring.submit_and_wait(in_flight.0) {
                    Ok(_) => {}
                    // Interrupted, or the kernel wants completions taken first.
                    Err(error)
                        if matches!(
                            error.kind(),
                            io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock | io::ErrorKind::ResourceBusy
                        ) => {}
                    Err(error) => {
                        let unsubmitted = self.ring.submission().len();
                        in_flight.0 -= unsubmitted.min(in_flight.0);
                        return Err(error);
                    }
                }
                for entry in self.ring.completion() {
                    in_flight.0 -= 1;
                    let result = entry.result();
                    let size = usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
                    if let Some(slot) = usize::try_from(entry.user_data()).ok().and_then(|at| results.get_mut(at)) {
                        *slot = size;
                    }
                }
            }
        }
        Ok(results)
    }
}
