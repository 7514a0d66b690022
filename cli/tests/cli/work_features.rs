//! Labels, progress, logs, batches, chosen retries and large payloads in `arqon work`.

use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::running::{Cluster, Role, documents, eventually, fail, run, succeed};
use super::topics::content;

/// Generous, even for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A cluster with the queue `a.jobs`, and a directory in which commands run.
struct Queue {
    cluster: Cluster,
    folder: TempDir,
}

impl Queue {
    fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let queue = Self { cluster: Cluster::start(1, &folder.path().join("data")), folder };
        queue.text("topic create a.jobs --partitions 1 --attempts-max 3", "");
        queue
    }

    fn arqon(&self, args: &str) -> Command {
        self.cluster.arqon(&args.split_whitespace().collect::<Vec<_>>())
    }

    fn text(&self, args: &str, input: &str) -> String {
        succeed(&mut self.arqon(args), input.as_bytes())
    }

    fn json(&self, args: &str) -> Vec<Value> {
        documents(self.arqon(args).arg("--json"), b"")
    }

    /// A worker that connects through the Shield.
    fn work(&self, flags: &str, exec: &str) -> Command {
        let mut command = self.arqon(&format!("work a.jobs --group g --json {flags}"));
        command.args(["--server", &self.cluster.text("shield"), "--exec", exec]).current_dir(self.folder.path());
        command
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).unwrap()
    }

    /// The payloads of the results, in the order of their jobs.
    fn results(&self) -> Vec<String> {
        let mut results = content(&self.cluster, "a.results");
        results.sort_by_key(|result| result["cause"]["offset"].as_u64().unwrap());
        results.iter().map(|result| result["payload"].as_str().unwrap().to_owned()).collect()
    }
}

#[test]
#[ignore = "slow"]
fn a_running_job_shows_its_progress_log_and_operator() {
    let queue = Queue::start();
    queue.text("publish a.jobs", "x\n");
    let wait = "while [ ! -e go ] && kill -0 $PPID; do sleep 0.05; done";
    let exec = format!("echo started >&2; echo ARQON_PROGRESS 1/4 loading >&2; {wait}; printf ended >&2");
    let _worker = Role::spawn(&mut queue.work("--operator demo@1 --hardware-profile gpu", &exec));
    eventually("the progress is shown", TIMEOUT, || queue.text("job show a.jobs/0/0", "").contains("loading"));
    let reports = queue.json("job logs a.jobs/0/0");
    let progress = &reports.last().unwrap()["progress"];
    assert_eq!((&progress["done"], &progress["total"]), (&json!(1), &json!(4)));
    let operator = || queue.json("operator list").remove(0)["operators"][0].take();
    eventually("a heartbeat counts the job", TIMEOUT, || operator()["running_jobs"] == 1);
    let operator = operator();
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert_eq!((&operator["host"], &operator["hardware_profile"]), (&json!(host.trim()), &json!("gpu")));
    assert!(fs::read_to_string(format!("/proc/{}/cmdline", operator["pid"])).unwrap().contains("demo@1"));
    assert!(queue.text("operator list", "").contains(&format!(" {} ", operator["pid"])));

    fs::write(queue.folder.path().join("go"), "").unwrap();
    eventually("the job has its result", TIMEOUT, || queue.results().len() == 1);
    assert_eq!(queue.text("job logs a.jobs/0/0", ""), "started\nended");
}

#[test]
fn a_log_is_cut_at_its_limit() {
    let queue = Queue::start();
    queue.text("publish a.jobs", "x\n");
    succeed(&mut queue.work("--limit 1", "yes größe | head -c 3000000 >&2; printf 'the end' >&2"), b"");
    let reports = queue.json("job logs a.jobs/0/0");
    let log: String = reports.iter().map(|report| report["log"].as_str().unwrap()).collect();
    let (head, rest) = log.split_once("\n-").unwrap();
    let (notice, tail) = rest.split_once('\n').unwrap();
    let output = "größe\n".repeat(3_000_000 / 8) + "the end";
    assert!(log.len() == 1 << 20 && output.starts_with(head) && output.ends_with(tail) && tail.len() > 100_000);
    assert_eq!(notice.trim_matches('-'), format!(" {} bytes left out ", output.len() - head.len() - tail.len()));
    assert_eq!(reports.last().unwrap()["log_full"], true);
}

#[test]
fn a_progress_bar_does_not_fill_the_log() {
    let queue = Queue::start();
    queue.text("publish a.jobs", "x\n");
    succeed(&mut queue.work("--limit 1", r"(seq 300000 | tr '\n' '\r'; printf '\nTraceback\n\rlast') >&2"), b"");
    let log = queue.text("job logs a.jobs/0/0", "");
    assert!(log.len() < 1_000 && log.ends_with("\r300000\r\nTraceback\n\rlast"), "{} bytes", log.len());
}

#[test]
fn only_a_worker_with_the_labels_gets_a_job() {
    let queue = Queue::start();
    queue.text("publish a.jobs --needs model=big --hardware-profile gpu", "special\n");
    queue.text("publish a.jobs", "plain\n");
    succeed(&mut queue.work("--limit 1 --label model=big", "cat"), b"");
    assert_eq!(queue.results(), ["plain"]);
    succeed(&mut queue.work("--limit 1 --label model=big --hardware-profile gpu", "cat"), b"");
    assert_eq!(queue.results(), ["special", "plain"]);
    let refused = run(queue.work("", "cat").args(["--label", "a b"]), b"");
    assert!(refused.status.code() == Some(2) && String::from_utf8_lossy(&refused.stderr).contains("--label"));
}

#[test]
fn a_failed_batch_is_run_singly_within_the_same_attempt() {
    let queue = Queue::start();
    queue.text("publish a.jobs", "a\nb\n");
    queue.text("publish a.jobs --whole", "[1,\n2]");
    let exec = "echo $ARQON_BATCH_SIZE >> sizes; grep -v bad | tr a-z A-Z";
    succeed(&mut queue.work("--batch 3 --linger 1m --limit 3", exec), b"");
    assert_eq!(queue.file("sizes"), "3\n");
    assert_eq!(queue.results(), ["A", "B", "[1, 2]"]);

    queue.text("publish a.jobs", "c\nbad\nd\n");
    queue.text("publish a.jobs --whole", "two\nlines");
    let attempts = documents(&mut queue.work("--batch 4 --linger 1m --limit 4 --retry-delay 0s", exec), b"");
    assert_eq!(queue.file("sizes"), "3\n3\n1\n1\n1\n1\n1\n");
    assert!(attempts.iter().all(|it| it["offset"] == 4 || it["attempt"] == 1), "{attempts:?}");
    eventually("the bad job is dead-lettered", TIMEOUT, || queue.results().len() == 7);
    let results = queue.results();
    assert_eq!([&results[3], &results[5]], ["C", "D"]);
    assert!(results[4].contains("printed 0 lines for 1 jobs") && results[6].contains("line break"), "{results:?}");

    // The linger time ends a batch that does not fill.
    queue.text("publish a.jobs", "e\n");
    let _worker = Role::spawn(&mut queue.work("--batch 100", exec));
    eventually("the job runs", TIMEOUT, || queue.results().last().unwrap() == "E");
    assert!(fail(&mut queue.work("--batch 10000 --parallelism 2", exec), b"", 2).contains("--batch"));
}

#[test]
fn only_the_chosen_exit_codes_are_retried() {
    let queue = Queue::start();
    queue.text("publish a.jobs", "75\n1\n");
    let exec = "echo attempt $ARQON_JOB_ATTEMPT >&2; [ $ARQON_JOB_ATTEMPT = 3 ] || exit $(cat); printf done";
    let flags = "--limit 2 --retry-on 75,111 --retry-delay 10ms --retry-delay-max 1s";
    assert_eq!(documents(&mut queue.work(flags, exec), b"").len(), 4);
    let results = queue.results();
    assert!(results[0] == "done" && results[1].contains("exit code 1: attempt 1"), "{results:?}");
    assert_eq!(queue.text("job logs a.jobs/0/0", ""), "attempt 1\nattempt 2\nattempt 3\n");
}

#[test]
fn large_payloads_and_results_travel_as_artifacts() {
    let queue = Queue::start();
    queue.text("queue set a.jobs --large-payloads", "");
    let _worker = Role::spawn(&mut queue.work("", r#"printf "$ARQON_JOB_ARTIFACTS"; tr a b"#));
    let result = queue.text("publish a.jobs --whole --wait", &"a".repeat(3 << 20));
    assert!(result.trim_end() == "b".repeat(3 << 20), "the result has {} bytes", result.len());
    assert!(queue.results() == [result.trim_end()]);
}
