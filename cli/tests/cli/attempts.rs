//! How `arqon work` counts attempts when workers restart and when jobs fail.

use std::collections::BTreeMap;
use std::fs;
use std::process::Stdio;
use std::time::Duration;

use super::running::{Cluster, eventually, fail, succeed};
use super::topics::content;

/// Generous, even for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Each deploy stops a queue's workers and starts new ones, and some are killed. A job uses one attempt per command
/// that was running at a kill, and is only dead-lettered once all its attempts have run.
#[test]
#[ignore = "slow"]
fn restarting_workers_use_only_the_attempts_that_they_start() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs", "--attempts-max", "3"]), b"");
    let jobs: String = (0..30).map(|job| format!("{job}\n")).collect();
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), jobs.as_bytes());
    for _ in 0..6 {
        let args = ["work", "a.jobs", "--group", "g", "--limit", "1", "--parallelism", "4", "--exec", "cat"];
        let reported = succeed(&mut cluster.arqon(&args), b"");
        assert!(reported.contains("attempt 1: done"), "{reported}");
    }
    // These commands run until their worker exits. The worker is killed or stopped immediately.
    let started = folder.path().join("begun");
    let wait = "while kill -0 $PPID 2>/dev/null; do sleep 0.05; done; exit 1";
    let exec = format!("echo $ARQON_JOB_OFFSET $ARQON_JOB_ATTEMPT >> {}; {wait}", started.display());
    let lines =
        || -> Vec<String> { fs::read_to_string(&started).unwrap_or_default().lines().map(str::to_owned).collect() };
    let mut stopped_lines = Vec::new();
    for round in 1..=8 {
        let args = ["work", "a.jobs", "--group", "g", "--lease", "1s", "--parallelism", "1", "--exec", &exec];
        let mut worker = cluster.arqon(&args).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        eventually("a command runs", TIMEOUT, || lines().len() >= round);
        if round % 2 == 0 {
            worker.kill().unwrap();
        }
        let pid = rustix::process::Pid::from_child(&worker);
        eventually("the worker exits", TIMEOUT, || {
            // The first signal waits for the commands, which never finish here. The second kills them.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
            worker.try_wait().unwrap().is_some()
        });
        if round % 2 == 1 {
            stopped_lines.push(lines().len() - 1);
        }
    }
    let mut counts = BTreeMap::new();
    for (index, line) in lines().iter().enumerate() {
        let (job, attempt) = line.split_once(' ').unwrap();
        let count: &mut u32 = counts.entry(job.to_owned()).or_default();
        assert_eq!(attempt, (*count + 1).to_string(), "job {job}");
        *count += u32::from(!stopped_lines.contains(&index));
    }
    let args = ["work", "a.jobs", "--group", "g", "--parallelism", "4", "--exec", "cat"];
    let mut worker = cluster.arqon(&args).stdout(Stdio::null()).spawn().unwrap();
    eventually("every job has its result", TIMEOUT, || content(&cluster, "a.results").len() == 30);
    worker.kill().unwrap();
    worker.wait().unwrap();
    for letter in content(&cluster, "a.jobs.dead") {
        // A first crash on the last attempt grants one extra attempt.
        assert!((3..=4).contains(&counts[&letter["cause"]["offset"].to_string()]), "{letter}");
        let reason = letter["headers"]["arqonbus-dead-reason"].as_str().unwrap();
        assert!(reason.contains("fell silent") || reason.contains("dropped by its worker"), "{reason}");
    }
    cluster.stop();
}

/// One job of five kills the whole worker, which a supervisor restarts.
#[test]
#[ignore = "slow"]
fn only_the_job_that_kills_its_worker_is_dead_lettered() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs", "--attempts-max", "2"]), b"");
    succeed(&mut cluster.arqon(&["publish", "a.jobs", "--ttl", "1h"]), b"a\nkiller\nb\nc\nd\n");
    let started = folder.path().join("started");
    // In the first attempt all five are running when the worker dies.
    let exec = format!(
        "read job; echo $job >> {0}
         if [ $job = killer ]; then until [ $(wc -l < {0}) -ge 5 ]; do sleep 0.05; done; kill -9 $PPID; fi
         if [ $ARQON_JOB_ATTEMPT = 1 ]; then while kill -0 $PPID; do sleep 0.05; done; else sleep 0.2; fi",
        started.display()
    );
    let args = ["work", "a.jobs", "--group", "g", "--lease", "3s", "--parallelism", "5", "--exec", &exec];
    let start = || cluster.arqon(&args).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let mut worker = start();
    eventually("every job has its result", TIMEOUT, || {
        if worker.try_wait().unwrap().is_some() {
            worker = start();
        }
        content(&cluster, "a.results").len() == 5
    });
    worker.kill().unwrap();
    worker.wait().unwrap();
    let dead: Vec<_> = content(&cluster, "a.jobs.dead").iter().map(|letter| letter["payload"].clone()).collect();
    assert_eq!(dead, ["killer"]);
    cluster.stop();
}

#[test]
fn a_dead_letter_records_the_failure_of_each_attempt() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs", "--attempts-max", "2"]), b"");
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), b"good\nbad\n");
    let exec = "read job; [ $job = good ] && exit; echo no paint in attempt $ARQON_JOB_ATTEMPT >&2; kill -9 $$";
    let args = ["work", "a.jobs", "--group", "g", "--retry-delay", "10ms", "--exec", exec];
    let mut worker = cluster.arqon(&args).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    eventually("both jobs have a result", TIMEOUT, || content(&cluster, "a.results").len() == 2);
    worker.kill().unwrap();
    worker.wait().unwrap();
    let letter = &content(&cluster, "a.jobs.dead")[0];
    let reason = letter["headers"]["arqonbus-dead-reason"].as_str().unwrap();
    for attempt in 1..=2 {
        let expected =
            format!("attempt {attempt}: the command failed: signal: 9 (SIGKILL): no paint in attempt {attempt}");
        assert!(reason.contains(&expected), "{reason}");
    }
    let results = content(&cluster, "a.results");
    assert!(results.iter().any(|result| result["payload"].as_str().unwrap().contains(reason)), "{results:?}");
    cluster.stop();
}

#[test]
fn topic_commands_show_what_retention_does_with_unprocessed_jobs() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    let create = |more: &[&str]| succeed(cluster.arqon(&["topic", "create"]).args(more), b"");
    assert!(create(&["a.jobs"]).contains("unprocessed jobs are kept beyond 7d"));
    assert!(!create(&["a.events"]).contains("unprocessed"));
    let limited = ["b.jobs", "--retention", "0s", "--retention-bytes", "5000000"];
    assert!(create(&limited).contains("kept at the size limit of 5000000 bytes, where new jobs are rejected"));
    let describe = || succeed(&mut cluster.arqon(&["topic", "describe", "b.jobs"]), b"");
    assert!(describe().contains("kept at the size limit of 5000000 bytes"));
    succeed(&mut cluster.arqon(&["topic", "alter", "b.jobs", "--unworked-jobs", "drop", "--yes"]), b"");
    assert!(describe().contains("dropped at the size limit of 5000000 bytes"));
    assert!(create(&["c.jobs", "--retention-bytes", "5000000", "--unworked-jobs", "drop"]).contains(", and dropped"));
    let rejected = fail(&mut cluster.arqon(&["topic", "create", "b.events", "--unworked-jobs", "drop"]), b"", 2);
    assert!(rejected.contains("--unworked-jobs"), "{rejected}");
    cluster.stop();
}
