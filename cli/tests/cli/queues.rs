//! The job features that docs/guides/queues.md describes.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::running::{Cluster, arqon, documents, eventually, fail, run, succeed};

/// A command that runs in the background until the test ends.
struct Background(Child);

impl Background {
    fn start(command: &mut Command, input: &[u8]) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        Self(child)
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn publish(cluster: &Cluster, args: &[&str], input: &str) -> Vec<Value> {
    let args = [&["publish", "demo.jobs", "--json"], args].concat();
    documents(&mut cluster.arqon(&args), input.as_bytes())
}

fn work(cluster: &Cluster, limit: &str, exec: &str) -> Vec<Value> {
    let args =
        ["work", "demo.jobs", "--group", "g", "--limit", limit, "--retry-delay", "10ms", "--exec", exec, "--json"];
    documents(&mut cluster.arqon(&args), b"")
}

fn show(cluster: &Cluster, offset: u64) -> Value {
    documents(&mut cluster.arqon(&["job", "show", &format!("demo.jobs/0/{offset}"), "--json"]), b"").remove(0)
}

fn results(cluster: &Cluster) -> Vec<String> {
    let args = ["consume", "demo.results", "--from", "earliest", "--stop-at-end", "--json"];
    let results = documents(&mut cluster.arqon(&args), b"");
    results.iter().map(|result| result["payload"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn jobs_that_would_expire_before_they_are_due_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "demo.jobs"]), b"");
    for (ttl, is_refused) in [("10m", true), ("70m", false)] {
        let published = run(&mut cluster.arqon(&["publish", "demo.jobs", "--delay", "1h", "--ttl", ttl]), b"job\n");
        assert_eq!(published.status.success(), !is_refused);
        assert_eq!(String::from_utf8_lossy(&published.stderr).contains("--ttl counts from"), is_refused);
    }
    cluster.stop();
}

#[test]
fn jobs_are_delivered_by_due_time_priority_and_key_order() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "demo.jobs"]), b"");
    let far_seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + 100 * 86_400;
    publish(&cluster, &["--at", &format!("@{far_seconds}")], "far\n");
    publish(&cluster, &["--priority", "-3"], "low\n");
    publish(&cluster, &[], "plain\n");
    publish(&cluster, &["--priority", "high", "--delay", "1ms"], "high\n");
    // A delayed job takes another offset when it comes due, so only the receipts give a job's position.
    let keyed = publish(&cluster, &["--key", "k", "--in-order"], "first\nsecond\n");
    let [first, second] = [0, 1].map(|at| keyed[at]["offset"].as_u64().unwrap());
    let text = succeed(&mut cluster.arqon(&["topic", "describe", "demo.jobs"]), b"");
    assert!(text.contains("scheduled jobs: ") && text.contains("next due at 20"), "{text}");
    eventually("the delay is over", Duration::from_secs(60), || show(&cluster, 3)["state"] == "waiting");

    // A worker holds the key's first job. The second waits for it, and is counted.
    assert_eq!(work(&cluster, "2", "cat").len(), 2);
    assert_eq!(results(&cluster), ["high", "plain"]);
    // The command runs as long as its worker, which the test kills at the end.
    let exec = "while kill -0 $PPID; do sleep 0.1; done";
    let slow = ["work", "demo.jobs", "--group", "g", "--parallelism", "3", "--exec", exec];
    let _slow = Background::start(&mut cluster.arqon(&slow), b"");
    eventually("a worker has the first of the key", Duration::from_secs(60), || {
        show(&cluster, first)["state"] == "running"
    });
    eventually("and another job", Duration::from_secs(60), || show(&cluster, 1)["state"] == "running");
    assert_eq!(show(&cluster, second)["state"], "waiting");
    let text = succeed(&mut cluster.arqon(&["group", "describe", "demo.jobs", "g"]), b"");
    assert!(text.contains("g has 1 jobs waiting for an earlier job with the same key"), "{text}");
    let far = show(&cluster, 0);
    assert_eq!((&far["state"], &far["due_ms"]), (&json!("scheduled"), &json!(far_seconds * 1_000)));
    cluster.stop();
}

#[test]
fn a_producer_can_wait_cancel_and_resubmit() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "demo.jobs"]), b"");
    let first = publish(&cluster, &["--job-id", "order-17"], "ada\n").remove(0);
    let again = publish(&cluster, &["--job-id", "order-17"], "ada\n").remove(0);
    assert_eq!((&first["was_there"], &again["was_there"], &again["offset"]), (&json!(false), &json!(true), &json!(0)));
    let error = fail(&mut cluster.arqon(&["publish", "demo.jobs", "--job-id", "order-17", "--wait"]), b"bob\n", 1);
    assert!(error.contains("ALREADY_EXISTS") && error.contains("belongs to demo.jobs/0/0"), "{error}");
    let cancelled = succeed(&mut cluster.arqon(&["job", "cancel", "demo.jobs/0/1", "--reason", "ordered twice"]), b"");
    assert_eq!(cancelled, "cancelled demo.jobs/0/1\n");
    let job = show(&cluster, 0);
    assert_eq!((&job["state"], &job["job_id"]), (&json!("done"), &json!("order-17")));
    assert_eq!(job["error"], "CANCELLED: ordered twice");

    let exec = "read name; [ $name = bad ] && echo '{\"error\": \"no such name\"}' || echo $name | tr a-z A-Z";
    let worker = ["work", "demo.jobs", "--group", "g", "--parallelism", "4", "--exec", exec];
    let _worker = Background::start(&mut cluster.arqon(&worker), b"");
    let wait = ["publish", "demo.jobs", "--wait"];
    assert_eq!(succeed(&mut cluster.arqon(&wait), b"ada\ngrace\nmary\n"), "ADA\nGRACE\nMARY\n");
    let output = run(&mut cluster.arqon(&wait), b"ada\nbad\nmary\n");
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "ADA\n{\"error\": \"no such name\"}\nMARY\n");
    let error = fail(&mut cluster.arqon(&wait), b"ada\nbad\nmary\n", 1);
    assert!(error.contains("1 of 3 jobs did not succeed") && error.contains("line 2, demo.jobs/0/"), "{error}");
    let shield = cluster.text("shield");
    let through = ["publish", "demo.jobs", "--wait", "--server", &shield, "--json"];
    let reported = documents(&mut cluster.arqon(&through), b"joan\n").remove(0);
    assert_eq!((&reported["state"], &reported["result"]["payload"]), (&json!("done"), &json!("JOAN\n")));
    let done = reported["offset"].to_string();
    let error = fail(&mut cluster.arqon(&["job", "cancel", &format!("demo.jobs/0/{done}")]), b"", 1);
    assert!(error.contains("already finished"), "{error}");

    succeed(&mut cluster.arqon(&["queue", "pause", "demo.jobs"]), b"");
    let error = fail(&mut cluster.arqon(&[&wait[..], &["--timeout", "50ms"]].concat()), b"late\n", 1);
    assert!(error.contains("timed out waiting for the result"), "{error}");
    let text = succeed(&mut cluster.arqon(&["topic", "describe", "demo.jobs"]), b"");
    assert!(text.contains("all groups are paused"), "{text}");
    let error = fail(&mut cluster.arqon(&["queue", "resume", "demo.jobs", "--group", "g"]), b"", 1);
    assert!(error.contains("arqon queue resume demo.jobs"), "{error}");
    succeed(&mut cluster.arqon(&["queue", "resume", "demo.jobs"]), b"");
    eventually("the job runs", Duration::from_secs(60), || results(&cluster).last().unwrap() == "LATE\n");
    cluster.stop();
}

#[test]
fn the_rust_sdk_submits_pauses_and_retries_dead_letters() {
    use arqon_sdk::{Client, NewEvent, Options, wire::JobState};
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "demo.jobs", "--attempts-max", "1"]), b"");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::connect(Options::new([cluster.text("server")], cluster.text("token"))).await.unwrap();
        client.pause_queue("demo.jobs", None).await.unwrap();
        assert!(succeed(&mut cluster.arqon(&["topic", "describe", "demo.jobs"]), b"").contains("paused"));
        let producer = client.producer("demo.jobs", Default::default()).await.unwrap();
        let job = producer.submit(NewEvent::new("ada")).await.unwrap();
        assert_eq!((job.location(), job.describe().await.unwrap().state()), (("demo.jobs", 0, 0), JobState::Waiting));
        client.resume_queue("demo.jobs", None).await.unwrap();
        work(&cluster, "1", "exit 3");
        assert!(job.result().await.unwrap().result().unwrap().job_error().unwrap().starts_with("DEAD_LETTERED"));
        let mut letters = client.dead_letters("demo.jobs").await.unwrap();
        let letter = letters.next().await.unwrap().unwrap();
        assert_eq!((letters.count(), letters.next().await.unwrap()), (1, None));
        assert_eq!(client.retry_dead_letters("demo.jobs", &[letter]).await.unwrap(), 1);
    });
    work(&cluster, "1", "cat");
    assert_eq!(results(&cluster).last().unwrap(), "ada");
    cluster.stop();
}

#[test]
fn dead_letters_are_listed_retried_and_dropped() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "demo.jobs", "--attempts-max", "1"]), b"");
    publish(&cluster, &[], "{\"price\": 5}\n{\"price\": 500}\nno json\n");
    work(&cluster, "3", "read x; echo the shop is closed >&2; exit 3");
    let list =
        |args: &[&str]| documents(&mut cluster.arqon(&[&["dead", "list", "demo.jobs", "--json"], args].concat()), b"");
    eventually("three jobs are dead-lettered", Duration::from_secs(60), || list(&[]).len() == 3);
    let reason = "event.headers['arqonbus-dead-reason'].contains('shop is closed')";
    assert_eq!((list(&["--where", reason]).len(), list(&["--where", reason, "--limit", "2"]).len()), (3, 2));
    let expensive = list(&["--where", "data.price > 100"]);
    assert_eq!((expensive.len(), &expensive[0]["job"]), (1, &json!("demo.jobs/0/1")));
    let text =
        succeed(&mut cluster.arqon(&["dead", "show", "demo.jobs", &format!("0/{}", expensive[0]["offset"])]), b"");
    assert!(text.contains("open") && text.contains("attempt 1: ") && text.contains("{\"price\": 500}"), "{text}");

    let retry = ["dead", "retry", "demo.jobs", "--where", "data.price > 100"];
    let output = run(&mut cluster.arqon(&retry), b"");
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{error}");
    assert!(error.contains("1 dead letter: --yes is required") && error.contains("payload is not JSON"), "{error}");
    assert_eq!(list(&[]).len(), 3, "nothing was changed");
    let done = |args: &[&str]| {
        documents(&mut cluster.arqon(&[args, &["--yes", "--json"]].concat()), b"").remove(0)["count"].clone()
    };
    assert_eq!((done(&retry), done(&retry)), (json!(1), json!(0)));
    assert_eq!(work(&cluster, "1", "cat")[0]["offset"], 3);
    assert_eq!(results(&cluster).last().unwrap(), "{\"price\": 500}");
    assert_eq!(done(&["dead", "drop", "demo.jobs"]), json!(2));
    let text = succeed(&mut cluster.arqon(&["dead", "list", "demo.jobs"]), b"");
    assert_eq!(text, "demo.jobs has no open dead letters\n");
    cluster.stop();
}

#[test]
fn invalid_job_options_are_rejected_with_the_flag_name() {
    let rejected = |args: &[&str]| {
        let output = run(&mut arqon(args), b"");
        assert_eq!(output.status.code(), Some(2), "{args:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let publish = ["publish", "demo.jobs"];
    for (args, parts) in [
        (&["--delay", "soon"][..], ["--delay", "90s"]),
        (&["--delay", "2years"], ["--delay", "more than a year"]),
        (&["--at", "10m"], ["--at", "for a duration, use --delay"]),
        (&["--at", "9031-05-01"], ["--at", "more than a year ahead"]),
        (&["--at", "@7", "--delay", "1s"], ["--at", "--delay"]),
        (&["--priority", "urgent"], ["--priority", "high, low"]),
        (&["--job-id", ""], ["--job-id", "0 bytes"]),
        (&["--timeout", "1s"], ["--timeout", "--wait"]),
        (&["--in-order"], ["--in-order", "--key"]),
    ] {
        let error = rejected(&[&publish, args].concat());
        assert!(parts.iter().all(|part| error.contains(part)), "{args:?}: {error}");
    }
    for args in [
        &["job", "show", "demo.jobs"][..],
        &["dead", "show", "demo.jobs", "17"],
        &["dead", "retry", "demo.jobs", "--where", "data.price >"],
        &["queue", "pause", "demo.jobs", "--group", ""],
    ] {
        assert!(rejected(args).starts_with("error: "), "{args:?}");
    }
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "demo.jobs"]), b"");
    succeed(&mut cluster.arqon(&["topic", "create", "demo.events"]), b"");
    let error = fail(&mut cluster.arqon(&["publish", "demo.events", "--delay", "1s"]), b"x\n", 2);
    assert!(error.contains("--delay applies only to jobs, and demo.events is not a jobs topic"), "{error}");
    let error = fail(&mut cluster.arqon(&["publish", "demo.jobs", "--job-id", "a"]), b"x\ny\n", 2);
    assert!(error.contains("--job-id") && error.contains("nothing was published"), "{error}");
    let error = fail(&mut cluster.arqon(&["job", "show", "demo.jobs/0/0"]), b"", 1);
    assert!(error.contains("OFFSET_OUT_OF_RANGE"), "{error}");
    cluster.stop();
}

#[test]
fn results_of_a_deleted_queue_do_not_match_jobs_of_a_re_created_one() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    let reported = |args: &[&str]| succeed(&mut cluster.arqon(args), b"");
    reported(&["topic", "create", "demo.jobs"]);
    publish(&cluster, &[], "old\n");
    work(&cluster, "1", "cat");
    reported(&["topic", "delete", "demo.jobs", "--yes"]);
    reported(&["topic", "create", "demo.jobs"]);

    let _worker = Background::start(&mut cluster.arqon(&["work", "demo.jobs", "--group", "g", "--exec", "cat"]), b"");
    let answer = succeed(&mut cluster.arqon(&["publish", "demo.jobs", "--wait", "--delay", "100ms"]), b"new\n");
    assert_eq!(answer.trim(), "new");
    let down = reported(&["trace", "demo.jobs/0/0", "--down"]);
    assert!(down.contains("demo.results/0/1") && !down.contains("demo.results/0/0"), "{down}");
    let up = reported(&["trace", "demo.results/0/0", "--up"]);
    assert!(up.starts_with("demo.results/0/0"), "{up}");
    cluster.stop();
}
