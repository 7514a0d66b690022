//! One node with its archive in a directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::{TIMEOUT, checksums, configure, files, wait_for_backup};
use crate::composing::connect;
use crate::outcomes::{one, text};
use crate::permissions::token;
use crate::questions;
use crate::running::{Cluster, Role, arqon, eventually, fail, run, succeed};
use crate::steps::{step, take};

/// Blocks every event. A restored node compiles it during the first write, which must end within the request timeout.
const POLICY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../shield/overseer/tests/policies/minimal.wasm");
/// Flags of a topic whose objects are read only on request. With an age limit, the leader may download the oldest object
/// to plan its expiry, which caches it or reports its loss.
const NO_AGE_LIMIT: &str = "--retention 0s --retention-bytes 1GiB";

/// Prepares the cluster `name` in `folder`, with the archive `NAME-archive`.
fn prepare(folder: &Path, name: &str) -> PathBuf {
    configure(&folder.join(name), 1, &format!("../{name}-archive"), "");
    folder.join(name)
}

fn command(cluster: &Cluster, line: &str) -> Command {
    cluster.arqon(&line.split(' ').collect::<Vec<_>>())
}

/// Null while the command prints nothing.
fn status(cluster: &Cluster) -> Value {
    serde_json::from_slice(&run(&mut command(cluster, "archive status --json"), b"").stdout).unwrap_or_default()
}

fn topic_status(cluster: &Cluster, topic: &str) -> Value {
    let status = status(cluster);
    status["topics"].as_array().into_iter().flatten().find(|it| it["topic"] == topic).cloned().unwrap_or_default()
}

fn wait_until_remote(cluster: &Cluster, topic: &str) {
    let is_remote = || topic_status(cluster, topic)["remote_events"].as_u64() > Some(0);
    eventually(&format!("the first events of {topic} leave the disk"), TIMEOUT, is_remote);
}

fn restore(data: &Path, from: &str) -> Command {
    let mut command = arqon(&["cluster", "restore", "--config", "node-1.toml", "--from", from]);
    command.current_dir(data);
    command
}

/// Lines that together fill more than a log's first segment.
fn large_lines(name: &str) -> String {
    (0..8).map(|number| format!("{name}-{number}-{}\n", "x".repeat(200_000))).collect()
}

/// An operator version that echoes and logs its jobs.
fn worker(cluster: &Cluster, flags: &str) -> Role {
    Role::spawn(command(cluster, &format!("work a.jobs --group g {flags}")).args(["--exec", "echo working >&2; cat"]))
}

/// Replays all jobs, and checks that `count` results equal the original ones. Returns the new version's worker.
fn replay(cluster: &Cluster, name: &str, count: u64) -> Role {
    let candidate = worker(cluster, "--operator a@2 --replays only --replay-safe");
    eventually("the candidate registers", TIMEOUT, || text(cluster, "operator list --json", "").contains("\"2\""));
    text(cluster, &format!("replay start --source a.jobs --operator a@2 --name {name} --wait"), "");
    assert_eq!(one(cluster, &format!("replay diff {name}"))["summary"]["counts"]["equal"], count);
    candidate
}

#[test]
#[ignore = "slow"]
fn an_undeleted_queue_keeps_its_promotion() {
    let folder = tempfile::tempdir().unwrap();
    let data = prepare(folder.path(), "bus");
    let cluster = Cluster::start(1, &data);
    text(&cluster, "topic create a.jobs", "");
    let live = worker(&cluster, "--operator a@1");
    text(&cluster, "publish a.jobs --wait", "job\n");
    drop(live);
    let candidate = replay(&cluster, "r", 1);
    text(&cluster, "replay promote r --retire 1 --min-jobs 1", "");
    drop(candidate);
    let promotions = || one(&cluster, "replay list")["promotions"].clone();
    let before = promotions();
    assert_eq!(before.as_array().unwrap().len(), 1);
    let backup = folder.path().join("backup").display().to_string();
    text(&cluster, &format!("cluster backup --to {backup}"), "");
    text(&cluster, "topic delete a.jobs --all --yes", "");
    assert_ne!(promotions(), before);
    text(&cluster, &format!("topic undelete a.jobs --from {backup} --yes"), "");
    assert_eq!(promotions(), before);
    cluster.stop();
}

#[test]
fn questions_and_their_joins_survive_an_undelete_and_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let old = prepare(folder.path(), "old");
    let new = prepare(folder.path(), "new");
    let cluster = Cluster::start(1, &old);
    questions::ask(&cluster);
    let backup = folder.path().join("backup").display().to_string();
    text(&cluster, &format!("cluster backup --to {backup}"), "");
    let check = |cluster: &Cluster| {
        assert_eq!(one(cluster, "job show ask.jobs/0/0")["answered_by"], "admin");
        questions::answer_the_rest(cluster);
    };
    for queue in ["pay.jobs", "ask.jobs"] {
        text(&cluster, &format!("topic delete {queue} --all --yes"), "");
    }
    for queue in ["ask.jobs", "pay.jobs"] {
        text(&cluster, &format!("topic undelete {queue} --from {backup} --yes"), "");
    }
    check(&cluster);
    cluster.kill();

    succeed(&mut restore(&new, &backup), b"");
    check(&Cluster::start(1, &new));
}

/// The first step is only in the archive, and the second is stored just before the backup.
#[tokio::test(flavor = "multi_thread")]
async fn a_job_resumes_from_its_steps_after_an_undelete_and_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let old = prepare(folder.path(), "old");
    let new = prepare(folder.path(), "new");
    let cluster = Cluster::start(1, &old);
    text(&cluster, "topic create a.jobs --partitions 1", "");
    text(&cluster, "queue set a.jobs --large-payloads", "");
    text(&cluster, "publish a.jobs", "done\n");
    let client = connect(&cluster).await;
    let (job, mut worker) = take(&client, "a.jobs").await;
    step(&job, "mail", "archived").await.unwrap();
    job.finish(arqon_sdk::NewEvent::new("")).await.unwrap();
    drop(job);
    worker.stop(TIMEOUT).await;
    text(&cluster, "publish a.jobs", &large_lines("job"));
    text(&cluster, "work a.jobs --group default --limit 8 --exec true", "");
    text(&cluster, "publish a.jobs", "open\n");
    wait_until_remote(&cluster, "a.jobs");
    let large = "x".repeat(1_100_000);
    let run_job = async |cluster: &Cluster, value: &str| {
        let client = connect(cluster).await;
        let archived = client.job_at("a.jobs", 0, 0).unwrap().steps(true).await.unwrap().calls.remove(0);
        assert_eq!(archived.value.unwrap().payload, r#""archived""#);
        let (job, worker) = take(&client, "a.jobs").await;
        assert!(step(&job, "scan", value).await.unwrap() == large, "the step has run again");
        (job, worker)
    };
    let running = run_job(&cluster, &large).await;
    let backup = folder.path().join("backup").display().to_string();
    text(&cluster, &format!("cluster backup --to {backup}"), "");
    drop(running);

    text(&cluster, "topic delete a.jobs --all --yes", "");
    text(&cluster, &format!("topic undelete a.jobs --from {backup} --yes"), "");
    text(&cluster, "queue resume a.jobs", "");
    run_job(&cluster, "again").await;
    cluster.kill();

    succeed(&mut restore(&new, &backup), b"");
    run_job(&Cluster::start(1, &new), "again").await;
}

#[test]
#[ignore = "slow"]
fn a_restore_keeps_settings_and_pauses_what_has_side_effects() {
    let folder = tempfile::tempdir().unwrap();
    let old = prepare(folder.path(), "old");
    let new = prepare(folder.path(), "new");
    for file in ["token.pem", "token.pub.pem", "token", "shield.token"] {
        fs::copy(old.join(file), new.join(file)).unwrap();
    }
    let cluster = Cluster::start(1, &old);
    let revoked = token(&old, "read:*");
    for topic in ["a.jobs", "files", "rig.jobs --exclusive"] {
        text(&cluster, &format!("topic create {topic}"), "");
    }
    let live = worker(&cluster, "--operator a@1");
    text(&cluster, "publish a.jobs --wait", "job\n");
    drop(live);
    let candidate = replay(&cluster, "r", 1);
    succeed(command(&cluster, "schedule set yearly --topic a.jobs --cron").arg("0 0 1 1 *"), b"");
    succeed(command(&cluster, "overseer add").arg(POLICY), b"");
    text(&cluster, "publish rig.jobs", "fired\nopen\n");
    for line in [
        "work rig.jobs --group g --limit 1 --timeout 1s --exec cat",
        "queue budget rig.jobs --runs 10",
        "replay promote r --retire 1 --min-jobs 1",
        "overseer bind minimal files",
        "quota set --partitions 99",
        "operator stop laser --reason smoke",
        "token revoke --subject ada",
    ] {
        text(&cluster, line, "");
    }
    drop(candidate);
    let settings = |cluster: &Cluster| {
        [
            ("replay list", "/promotions/0"),
            ("overseer list", "/policies/0"),
            ("quota show", "/quotas/partitions/limit"),
            ("operator list", "/stops/0/reason"),
            ("queue budget rig.jobs", "/runs"),
        ]
        .map(|(line, pointer)| one(cluster, line).pointer(pointer).expect(line).clone())
    };
    let original = settings(&cluster);
    wait_for_backup(|| status(&cluster));
    cluster.kill();

    let report = succeed(&mut restore(&new, "../old-archive"), b"");
    for warning in ["arqon schedule resume yearly", "arqon queue resume rig.jobs", "1 open job", "revo"] {
        assert!(report.contains(warning), "{report}");
    }
    let cluster = Cluster::start(1, &new);
    assert_eq!(settings(&cluster), original);
    assert_eq!(one(&cluster, "schedule list")["schedules"][0]["paused"], true);
    let blocked = run(&mut command(&cluster, "publish files"), b"{}");
    let error = String::from_utf8(blocked.stderr).unwrap();
    assert_eq!(blocked.status.code(), Some(1), "{error}");
    assert!(error.contains("POLICY_BLOCKED") && error.contains("exited before requesting the next record"), "{error}");
    let error = fail(command(&cluster, "topic list").env("ARQON_TOKEN", revoked), b"", 1);
    assert!(error.contains("revoked"), "{error}");

    assert_eq!(one(&cluster, "topic describe rig.jobs")["leaders"][0]["paused"], json!([""]));
    let results = text(&cluster, "consume rig.results --from earliest --limit 2", "");
    assert!(results.starts_with("fired\n") && results.contains("EFFECT_UNKNOWN"), "{results}");
    text(&cluster, "publish rig.jobs", "new\n");
    text(&cluster, "queue acknowledge rig.jobs --reason off", "");
    text(&cluster, "queue resume rig.jobs", "");
    assert_eq!(one(&cluster, "work rig.jobs --group g --limit 1 --exec cat")["offset"], 2);
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn jobs_are_inspected_and_replayed_from_the_archive_and_from_an_encrypted_backup() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &prepare(folder.path(), "old"));
    text(&cluster, "topic create a.jobs", "");
    let jobs = large_lines("job");
    let content = "artifact".repeat(50_000);
    let artifact = text(&cluster, "artifact put a.jobs -", &content).trim().to_owned();
    // This one starts a new segment. The active segment always stays on the disk.
    text(&cluster, "artifact put a.jobs -", &large_lines("later"));
    let live = worker(&cluster, "--operator a@1");
    // One at a time, so that they do not share a log entry.
    for job in jobs.lines() {
        text(&cluster, &format!("publish a.jobs --wait --artifact {artifact}"), job);
    }
    drop(live);
    ["a.jobs", "a.results", "a.artifacts"].into_iter().for_each(|topic| wait_until_remote(&cluster, topic));
    let check = |cluster: &Cluster, replay_name| {
        assert!(text(cluster, "consume a.jobs --from 0 --stop-at-end", "") == jobs);
        assert_eq!(one(cluster, "job show a.jobs/0/0")["outcome"], "succeeded");
        assert_eq!(one(cluster, "job list a.jobs --state succeeded")["jobs"].as_array().unwrap().len(), 8);
        assert_eq!(text(cluster, "job logs a.jobs/0/0", ""), "working\n");
        assert_eq!(one(cluster, "trace a.jobs/0/0")["effects"][0]["topic"], "a.results");
        assert!(text(cluster, &format!("artifact get {artifact}"), "") == content);
        replay(cluster, replay_name, 8);
    };
    check(&cluster, "archived");

    let staging = prepare(folder.path(), "staging");
    fs::write(staging.join("right.key"), "r".repeat(32)).unwrap();
    fs::write(staging.join("wrong.key"), "w".repeat(32)).unwrap();
    succeed(command(&cluster, "cluster backup --to ../backup --key-file right.key").current_dir(&staging), b"");
    cluster.stop();
    fs::remove_dir_all(folder.path().join("old-archive")).unwrap();
    let error = fail(&mut restore(&staging, "../backup"), b"", 1);
    assert!(error.contains("is encrypted; give its key file"), "{error}");
    let error = fail(restore(&staging, "../backup").args(["--key-file", "wrong.key"]), b"", 1);
    assert!(error.contains("is encrypted with another key"), "{error}");
    succeed(restore(&staging, "../backup").args(["--key-file", "right.key"]), b"");
    let cluster = Cluster::start(1, &staging);
    check(&cluster, "restored");
    cluster.stop();
}

/// The files under `directory` that hold the first of the [`large_lines`] of `name`.
fn files_with(directory: &Path, name: &str) -> Vec<PathBuf> {
    let first = format!("{name}-0-x");
    let has_it = |path: &PathBuf| fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(&first));
    files(directory).into_iter().filter(has_it).collect()
}

#[test]
#[ignore = "slow"]
fn objects_are_swept_checked_and_protected_from_other_clusters() {
    let folder = tempfile::tempdir().unwrap();
    let data = prepare(folder.path(), "bus");
    let archive = folder.path().join("bus-archive");
    let cluster = Cluster::start(1, &data);
    for (topic, flags) in [("local", " --local-retention 1h"), ("deleted", ""), ("damaged", ""), ("missing", "")] {
        text(&cluster, &format!("topic create {topic} {NO_AGE_LIMIT}{flags}"), "");
        // One batch each, so that the first segment always holds five of the eight.
        for line in large_lines(topic).lines() {
            text(&cluster, &format!("publish {topic}"), line);
        }
    }
    wait_for_backup(|| status(&cluster));
    assert!(!files_with(&archive, "deleted").is_empty());
    text(&cluster, "topic delete deleted --yes", "");
    eventually("the deleted topic's objects are swept", TIMEOUT, || files_with(&archive, "deleted").is_empty());
    ["damaged", "missing"].into_iter().for_each(|topic| wait_until_remote(&cluster, topic));
    let local_size = |topic| topic_status(&cluster, topic)["local_bytes"].as_u64().unwrap();
    eventually("segments are freed", TIMEOUT, || local_size("missing") < local_size("local") / 2);
    assert_eq!(topic_status(&cluster, "local")["remote_events"], 0);
    assert!(text(&cluster, "consume missing --from 0 --stop-at-end", "") == large_lines("missing"));
    text(&cluster, "archive verify", "");
    cluster.stop();

    let objects = checksums(&archive);
    configure(&folder.path().join("other"), 1, "../bus-archive", "");
    let other = Cluster::start(1, &folder.path().join("other"));
    eventually("the URL is refused", TIMEOUT, || status(&other)["problems"].to_string().contains("another cluster"));
    other.stop();
    assert!(checksums(&archive) == objects, "another cluster changed the archive");

    // Superseded objects may hold the same events, so an error names one of several.
    let damaged = files_with(&archive, "damaged");
    let missing = files_with(&archive, "missing");
    for path in &damaged {
        let mut bytes = fs::read(path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    missing.iter().for_each(|path| fs::remove_file(path).unwrap());
    let verified = run(arqon(&["archive", "verify"]).arg(&archive), b"");
    assert_eq!(verified.status.code(), Some(1));
    let report = String::from_utf8([verified.stdout, verified.stderr].concat()).unwrap();
    let cluster = Cluster::start(1, &data);
    // The background check compares only sizes, and no read has met the damage yet.
    let is_recorded = || status(&cluster)["check"]["lost_objects"].to_string().contains("is damaged");
    eventually("the check finds the missing objects", TIMEOUT, || status(&cluster)["check"]["lost"].as_u64() > Some(0));
    assert!(!is_recorded());
    eventually("a plain verify records the damage", TIMEOUT, || {
        assert_eq!(run(&mut command(&cluster, "archive verify"), b"").status.code(), Some(1));
        is_recorded()
    });
    for (topic, paths) in [("damaged", damaged), ("missing", missing)] {
        let problem = |path: &PathBuf| format!("{} is {topic}", path.strip_prefix(&archive).unwrap().display());
        let error = fail(&mut command(&cluster, &format!("consume {topic} --from 0 --stop-at-end")), b"", 1);
        assert!(paths.iter().map(problem).any(|it| error.contains(&it) && report.contains(&it)), "{error}\n{report}");
    }
    cluster.stop();
}

/// The store loses objects while the node has their events, and again when it no longer does.
#[test]
#[ignore = "slow"]
fn lost_objects_are_uploaded_again_or_reported_and_trims_do_not_need_the_store() {
    let folder = tempfile::tempdir().unwrap();
    let data = prepare(folder.path(), "bus");
    let archive = folder.path().join("bus-archive");
    let config = data.join("node-1.toml");
    let keeps_backups = fs::read_to_string(&config).unwrap().replace("retention_ms = 2000", "retention_ms = 3600000");
    fs::write(config, keeps_backups).unwrap();
    let cluster = Cluster::start(1, &data);
    let publish = |cluster: &Cluster, topic: &str| {
        large_lines(topic).lines().for_each(|line| drop(text(cluster, &format!("publish {topic}"), line)));
    };
    text(&cluster, &format!("topic create kept {NO_AGE_LIMIT} --local-retention 1h"), "");
    publish(&cluster, "kept");
    wait_for_backup(|| status(&cluster));
    let lose = || files_with(&archive, "kept").iter().for_each(|path| fs::remove_file(path).unwrap());
    lose();
    text(&cluster, "archive verify --repair", "");

    lose();
    text(&cluster, "topic alter kept --local-retention 1s", "");
    wait_until_remote(&cluster, "kept");

    // A loss that a read meets is reported without `--repair`, and prompts a check.
    let copies = Vec::from_iter(files_with(&archive, "kept").into_iter().map(|it| (fs::read(&it).unwrap(), it)));
    lose();
    let consume = || run(&mut command(&cluster, "consume kept --from 0 --stop-at-end"), b"");
    assert_eq!(consume().status.code(), Some(1));
    let reported = run(&mut command(&cluster, "archive status"), b"");
    assert_eq!(reported.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&reported.stdout).contains("is missing"));
    eventually("an early check records the loss", TIMEOUT, || status(&cluster)["check"]["lost"].as_u64() > Some(0));
    // The small objects of older backups are then rebuilt from these.
    for (bytes, path) in copies {
        fs::write(path, bytes).unwrap();
    }
    eventually("the events are readable", TIMEOUT, || consume().stdout == large_lines("kept").as_bytes());
    text(&cluster, "archive verify --repair", "");
    eventually("the report ends", TIMEOUT, || status(&cluster)["problems"] == json!([]));

    // The node's cache would be another copy.
    cluster.stop();
    lose();
    let cluster = Cluster::start(1, &data);
    assert_eq!(run(&mut command(&cluster, "archive verify --repair"), b"").status.code(), Some(1));
    cluster.stop();
    let cluster = Cluster::start(1, &data);
    assert_eq!(run(&mut command(&cluster, "archive status"), b"").status.code(), Some(1));
    let is_reported = || status(&cluster)["problems"].to_string().contains("kept/0, offsets 0..");
    eventually("the loss is reported", TIMEOUT, is_reported);
    cluster.stop();

    fs::remove_dir_all(&archive).unwrap();
    let cluster = Cluster::start(1, &data);
    text(&cluster, "topic create new", "");
    publish(&cluster, "new");
    text(&cluster, "topic trim new --partition 0 --before 8 --yes", "");
    // The active segment stays, with three of the eight events.
    let is_freed = || topic_status(&cluster, "new")["local_bytes"].as_u64().is_some_and(|size| size < 1_000_000);
    eventually("events that were never uploaded leave the disk", TIMEOUT, is_freed);
    cluster.stop();
}

/// The store loses an object of which the disk has only the last events, so the node cannot upload it again.
#[test]
#[ignore = "slow"]
fn the_local_part_of_a_lost_object_is_kept_until_a_marker_accepts_the_loss() {
    let folder = tempfile::tempdir().unwrap();
    let data = prepare(folder.path(), "bus");
    let archive = folder.path().join("bus-archive");
    let publish = |cluster: &Cluster, name: &str| {
        large_lines(name).lines().for_each(|line| drop(text(cluster, "publish a", line)));
    };
    // Events from before the archive become one object, which spans two segments.
    let file = data.join("node-1.toml");
    let config = fs::read_to_string(&file).unwrap();
    fs::write(&file, config.rsplit_once("[archive]").unwrap().0).unwrap();
    let cluster = Cluster::start(1, &data);
    text(&cluster, &format!("topic create a {NO_AGE_LIMIT}"), "");
    publish(&cluster, "first");
    cluster.stop();
    fs::write(file, config).unwrap();
    let cluster = Cluster::start(1, &data);
    wait_until_remote(&cluster, "a");
    let count = |field: &str| topic_status(&cluster, "a")[field].as_u64();
    eventually("the first segment is freed", TIMEOUT, || count("local_bytes").is_some_and(|size| size < 1_000_000));
    wait_for_backup(|| status(&cluster));
    files_with(&archive, "first").iter().for_each(|path| fs::remove_file(path).unwrap());

    // These fill the second segment, of 8 MiB.
    (0..6).for_each(|_| publish(&cluster, "later"));
    let marker = || {
        let problems = status(&cluster)["problems"].to_string();
        problems.split(' ').find(|word| word.starts_with("lost-")).map(str::to_owned)
    };
    eventually("local retention pauses", TIMEOUT, || marker().is_some());
    assert!(text(&cluster, "consume a --from 7 --limit 1", "").starts_with("first-7-"));

    fs::write(archive.join(marker().unwrap()), "").unwrap();
    eventually("local retention resumes", TIMEOUT, || count("remote_events") > Some(8) && marker().is_none());
    assert!(text(&cluster, "consume a --from 8 --stop-at-end", "") == large_lines("later").repeat(6));
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn one_tenant_is_restored_and_keeps_its_old_events_until_retention_is_released() {
    let folder = tempfile::tempdir().unwrap();
    let old = folder.path().join("old");
    let new = prepare(folder.path(), "new");
    let cluster = Cluster::start(1, &old);
    let backup = folder.path().join("backup");
    let mint = "token --key token.pem --tenant rival-0-x --subject eve --role admin";
    let rival = succeed(command(&cluster, mint).current_dir(&old), b"");
    for line in
        ["topic create a", "publish a", "consume a --group g --from earliest --limit 1", "token revoke --subject bob"]
    {
        let input = |name| if line == "publish a" { format!("{name}-0-x\n") } else { String::new() };
        succeed(command(&cluster, line).env("ARQON_TOKEN", rival.trim()), input("rival").as_bytes());
        text(&cluster, line, &input("own"));
    }
    let tenant = one(&cluster, "quota show")["tenant"].as_str().unwrap().to_owned();
    succeed(command(&cluster, "cluster backup --to").arg(&backup), b"");
    cluster.stop();

    assert!(fail(restore(&new, "../backup").args(["--tenant", "nobody"]), b"", 1).contains("--tenant"));
    let object = files_with(&backup, "own").remove(0);
    let aside = folder.path().join("aside");
    fs::rename(&object, &aside).unwrap();
    let error = fail(&mut restore(&new, "../backup"), b"", 1);
    assert!(error.contains("is missing"), "{error}");
    fs::rename(&aside, &object).unwrap();
    succeed(restore(&new, "../backup").args(["--tenant", &tenant]), b"");
    assert!(!files_with(&backup, "rival").is_empty());
    [old, backup].iter().for_each(|directory| fs::remove_dir_all(directory).unwrap());
    assert_eq!(files_with(folder.path(), "rival"), [] as [PathBuf; 0]);

    let cluster = Cluster::start(1, &new);
    assert!(text(&cluster, "audit", "").contains("RestoreCluster"));
    assert!(text(&cluster, "cluster status", "").contains("retention is held"));
    assert!(text(&cluster, "group list a --json", "").contains("\"g\""));
    text(&cluster, "topic alter a --retention 1s --yes", "");
    // A topic that is created after the restore is not held, and shows that retention has run.
    text(&cluster, "topic create later --retention 1s", "");
    text(&cluster, "publish later", "event\n");
    let has_expired = |topic| one(&cluster, &format!("topic describe {topic}"))["leaders"][0]["log_start"] == 1;
    eventually("the new event expires", TIMEOUT, || has_expired("later"));
    assert_eq!(text(&cluster, "consume a --from earliest --stop-at-end", ""), "own-0-x\n");
    let expiring = || one(&cluster, "cluster release-retention --dry-run")["expiring_topics"].clone();
    eventually("the dry run names the topic", TIMEOUT, || expiring() == serde_json::json!(["a"]));
    assert_eq!(one(&cluster, "cluster release-retention --yes")["changed"], true);
    eventually("the restored event expires", TIMEOUT, || has_expired("a"));
    cluster.stop();
}
