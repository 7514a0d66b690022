//! Generates the metrics reference from what a node, a Shield and a shim export.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::check_generated;
use crate::archive;
use crate::metrics::CIRCUIT;
use crate::running::{Cluster, Role, eventually, run, succeed};

/// Sends an HTTP request followed by `more`, and reads until the server closes the connection.
fn exchange(address: &str, path: &str, headers: &str, more: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n{headers}\r\n").unwrap();
    let mut response = vec![0];
    stream.read_exact(&mut response).unwrap();
    stream.write_all(more).unwrap();
    // The server may reset the connection after its response.
    let _ = stream.read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

fn scrape(address: &str) -> String {
    exchange(address, "/metrics", "Connection: close\r\n", b"")
}

/// Appends a table of the metrics in `text`, which is in the OpenMetrics format.
fn append_table(page: &mut String, heading: &str, text: &str) {
    let comments = |kind: &str| -> BTreeMap<_, _> {
        text.lines().filter_map(|line| line.strip_prefix(kind)?.split_once(' ')).collect()
    };
    write!(page, "\n## {heading}\n\n| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n").unwrap();
    let helps = comments("# HELP ");
    for (family, kind) in comments("# TYPE ") {
        let name = match kind {
            "counter" => format!("{family}_total"),
            "info" => format!("{family}_info"),
            _ => family.to_owned(),
        };
        let prefix = if kind == "histogram" { format!("{name}_count{{") } else { format!("{name}{{") };
        let samples = text.lines().filter_map(|line| line.strip_prefix(&prefix));
        let pairs = samples.flat_map(|sample| sample.split("\","));
        let labels: BTreeSet<_> = pairs.map(|pair| format!("`{}`", pair.split_once('=').unwrap().0)).collect();
        let labels = Vec::from_iter(labels).join(", ");
        writeln!(page, "| `{name}` | {kind} | {labels} | {} |", helps[family]).unwrap();
    }
}

#[test]
fn the_metrics_reference_is_current() {
    let folder = tempfile::tempdir().unwrap();
    archive::configure(folder.path(), 1, "archive", "");
    let config = |file: &str| std::fs::read_to_string(folder.path().join(file)).unwrap();
    std::fs::write(folder.path().join("node-1.toml"), format!("zone = 'a'\n{}", config("node-1.toml"))).unwrap();
    let cluster = Cluster::start(1, folder.path());
    let node: arqon_spine::Config = toml::from_str(&config("node-1.toml")).unwrap();
    let shield: arqon_shield::Config = toml::from_str(&config("shield.toml")).unwrap();

    // A metric with labels is exported only once it has a sample, so cause one of each.
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs"]), b"");
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), b"job\n");
    succeed(&mut cluster.arqon(&["work", "a.jobs", "--group", "g", "--limit", "1", "--exec", "cat"]), b"");
    let command = |line: &str| cluster.arqon(&Vec::from_iter(line.split(' ')));
    let work = "work a.jobs --group g --exec cat --replays also --replay-safe --operator";
    let _workers = ["a@1", "a@2"].map(|operator| Role::spawn(&mut command(&format!("{work} {operator}"))));
    for (line, input) in [
        ("topic create in.events", &b""[..]),
        ("topic create out.events", b""),
        ("circuit apply -f -", CIRCUIT),
        ("publish out.events", b"event\n"),
        ("consume out.events --group g --from earliest --limit 1", b""),
        ("operator approve a@1 --stage staging --slo-success 99% --slo-latency 1s", b""),
        ("replay start --source a.jobs --operator a@2 --name r --wait", b""),
        ("schedule set yearly --topic a.jobs --cron @yearly", b""),
        ("topic create rig.jobs --exclusive --partitions 1", b""),
        ("queue budget rig.jobs --runs 1", b""),
        ("operator stop lamp", b""),
        ("quota set --partitions 100", b""),
    ] {
        succeed(&mut command(line), input);
    }
    eventually("a canary starts", Duration::from_secs(60), || {
        run(&mut command("replay promote r --canary 5% --canary-grace 1h"), b"").status.success()
    });
    succeed(&mut command("topic create b.jobs --partitions 1"), b"");
    let _app = Role::spawn(&mut command("work b.jobs --group g --exec cat --operator b@1 --app shop"));
    eventually("an app is released", Duration::from_secs(60), || {
        run(&mut command("app promote shop@1 --queue b.jobs --without-replay b.jobs"), b"").status.success()
    });
    for server in [cluster.text("server"), format!("ws://{}", shield.listen)] {
        assert!(!run(&mut cluster.arqon(&["consume", "missing", "--server", &server]), b"").status.success());
    }
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: arqonbus.v1\r\n";
    let empty_text_message = [0x81, 0x80, 0, 0, 0, 0];
    exchange(&shield.listen, "/v1/ws", &format!("{upgrade}Authorization: Bearer wrong\r\n"), b"");
    let authorized = format!("{upgrade}Authorization: Bearer {}\r\n", cluster.text("token"));
    exchange(&shield.listen, "/v1/ws", &authorized, &empty_text_message);
    for (admin, names) in [
        (&shield.admin, &["closed_total{", "handshakes_total{"][..]),
        (&node.listen.admin, &["quota_used{", "quota_exceeded_total{", "circuit_state{", "dead_letters_open{"]),
        (&node.listen.admin, &["schedule_paused{", "rig_budget_limit{", "operator_stopped{"]),
    ] {
        let has_samples = |text: String| names.iter().all(|name| text.contains(name));
        eventually(&format!("exporting {names:?}"), Duration::from_secs(30), || has_samples(scrape(admin)));
    }

    let mut page =
        "\nEach process serves `/metrics` on its admin port. A metric with labels appears once it has a value,\n\
                    and those of the archive only if there is one.\n"
            .to_owned();
    append_table(&mut page, "Node", &scrape(&node.listen.admin));
    append_table(&mut page, "Shield", &scrape(&shield.admin));
    append_table(&mut page, "Shims and Rust workers", &arqon_operators::Metrics::default().text());
    page += "\nPython workers report their [shared capacity](../guides/python-gpus.md#who-runs-next).\n";
    check_generated("metrics", "Metrics", "the output of `/metrics`", &page);
    cluster.stop();
}
