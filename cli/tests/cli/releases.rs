//! The data that each release has stored opens in this version, with its content.
//!
//! `testing/releases/write_fixtures.py` writes `fixtures/releases/VERSION.tar.xz`, which has:
//!
//! - `node-1`: the directory of a node that was killed;
//! - `archive`: that node's archive, encrypted with `key`, and the only copy of the first events of `history`;
//! - `backup`: an on-demand backup of the cluster, not encrypted;
//! - `topics`: backups of `orders` and `a.jobs`;
//! - `recorded.jsonl`: what the release printed for this data.
//!
//! `sdk/python/tests/tasks/test_stored_data.py` checks its Python values and its evaluation set.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::running::{Cluster, arqon, documents, fail, prepare, run, succeed};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

const KEY_SETTING: &str = r#"key_file = "key""#;

/// Fields that depend on the node's address or its recent traffic.
const VOLATILE_FIELDS: &[&str] = &["leader_address", "used"];
/// Fields of a schedule that depend on the date.
const VOLATILE_SCHEDULE_FIELDS: &[&str] = &["jobs", "last_job", "last_ms", "next_ms", "skipped", "skip_reason"];

#[test]
fn data_of_0_2_0() {
    check_release(2, &[Source::Node, Source::Topics]);
}

#[test]
fn data_of_0_3_0() {
    check_release(3, &Source::ALL);
}

#[test]
fn data_of_0_4_0() {
    check_release(4, &Source::ALL);
}

#[test]
fn data_of_0_5_0() {
    check_release(5, &Source::ALL);
}

#[test]
fn data_of_0_6_0() {
    check_release(6, &Source::ALL);
}

/// `COMMIT.tar.gz` is the directory of a node without an archive, and `COMMIT.jsonl` has what its release printed.
#[test]
fn jobs_that_need_a_label_in_nodes_of_0_3_0_and_0_4_0() {
    for commit in ["c14a577", "b09df795"] {
        let bus = Bus::start(unpack(&format!("{commit}.tar.gz")));
        for (command, recorded) in recordings(&Path::new(FIXTURES).join(format!("{commit}.jsonl"))) {
            assert_extends(&bus.json(&command), &recorded, &command);
        }
        // Two jobs are finished, and two with priorities wait for a GPU.
        bus.text("work a.jobs --group g --label gpu --exec cat --limit 2");
        assert_eq!(bus.payloads("a.results"), ["ONE", "TWO", "high", "low"]);
        bus.publish("kept.events", "4");
        assert_eq!(bus.text("consume copy.events --from earliest --limit 4"), "1\n2\n3\n4\n");
    }
}

/// The part of a fixture from which a cluster gets its data.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    Node,
    Archive,
    Backup,
    Topics,
}

impl Source {
    const ALL: [Self; 4] = [Self::Node, Self::Archive, Self::Backup, Self::Topics];
}

/// Checks release 0.`minor`.0. The sources run concurrently, because each mostly waits.
fn check_release(minor: u32, sources: &[Source]) {
    std::thread::scope(|scope| {
        for &source in sources {
            let thread = std::thread::Builder::new().name(format!("{source:?} of 0.{minor}.0"));
            thread.spawn_scoped(scope, move || check_source(minor, source)).unwrap();
        }
    });
}

fn check_source(minor: u32, source: Source) {
    let bus = Bus::open(minor, source);
    if source == Source::Topics {
        return check_topic_backups(&bus, minor);
    }
    let format = bus.json("cluster status")[0]["format"].as_u64().unwrap();
    // Release 0.6.0 must not raise the log of a rig of 0.3.0.
    assert_eq!(format, if (minor, source) == (3, Source::Node) { 20 } else { 19 });
    // An idle group expires after a week, unless a restore or the saved time of a node of 0.6.0 or later pauses expiry.
    if source != Source::Node || minor >= 6 {
        assert_eq!(bus.json("consume kept.events --group readers --limit 1")[0]["offset"], 2);
    }
    if source != Source::Node {
        bus.text("schedule resume yearly");
        bus.text("cluster release-retention --yes");
    }
    check_recordings(&bus, source);
    check_queue(&bus);
    check_circuit(&bus);
    check_policies(&bus, minor, source);
    if minor >= 3 {
        check_promotion(&bus, minor);
        check_rig(&bus, source);
    }
}

/// The events with their offsets, ids and times, and the settings, dead letters, replays and apps.
fn check_recordings(bus: &Bus, source: Source) {
    for (command, recorded) in recordings(&bus.path("recorded.jsonl")) {
        let mut output = bus.json(&command);
        // A schedule adds a job each year, and a restore ends the open job of a rig.
        if command.starts_with("consume yearly.") || command.starts_with("consume lamp.") && source != Source::Node {
            output.truncate(recorded.len());
        }
        assert_extends(&output, &recorded, &command);
    }
}

fn check_queue(bus: &Bus) {
    // If a finished job ran again, it would come before this one.
    bus.publish("a.jobs --priority=-9", "last");
    let before = bus.payloads("a.results").len();
    bus.text("work a.jobs --group g --exec cat --limit 3");
    assert_eq!(bus.payloads("a.results")[before..], ["high", "low", "last"]);
    check_artifact(bus);
}

fn check_artifact(bus: &Bus) {
    let job = bus.events("a.jobs").into_iter().find(|job| job["payload"] == "low").unwrap();
    let name = job["headers"]["arqonbus-artifacts"].as_str().unwrap();
    assert_eq!(bus.text(&format!("artifact get {name}")), "weights\n".repeat(1000));
}

fn check_circuit(bus: &Bus) {
    bus.publish("kept.events", r#"{"n": 4}"#);
    assert_eq!(bus.text("consume copy.events --from earliest --limit 3"), "{\"n\":4}\n{\"n\":6}\n{\"n\":8}\n");
}

fn check_policies(bus: &Bus, minor: u32, source: Source) {
    assert!(fail(&mut bus.arqon("publish closed"), b"{}\n", 1).contains("POLICY_BLOCKED"));
    if minor >= 6 && source == Source::Node {
        let job = br#"{"device": "laser", "volts": 6, "amperes": 0, "seconds": 0}"#;
        let errors = String::from_utf8(run(&mut bus.arqon("publish lamp.jobs"), job).stderr).unwrap();
        assert!(errors.contains("6 V at the laser"), "{errors}");
    }
}

/// A worker with `--replays only` gets live jobs only if its version is promoted.
fn check_promotion(bus: &Bus, minor: u32) {
    let (replay, app) = if minor >= 5 { ("shout-2-1", " --app shop") } else { ("second", "") };
    let report = bus.text(&format!("replay diff {replay}"));
    assert!(report.contains("2 jobs") && report.contains("verdict: pass"), "{report}");
    bus.publish("shout.jobs", "edsger");
    bus.text(&format!("work shout.jobs --group shout --operator shout@2{app} --replays only --exec cat --limit 1"));
    assert_eq!(bus.payloads("shout.results"), ["ADA", "GRACE", "edsger"]);
}

/// The gateway was killed during the first of two jobs, so the hardware may be on. Formats below 13 did not record that.
fn check_rig(bus: &Bus, source: Source) {
    let runs = &bus.json("topic describe lamp.jobs")[0]["leaders"][0]["rig"]["runs"];
    assert_eq!(*runs, json!({"limit": 10, "spent": 1}));
    assert!(fail(&mut bus.arqon("operator stop lamp.jobs --now"), b"", 1).contains("NOT CONFIRMED"));
    bus.text("queue acknowledge lamp.jobs --reason checked");
    assert!(bus.text("operator stop lamp.jobs --now").contains("silent"));
    bus.text("operator resume lamp.jobs");
    if source == Source::Node {
        bus.text("work lamp.jobs --group lamp --exec cat --limit 1");
    }
    let results = bus.text("consume lamp.results --from earliest --limit 2");
    let (first, second) = results.split_once('\n').unwrap();
    assert!(first.contains("EFFECT_UNKNOWN"), "{results}");
    assert!(second.contains(if source == Source::Node { "later" } else { "EFFECT_UNKNOWN" }), "{results}");
}

fn check_topic_backups(bus: &Bus, minor: u32) {
    let recordings = recordings(&bus.path("recorded.jsonl"));
    let recorded = |start: &str| &recordings.iter().find(|(command, _)| command.starts_with(start)).unwrap().1;
    for topic in ["orders", "a.jobs"] {
        succeed(bus.arqon("topic restore --allow-missing --all-jobs").arg(bus.path("topics").join(topic)), b"");
        let content = |event: &Value| {
            json!([event["partition"], event["key"], event["schema"], event["payload"], event["headers"]["shop"]])
        };
        let expected = Vec::from_iter(recorded(&format!("consume {topic} ")).iter().map(content));
        assert_eq!(Vec::from_iter(bus.events(topic).iter().map(content)), expected);

        let old = recorded("topic list")[0]["topics"].as_array().unwrap().iter().find(|old| old["topic"] == topic);
        let new = &bus.json(&format!("topic describe {topic}"))[0];
        for setting in ["retention_ms", "attempts_max", "compression"] {
            assert!(old.unwrap().get(setting).is_none_or(|old| *old == new[setting]), "{setting}: {new}");
        }
    }
    // A topic backup does not record which jobs are finished.
    bus.text("work a.jobs --group g --exec cat --limit 5");
    assert_eq!(bus.payloads("a.results"), ["high", "one", "two", "bad", "low"]);
    // Releases before 0.4.0 did not back up artifacts.
    if minor >= 4 {
        check_artifact(bus);
    }
}

/// A cluster of one node, in the directory of an unpacked fixture.
struct Bus {
    cluster: Cluster,
    folder: TempDir,
}

impl Bus {
    fn open(minor: u32, source: Source) -> Self {
        let folder = unpack(&format!("releases/0.{minor}.0.tar.xz"));
        let path = |name: &str| folder.path().join(name);
        if source != Source::Node {
            fs::remove_dir_all(path("node-1")).unwrap();
        }
        let config = path("node-1.toml");
        let add_archive = |name: &str, settings: &str| {
            let text = fs::read_to_string(&config).unwrap();
            fs::write(&config, format!("{text}[archive]\nurl = \"{}\"\n{settings}", path(name).display())).unwrap();
            // Without a log, `arqon up` takes the cluster for a new one, and refuses an archive that is in use.
            fs::create_dir_all(path("logs")).unwrap();
            fs::write(path("logs/node-1.log"), "").unwrap();
        };
        let restore = |name: &str, settings: &str| {
            add_archive("new-archive", settings);
            succeed(arqon(&["cluster", "restore", "--from"]).arg(path(name)).arg("--config").arg(&config), b"");
        };
        match source {
            Source::Node if path("archive").exists() => add_archive("archive", KEY_SETTING),
            Source::Node | Source::Topics => {}
            Source::Archive => restore("archive", KEY_SETTING),
            Source::Backup => restore("backup", ""),
        }
        Self::start(folder)
    }

    fn start(folder: TempDir) -> Self {
        Self { cluster: Cluster::start(1, folder.path()), folder }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn arqon(&self, line: &str) -> Command {
        self.cluster.arqon(&Vec::from_iter(line.split(' ')))
    }

    fn text(&self, line: &str) -> String {
        succeed(&mut self.arqon(line), b"")
    }

    fn json(&self, line: &str) -> Vec<Value> {
        by_partition(documents(self.arqon(line).arg("--json"), b""))
    }

    fn publish(&self, arguments: &str, payload: &str) {
        succeed(&mut self.arqon(&format!("publish {arguments}")), payload.as_bytes());
    }

    fn events(&self, topic: &str) -> Vec<Value> {
        self.json(&format!("consume {topic} --from earliest --stop-at-end"))
    }

    fn payloads(&self, topic: &str) -> Vec<String> {
        self.events(topic).iter().map(|event| event["payload"].as_str().unwrap().trim_end().to_owned()).collect()
    }
}

/// A new directory with the fixture's files and a node's configuration.
fn unpack(fixture: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    prepare(1, folder.path());
    succeed(Command::new("tar").arg("-xf").arg(Path::new(FIXTURES).join(fixture)).current_dir(&folder), b"");
    folder
}

/// Each command of the file, with the JSON documents that it printed.
fn recordings(file: &Path) -> Vec<(String, Vec<Value>)> {
    let parse = |line: &str| {
        let recording: Value = serde_json::from_str(line).unwrap();
        let output = recording["output"].as_array().unwrap().clone();
        (recording["command"].as_str().unwrap().to_owned(), by_partition(output))
    };
    fs::read_to_string(file).unwrap().lines().map(parse).collect()
}

/// `consume` interleaves the partitions in any order.
fn by_partition(mut documents: Vec<Value>) -> Vec<Value> {
    documents.sort_by_key(|document| document["partition"].as_u64());
    documents
}

/// Asserts that `new` equals `old`, apart from added and volatile fields.
fn assert_extends(new: &[Value], old: &[Value], path: &str) {
    assert_eq!(new.len(), old.len(), "the length of {path}");
    for (index, (new, old)) in new.iter().zip(old).enumerate() {
        assert_value_extends(new, old, &format!("{path}[{index}]"));
    }
}

fn assert_value_extends(new: &Value, old: &Value, path: &str) {
    match (new, old) {
        (Value::Array(new), Value::Array(old)) => assert_extends(new, old, path),
        (Value::Object(new), Value::Object(old)) => {
            let volatile = if path.starts_with("schedule list") { VOLATILE_SCHEDULE_FIELDS } else { VOLATILE_FIELDS };
            for (name, old) in old.iter().filter(|(name, _)| !volatile.contains(&name.as_str())) {
                let new = new.get(name).unwrap_or_else(|| panic!("{path}.{name} is missing"));
                assert_value_extends(new, old, &format!("{path}.{name}"));
            }
        }
        _ => assert_eq!(new, old, "{path}"),
    }
}
