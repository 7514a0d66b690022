//! The HTTP shim on an exclusive queue. Each test plays the service, so it sees every request in order.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::outcomes::{one, text};
use crate::running::{Cluster, Role, eventually, fail, run};
use crate::work_pulses::open_count;

const TIMEOUT: Duration = Duration::from_secs(60);

struct Pump {
    cluster: Cluster,
    listener: TcpListener,
    folder: TempDir,
}

impl Pump {
    fn start(queue_flags: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(1, &folder.path().join("bus"));
        text(&cluster, format!("topic create pump.jobs {queue_flags}").trim(), "");
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self { cluster, listener, folder }
    }

    fn shim(&self, keys: &str) -> Command {
        let server = self.cluster.text("server");
        let address = self.listener.local_addr().unwrap();
        let config = format!(
            "servers = ['{server}']\noperator_id = 'pump'\noperator_type = 'pump'\nversion = '1'\n\
             jobs_topic = 'pump.jobs'\nurl = 'http://{address}/dose'\n{keys}"
        );
        let file = self.folder.path().join("shim.toml");
        fs::write(&file, config).unwrap();
        self.cluster.arqon(&["operator", "http", "--config", file.to_str().unwrap()])
    }

    /// Accepts the next request, which must have `header` and `body`.
    fn expect(&self, path: &str, header: &str, body: &str) -> TcpStream {
        let mut accepted = None;
        eventually("a request arrives", TIMEOUT, || {
            accepted = self.listener.accept().ok().filter(|(stream, _)| stream.peek(&mut [0]).unwrap() > 0);
            accepted.is_some()
        });
        let mut reader = BufReader::new(accepted.unwrap().0);
        let head: Vec<_> = (&mut reader).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        assert!(head[0] == format!("POST {path} HTTP/1.1") && head.iter().any(|line| line == header), "{head:?}");
        let mut received = vec![0; body.len()];
        reader.read_exact(&mut received).unwrap();
        assert_eq!(received, body.as_bytes());
        reader.into_inner()
    }

    /// Submits the job at `offset`, and accepts its request.
    fn dose(&self, offset: usize) -> TcpStream {
        text(&self.cluster, "publish pump.jobs", "{}\n");
        self.expect("/dose", &format!("x-arqon-job-offset: {offset}"), "{}")
    }

    fn result(&self, offset: usize) -> String {
        text(&self.cluster, &format!("consume pump.results --from {offset} --limit 1"), "")
    }

    fn is_silent(&self) -> bool {
        run(&mut self.cluster.arqon(&["operator", "stop", "pump", "--now"]), b"").status.success()
    }
}

fn answer(mut stream: TcpStream, status: u16, body: &str) {
    let response = format!("HTTP/1.1 {status} X\r\nlocation: /moved\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).unwrap();
}

#[test]
fn a_request_is_sent_once_and_only_an_answer_ends_its_pulse() {
    let pump = Pump::start("--exclusive");
    let _shim = Role::spawn(&mut pump.shim("worst_case_joules = 2\ntimeout_ms = '1m'"));
    let cases = [
        (422, "\"the worker answered 422", 0),
        (307, "EFFECT_UNKNOWN", 0),
        (429, "EFFECT_UNKNOWN", 0),
        (202, "EFFECT_UNKNOWN", 1),
        (504, "EFFECT_UNKNOWN", 1),
        (200, "\"result\"", 0),
    ];
    for (offset, (status, part, expected)) in cases.into_iter().enumerate() {
        answer(pump.dose(offset), status, "{}");
        let result = pump.result(offset);
        assert!(result.contains(part), "{status}: {result}");
        assert_eq!(open_count(&pump.cluster, "pump.jobs"), expected, "{status}");
        if expected > 0 {
            text(&pump.cluster, "queue acknowledge pump.jobs --reason off", "");
        }
    }
    assert_eq!(one(&pump.cluster, "queue budget pump.jobs")["joules"]["spent"], 12.0);

    // An expired credential must not use up the queue.
    answer(pump.dose(cases.len()), 401, "{}");
    let late = pump.expect("/dose", &format!("x-arqon-job-offset: {}", cases.len()), "{}");
    assert!(!pump.is_silent() && pump.result(cases.len()).contains("emergency stop"));
    answer(late, 200, "{}");
    eventually("the late response ends the pulse", TIMEOUT, || pump.is_silent());
    pump.cluster.stop();
}

#[test]
fn the_hook_is_repeated_until_it_clearly_succeeds() {
    let pump = Pump::start("--exclusive");
    let _shim = Role::spawn(&mut pump.shim("silence_url = '/off'\nsilence_body = '{\"a\":1}'\nheaders.key = 'k'"));
    drop(pump.dose(0));
    for (status, body) in [(202, ""), (307, ""), (200, "<html>"), (200, r#"{"error":"stuck"}"#), (204, "")] {
        answer(pump.expect("/off", "key: k", r#"{"a":1}"#), status, body);
    }
    answer(pump.dose(1), 200, "{}");
    assert_eq!(open_count(&pump.cluster, "pump.jobs"), 0);
    pump.cluster.stop();
}

#[test]
fn a_hook_that_cannot_work_is_refused() {
    let pump = Pump::start("");
    for (keys, part) in [
        ("silence_url = '/off'", "silence_url: needs an exclusive queue"),
        ("silence_url = '/dose'", "silence_url: is the same as url"),
        ("silence_url = '127.0.0.1/off'", "silence_url: must start with"),
        ("silence_url = '/off'\nsilence_body = 'off'", "silence_body: is not a JSON object"),
        ("[headers]\nsilence_url = '/off'", "silence_url: is in a table"),
        ("silence_method = 'a.B/C'", "silence_method: is for the gRPC shim"),
        ("silence_uri = '/off'", "`silence_url`"),
        ("worst_case_joules = nan", "worst_case_joules: must be finite"),
    ] {
        let error = fail(pump.shim(keys).env("RUST_LOG", "off"), b"", 1);
        assert!(error.contains(part), "{keys}: {error}");
    }
    pump.cluster.stop();
}
