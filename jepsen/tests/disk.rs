//! Tests the FUSE disk as a node sees it: synced data survives a power cut, unsynced data may be lost, and injected
//! faults look like real disk errors. Needs root and permission to mount.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

use std::{
    fs::{self, File, OpenOptions},
    io::{BufRead, BufReader, Lines, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    sync::LazyLock,
    time::{Duration, Instant},
};

use arqon_jepsen::{DiskKind, Machine, Requirement};
use arqon_storage::{BLOCK_SIZE, Disk as _, RealDisk, barrier_warning};
use rustix::fs::{FallocateFlags, OFlags, fallocate, statvfs};

/// Probed once, because the probe's namespace is named after this process's id.
static MACHINE: LazyLock<Machine> = LazyLock::new(|| Machine::probe(false, Err(String::new())));

struct Disk {
    child: Child,
    /// Closing this pipe stops the disk server.
    commands: Option<ChildStdin>,
    answers: Lines<BufReader<ChildStdout>>,
    dir: tempfile::TempDir,
}

impl Disk {
    /// Returns `None` if this machine does not support FUSE disks.
    fn start() -> Option<Self> {
        if let Err(reason) = MACHINE.has(Requirement::FuseDisk) {
            arqon_test_support::skip(&format!("tests of the FUSE disk: {reason}"));
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("disk")).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_arqon-jepsen"));
        command.arg("disk").arg(dir.path().join("store")).arg(dir.path().join("disk"));
        let stderr = File::create(dir.path().join("stderr")).unwrap();
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr).spawn().unwrap();
        let commands = child.stdin.take();
        let answers = child.stdout.take().unwrap();
        let mut disk = Self { child, commands, answers: BufReader::new(answers).lines(), dir };
        assert_eq!(disk.answer(), r#""ready""#);
        Some(disk)
    }

    fn command_response(&mut self, text: &str) -> String {
        writeln!(self.commands.as_mut().unwrap(), "{text}").unwrap();
        self.answer()
    }

    fn answer(&mut self) -> String {
        let Some(line) = self.answers.next() else {
            panic!("the disk server exited: {}", fs::read_to_string(self.dir.path().join("stderr")).unwrap());
        };
        line.unwrap()
    }

    fn inject(&mut self, field: &str, value: &str) {
        let fields = [
            "write_errors_percent",
            "sync_errors_percent",
            "full",
            "low",
            "rot_percent",
            "delay_ms_min",
            "delay_ms_max",
            "seed",
        ];
        let of = |name: &&str| {
            let none = if ["full", "low"].contains(name) { "false" } else { "0" };
            format!("\"{name}\":{}", if *name == field { value } else { none })
        };
        let text = format!("{{\"trouble\":{{{}}}}}", fields.iter().map(of).collect::<Vec<_>>().join(","));
        assert_eq!(self.command_response(&text), r#""ready""#);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("disk").join(name)
    }

    fn sync_names(&self) {
        File::open(self.path(".")).unwrap().sync_all().unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        drop(self.commands.take());
        self.child.wait().unwrap();
    }
}

#[test]
fn synced_data_survives_power_cuts_and_the_page_cache_does_not_hide_losses() {
    let Some(mut disk) = Disk::start() else { return };
    let mut lost_count = 0;
    for seed in 0..20 {
        let path = disk.path(&format!("file-{seed}"));
        // Write like the log does: preallocate, then write whole blocks with direct I/O.
        let flags = OFlags::DIRECT.bits() as i32;
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(true).custom_flags(flags).open(&path);
        let file = file.unwrap();
        fallocate(&file, FallocateFlags::empty(), 0, 1 << 20).unwrap();
        let mut buffer = vec![0u8; 3 * 4096];
        let shift = buffer.as_ptr().align_offset(4096);
        let block = &mut buffer[shift..shift + 4096];
        block.fill(7);
        file.write_all_at(block, 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_names();
        block.fill(9);
        file.write_all_at(block, 4096).unwrap();
        assert_eq!(fs::read(&path).unwrap()[4096], 9);
        drop(file);
        let answer = disk.command_response(&format!("{{\"cut\":{{\"seed\":{seed}}}}}"));
        assert!(answer.contains("lost"), "{answer}");
        let bytes = fs::read(&path).unwrap();
        assert_eq!((bytes.len(), &bytes[..4096]), (1 << 20, &[7; 4096][..]));
        lost_count += usize::from(bytes[4096..8192].contains(&0));
    }
    assert!((5..20).contains(&lost_count), "{lost_count} of 20");
}

#[test]
fn injected_faults_return_real_errors_and_are_counted() {
    let Some(mut disk) = Disk::start() else { return };
    let file = File::create(disk.path("a")).unwrap();
    file.write_all_at(b"before", 0).unwrap();
    disk.inject("write_errors_percent", "100");
    assert_eq!(file.write_all_at(b"x", 0).unwrap_err().raw_os_error(), Some(5));
    disk.inject("sync_errors_percent", "100");
    file.write_all_at(b"x", 0).unwrap();
    assert_eq!(file.sync_all().unwrap_err().raw_os_error(), Some(5));
    assert!(disk.command_response("\"count\"").contains("\"sync_errors\":1"));
    disk.inject("full", "true");
    assert_eq!(file.write_all_at(b"more", 6).unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    file.write_all_at(b"BEFORE", 0).unwrap();
    assert_eq!(statvfs(disk.path(".")).unwrap().f_bavail, 0);
    disk.inject("low", "true");
    file.write_all_at(b"more", 6).unwrap();
    let low = statvfs(disk.path(".")).unwrap();
    let share = low.f_blocks / low.f_bavail;
    assert!((21..80).contains(&share), "expected between 1.25% and 5% free, got 1/{share}");
    assert!(!disk.command_response("\"count\"").contains("\"full_looks\":0"));
    disk.inject("delay_ms_max", "300");
    let begin = Instant::now();
    for _ in 0..20 {
        file.write_all_at(b"slow", 0).unwrap();
    }
    assert!(begin.elapsed() > Duration::from_millis(300), "{:?}", begin.elapsed());
    disk.inject("full", "false");
    file.sync_all().unwrap();
    assert_eq!(disk.command_response("\"off\""), r#""ready""#);
    assert!(file.write_all_at(b"x", 0).is_err() && File::open(disk.path("a")).is_err());
}

/// A node created its data directory, synced everything in it, and acknowledged writes. After a power cut the whole
/// directory was gone, because its own entry had never been synced.
#[test]
fn new_data_directory_survives_a_power_cut() {
    let Some(mut disk) = Disk::start() else { return };
    for seed in 0..12 {
        let root = disk.path(&format!("node-{seed}/data"));
        RealDisk::create(&root).unwrap();
        let answer = disk.command_response(&format!("{{\"cut\":{{\"seed\":{seed}}}}}"));
        assert!(answer.contains("lost"), "cut {seed}: {answer}");
        assert!(root.metadata().unwrap().is_dir(), "cut {seed}");
    }
}

/// The power was cut just after the last files were closed, which the kernel reports to FUSE asynchronously. One server
/// thread was receiving such a release when the connection ended, and the disk failed to remount.
#[test]
#[ignore = "tests the harness; ./test --full runs it"]
fn disk_remounts_when_files_were_closed_just_before_the_power_cut() {
    let Some(mut disk) = Disk::start() else { return };
    for seed in 0..150 {
        let files: Vec<File> = (0..64).map(|_| File::create(disk.path("file")).unwrap()).collect();
        drop(files);
        let answer = disk.command_response(&format!("{{\"cut\":{{\"seed\":{seed}}}}}"));
        assert!(answer.contains("lost"), "cut {seed}: {answer}");
    }
}

/// A direct write has completed, and only the lock file is synced before the power fails (ADR 4). The write must
/// survive. It must be lost without that flush, or with `nobarrier`, or else this disk proves nothing.
#[tokio::test]
#[ignore = "mounts three file systems; ./test --full runs it"]
async fn shared_flush_saves_a_direct_write_from_the_loss_of_the_write_cache() {
    if let Err(reason) = MACHINE.has(Requirement::FuseDisk).and(MACHINE.has(Requirement::LoopDisk)) {
        return arqon_test_support::skip(&format!("the test of the write cache: {reason}"));
    }
    for (kind, flushes, survives) in
        [(DiskKind::WriteCache, true, true), (DiskKind::WriteCache, false, false), (DiskKind::NoBarrier, true, false)]
    {
        let dir = tempfile::tempdir().unwrap();
        let binary = Path::new(env!("CARGO_BIN_EXE_arqon-jepsen"));
        let mut disk = arqon_jepsen::Disk::create(kind, dir.path(), binary).await.unwrap();
        assert_eq!(barrier_warning(disk.path()).unwrap().is_some(), kind == DiskKind::NoBarrier);
        // A periodic journal commit would flush the cache too.
        assert!(Command::new("mount").args(["-o", "remount,commit=600"]).arg(disk.path()).status().unwrap().success());
        let data = RealDisk::create(&disk.data()).unwrap();
        let path = disk.data().join("segment");
        data.lock("lock").unwrap();
        fs::write(&path, [0; BLOCK_SIZE]).unwrap();
        rustix::fs::syncfs(File::open(&path).unwrap()).unwrap();

        let buffer = vec![7; 2 * BLOCK_SIZE];
        let block = &buffer[buffer.as_ptr().align_offset(BLOCK_SIZE)..][..BLOCK_SIZE];
        data.open_blocks("segment").unwrap().write(block, 0).unwrap();
        if flushes {
            data.flush().unwrap();
        }
        disk.off().await.unwrap();
        drop(data);
        disk.restore(0).await.unwrap();
        assert_eq!(fs::read(&path).is_ok_and(|bytes| bytes == block), survives, "{kind:?}, flushes: {flushes}");
    }
}
