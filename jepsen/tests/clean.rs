//! A run is stopped, gracefully or not, while it has namespaces, mounts, loop devices and processes. None of them may
//! be left behind, and a concurrent run must be unaffected. Needs root and a machine that supports such hosts.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

use std::{
    fs::{self, File},
    io::Read,
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, Command, Stdio},
    sync::LazyLock,
    time::{Duration, Instant},
};

use arqon_jepsen::{Machine, Requirement};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// A fake arqon that writes configuration files and runs nodes that never become ready.
const ARQON: &str = r#"#!/bin/sh
if [ "$1" = up ]; then
  for n in 1 2 3; do
    printf 'node = %s\n[listen]\nclient = "127.0.0.1:10"\npeer = "127.0.0.1:11"\ncontrol = "127.0.0.1:12"\nadmin = "127.0.0.1:13"\n' $n > "$7/node-$n.toml"
  done
  echo '{"server":"127.0.0.1:10","token":"t"}'
else
  echo '{}'
  # In the run's disk, as a real node is.
  cd "$(sed -n 's/^data = "\(.*\)\/data"$/\1/p' "$5")" && exec sleep 600
fi
"#;

/// Long enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Probed once, because the probe's namespace is named after this process's id.
static MACHINE: LazyLock<Machine> = LazyLock::new(|| Machine::probe(false, Err(String::new())));

struct Run {
    child: Child,
    dir: tempfile::TempDir,
}

fn ip(args: &[&str]) -> String {
    let output = Command::new("ip").args(args).output().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

impl Run {
    fn start(disk: &str) -> Self {
        let mut run = Self::begin(disk);
        run.nodes_run();
        run
    }

    /// Does not wait for the nodes.
    fn begin(disk: &str) -> Self {
        Self::begin_with(disk, "none")
    }

    /// Starts the run in its own process group, as a shell would.
    fn begin_with(disk: &str, faults: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let text = dir.path().join("script");
        let arqon = dir.path().join("arqon");
        fs::write(&text, ARQON).unwrap();
        // Copy it in another process: other children must not inherit a descriptor that is open for writing to it.
        assert!(Command::new("install").args(["-m", "755"]).arg(&text).arg(&arqon).status().unwrap().success());
        let mut command = Command::new(env!("CARGO_BIN_EXE_arqon-jepsen"));
        command.args(["run", "--json", "--faults", faults, "--disk", disk, "--dir"]).arg(dir.path().join("run"));
        let stderr = File::create(dir.path().join("stderr")).unwrap();
        command.arg("--arqon").arg(arqon).stdout(Stdio::null()).stderr(stderr).process_group(0);
        Self { child: command.spawn().unwrap(), dir }
    }

    fn nodes_run(&mut self) {
        self.until("all three nodes are running", |run| {
            let ended = run.child.try_wait().unwrap();
            assert!(ended.is_none(), "the run ended ({ended:?}): {}", run.stderr());
            (1..=3).all(|node| run.node_runs(node))
        });
    }

    fn until(&mut self, what: &str, mut predicate: impl FnMut(&mut Self) -> bool) {
        let end = Instant::now() + WAIT_TIMEOUT;
        while !predicate(self) {
            assert!(
                Instant::now() < end,
                "timed out after {WAIT_TIMEOUT:?} waiting until {what}; resources: {:?}; output of the run and \
                 its reaper: {}",
                self.left(),
                self.stderr()
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// The standard error of the run and its reaper.
    fn stderr(&self) -> String {
        fs::read_to_string(self.dir.path().join("stderr")).unwrap()
    }

    fn id(&self) -> String {
        format!("{:x}", self.child.id())
    }

    fn node_runs(&self, node: u32) -> bool {
        let listed = ip(&["netns", "pids", &format!("aj{}-{node}", self.id())]);
        listed
            .split_whitespace()
            .any(|pid| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "sleep\n"))
    }

    fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.child.id()).unwrap()).unwrap()
    }

    /// Whether the run has installed its SIGINT handler. Before that, SIGINT kills it.
    fn handles_sigint(&self) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap_or_default();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        let signals = caught.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default();
        signals & (1 << (Signal::INT.as_raw() - 1)) != 0
    }

    /// Simulates holding down Ctrl-C: signals the group and the run repeatedly until it exits.
    fn interrupt(&mut self) -> std::process::ExitStatus {
        let end = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status;
            }
            assert!(Instant::now() < end, "the run did not exit: {}", self.stderr());
            // It may have just exited.
            let _ = kill_process_group(self.pid(), Signal::INT);
            let _ = kill_process(self.pid(), Signal::INT);
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// The process id of the fault-free twin, while it is running.
    fn twin(&self) -> Option<u32> {
        let dir = format!("{}/run/twin", self.dir.path().display());
        let is_match = |pid: &u32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let words: Vec<_> = line.split(|byte| *byte == 0).collect();
            words.get(1) == Some(&&b"run"[..]) && words.contains(&dir.as_bytes())
        };
        let entries = fs::read_dir("/proc").unwrap().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(is_match)
    }

    /// The run's remaining resources, one per line.
    fn left(&self) -> Vec<String> {
        self.left_of(self.child.id())
    }

    /// Like [`Run::left`], for the hosts of process `pid`.
    fn left_of(&self, pid: u32) -> Vec<String> {
        let dir = self.dir.path().to_str().unwrap();
        let name = format!("aj{pid:x}");
        let mut left: Vec<String> = Vec::new();
        left.extend(ip(&["netns"]).lines().filter(|line| line.starts_with(&format!("{name}-"))).map(str::to_owned));
        left.extend(
            ip(&["-br", "link"])
                .lines()
                .filter(|line| line.starts_with(&format!("{name} ")) || line.starts_with(&format!("{name}v")))
                .map(|line| line.split(' ').next().unwrap().to_owned()),
        );
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        left.extend(mounts.lines().filter(|line| line.contains(dir)).map(str::to_owned));
        for device in fs::read_dir("/sys/block").unwrap() {
            let file = fs::read_to_string(device.unwrap().path().join("loop/backing_file")).unwrap_or_default();
            left.extend(file.contains(dir).then_some(file));
        }
        for process in fs::read_dir("/proc").unwrap() {
            let process = process.unwrap().path();
            let line = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
            let here = fs::read_link(process.join("cwd")).unwrap_or_default();
            let is_own = process.file_name().is_some_and(|pid| pid.to_str() == Some(&self.child.id().to_string()));
            if !is_own && (line.contains(dir) || here.starts_with(dir)) {
                left.push(format!("{}: {line}", process.display()));
            }
        }
        left.extend(Path::new(&format!("/run/arqon-jepsen/{pid:x}.json")).exists().then(|| "claim".to_owned()));
        left
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // Needed if a test fails before it stops the run.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Whether this machine supports hosts with this kind of disk. If not, reports the skip.
fn can(disk: &str) -> bool {
    let disk_need = match disk {
        "ext4" => Some(Requirement::LoopDisk),
        "fuse" => Some(Requirement::FuseDisk),
        _ => None,
    };
    let missing =
        [Some(Requirement::Network), disk_need].into_iter().flatten().find_map(|need| MACHINE.has(need).err());
    if let Some(reason) = &missing {
        arqon_test_support::skip(&format!("clean-up tests with the {disk} disk: {reason}"));
    }
    missing.is_none()
}

fn clean() {
    let output = Command::new(env!("CARGO_BIN_EXE_arqon-jepsen")).arg("clean").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "tests the harness; ./test --full runs it"]
fn killed_run_leaves_no_resources() {
    for disk in ["ext4", "fuse", "plain"].into_iter().filter(|disk| can(disk)) {
        let mut run = Run::start(disk);
        assert!(run.left().len() > 6, "{:?}", run.left());
        run.signal(Signal::KILL);
        run.child.wait().unwrap();
        run.until("the reaper has finished", |run| run.left().is_empty());
    }
}

#[test]
#[ignore = "tests the harness; ./test --full runs it"]
fn ctrl_c_leaves_no_resources() {
    for disk in ["ext4", "fuse"].into_iter().filter(|disk| can(disk)) {
        let mut run = Run::start(disk);
        run.signal(Signal::INT);
        assert!(!run.child.wait().unwrap().success());
        assert_eq!(run.left(), [""; 0], "with {disk}, immediately after exit: {}", run.stderr());
    }
}

/// An unrelated process, such as a container, creates a mount namespace during the run and so copies its mounts.
#[test]
#[ignore = "tests the harness; ./test --full runs it"]
fn mounts_that_another_namespace_has_copied_are_released() {
    if !can("ext4") {
        return;
    }
    let mut run = Run::start("ext4");
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "sh", "-c", "echo && read line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut other = unshare.spawn().unwrap();
    other.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    run.signal(Signal::KILL);
    run.child.wait().unwrap();
    run.until("the reaper has finished", |run| run.left().is_empty());
    other.wait().unwrap();
}

/// The user presses Ctrl-C repeatedly, at any time after the run has started to create resources. The signal reaches
/// the whole process group, including any tools that are setting up or cleaning up hosts and disks.
#[test]
#[ignore = "tests the harness; ./test --full runs it"]
fn ctrl_c_to_the_process_group_at_any_time_leaves_no_resources() {
    for disk in ["ext4", "fuse", "plain"].into_iter().filter(|disk| can(disk)) {
        // Interrupt with only the claim, then with some hosts and disks, and finally with all nodes running.
        for taken_count in [1, 4, 8] {
            let mut run = Run::begin(disk);
            run.until("enough resources exist", |run| {
                let ended = run.child.try_wait().unwrap();
                assert!(ended.is_none(), "the run ended ({ended:?}): {}", run.stderr());
                let left = run.left();
                left.len() >= taken_count && left.iter().any(|line| line == "claim") && run.handles_sigint()
            });
            let status = run.interrupt();
            assert!(!status.success(), "{status}");
            assert_eq!(run.left(), [""; 0], "with {disk}, after {taken_count} resources, {status}: {}", run.stderr());
        }
        let mut run = Run::start(disk);
        let status = run.interrupt();
        assert_eq!((status.code(), run.left()), (Some(1), vec![]), "with {disk}: {}", run.stderr());
        let data = run.dir.path().join("run/data");
        assert!(!data.exists(), "{}", data.display());
    }
}

/// A run is stopped while it waits for its twin, a child process with its own hosts and disks. The signal goes once to
/// the run alone and once to the whole group.
#[test]
#[ignore = "tests the harness; ./test --full runs it"]
fn stopping_a_run_cleans_up_its_twin() {
    if !can("ext4") {
        return;
    }
    for is_group in [false, true] {
        let mut run = Run::begin_with("ext4", "kill");
        let mut twin = None;
        run.until("the twin has created resources", |run| {
            let ended = run.child.try_wait().unwrap();
            assert!(ended.is_none(), "the run ended ({ended:?}): {}", run.stderr());
            twin = run.twin();
            twin.is_some_and(|twin| run.left_of(twin).iter().any(|line| line.starts_with("aj")))
        });
        if is_group {
            run.interrupt();
        } else {
            run.signal(Signal::INT);
            run.child.wait().unwrap();
        }
        assert_eq!(run.left_of(twin.unwrap()), [""; 0], "group: {is_group}: {}", run.stderr());
        assert_eq!(run.left(), [""; 0], "group: {is_group}: {}", run.stderr());
    }
}

#[test]
#[ignore = "tests the harness; ./test --full runs it"]
fn clean_removes_a_killed_run_with_a_paused_node_and_spares_a_live_run() {
    if !(can("ext4") && can("fuse")) {
        return;
    }
    // Start both at once, because each times out waiting for nodes that never become ready.
    let mut dead = Run::begin("ext4");
    let mut living = Run::begin("fuse");
    dead.nodes_run();
    living.nodes_run();
    for pid in ip(&["netns", "pids", &format!("aj{}-2", dead.id())]).split_whitespace() {
        kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::STOP).unwrap();
    }
    let before = living.left();
    dead.signal(Signal::KILL);
    dead.child.wait().unwrap();
    // Run `clean` concurrently with the reaper, and again afterwards.
    clean();
    dead.until("the reaper has finished", |dead| dead.left().is_empty());
    clean();
    assert_eq!(living.left(), before, "{}", living.stderr());
}
