//! Trace export to a fake collector. `deploy/tests/test_tracing.py` checks the spans with a real one.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use arqon_sdk::{Client, NewEvent, Options, Step, WorkerOptions};
use prost::Message;
use serde_json::{Value, json};

use crate::running::{Role, arqon, eventually, fail, succeed};

const TIMEOUT: Duration = Duration::from_secs(30);
const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// The messages from an export request down to its spans: each has its children in field 1 or 2.
#[derive(Message)]
struct Parent {
    #[prost(bytes = "vec", repeated, tag = "1")]
    first: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    second: Vec<Vec<u8>>,
}

#[derive(Message)]
struct Span {
    #[prost(bytes = "vec", tag = "1")]
    trace: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    parent: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(bytes = "vec", optional, tag = "15")]
    error: Option<Vec<u8>>,
}

fn spans_in(body: &[u8]) -> Vec<Span> {
    let parent = |bytes: &[u8]| Parent::decode(bytes).unwrap();
    let encoded = parent(&parent(&parent(body).first[0]).second[0]).second;
    encoded.iter().map(|span| Span::decode(&span[..]).unwrap()).collect()
}

/// Answers each request with `status`, and passes on its head and body.
fn collector(status: &'static str) -> (String, mpsc::Receiver<(String, Vec<u8>)>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let mut head = String::new();
            while stream.read_line(&mut head).unwrap() > 2 {}
            let size = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
            let mut body = vec![0; size.parse().unwrap()];
            stream.read_exact(&mut body).unwrap();
            let _ = sender.send((head, body));
            let _ = write!(stream.get_mut(), "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        }
    });
    (endpoint, requests)
}

/// Writes the configuration of one node with this `[tracing]` section.
fn configure(data: &Path, tracing: &str) -> PathBuf {
    crate::running::prepare(1, data);
    let file = data.join("node-1.toml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{text}\n[tracing]\n{tracing}\n")).unwrap();
    file
}

fn client(node: &Value, data: &Path, args: &str) -> Command {
    let mut command = arqon(&args.split(' ').collect::<Vec<_>>());
    command.env("ARQON_SERVER", node["client"].as_str().unwrap()).env("ARQON_TOKEN_FILE", data.join("token"));
    command
}

#[test]
fn a_job_with_a_retry_continues_the_trace_of_its_publisher() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("bus");
    let (endpoint, requests) = collector("200 OK");
    let file = configure(&data, &format!("endpoint = \"{endpoint}\"\nsample_ratio = 0\nheaders_file = \"headers\""));
    fs::write(data.join("headers"), "x-api-key=hunter2\n").unwrap();
    let error = fail(arqon(&["node", "--check", "--config"]).arg(&file), b"", 1);
    assert!(error.contains("tracing.headers_file: line 1") && !error.contains("hunter2"), "{error}");
    fs::write(data.join("headers"), "X-Api-Key: hunter2\n").unwrap();
    let (_node, node) = Role::start(arqon(&["node", "--config"]).arg(&file));
    let run = |args: &str| succeed(&mut client(&node, &data, args), b"confidential\n");

    run("topic create a.jobs --partitions 1");
    run("publish a.jobs");
    run(&format!("publish a.jobs --header traceparent={}", TRACEPARENT.replace("-01", "-00")));
    run(&format!("publish a.jobs --header traceparent={TRACEPARENT}"));
    let mut work = client(&node, &data, "work a.jobs --group g --limit 3 --retry-delay 1ms --exec");
    succeed(work.arg("test $ARQON_JOB_ATTEMPT = 2 && echo \"context $TRACEPARENT\""), b"");

    let mut spans = Vec::new();
    while spans.len() < 5 {
        let (head, body) = requests.recv_timeout(TIMEOUT).unwrap();
        assert!(head.starts_with("POST /v1/traces ") && head.contains("x-api-key: hunter2"), "{head}");
        assert!(!String::from_utf8_lossy(&body).contains("confidential"));
        spans.extend(spans_in(&body));
    }
    assert!(spans.iter().all(|span| hex::encode(&span.trace) == TRACEPARENT[3..35]), "{spans:?}");
    let line = |span: &Span| {
        let parent = spans.iter().find(|parent| parent.id == span.parent);
        let parent = parent.map_or_else(|| hex::encode(&span.parent), |parent| parent.name.clone());
        format!("{parent} > {}{}", span.name, if span.error.is_some() { " failed" } else { "" })
    };
    assert_eq!(
        spans.iter().map(line).collect::<Vec<_>>(),
        [
            "b7ad6b7169203331 > send a.jobs",
            "send a.jobs > wait a.jobs",
            "send a.jobs > process a.jobs failed",
            "process a.jobs > send a.results",
            "send a.jobs > process a.jobs",
        ]
    );
    let results = run("consume a.results --from earliest --limit 3");
    assert!(
        results.contains(&format!("context 00-{}-{}-01", &TRACEPARENT[3..35], hex::encode(&spans[4].id))),
        "{results}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_have_spans_below_their_attempt_without_their_values() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("bus");
    let (endpoint, requests) = collector("200 OK");
    let file = configure(&data, &format!("endpoint = \"{endpoint}\""));
    let (_node, node) = Role::start(arqon(&["node", "--config"]).arg(&file));
    let run = |args: &str| succeed(&mut client(&node, &data, args), b"job\n");
    run("topic create a.jobs --partitions 1");
    // A delayed job runs at another offset than the one that its steps name.
    run("publish a.jobs --delay 100ms");

    let token = fs::read_to_string(data.join("token")).unwrap();
    let bus = Client::connect(Options::new([node["client"].as_str().unwrap()], token.trim())).await.unwrap();
    let mut worker = bus.worker("a.jobs", WorkerOptions::default()).await.unwrap();
    let job = worker.next().await.unwrap().unwrap();
    let secret = json!({ "secret": "confidential" });
    for (name, outcome) in [("read", Ok(secret.clone())), ("send", Err(secret.clone()))] {
        job.steps().run(Step::new(name), &secret, |_| async { outcome }).await.unwrap().ok();
    }
    job.complete("a.results", NewEvent::new("done")).await.unwrap();

    let mut spans = Vec::<Span>::new();
    while !spans.iter().any(|span| span.name == "process a.jobs") {
        let (_, body) = requests.recv_timeout(TIMEOUT).unwrap();
        assert!(!String::from_utf8_lossy(&body).contains("confidential"));
        spans.extend(spans_in(&body));
    }
    let attempt = spans.iter().find(|span| span.name == "process a.jobs").unwrap();
    let steps = spans.iter().filter(|span| span.parent == attempt.id && span.name.starts_with("step"));
    let steps = Vec::from_iter(steps.map(|span| (span.name.as_str(), span.error.is_some())));
    assert_eq!(steps, [("step read", false), ("step send", true)]);
    let trace = run("trace a.results/0/0");
    assert!(trace.contains("step read  +") && trace.contains("raised in"), "{trace}");
}

#[test]
fn spans_that_the_collector_rejects_are_counted_with_one_warning() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("bus");
    let (endpoint, _requests) = collector("401 Unauthorized");
    let file = configure(&data, &format!("endpoint = \"{endpoint}\""));
    let log = folder.path().join("log");
    let stderr = Stdio::from(fs::File::create(&log).unwrap());
    let (_node, node) = Role::start(arqon(&["node", "--config"]).arg(&file).stderr(stderr));
    succeed(&mut client(&node, &data, "topic create a.events"), b"");
    for count in [2, 4] {
        succeed(&mut client(&node, &data, "publish a.events"), b"a\nb\n");
        eventually("the spans are counted", TIMEOUT, || {
            let mut stream = TcpStream::connect(node["admin"].as_str().unwrap()).unwrap();
            let mut metrics = String::new();
            stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").unwrap();
            stream.read_to_string(&mut metrics).unwrap();
            metrics.contains(&format!("\narqon_trace_spans_dropped_total {count}\n"))
        });
    }
    let log = fs::read_to_string(log).unwrap();
    assert!(log.matches("cannot export traces").count() == 1 && log.contains("401"), "{log}");
}
