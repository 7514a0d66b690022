//! What `arqon work` does with its commands' processes on shutdown, timeout and cancellation.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::running::{Cluster, arqon, eventually, is_running, own_host, run, succeed};

/// Generous, even for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
/// It takes under 2 s on an idle machine.
const SOON: Duration = Duration::from_secs(10);

/// A worker that leads a process group, as a terminal or a service manager starts it.
struct Worker(Child);

impl Worker {
    fn start(cluster: &Cluster, topic: &str, more: &[&str], exec: &str) -> Self {
        let mut command = cluster.arqon(&["work", topic, "--group", "g", "--exec", exec]);
        Self(command.args(more).process_group(0).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap())
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    /// Waits for the first line of output, and discards any that arrive with it.
    fn first_line(&mut self) -> String {
        let mut line = String::new();
        BufReader::new(self.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        line
    }

    /// Waits for a clean exit, and returns the output.
    fn end(mut self) -> String {
        let mut reported = String::new();
        self.0.stdout.take().unwrap().read_to_string(&mut reported).unwrap();
        let status = self.0.wait().unwrap();
        assert!(status.success(), "{status}: {reported}");
        reported
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn publish(cluster: &Cluster, topic: &str, more: &[&str]) {
    succeed(cluster.arqon(&["topic", "create", topic]).args(more), b"");
    succeed(&mut cluster.arqon(&["publish", topic]), b"job\n");
}

/// Whether this process, and whatever it starts, ignores the signal.
fn is_ignored(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
    u64::from_str_radix(ignored.trim(), 16).unwrap() >> (signal.as_raw() - 1) & 1 == 1
}

fn pid_in(file: &Path) -> Option<i32> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

#[test]
fn a_signal_to_the_process_group_lets_the_running_job_finish() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    for (topic, signal) in
        [("int.jobs", Signal::INT), ("term.jobs", Signal::TERM), ("hup.jobs", Signal::HUP), ("quit.jobs", Signal::QUIT)]
    {
        if is_ignored(signal) {
            // These tests run under nohup, and so does the worker.
            continue;
        }
        publish(&cluster, topic, &[]);
        let [started, go] = ["begun", "go"].map(|name| folder.path().join(format!("{topic}.{name}")));
        let exec =
            format!("touch {}; until [ -e {} ]; do sleep 0.02; done; echo ended", started.display(), go.display());
        let worker = Worker::start(&cluster, topic, &["--drain", "10m"], &exec);
        eventually("the command runs", TIMEOUT, || started.exists());
        kill_process_group(worker.pid(), signal).unwrap();
        fs::write(&go, "").unwrap();
        let reported = worker.end();
        assert_eq!(reported, "0/0 attempt 1: done\n", "{signal:?}");
    }
    cluster.stop();
}

/// Without the requeue, the job's lease would keep it from other workers for an hour.
#[test]
fn a_command_that_outlasts_the_drain_is_terminated_and_its_job_requeued() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    for (topic, drain, is_urgent) in [("late.jobs", "50ms", false), ("urgent.jobs", "10m", true)] {
        publish(&cluster, topic, &[]);
        let child = folder.path().join(topic);
        let exec = format!("sleep 3600 & echo $! > {}; wait", child.display());
        let mut worker = Worker::start(&cluster, topic, &["--lease", "1h", "--drain", drain], &exec);
        eventually("the command runs", TIMEOUT, || pid_in(&child).is_some());
        kill_process(worker.pid(), Signal::TERM).unwrap();
        eventually("the worker exits", TIMEOUT, || {
            // Signals that arrive together are merged, so keep sending.
            let _ = is_urgent && kill_process(worker.pid(), Signal::TERM).is_ok();
            worker.0.try_wait().unwrap().is_some()
        });
        let reported = worker.end();
        assert_eq!(
            reported,
            "0/0 attempt 1: dropped by its worker, which was stopped; requeued without using an attempt\n"
        );
        assert!(!is_running(pid_in(&child).unwrap()));
        let reported = Worker::start(&cluster, topic, &["--limit", "1"], "cat").end();
        assert_eq!(reported, "0/0 attempt 1: done\n");
    }
    cluster.stop();
}

#[test]
fn a_cancelled_command_can_clean_up_and_the_next_job_of_its_key_waits_for_that() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs"]), b"");
    succeed(&mut cluster.arqon(&["publish", "a.jobs", "--key", "k", "--in-order"]), b"first\nsecond\n");
    let log = folder.path().join("log");
    let exec = format!(
        "read job; trap 'sleep 0.3; echo saved >> {0}; exit' TERM; echo $job >> {0}; [ $job = second ] || {{ sleep 3600 & wait; }}",
        log.display()
    );
    let _worker = Worker::start(&cluster, "a.jobs", &["--lease", "1h", "--parallelism", "2"], &exec);
    let show = || succeed(&mut cluster.arqon(&["job", "show", "a.jobs/0/1"]), b"");
    eventually("the second job waits", TIMEOUT, || show().contains("waiting for an earlier job with the same key"));
    let lines = || fs::read_to_string(&log).unwrap_or_default();
    eventually("the first job runs", TIMEOUT, || lines() == "first\n");
    succeed(&mut cluster.arqon(&["job", "cancel", "a.jobs/0/0"]), b"");
    eventually("the second job runs", TIMEOUT, || lines().contains("second"));
    assert_eq!(lines(), "first\nsaved\nsecond\n");
    cluster.stop();
}

#[test]
fn idle_workers_stop_promptly_even_if_the_cluster_is_down() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    // Each finishes a job first. A process that has only just started does not handle signals yet.
    let [idle, cut_off] = ["a.jobs", "b.jobs"].map(|topic| {
        publish(&cluster, topic, &[]);
        let mut worker = Worker::start(&cluster, topic, &[], "cat");
        assert_eq!(worker.first_line(), "0/0 attempt 1: done\n");
        worker
    });
    let stop = |worker: Worker| {
        let started = Instant::now();
        kill_process(worker.pid(), Signal::TERM).unwrap();
        worker.end();
        assert!(started.elapsed() < SOON, "{:?}", started.elapsed());
    };
    stop(idle);
    cluster.kill();
    stop(cut_off);

    // A worker that is still connecting.
    let silent = TcpListener::bind((own_host(), 0)).unwrap();
    let mut command = arqon(&["work", "a.jobs", "--group", "g", "--exec", "cat"]);
    command.env("ARQON_SERVER", silent.local_addr().unwrap().to_string()).env("ARQON_TOKEN", "token");
    let starting = Worker(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
    let _connection = silent.accept().unwrap();
    stop(starting);
}

#[test]
fn background_processes_do_not_delay_a_job_and_attempts_never_overlap() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    publish(&cluster, "agent.jobs", &[]);
    let reported = Worker::start(&cluster, "agent.jobs", &["--limit", "1"], "sleep 3600 & echo $!").end();
    assert_eq!(reported, "0/0 attempt 1: done\n");
    let agent = succeed(&mut cluster.arqon(&["consume", "agent.results", "--from", "earliest", "--limit", "1"]), b"");
    kill_process(Pid::from_raw(agent.trim().parse().unwrap()).unwrap(), Signal::KILL)
        .expect("the background process is still running");

    publish(&cluster, "slow.jobs", &["--attempts-max", "2"]);
    let [runs, beside] = ["runs", "beside"].map(|name| folder.path().join(name));
    let runs = runs.display();
    let beside_file = beside.display();
    // The shell exits immediately, and its child a little later.
    let child = format!("trap 'sleep 0.2; rm {runs}; exit' TERM; while :; do sleep 0.02; done");
    let exec = format!("[ -e {runs} ] && touch {beside_file}; touch {runs}; ({child}) & wait");
    let more = ["--limit", "1", "--timeout", "500ms", "--retry-delay", "1ms"];
    let reported = Worker::start(&cluster, "slow.jobs", &more, &exec).end();
    assert!(reported.contains("attempt 2: the command took longer than 0.5 s"), "{reported}");
    assert!(!beside.exists() && !folder.path().join("runs").exists());
    cluster.stop();
}

#[test]
fn until_empty_waits_for_retries() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    publish(&cluster, "a.jobs", &["--partitions", "3"]);
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), b"two\nthree\n");
    // Only the very first attempt fails.
    let exec = format!("mkdir {} && exit 1; cat", folder.path().join("tried").display());
    let reported = Worker::start(&cluster, "a.jobs", &["--until-empty", "--retry-delay", "3s"], &exec).end();
    let ends = |end: &str| reported.lines().filter(|line| line.ends_with(end)).count();
    assert_eq!((ends(": done"), ends("attempt 2: done"), reported.lines().count()), (3, 1, 4), "{reported}");
    cluster.stop();
}

#[test]
fn until_empty_waits_for_the_job_of_a_dead_worker() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    publish(&cluster, "a.jobs", &[]);
    let child = folder.path().join("child");
    let exec = format!("read job; trap '' TERM; echo $$ > {}; exec sleep 3600", child.display());
    let mut dies = Worker::start(&cluster, "a.jobs", &["--lease", "8s"], &exec);
    eventually("the command runs", TIMEOUT, || pid_in(&child).is_some());
    dies.0.kill().unwrap();
    eventually("the command ends with its worker", TIMEOUT, || !is_running(pid_in(&child).unwrap()));
    let mut command = cluster.arqon(&["work", "a.jobs", "--group", "g", "--exec", "cat", "--until-empty"]);
    let output = run(&mut command, b"");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "0/0 attempt 2: done\n");
    let reported = String::from_utf8_lossy(&output.stderr);
    assert!(reported.contains("waiting for 1 jobs leased to other workers"), "{reported}");
    cluster.stop();
}
