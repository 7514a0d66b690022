//! `arqon circuit`: the examples with their workers, a circuit's lifecycle, and errors for invalid files.

use std::fs;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::running::{Cluster, Role, arqon, documents, eventually, fail, run, succeed};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Waits for the first `count` events of a topic, and returns their payloads.
fn payloads(cluster: &Cluster, topic: &str, count: usize) -> Vec<Value> {
    documents(&mut cluster.arqon(&["consume", topic, "--from", "earliest", "--limit", &count.to_string()]), b"")
}

fn edge(cluster: &Cluster, circuit: &str, name: &str) -> Value {
    let described = documents(&mut cluster.arqon(&["circuit", "describe", circuit, "--json"]), b"").remove(0);
    let edges = described["edges"].as_array().unwrap();
    edges.iter().find(|edge| edge["name"] == name).unwrap_or_else(|| panic!("{described}")).clone()
}

/// Follows docs/guides/circuits.md.
#[test]
fn the_examples_run_with_their_workers() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for topic in ["input.assets", "input.audio", "genesis.jobs", "nvm.jobs", "bowlnet.jobs"] {
        succeed(&mut cluster.arqon(&["topic", "create", topic]), b"");
    }
    let example = |name: &str| root().join("examples/circuits").join(name).display().to_string();
    let assets = example("assets.yaml");
    let audio = example("audio.yaml");
    let apply = ["circuit", "apply", "-f", &assets, "-f", &audio, "--json"];
    let applied = documents(&mut cluster.arqon(&apply), b"");
    assert_eq!(applied.iter().map(|circuit| &circuit["revision"]).collect::<Vec<_>>(), [1, 1]);
    assert!(applied[0]["warnings"][0].as_str().unwrap().contains("no operator of type \"genesis\""), "{applied:?}");

    let sounds = b"{\"id\": \"7\", \"audio\": \"tone\", \"format\": \"wav\", \"seconds\": 2.5}\n\
        {\"id\": \"8\", \"audio\": \"\", \"format\": \"wav\", \"seconds\": 0.1}\n";
    succeed(&mut cluster.arqon(&["publish", "input.audio"]), sounds);
    let exec = r#"echo '{"job_id": "7", "capture": "heard", "simulated": true, "flags": ["weak"]}'"#;
    succeed(&mut cluster.arqon(&["work", "nvm.jobs", "--group", "nvm", "--limit", "1", "--exec", exec]), b"");
    let job = json!({ "job_id": "7", "audio": "heard", "input_simulated": true, "input_flags": ["weak"] });
    assert_eq!(payloads(&cluster, "bowlnet.jobs", 1), [job]);
    assert_eq!(payloads(&cluster, "nvm.jobs", 1), [json!({ "job_id": "7", "waveform": "tone" })]);

    // A real worker, behind the shim.
    let (_worker, listening) = Role::start(&mut arqon(&["genesis-worker", "--listen", "127.0.0.1:0", "--json"]));
    let config = folder.path().join("shim.toml");
    let text = format!(
        "servers = [{:?}]\noperator_id = \"g\"\noperator_type = \"genesis\"\nversion = \"1\"\njobs_topic = \"genesis.jobs\"\nurl = \"{}/distill\"\n",
        cluster.text("server"),
        listening["listening"].as_str().unwrap()
    );
    fs::write(&config, text).unwrap();
    let (_shim, _) = Role::start(cluster.arqon(&["operator", "http", "--config"]).arg(&config));
    let picture = fs::read(root().join("examples/assets/checkerboard-00.png")).unwrap();
    let picture = base64::prelude::BASE64_STANDARD.encode(picture);
    let asset = json!({ "id": "a", "image": picture, "width": 109, "height": 91 }).to_string();
    succeed(&mut cluster.arqon(&["publish", "input.assets"]), asset.as_bytes());
    let seed = payloads(&cluster, "genesis.results", 1).remove(0);
    assert_eq!((&seed["job_id"], &seed["seed"]["cell_px"]), (&"a".into(), &34.into()), "{seed}");
    assert_eq!(edge(&cluster, "assets", "genesis")["operators"][0]["live"], true);
    let graph = succeed(&mut cluster.arqon(&["circuit", "graph", "audio"]), b"");
    assert!(graph.contains("=> nvm.results") && graph.contains("-> bowlnet.jobs"), "{graph}");
    cluster.stop();
}

const ORDERS: &str = "apiVersion: arqonbus/v1
kind: Circuit
metadata:
  name: orders
spec:
  edges:
    - name: large
      from: a.orders
      to: a.large
      when: data.price >= 100
";

/// A circuit is created, changed, paused, rolled back and deleted, and no order is lost or duplicated.
#[test]
fn a_circuit_changes_while_events_flow() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for topic in ["a.orders", "a.large"] {
        succeed(&mut cluster.arqon(&["topic", "create", topic]), b"");
    }
    let apply = |text: &str| succeed(&mut cluster.arqon(&["circuit", "apply", "-f", "-"]), text.as_bytes());
    let order = |id: u32, price: u32| {
        let order = json!({ "id": id, "price": price }).to_string();
        succeed(&mut cluster.arqon(&["publish", "a.orders"]), order.as_bytes());
    };
    let ids = |count: usize| -> Vec<u64> {
        payloads(&cluster, "a.large", count).iter().map(|event| event["id"].as_u64().unwrap()).collect()
    };
    assert!(apply(ORDERS).contains("applied orders, revision 1"));
    assert!(apply(ORDERS).contains("unchanged, revision 1"));
    order(1, 50);
    order(2, 150);
    assert_eq!(ids(1), [2]);

    let reported = apply(&ORDERS.replace(">= 100", ">= 10"));
    assert!(
        reported.contains("- when: data.price >= 100") && reported.contains("+ when: data.price >= 10"),
        "{reported}"
    );
    order(3, 50);
    assert_eq!(ids(2), [2, 3]);

    succeed(&mut cluster.arqon(&["circuit", "pause", "orders"]), b"");
    order(4, 50);
    assert_eq!(edge(&cluster, "orders", "large")["paused"], true);
    succeed(&mut cluster.arqon(&["circuit", "resume", "orders", "large"]), b"");
    assert_eq!(ids(3), [2, 3, 4], "events that arrived during the pause are processed");

    let reported = apply(&format!("{ORDERS}      start: earliest\n").replace(">= 100", ">= 10"));
    assert!(reported.contains("warning: edge \"large\" has begun"), "{reported}");

    let error = fail(&mut cluster.arqon(&["circuit", "rollback", "orders", "--to", "9"]), b"", 1);
    assert!(error.contains("no revision 9; the stored revisions are 1 to 3"), "{error}");
    let reported = succeed(&mut cluster.arqon(&["circuit", "rollback", "orders", "--to", "1"]), b"");
    assert!(reported.contains("revision 4"), "{reported}");
    let history = succeed(&mut cluster.arqon(&["circuit", "history", "orders"]), b"");
    assert!(history.starts_with("revision 4") && history.contains("rollback to revision 1"), "{history}");
    order(5, 50);
    order(6, 150);
    assert_eq!(ids(4), [2, 3, 4, 6]);

    // The expression fails on an event that is not JSON. Later events are still processed.
    succeed(&mut cluster.arqon(&["publish", "a.orders"]), b"free\n");
    order(7, 150);
    assert_eq!(ids(5), [2, 3, 4, 6, 7]);
    let args = ["consume", "orders.failed", "--from", "earliest", "--limit", "1", "--json"];
    let failed = documents(&mut cluster.arqon(&args), b"").remove(0);
    assert_eq!(
        (&failed["payload"], &failed["headers"]["arqonbus-failed-edge"]),
        (&"free".into(), &"orders/large".into())
    );

    let error = fail(&mut cluster.arqon(&["topic", "delete", "a.large", "--yes"]), b"", 1);
    assert!(error.contains("orders"), "{error}");
    succeed(&mut cluster.arqon(&["circuit", "delete", "orders", "--yes"]), b"");
    order(8, 150);
    let error = fail(&mut cluster.arqon(&["circuit", "describe", "orders"]), b"", 1);
    assert!(error.contains("circuit \"orders\" does not exist"), "{error}");
    succeed(&mut cluster.arqon(&["topic", "delete", "a.large", "--yes"]), b"");
    cluster.stop();
}

#[test]
fn an_invalid_file_changes_nothing_and_the_error_has_its_location() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("orders.yaml");
    let path = file.display().to_string();
    // Errors that can be found locally need no server.
    for (text, parts) in [
        (ORDERS.replace("when:", "whem:"), &["orders.yaml:10:7: ", "\"when\""] as &[&str]),
        (ORDERS.replace(">= 100", ">= ("), &["orders.yaml:10:", "edge \"large\", when: "]),
        (ORDERS.replace("data.price", "date.price"), &["orders.yaml:10:13: ", "\"date\""]),
        (format!("{ORDERS}---\n{ORDERS}"), &["orders.yaml:15:9: ", "orders.yaml:4:9"]),
        (String::new(), &["orders.yaml: ", "no circuit"]),
    ] {
        fs::write(&file, text).unwrap();
        let error = fail(&mut arqon(&["circuit", "apply", "-f", &path]), b"", 1);
        assert!(parts.iter().all(|part| error.contains(part)), "{error} should have {parts:?}");
    }
    let directory = folder.path().display().to_string();
    assert!(fail(&mut arqon(&["circuit", "apply", "-f", &directory]), b"", 1).contains("directory"));

    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for topic in ["a.orders", "a.large"] {
        succeed(&mut cluster.arqon(&["topic", "create", topic]), b"");
    }
    // The first circuit is valid.
    let second = ORDERS.replace("name: orders", "name: others").replace("a.large", "a.small");
    fs::write(&file, format!("{ORDERS}---\n{second}")).unwrap();
    let error = fail(&mut cluster.arqon(&["circuit", "apply", "-f", &path]), b"", 1);
    assert!(error.contains("orders.yaml") && error.contains("arqon topic create a.small"), "{error}");
    let listed = documents(&mut cluster.arqon(&["circuit", "list", "--json"]), b"").remove(0);
    assert_eq!(listed["circuits"], json!([]));
    cluster.stop();
}

/// A circuit with one edge.
fn circuit(name: &str, from: &str, to: &str) -> String {
    let text = ORDERS.replace("name: orders", &format!("name: {name}"));
    format!("---\n{}", text.replace("a.orders", from).replace("a.large", to))
}

#[test]
fn circuits_of_a_file_are_checked_together() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("orders.yaml");
    let path = file.display().to_string();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for topic in ["a.one", "a.two", "b.three"] {
        succeed(&mut cluster.arqon(&["topic", "create", topic]), b"");
    }
    let apply = |circuits: &[String]| {
        fs::write(&file, circuits.concat()).unwrap();
        cluster.arqon(&["circuit", "apply", "-f", &path])
    };
    let names = || -> Vec<String> {
        let listed = documents(&mut cluster.arqon(&["circuit", "list", "--json"]), b"").remove(0);
        let names = listed["circuits"].as_array().unwrap().iter().map(|circuit| circuit["circuit"].as_str().unwrap());
        names.map(str::to_owned).collect()
    };

    let cycle = [circuit("x", "a.one", "a.two"), circuit("y", "a.two", "b.three"), circuit("z", "b.three", "a.one")];
    let error = fail(&mut apply(&cycle), b"", 1);
    assert!(error.contains("orders.yaml:32:11: ") && error.contains("a.one -> a.two -> b.three"), "{error}");
    assert_eq!(names(), [""; 0]);

    let key = folder.path().join("bus/token.pem").display().to_string();
    let mut command = arqon(&["token", "--key", &key, "--tenant", "local", "--subject", "x"]);
    command.args(["admin:*", "subscribe:*", "publish:a.*"].iter().flat_map(|permission| ["--permission", permission]));
    let token = succeed(&mut command, b"");
    let error = fail(apply(&cycle[..2]).env("ARQON_TOKEN", token.trim()), b"", 1);
    assert!(error.contains("AUTHORIZATION_DENIED") && error.contains("b.three"), "{error}");
    assert_eq!(names(), [""; 0]);

    // The second circuit reads a topic that the first one creates.
    succeed(&mut apply(&[cycle[0].clone(), circuit("y", "x.failed", "b.three")]), b"");
    assert_eq!(names(), ["x", "y"]);
    // The second circuit writes to a topic whose edge the first one redirects, so there is no cycle.
    succeed(&mut apply(&[circuit("x", "a.one", "b.three"), circuit("y", "a.two", "a.one")]), b"");
    cluster.stop();
}

fn edges(edges: &[&str]) -> Vec<u8> {
    let edges: String = edges.iter().map(|edge| format!("    - {{{edge}}}\n")).collect();
    format!("apiVersion: arqonbus/v1\nkind: Circuit\nmetadata: {{name: c}}\nspec:\n  edges:\n{edges}").into_bytes()
}

fn events(cluster: &Cluster, topic: &str, count: usize) -> Vec<Value> {
    let args = ["consume", topic, "--from", "earliest", "--limit", &count.to_string(), "--json"];
    documents(&mut cluster.arqon(&args), b"")
}

#[test]
fn an_edge_keeps_or_sets_job_options() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for topic in ["a.jobs", "kept.jobs", "set.jobs", "plain"] {
        succeed(&mut cluster.arqon(&["topic", "create", topic]), b"");
    }
    let apply = || cluster.arqon(&["circuit", "apply", "-f", "-"]);
    let warnings = |edge: &str| {
        documents(apply().args(["--dry-run", "--json"]), &edges(&[edge])).remove(0)["warnings"].to_string()
    };
    assert_eq!(warnings("name: e, from: a.jobs, to: set.jobs"), "[]");
    assert!(warnings("name: e, from: a.results, to: set.jobs").contains("results do not carry"));
    assert_eq!(warnings("name: e, from: a.jobs, to: set.jobs, job_options: drop"), "[]");
    assert_eq!(warnings("name: e, from: plain, to: set.jobs"), "[]");
    for (edge, part) in [
        ("name: e, from: a.jobs, to: set.jobs, priority: 12", "priority: 12 is not from -9 to 9"),
        ("name: e, from: a.jobs, to: set.jobs, delay: 5", "delay: 5 has no unit"),
        ("name: e, from: a.jobs, to: set.jobs, delay: 2h, ttl: 1h", "expire before it is due"),
        ("name: e, from: a.jobs, to: plain, order: key", "not a jobs topic"),
        ("name: e, from: a.results, to: set.jobs, order: keep", "nothing to keep"),
    ] {
        let error = fail(&mut apply(), &edges(&[edge]), 1);
        assert!(error.contains(part), "{error}");
    }

    let kept = "name: kept, from: a.jobs, to: kept.jobs";
    let set =
        "name: set, from: a.jobs, to: set.jobs, priority: data.rank, delay: 1h, job_id: data.id, job_options: drop";
    succeed(&mut apply(), &edges(&[kept, set]));
    let publish = |flags: &[&str], job: Value| {
        succeed(cluster.arqon(&["publish", "a.jobs"]).args(flags), job.to_string().as_bytes());
    };
    publish(&["--key", "k", "--in-order"], json!({ "id": "open", "rank": 12 }));
    publish(&["--key", "k", "--in-order"], json!({ "id": "close", "rank": 2 }));
    publish(&["--priority", "high", "--ttl", "1h"], json!({ "id": "urgent", "rank": 3 }));
    let source = events(&cluster, "a.jobs", 3);
    let hour_after = |index: usize| json!((source[index]["time_ms"].as_u64().unwrap() + 3_600_000).to_string());
    assert_eq!(events(&cluster, "kept.jobs", 3)[2]["headers"]["arqonbus-expires-ms"], hour_after(2));
    assert_eq!(events(&cluster, "set.jobs", 2)[0]["headers"]["arqonbus-due-ms"], hour_after(1));
    let shown = succeed(&mut cluster.arqon(&["job", "show", "set.jobs/0/0"]), b"");
    assert!(["scheduled", "priority 2", "close"].iter().all(|part| shown.contains(part)), "{shown}");
    let failed = events(&cluster, "c.failed", 1).remove(0);
    assert_eq!(failed["headers"]["arqonbus-failed-reason"], "priority: 12 is not from -9 to 9");

    // The urgent job runs first. The key's second job is held back, although the worker has capacity for it.
    let ran = folder.path().join("ran");
    let work = |count: &str| {
        let exec = format!("cat >> {}", ran.display());
        let args = ["work", "kept.jobs", "--group", "g", "--limit", count, "--parallelism", count, "--exec", &exec];
        succeed(&mut cluster.arqon(&args), b"");
    };
    work("1");
    work("2");
    let ran = fs::read_to_string(ran).unwrap();
    assert!(["urgent", "open", "close"].map(|id| ran.find(id).unwrap()).is_sorted(), "{ran}");
    cluster.stop();
}

#[test]
fn edges_between_queues_drop_duplicates_but_not_each_others_jobs() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for (topic, partitions) in [("a.jobs", "1"), ("one.jobs", "2"), ("both.jobs", "1")] {
        succeed(&mut cluster.arqon(&["topic", "create", topic, "--partitions", partitions]), b"");
    }
    let manifest = edges(&[
        "name: one, from: a.jobs, to: one.jobs, when: data == 17",
        "name: x, from: a.jobs, to: both.jobs, when: data > 0",
        "name: y, from: a.jobs, to: both.jobs, when: data > 0",
    ]);
    succeed(&mut cluster.arqon(&["circuit", "apply", "-f", "-"]), &manifest);
    assert!(succeed(&mut cluster.arqon(&["circuit", "apply", "-f", "-"]), &manifest).contains("unchanged"));
    assert!(succeed(&mut cluster.arqon(&["apply", "-f", "-"]), &manifest).contains("no changes"));

    // Jobs without a key or id change partition after 16 offsets.
    let order = || succeed(&mut cluster.arqon(&["publish", "a.jobs", "--job-id", "order"]), b"17\n");
    order();
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), "0\n".repeat(15).as_bytes());
    order();
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), b"1\n");
    let is_done = |name: &str| edge(&cluster, "c", name)["lag"] == 0;
    eventually("the edges catch up", Duration::from_secs(60), || ["one", "x", "y"].into_iter().all(is_done));
    let waiting = |topic: &str| {
        let listed = documents(&mut cluster.arqon(&["job", "list", topic, "--state", "waiting", "--json"]), b"");
        listed[0]["jobs"].as_array().unwrap().len()
    };
    assert_eq!([waiting("one.jobs"), waiting("both.jobs")], [1, 4]);
    cluster.stop();
}

#[test]
fn an_edge_skips_the_duplicates_of_its_source_and_leaves_the_targets_ids_alone() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for topic in ["a.jobs", "b.jobs", "kept.jobs", "log"] {
        succeed(&mut cluster.arqon(&["topic", "create", topic, "--partitions", "1"]), b"");
    }
    let manifest = edges(&[
        "name: b, from: a.jobs, to: b.jobs",
        "name: kept, from: a.jobs, to: kept.jobs, job_options: keep",
        "name: log, from: a.jobs, to: log",
    ]);
    succeed(&mut cluster.arqon(&["circuit", "apply", "-f", "-"]), &manifest);
    succeed(&mut cluster.arqon(&["publish", "b.jobs", "--job-id", "1"]), b"direct\n");
    for (id, delay) in [("1", None), ("1", None), ("2", Some("--delay=1h")), ("2", Some("--delay=1h")), ("3", None)] {
        succeed(cluster.arqon(&["publish", "a.jobs", "--job-id", id]).args(delay), format!("job {id}\n").as_bytes());
    }

    let ids = |topic: &str, count: usize| -> Vec<Value> {
        events(&cluster, topic, count)
            .iter()
            .map(|event| event["headers"][arqon_proto::JOB_ID_HEADER].clone())
            .collect()
    };
    assert_eq!(ids("b.jobs", 4), ["1", "c/b/1", "c/b/2", "c/b/3"]);
    assert_eq!(ids("kept.jobs", 3), ["1", "2", "3"]);
    let logged: Vec<_> = events(&cluster, "log", 3).iter().map(|event| event["payload"].clone()).collect();
    assert_eq!(logged, ["job 1", "job 2", "job 3"]);
    cluster.stop();
}

#[test]
fn a_renamed_edge_continues_and_a_backlog_is_dropped_only_if_confirmed() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for topic in ["a", "b", "other"] {
        succeed(&mut cluster.arqon(&["topic", "create", topic]), b"");
    }
    let apply = || cluster.arqon(&["circuit", "apply", "-f", "-"]);
    let pause_and_publish = |lines: &[u8]| {
        succeed(&mut cluster.arqon(&["circuit", "pause", "c"]), b"");
        succeed(&mut cluster.arqon(&["publish", "a"]), lines);
    };
    succeed(&mut apply(), &edges(&["name: old, from: a, to: b"]));
    pause_and_publish(b"1\n2\n");
    assert!(succeed(&mut apply(), &edges(&["name: new, from: a, to: b"])).contains("~ new (renamed from old)"));
    assert_eq!(edge(&cluster, "c", "new")["paused"], true);
    succeed(&mut cluster.arqon(&["circuit", "resume", "c"]), b"");
    assert_eq!(payloads(&cluster, "b", 2), [1, 2]);
    eventually("the edge catches up", Duration::from_secs(60), || edge(&cluster, "c", "new")["lag"] == 0);

    pause_and_publish(b"3\n4\n5\n");
    let moved = edges(&["name: new, from: a, to: other"]);
    for mut command in [apply(), cluster.arqon(&["apply", "-f", "-"])] {
        let refused = run(&mut command, &moved);
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && error.contains("backlog: 3 of") && error.contains("--yes"), "{error}");
    }
    succeed(apply().arg("--yes"), &moved);
    assert_eq!(edge(&cluster, "c", "new")["paused"], true);
    cluster.stop();
}

#[test]
fn numbers_pass_two_edges_unchanged_and_counters_survive_a_pause() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for topic in ["a", "b", "c"] {
        succeed(&mut cluster.arqon(&["topic", "create", topic]), b"");
    }
    let manifest =
        edges(&["name: one, from: a, to: b, map: data.v", "name: two, from: b, to: c, map: '[data[0] / 4, data]'"]);
    succeed(&mut cluster.arqon(&["circuit", "apply", "-f", "-"]), &manifest);
    let numbers = "[10.0,-0.0,1e400,123456789012345678901234567890]";
    let publish = ["publish", "a", "--header", "arqonbus-dtype=f4", "--header", "arqonbus-shape=4", "--header", "x=y"];
    succeed(&mut cluster.arqon(&publish), format!(r#"{{"v": {numbers}}}"#).as_bytes());
    let event = events(&cluster, "c", 1).remove(0);
    assert_eq!((&event["payload"], &event["headers"]), (&json!(format!("[2.5,{numbers}]")), &json!({ "x": "y" })));

    let changed = |args: &[&str]| {
        documents(cluster.arqon(&["circuit"]).args(args).arg("--json"), b"").remove(0)["changed"].clone()
    };
    assert_eq!([changed(&["pause", "c"]), changed(&["pause", "c"])], [true, false]);
    succeed(&mut cluster.arqon(&publish), br#"{"v": [8]}"#);
    // `--from` is for stopped edges, and must not skip the backlog of a paused one.
    assert_eq!([changed(&["resume", "c", "--from", "latest"]), changed(&["resume", "c"])], [true, false]);
    eventually("both events are counted", Duration::from_secs(60), || edge(&cluster, "c", "one")["derived"] == 2);
    cluster.stop();
}

/// An isolated leader does not step down, and must not report that its edges are running with no lag.
#[test]
fn status_is_unknown_without_a_quorum() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(3, &folder.path().join("bus"));
    for topic in ["a.jobs", "b"] {
        succeed(&mut cluster.arqon(&["topic", "create", topic, "--partitions", "3"]), b"");
    }
    succeed(&mut cluster.arqon(&["circuit", "apply", "-f", "-"]), &edges(&["name: e, from: a.jobs, to: b"]));
    let signal = |signal| {
        for pid in &cluster.pids()[1..3] {
            kill_process(Pid::from_raw(*pid).unwrap(), signal).unwrap();
        }
    };
    let first = cluster.text("server").split(',').next().unwrap().to_owned();
    let ask = |args: &[&str]| run(cluster.arqon(args).env("ARQON_SERVER", &first), b"");
    signal(Signal::STOP);
    let outputs = [ask(&["circuit", "describe", "c", "--json"]), ask(&["topic", "describe", "a.jobs", "--json"])];
    let lists = ["circuit", "operator", "replay"].map(|kind| ask(&[kind, "list"]));
    let status = ask(&["cluster", "status", "--json"]);
    signal(Signal::CONT);
    let status: Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_eq!((&status["leaderless_count"], &status["metadata_leader"]), (&status["partition_count"], &json!(0)));
    assert!(lists.iter().all(|list| String::from_utf8_lossy(&list.stderr).contains("unknown")), "{lists:?}");
    let [circuit, topic] = outputs.map(|output| serde_json::from_slice::<Value>(&output.stdout).unwrap());
    assert_eq!(circuit["edges"][0]["state"], "unknown");
    assert_eq!(circuit["edges"][0]["partitions_without_answer"], json!([0, 1, 2]));
    assert_eq!(topic["partitions_without_answer"], json!([0, 1, 2]));
    cluster.stop();
}
