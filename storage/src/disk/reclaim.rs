//! Frees the blocks of removed files gradually.
//!
//! Freeing a segment at once keeps a disk that is mounted with `discard` busy for about 100 ms, and every commit on
//! that disk waits. So a removed file stays open, without a name, and a thread shrinks it in small steps. The kernel
//! frees whatever is left when the process ends.

use std::collections::VecDeque;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use antidote::Mutex;

use super::{descriptors::Descriptor, platform::is_in_use};

/// Bytes freed at a time. A smaller file is freed when it is removed.
pub(super) const STEP_SIZE: u64 = 1 << 20;
/// The pause after a step, as a multiple of the time that the step took.
const PAUSE_FACTOR: u32 = 3;
/// A journaling file system discards after the step has returned, so a quick step also needs a pause.
const PAUSE_MIN: Duration = Duration::from_millis(4);
/// The pause after finding a file in use.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Maximum number of waiting files. A further one is freed at once.
const FILE_COUNT_MAX: u64 = 1_024;
/// Waiting files may use the descriptor limit divided by this.
const DESCRIPTOR_SHARE: u64 = 16;

/// The removed files of one data directory whose blocks are not freed yet.
#[derive(Debug)]
pub(super) struct Reclaimer {
    state: Mutex<State>,
    file_count_max: usize,
}

#[derive(Debug, Default)]
struct State {
    files: VecDeque<Descriptor>,
    has_thread: bool,
}

/// The outcome of [`step`].
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Shrunk,
    /// It is open or mapped elsewhere, and must stay whole.
    InUse,
    /// Only closing it is left.
    Done,
}

impl Reclaimer {
    pub fn new(descriptor_count_max: u64) -> Arc<Self> {
        let file_count_max = FILE_COUNT_MAX.min(descriptor_count_max / DESCRIPTOR_SHARE) as usize;
        Arc::new(Self { state: Mutex::default(), file_count_max })
    }

    /// Takes a file that is open for writing and has just been removed.
    #[expect(clippy::disallowed_methods, reason = "the simulation does not use the real disk")]
    pub fn add(self: &Arc<Self>, file: Descriptor) {
        let mut state = self.state.lock();
        if !state.has_thread {
            let this = Arc::clone(self);
            state.has_thread =
                std::thread::Builder::new().name("log-reclaim".to_owned()).spawn(move || this.run()).is_ok();
        }
        if state.has_thread && state.files.len() < self.file_count_max {
            state.files.push_back(file);
        }
    }

    /// Frees the waiting files at once. Returns whether there were any.
    pub fn finish(&self) -> bool {
        let files = std::mem::take(&mut self.state.lock().files);
        !files.is_empty()
    }

    /// The next file. `None` ends the thread.
    fn next(&self) -> Option<Descriptor> {
        let mut state = self.state.lock();
        let file = state.files.pop_front();
        state.has_thread = file.is_some();
        file
    }

    #[expect(clippy::disallowed_methods, reason = "the simulation does not use the real disk")]
    fn run(&self) {
        while let Some(open) = self.next() {
            let begin = Instant::now();
            let step = step(&open.file).unwrap_or(Step::Done);
            match step {
                Step::Shrunk => self.state.lock().files.push_front(open),
                Step::InUse => self.state.lock().files.push_back(open),
                Step::Done => drop(open),
            }
            let pause_min = if step == Step::InUse { RETRY_DELAY } else { PAUSE_MIN };
            std::thread::sleep(pause_min.max(begin.elapsed() * PAUSE_FACTOR));
        }
    }
}

fn step(file: &fs::File) -> io::Result<Step> {
    let metadata = file.metadata()?;
    // A hard link, such as an administrator's copy, keeps the contents.
    if metadata.nlink() > 0 || metadata.len() <= STEP_SIZE {
        return Ok(Step::Done);
    }
    if is_in_use(file)? {
        return Ok(Step::InUse);
    }
    file.set_len(metadata.len() - STEP_SIZE)?;
    Ok(Step::Shrunk)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, real::RealDisk};

    const SIZE: u64 = 3 * STEP_SIZE;

    #[test]
    fn a_removed_file_shrinks_only_once_nothing_else_can_read_it() {
        let dir = tempfile::tempdir().unwrap();
        let [path, link] = ["segment", "link"].map(|name| dir.path().join(name));
        fs::write(&path, vec![7; SIZE as usize]).unwrap();
        fs::hard_link(&path, &link).unwrap();
        let handle = RealDisk::read_only(dir.path()).open("segment").unwrap();
        let view = handle.view(SIZE - 1, 1, SIZE).unwrap();
        let file = fs::File::options().write(true).open(&path).unwrap();
        fs::remove_file(&path).unwrap();
        assert_eq!(step(&file).unwrap(), Step::Done);
        fs::remove_file(&link).unwrap();
        assert_eq!(step(&file).unwrap(), Step::InUse);
        drop(handle);
        assert_eq!(step(&file).unwrap(), Step::InUse, "a mapping outlives its descriptor");
        assert_eq!((view[0], file.metadata().unwrap().len()), (7, SIZE));
        drop(view);
        assert_eq!([(); 3].map(|()| step(&file).unwrap()), [Step::Shrunk, Step::Shrunk, Step::Done]);
        assert_eq!(file.metadata().unwrap().len(), STEP_SIZE);
    }
}
