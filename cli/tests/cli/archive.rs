//! History in an object store, and clusters that are restored from it.

mod directory;
mod faults;
mod minio;
mod processes;
mod settings;
mod undelete;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::running::{eventually, prepare};

const TIMEOUT: Duration = Duration::from_secs(60);

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

/// Prepares a cluster that backs up often and keeps little on its disks. `more` has further lines of `[archive]`.
pub fn configure(data: &Path, node_count: u32, url: &str, more: &str) {
    prepare(node_count, data);
    let section =
        format!("url = {url:?}\nbackup_interval_ms = 300\nbackup_retention_ms = 2000\nlocal_retention_ms = 1");
    for node in 1..=node_count {
        let file = data.join(format!("node-{node}.toml"));
        fs::write(&file, format!("{}\n[archive]\n{section}\n{more}", fs::read_to_string(&file).unwrap())).unwrap();
    }
}

/// Waits until `arqon archive status` shows a complete backup of everything that has been acknowledged.
fn wait_for_backup(status: impl Fn() -> Value) {
    let start_ms = now_ms();
    eventually("a backup", TIMEOUT, || {
        let status = status();
        let is_healthy = status["problems"] == json!([]) && status["stale_partitions"] == json!([]);
        is_healthy && status["backup"]["time_ms"].as_u64() > Some(start_ms)
    });
}

/// All files under `directory`.
fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn checksums(directory: &Path) -> BTreeMap<PathBuf, u32> {
    files(directory).into_iter().map(|path| (path.clone(), crc32fast::hash(&fs::read(path).unwrap()))).collect()
}
