//! Closing a store while another thread opens one of its logs.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::support::*;
use arqon_storage::{Disk, File, MemoryDisk, Store};

/// Forwards to another disk, records the order of calls, and blocks one call until the test releases it.
struct GatedDisk {
    disk: MemoryDisk,
    /// The call to block, and its path.
    blocked: (&'static str, String),
    arrived: Sender<()>,
    gate: Mutex<Receiver<()>>,
    calls: Arc<Mutex<Vec<&'static str>>>,
}

impl GatedDisk {
    fn call(&self, name: &'static str, path: &str) -> &MemoryDisk {
        self.calls.lock().unwrap().push(name);
        if self.blocked == (name, path.to_owned()) {
            // Calls pass once the gate is opened or its sender is dropped.
            let _ = self.arrived.send(());
            let _ = self.gate.lock().unwrap().recv();
        }
        &self.disk
    }
}

impl Disk for GatedDisk {
    fn name(&self) -> String {
        self.disk.name()
    }

    fn lock(&self, path: &str) -> io::Result<()> {
        self.call("lock", path).lock(path)
    }

    fn unlock(&self) {
        self.call("unlock", "").unlock();
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.call("open", path).open(path)
    }

    fn create(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.call("create", path).create(path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.call("rename", to).rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.call("remove", path).remove(path)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.call("create_dir", path).create_dir(path)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.call("remove_dir", path).remove_dir(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.call("sync_dir", path).sync_dir(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.call("list", path).list(path)
    }
}

/// A node shuts down while one of its partitions is being opened. The next process to open the directory must not find
/// a thread still writing to it, so the close waits for the open, whether that has just started or is nearly done.
#[test]
fn close_waits_for_an_open_in_progress() {
    for blocked in ["list", "sync_dir"] {
        let memory = MemoryDisk::new();
        let (arrived, at_gate) = channel();
        let (open_gate, gate) = channel();
        let calls = Arc::<Mutex<Vec<&'static str>>>::default();
        let blocked = (blocked, log_dir());
        let gate = Mutex::new(gate);
        let disk = GatedDisk { disk: memory.for_new_process(), blocked, arrived, gate, calls: Arc::clone(&calls) };
        let store = Store::open_on(Arc::new(disk), identity(), one_thread()).unwrap();
        let other = store.clone();
        let opening = thread::spawn(move || other.open_log(GROUP, REPLICA).map(drop));
        at_gate.recv().unwrap();

        let (closed, is_closed) = channel();
        let closing = thread::spawn(move || {
            block_on(store.close());
            closed.send(()).unwrap();
        });
        let early = is_closed.recv_timeout(Duration::from_millis(100));
        assert_eq!(early, Err(RecvTimeoutError::Timeout), "the store closed while an open was in progress");
        open_gate.send(()).unwrap();
        drop(open_gate);
        opening.join().unwrap().unwrap();
        closing.join().unwrap();
        let last = calls.lock().unwrap().last().copied();
        assert_eq!(last, Some("unlock"), "the directory is unlocked only after the last change");

        let (_store, log, recovery) = open_on(Arc::new(memory.for_new_process()), one_thread()).unwrap();
        assert!(!recovery.created, "the earlier open completed");
        append_many(&log, 1, 3, 100);
        assert_eq!(next_index(&log), 3);
    }
}
