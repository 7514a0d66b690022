//! `arqon replay`: past jobs replayed on another version of a worker.

use std::fs;
use std::path::Path;
use std::process::Command;

use arqon_operators::{JobError, Operator, RunOptions};
use arqon_sdk::{Client, Event, NewEvent, Replays, wire};
use base64::Engine as _;
use serde_json::{Value, json};

use crate::running::{Cluster, Role, arqon, documents, fail, run, succeed};

#[test]
fn the_replay_demo_promotes_the_new_version() {
    let reported = documents(&mut arqon(&["demo", "--replay", "--jobs", "20", "--json"]), b"").remove(0);
    assert_eq!(
        (&reported["jobs"], &reported["replayed"], &reported["by_new_version"]),
        (&20.into(), &20.into(), &3.into())
    );
}

/// Accepts replays, and does not declare that it is replay-safe.
struct Mailer;

impl Operator for Mailer {
    async fn run(&self, _: &Event, _: u32) -> Result<NewEvent, JobError> {
        Ok(NewEvent::new("sent"))
    }

    fn replays(&self) -> Replays {
        Replays::Only
    }
}

#[test]
fn an_operator_without_replay_safe_runs_only_replays_that_allow_effects() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "mail.jobs"]), b"");
    succeed(&mut cluster.arqon(&["publish", "mail.jobs"]), b"{}\n");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let options = arqon_sdk::Options::new([cluster.text("server")], cluster.text("token"));
    runtime.spawn(async move {
        let registration = wire::OperatorRegistration {
            operator_id: "mail-2".into(),
            operator_type: "mail".into(),
            version: "2".into(),
            hardware_profile: "cpu".into(),
            stage: "staging".into(),
            ..Default::default()
        };
        let client = Client::connect(options).await.unwrap();
        let options = RunOptions::new("mail.jobs", "g");
        arqon_operators::run(&client, registration, options, Mailer, std::future::pending()).await.unwrap();
    });
    let start = ["replay", "start", "--source", "mail.jobs", "--operator", "mail@2", "--wait"];
    succeed(&mut cluster.arqon(&start), b"");
    succeed(cluster.arqon(&start).arg("--allow-effects"), b"");
    let consume = ["consume", "mail.replays.results", "--from", "earliest", "--stop-at-end"];
    let printed = succeed(&mut cluster.arqon(&consume), b"");
    let results: Vec<_> = printed.lines().collect();
    assert!(results[0].contains("replay_safe is not declared") && results[1].contains("sent"), "{printed}");
    let printed = succeed(cluster.arqon(&consume).arg("--json"), b"");
    assert_eq!(printed.matches("arqonbus-replay-refused").count(), 1, "{printed}");
    drop(runtime);
    cluster.stop();
}

/// A genesis worker of `version` behind its shim.
pub fn worker(cluster: &Cluster, folder: &Path, version: &str, config: &str) -> [Role; 2] {
    worker_with_id(cluster, folder, &format!("g{version}"), version, config)
}

fn worker_with_id(cluster: &Cluster, folder: &Path, id: &str, version: &str, config: &str) -> [Role; 2] {
    let mut command = arqon(&["genesis-worker", "--listen", "127.0.0.1:0", "--json"]);
    // Version 3 produces different results.
    command.args(["--noise-digits", "0"].iter().filter(|_| version == "3"));
    let (worker, listening) = Role::start(&mut command);
    let path = folder.join(format!("shim-{id}.toml"));
    let text = format!(
        "{config}servers = [{:?}]\noperator_id = \"{id}\"\noperator_type = \"genesis\"\nversion = \"{version}\"\n\
         jobs_topic = \"genesis.jobs\"\nurl = \"{}/distill\"\n",
        cluster.text("server"),
        listening["listening"].as_str().unwrap()
    );
    fs::write(&path, text).unwrap();
    let (shim, _) = Role::start(cluster.arqon(&["operator", "http", "--config"]).arg(&path));
    [worker, shim]
}

fn wait_done(cluster: &Cluster, replay: &str) {
    let status = documents(&mut cluster.arqon(&["replay", "status", replay, "--wait", "--json"]), b"").remove(0);
    assert_eq!(status["phase"], "done");
}

/// Four image jobs, one per line.
pub fn pictures() -> String {
    let assets = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("examples/assets");
    let job = |index: u32| {
        let picture = fs::read(assets.join(format!("checkerboard-0{index}.png"))).unwrap();
        // Width and height are in the PNG header.
        let [width, height] = [16, 20].map(|at| u32::from_be_bytes(picture[at..at + 4].try_into().unwrap()));
        let picture = base64::prelude::BASE64_STANDARD.encode(picture);
        format!("{}\n", json!({ "job_id": index.to_string(), "imageData": picture, "width": width, "height": height }))
    };
    (0..4).map(job).collect()
}

/// The candidate is given as its own baseline, so all its changes would look like noise of the old version.
#[test]
#[ignore = "slow"]
fn a_baseline_counts_only_if_its_version_produced_the_original_results() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let arqon = |line: &str| cluster.arqon(&line.split(' ').collect::<Vec<_>>());
    succeed(&mut arqon("topic create genesis.jobs"), b"");
    let _old = worker(&cluster, folder.path(), "1", "replay_safe = true\n");
    succeed(&mut arqon("publish genesis.jobs --wait"), pictures().as_bytes());
    let _new = worker(&cluster, folder.path(), "3", "replays = \"only\"\nreplay_safe = true\n");
    let start = "replay start --source genesis.jobs --operator genesis@3 --wait --json --name";
    succeed(&mut arqon(&format!("{start} wrong --baseline 3")), b"");
    let rejected = run(&mut arqon("replay promote wrong --retire 1"), b"");
    let reported = String::from_utf8(rejected.stderr).unwrap();
    assert!(reported.contains("cannot promote") && reported.contains("4 jobs had no baseline"), "{reported}");

    let replays = documents(&mut arqon(&format!("{start} right --baseline")), b"");
    assert_eq!((&replays[1]["operator"], &replays[1]["phase"]), (&json!("genesis@1"), &json!("done")));
    let manifest = documents(&mut arqon("replay diff right --manifest"), b"").remove(0);
    assert_eq!((&manifest["old_versions"], &manifest["baseline"]), (&json!(["1"]), &json!("1")));

    // A condition accepts only what it limits.
    let (_, refusal) = outcome(&mut arqon("replay promote right --retire 1 --if data.newly_failing==0"));
    let (_, flags) = refusal.trim_end().rsplit_once("is intended, add ").expect(&refusal);
    // Promoting twice has the effect of promoting once.
    for _ in 0..2 {
        succeed(&mut arqon(&format!("replay promote right --retire 1 {flags}")), b"");
    }
    assert_eq!(documents(&mut arqon("consume genesis.replays --from earliest --stop-at-end --json"), b"").len(), 1);
    let raised = succeed(&mut arqon("topic alter genesis.jobs --retention 4000d"), b"");
    for name in ["genesis.replays", "genesis.replays.results"] {
        assert!(raised.contains(&format!("{name}: retention also raised")), "{raised}");
    }
    succeed(&mut arqon("replay promote right --undo"), b"");
    assert_eq!(documents(&mut arqon("replay list --json"), b"")[0]["promotions"], json!([]));

    let again = |more: &str| run(&mut arqon(&format!("replay run genesis.replays/0/0 --wait{more}")), b"");
    let same = again("");
    assert!(same.status.success() && String::from_utf8(same.stdout).unwrap().contains("jobs and results match"));
    assert_eq!(again(" --operator genesis@1").status.code(), Some(3));
    for line in [
        "replay diff wrong",
        "replay diff wrong --json",
        "replay diff wrong --json-lines",
        "replay promote wrong --retire 1",
        "replay run genesis.replays/0/0 --wait --operator genesis@1",
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let closed = arqon(line).stdout(writer).output().unwrap();
        assert!(matches!(closed.status.code(), Some(1 | 3)), "a closed output hides the verdict of `{line}`");
    }
    cluster.stop();
}

#[test]
fn the_report_shows_the_worst_jobs_with_their_inputs() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let arqon = |line: &str| cluster.arqon(&line.split(' ').collect::<Vec<_>>());
    succeed(&mut arqon("topic create genesis.jobs"), b"");
    let _workers = [worker(&cluster, folder.path(), "1", ""), worker(&cluster, folder.path(), "3", CANDIDATE)];
    for (index, job) in pictures().lines().enumerate() {
        succeed(&mut arqon(&format!("publish genesis.jobs --wait --job-id picture-{index}")), job.as_bytes());
    }
    succeed(&mut arqon("replay start --source genesis.jobs --operator genesis@3 --name r --wait"), b"");
    let printed = |format: &str| {
        let diff = run(&mut arqon(format!("replay diff r {format}").trim_end()), b"");
        assert_eq!(diff.status.code(), Some(3));
        String::from_utf8(diff.stdout).unwrap()
    };
    let jobs: Vec<Value> = printed("--json-lines").lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(jobs.len(), 4);
    for (index, job) in jobs.iter().enumerate() {
        let names = (json!(format!("genesis.jobs/0/{index}")), json!(format!("picture-{index}")));
        assert_eq!((job["reference"].clone(), job["id"].clone()), names);
        assert!(job["input"].as_str().unwrap().contains(&format!("…\", \"job_id\": \"{index}\"")), "{job}");
    }
    let worst =
        jobs.iter().rev().max_by(|one, other| one["value"].as_f64().partial_cmp(&other["value"].as_f64()).unwrap());
    let summary = &serde_json::from_str::<Value>(&printed("--json")).unwrap()["summary"];
    assert_eq!(Some(&summary["worst"][0]), worst);
    assert_eq!(summary["distributions"][0]["max"], summary["worst"][0]["value"]);
    for format in ["", "--markdown", "--html"] {
        let report = printed(format);
        assert!(
            report.contains(summary["worst"][0]["id"].as_str().unwrap()) && report.contains("imageData"),
            "{report}"
        );
    }
    cluster.stop();
}

pub const CANDIDATE: &str = "replays = \"only\"\nreplay_safe = true\n";

/// The exit code and stderr.
fn outcome(command: &mut Command) -> (Option<i32>, String) {
    let output = run(command, b"");
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn a_version_that_fails_every_job_is_not_promoted() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let arqon = |line: &str| cluster.arqon(&line.split(' ').collect::<Vec<_>>());
    succeed(&mut arqon("topic create genesis.jobs"), b"");
    let _workers = [worker(&cluster, folder.path(), "1", ""), worker(&cluster, folder.path(), "2", CANDIDATE)];
    // Neither version accepts a job without a picture.
    succeed(&mut arqon("publish genesis.jobs"), b"{}\n{}\n");
    succeed(&mut arqon("consume genesis.results --from earliest --limit 2"), b"");
    succeed(&mut arqon("replay start --source genesis.jobs --operator genesis@2 --name r --wait"), b"");
    for more in ["", " --min-jobs 0 --if data.newly_failing==0"] {
        let (code, error) = outcome(&mut arqon(&format!("replay promote r --retire 1{more}")));
        assert!(code == Some(1) && error.contains("no job succeeded in both versions"), "{error}");
    }
    let diff = run(&mut arqon("replay diff r --json"), b"");
    let counts = &serde_json::from_slice::<Value>(&diff.stdout).unwrap()["summary"]["counts"];
    assert_eq!((diff.status.code(), &counts["equal"], &counts["both_failed"]), (Some(1), &json!(0), &json!(2)));
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn an_operator_is_replayed_and_promoted_by_its_id() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let arqon = |line: &str| cluster.arqon(&line.split(' ').collect::<Vec<_>>());
    let producers = |topic: &str| {
        let results = documents(&mut arqon(&format!("consume {topic} --from earliest --stop-at-end --json")), b"");
        results.iter().map(|result| result["cause"]["operator_id"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    succeed(&mut arqon("topic create genesis.jobs"), b"");
    let _old = worker(&cluster, folder.path(), "1", "");
    let _same_type_and_version = worker_with_id(&cluster, folder.path(), "other", "2", CANDIDATE);
    let jobs = pictures();
    succeed(&mut arqon("publish genesis.jobs --wait"), jobs.as_bytes());
    for _ in 0..3 {
        succeed(&mut arqon("publish genesis.jobs --wait --job-id once"), jobs.lines().next().unwrap().as_bytes());
    }

    // Version 1 is running, but accepts no replays.
    let (_, error) = outcome(&mut arqon("replay start --source genesis.jobs --operator g1 --name idle"));
    assert!(error.contains("g1@1 is running, but none of its workers accepts replays"), "{error}");
    assert_eq!(documents(&mut arqon("replay status idle --json"), b"")[0]["live_operators"], 0);
    let pause = || documents(&mut arqon("replay pause idle --json"), b"").remove(0)["changed"].clone();
    assert_eq!([pause(), pause()], [true, false]);

    let started = run(&mut arqon("replay start --source genesis.jobs --operator g2@2 --name r"), b"");
    let [printed, error] = [started.stdout, started.stderr].map(|text| String::from_utf8(text).unwrap());
    assert!(printed.contains("started: 5 jobs"), "duplicates are not counted: {printed}");
    assert!(error.contains("no worker of g2@2 is running") && error.contains("other@2 of type genesis"), "{error}");
    let _new = worker(&cluster, folder.path(), "2", CANDIDATE);
    wait_done(&cluster, "r");
    assert_eq!(producers("genesis.replays.results"), ["g2"; 5]);

    let (code, error) = outcome(&mut arqon("replay promote r --retire v1"));
    assert!(code == Some(1) && error.contains("\"v1\" is not a known version"), "{error}");
    let rules = folder.path().join("rules.toml");
    fs::write(&rules, "[[rule]]\nschema = '*'\nignore = ['sead']").unwrap();
    let (code, error) = outcome(arqon("replay promote r --retire 1 --rules").arg(&rules));
    assert!(
        code == Some(0) && error.contains("ignore \"sead\" in the rule for schema \"*\" matched nothing"),
        "{error}"
    );
    assert_eq!(
        documents(&mut arqon("replay list --json"), b"")[0]["promotions"][0]["retired_operators"],
        json!(["g1@1"])
    );
    succeed(&mut arqon("publish genesis.jobs --wait"), jobs.as_bytes());
    assert_eq!(producers("genesis.results")[5..], ["g2"; 4]);

    // The new version agrees with itself, which proves nothing.
    succeed(&mut arqon("replay start --source genesis.jobs --operator g2 --from 7 --name own --wait"), b"");
    let (code, error) = outcome(&mut arqon("replay promote own --retire 1"));
    assert!(code == Some(1) && error.contains("4 jobs had results of g2@2 itself"), "{error}");
    cluster.stop();
}

/// Each of the rejected operations would leave a replay waiting forever for a topic to store its results in.
#[test]
fn the_replay_results_topic_is_protected_and_deleted_with_its_queue() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let arqon = |line: &str| cluster.arqon(&line.split(' ').collect::<Vec<_>>());
    let make = |partitions: u32| {
        succeed(&mut arqon(&format!("topic create a.jobs --partitions {partitions}")), b"");
        succeed(&mut arqon("publish a.jobs"), b"{}\n");
    };
    let start = "replay start --source a.jobs --operator x@2 --name idle";
    make(1);
    succeed(&mut arqon(start), b"");
    assert!(succeed(&mut arqon("topic describe a.jobs"), b"").contains("replay idle: 1 events"));
    assert!(fail(&mut arqon("topic delete a.replays.results --yes"), b"", 1).contains("arqon replay cancel idle"));
    for topic in ["a.jobs", "a.results", "a.jobs.dead"] {
        succeed(&mut arqon(&format!("topic delete {topic} --yes")), b"");
    }
    make(2);
    assert!(fail(&mut arqon(start), b"", 1).contains("arqon topic delete a.replays.results"));
    assert!(succeed(&mut arqon("topic delete a.jobs --all --yes"), b"").contains("deleted a.replays.results"));
    make(2);
    succeed(&mut arqon(start), b"");
    succeed(&mut arqon("replay cancel idle"), b"");
    assert!(fail(&mut arqon("replay status idle --wait"), b"", 1).contains("was cancelled"));
    cluster.stop();
}

/// The same jobs give the same results, and the digests show it.
#[test]
#[ignore = "slow"]
fn a_replay_is_repeated_from_its_manifest() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    succeed(&mut cluster.arqon(&["topic", "create", "genesis.jobs"]), b"");
    let jobs = pictures();
    succeed(&mut cluster.arqon(&["publish", "genesis.jobs"]), format!("{jobs}{{}}\n").as_bytes());
    // Another group finishes first with different results, and one job is cancelled. Neither is a difference between
    // versions.
    succeed(&mut cluster.arqon(&["work", "genesis.jobs", "--group", "audit", "--exec", "wc -c", "--limit", "4"]), b"");
    succeed(&mut cluster.arqon(&["job", "cancel", "genesis.jobs/0/4"]), b"");
    succeed(&mut cluster.arqon(&["group", "create", "genesis.jobs", "genesis", "--all-jobs"]), b"");
    let _old = worker(&cluster, folder.path(), "1", "");
    let results = ["consume", "genesis.results", "--from", "earliest", "--limit", "9", "--json"];
    assert_eq!(documents(&mut cluster.arqon(&results), b"").len(), 9);

    let _new = worker(&cluster, folder.path(), "2", "replays = \"only\"\nreplay_safe = true\n");
    let start = ["replay", "start", "--source", "genesis.jobs", "--operator", "genesis@2", "--name", "first"];
    let reported = succeed(&mut cluster.arqon(&start), b"");
    assert!(reported.contains("started: 4 jobs from genesis.jobs on genesis@2"), "{reported}");
    wait_done(&cluster, "first");
    let reported = succeed(&mut cluster.arqon(&["replay", "diff", "first"]), b"");
    assert!(reported.contains('4') && !reported.contains("differ in"), "{reported}");
    assert_eq!(run(&mut cluster.arqon(&["replay", "diff", "first", "--group", "audit"]), b"").status.code(), Some(3));
    assert!(fail(&mut cluster.arqon(&["replay", "diff", "first", "--group", "adit"]), b"", 2).contains("\"audit\""));
    for (form, part) in
        [("--json", "\"summary\""), ("--junit", "<testsuite"), ("--markdown", "| "), ("--html", "<html")]
    {
        let printed = succeed(&mut cluster.arqon(&["replay", "diff", "first", form]), b"");
        assert!(printed.contains(part), "{form}: {printed}");
    }

    let manifest = |replay: &str| succeed(&mut cluster.arqon(&["replay", "diff", replay, "--manifest"]), b"");
    let file = folder.path().join("manifest.json");
    fs::write(&file, manifest("first")).unwrap();
    let again = documents(&mut cluster.arqon(&["replay", "run", &file.display().to_string(), "--json"]), b"").remove(0);
    let name = again["name"].as_str().unwrap();
    wait_done(&cluster, name);
    let first: Value = serde_json::from_str(&manifest("first")).unwrap();
    let again: Value = serde_json::from_str(&manifest(name)).unwrap();
    assert_eq!((&first["inputs"], &first["outputs"]), (&again["inputs"], &again["outputs"]));
    assert_ne!(first["replay"], again["replay"]);
    let live = documents(
        &mut cluster.arqon(&["consume", "genesis.results", "--from", "earliest", "--stop-at-end", "--json"]),
        b"",
    );
    assert_eq!(live.len(), 9, "a replay does not write to the live results topic");
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn invalid_replay_requests_are_rejected_with_the_reason() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for topic in ["a.jobs", "a.events"] {
        succeed(&mut cluster.arqon(&["topic", "create", topic]), b"");
    }
    let start = |args: &[&str], code: i32| {
        let mut all = vec!["replay", "start"];
        all.extend(args);
        fail(&mut cluster.arqon(&all), b"", code)
    };
    assert!(start(&["--source", "b.jobs", "--operator", "x@2"], 1).contains("b.jobs"));
    assert!(start(&["--source", "a.events", "--operator", "x@2"], 1).contains("is not a jobs topic"));
    assert!(start(&["--source", "a.jobs", "--operator", "x@2"], 1).contains("has no jobs"), "an empty topic");
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), b"{}\n");
    assert!(start(&["--source", "a.jobs", "--operator", "x"], 2).contains("TYPE@VERSION"));
    for (flag, value) in [("--filter", "data."), ("--sample", "120%"), ("--rate", "fast"), ("--from", "yesterdy")] {
        let output =
            run(&mut cluster.arqon(&["replay", "start", "--source", "a.jobs", "--operator", "x@2", flag, value]), b"");
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(2) && error.contains(flag) && error.contains(value), "{error}");
    }
    for verb in ["status", "pause", "cancel", "diff"] {
        let error = fail(&mut cluster.arqon(&["replay", verb, "nothing"]), b"", 1);
        assert!(error.contains("\"nothing\""), "{verb}: {error}");
    }
    let file = folder.path().join("manifest.json");
    for (text, part) in [("", "not a valid"), ("{\"replay\": 1}", "not a valid")] {
        fs::write(&file, text).unwrap();
        let error = fail(&mut cluster.arqon(&["replay", "run", &file.display().to_string()]), b"", 1);
        assert!(error.contains(part) && error.contains("manifest.json"), "{error}");
    }
    // A replay without workers waits. It can be cancelled and deleted, which frees its name.
    let wait = ["replay", "start", "--source", "a.jobs", "--operator", "x@2", "--name", "idle"];
    for _ in 0..2 {
        succeed(&mut cluster.arqon(&wait), b"");
        assert!(fail(&mut cluster.arqon(&wait), b"", 1).contains("idle"));
        let promoted = run(&mut cluster.arqon(&["replay", "promote", "idle", "--retire", "1"]), b"");
        assert!(String::from_utf8_lossy(&promoted.stderr).contains("its replay is not done"));
        assert_eq!(promoted.status.code(), Some(1));
        succeed(&mut cluster.arqon(&["replay", "cancel", "idle"]), b"");
        let lenient = ["replay", "promote", "idle", "--retire", "1", "--if", "data.newly_failing == 0"];
        let rejected = run(&mut cluster.arqon(&lenient), b"");
        let reported = String::from_utf8(rejected.stderr).unwrap();
        assert!(
            !rejected.status.success() && reported.contains("was cancelled") && reported.contains("0 of"),
            "{reported}"
        );
        succeed(&mut cluster.arqon(&["replay", "delete", "idle", "--yes"]), b"");
    }
    // A re-created topic has different jobs, so the replay is gone.
    succeed(&mut cluster.arqon(&wait), b"");
    succeed(&mut cluster.arqon(&["topic", "delete", "a.jobs", "--all", "--yes"]), b"");
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs"]), b"");
    assert!(fail(&mut cluster.arqon(&["replay", "status", "idle"]), b"", 1).contains("\"idle\""));
    cluster.stop();
}
