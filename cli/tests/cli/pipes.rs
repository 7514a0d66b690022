//! `arqon` in shell pipelines: pipes that stay open or close early, and a service that starts before its topic exists.

use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader, Lines, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, Stdio};

use serde_json::Value;

use crate::running::{Cluster, arqon, documents, fail, run, succeed};

/// A command whose standard streams the test controls.
struct Piped {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    errors: Lines<BufReader<ChildStderr>>,
}

impl Piped {
    fn start(command: &mut Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let input = child.stdin.take().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap()).lines();
        let errors = BufReader::new(child.stderr.take().unwrap()).lines();
        Self { child, input, output, errors }
    }

    fn line(&mut self) -> String {
        self.output.next().unwrap().unwrap()
    }

    /// Waits for the next line of standard error.
    fn error(&mut self) -> String {
        self.errors.next().unwrap().unwrap()
    }

    /// Waits for the exit, while the pipes to it stay open.
    fn code(&mut self) -> i32 {
        self.child.wait().unwrap().code().unwrap()
    }
}

impl Drop for Piped {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn count(cluster: &Cluster, topic: &str) -> usize {
    let args = ["consume", topic, "--from", "earliest", "--stop-at-end"];
    succeed(&mut cluster.arqon(&args), b"").lines().count()
}

/// As in `tail -f log | arqon publish --json`, running for days.
#[test]
fn each_line_of_an_open_pipe_gets_its_receipt_immediately() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "a.events"]), b"");
    let mut publish = Piped::start(&mut cluster.arqon(&["publish", "a.events", "--json"]));
    // The first is shorter than a byte order mark.
    for (offset, line) in ["1\n", "two\n", "\n"].into_iter().enumerate() {
        publish.input.write_all(line.as_bytes()).unwrap();
        let receipt: Value = serde_json::from_str(&publish.line()).unwrap();
        assert_eq!(receipt["offset"], offset);
    }
    succeed(&mut cluster.arqon(&["topic", "delete", "a.events", "--yes"]), b"");
    publish.input.write_all(b"four\n").unwrap();
    let error = publish.error();
    assert!(error.contains("line 4") && error.contains("3 published before"), "{error}");
    assert_eq!(publish.code(), 1);
    cluster.stop();
}

/// As in `arqon consume | head -1` and `arqon publish --json | head -1`, with no further events.
#[test]
fn a_command_exits_when_its_output_is_closed() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "a.events"]), b"");
    succeed(&mut cluster.arqon(&["publish", "a.events"]), b"one\n");
    for more in [&["--from", "earliest"][..], &["--group", "g"]] {
        let mut consume = Piped::start(&mut cluster.arqon(&[&["consume", "a.events"], more].concat()));
        assert_eq!(consume.line(), "one");
        consume.output = BufReader::new(empty_pipe()).lines();
        assert_eq!(consume.code(), 0, "{more:?}");
    }

    let mut publish = Piped::start(&mut cluster.arqon(&["publish", "a.events", "--json"]));
    publish.input.write_all(b"two\n").unwrap();
    publish.line();
    publish.output = BufReader::new(empty_pipe()).lines();
    let error = publish.error();
    assert!(error.contains("1 published before"), "{error}");
    assert_eq!(publish.code(), 1, "not all of the input is published");

    // Events in flight are counted too.
    let lines: String = (0..20_000).map(|number| format!("{number}\n")).collect();
    let mut publish = Piped::start(&mut cluster.arqon(&["publish", "a.events", "--json"]));
    publish.output = BufReader::new(empty_pipe()).lines();
    let _ = publish.input.write_all(lines.as_bytes());
    let error = publish.error();
    let reported: usize =
        error.split_once('(').map_or(0, |(_, reported)| reported.split(' ').next().unwrap().parse().unwrap());
    assert_eq!(count(&cluster, "a.events"), 2 + reported, "{error}");
    cluster.stop();
}

/// A pipe that replaces, and so closes, another one.
fn empty_pipe() -> ChildStdout {
    Command::new("true").stdout(Stdio::piped()).spawn().unwrap().stdout.unwrap()
}

/// A service starts before its topic is created.
#[test]
fn consume_with_wait_waits_for_its_topic() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    for more in [&[][..], &["--group", "g"]] {
        let topic = format!("a{}.events", more.len());
        let mut consume = Piped::start(&mut cluster.arqon(&[&["consume", &topic, "--wait"], more].concat()));
        let reported = consume.error();
        assert!(reported.contains("waiting") && reported.contains(&topic), "{reported}");
        succeed(&mut cluster.arqon(&["topic", "create", &topic]), b"");
        succeed(&mut cluster.arqon(&["publish", &topic]), b"first\n");
        assert_eq!(consume.line(), "first", "{more:?}");
    }
    fail(&mut cluster.arqon(&["consume", "b.events"]), b"", 1);
    cluster.stop();
}

#[test]
fn jsonl_input_is_validated_before_anything_is_published() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "a.events"]), b"");
    let file = folder.path().join("jobs.jsonl");
    let jsonl = ["publish", "a.events", "--format", "jsonl"];
    fs::write(&file, "{\"id\": 1}\n{\"id\": 2,}\n").unwrap();
    let from_file = fail(cluster.arqon(&jsonl).arg("--file").arg(&file), b"", 1);
    for error in [from_file, fail(&mut cluster.arqon(&jsonl), &fs::read(&file).unwrap(), 1)] {
        assert!(error.contains("line 2") && error.contains("nothing was published"), "{error}");
    }
    assert_eq!(count(&cluster, "a.events"), 0);
    fs::write(&file, "\u{feff}{\"id\": 1}\r\n\r\n{\"id\": 2}").unwrap();
    assert_eq!(succeed(cluster.arqon(&jsonl).arg("--file").arg(&file), b""), "published 2 to a.events\n");
    assert_eq!(succeed(&mut cluster.arqon(&jsonl), b"[]\n"), "published 1 to a.events\n");
    assert_eq!(succeed(&mut cluster.arqon(&["publish", "a.events", "--whole"]), b""), "published 1 to a.events\n");
    let args = ["consume", "a.events", "--from", "earliest", "--stop-at-end"];
    assert_eq!(succeed(&mut cluster.arqon(&args), b""), "{\"id\": 1}\n{\"id\": 2}\n[]\n\n");
    cluster.stop();
}

/// The disk of the only node is full, and the user needs to know why the command hangs.
#[test]
fn a_blocked_publish_reports_what_it_is_waiting_for() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "a.events"]), b"");
    cluster.stop();
    let config = folder.path().join("node-1.toml");
    let text = fs::read_to_string(&config).unwrap();
    // More than any disk has.
    fs::write(&config, format!("{text}\n[storage]\nreserve_bytes = \"1000000TB\"\nreserve_percent_max = 100\n"))
        .unwrap();
    let cluster = Cluster::start(1, folder.path());
    let mut publish = Piped::start(&mut cluster.arqon(&["publish", "a.events"]));
    publish.input.write_all(b"one\n").unwrap();
    let reported = publish.error();
    assert!(reported.contains("STORAGE_FULL") && reported.contains("a.events"), "{reported}");
    cluster.stop();
}

/// File names are arbitrary bytes.
#[test]
fn non_utf_8_paths_work_and_a_directory_holds_one_cluster_at_a_time() {
    let folder = tempfile::tempdir().unwrap();
    let path_of = |name: &[u8]| folder.path().join(OsStr::from_bytes(name));
    let bus = path_of(b"caf\xe9");
    let cluster = Cluster::start_new(1, &bus);
    let error = fail(arqon(&["up", "--nodes", "1", "--data"]).arg(&bus), b"", 1);
    assert!(error.contains("already running"), "{error}");

    succeed(&mut cluster.arqon(&["topic", "create", "a.events"]), b"");
    let input = path_of(b"gr\xfc\xdfe");
    let position = path_of(b"\xff");
    let copy = path_of(b"\xfe");
    fs::write(&input, "one\ntwo\n").unwrap();
    succeed(cluster.arqon(&["publish", "a.events", "--file"]).arg(&input), b"");
    let consume_new =
        |path: &Path| succeed(cluster.arqon(&["consume", "a.events", "--stop-at-end", "--position"]).arg(path), b"");
    assert_eq!([consume_new(&position), consume_new(&position)], ["one\ntwo\n", ""]);
    succeed(cluster.arqon(&["topic", "backup", "a.events", "--out"]).arg(&copy), b"");
    succeed(cluster.arqon(&["topic", "restore", "--as", "b.events"]).arg(&copy), b"");
    assert_eq!(count(&cluster, "b.events"), 2);
    cluster.stop();
    let report = &documents(arqon(&["log", "verify", "--json"]).arg(bus.join("node-1")), b"")[0];
    assert_eq!(report["valid"], true, "{report}");
    assert!(run(arqon(&["up", "--nodes", "1", "--prepare", "--json", "--data"]).arg(&bus), b"").status.success());
}
