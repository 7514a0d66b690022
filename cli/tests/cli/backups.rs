//! `arqon topic backup` and `restore`.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::composing::{json_of, queues};
use crate::large_payloads::{large, printed};
use crate::running::{Cluster, arqon, documents, eventually, fail, succeed};
use crate::topics::content;

/// The smallest allowed segment size.
const SMALL: &str = "4096";

fn publish(cluster: &Cluster, topic: &str, range: Range<u32>) {
    // Large enough that fifty events fill more than two small segments.
    let lines: String = range.clone().map(|number| format!("event {number:0200}\n")).collect();
    let key = format!("key-{}", range.start);
    succeed(&mut cluster.arqon(&["publish", topic, "--key", &key, "--schema", "a.b.v1"]), lines.as_bytes());
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// A backup directory.
struct Backup(PathBuf);

impl Backup {
    fn text(&self) -> String {
        self.0.display().to_string()
    }

    fn manifest(&self) -> Value {
        serde_json::from_slice(&fs::read(self.0.join("manifest.json")).unwrap()).unwrap()
    }

    fn edit_manifest(&self, change: impl FnOnce(&mut Value)) {
        let mut manifest = self.manifest();
        change(&mut manifest);
        fs::write(self.0.join("manifest.json"), manifest.to_string()).unwrap();
    }

    fn segments(&self, partition: usize) -> Vec<Value> {
        self.manifest()["partitions"][partition]["segments"].as_array().unwrap().clone()
    }

    fn path(&self, segment: &Value) -> PathBuf {
        self.0.join(segment["file"].as_str().unwrap())
    }

    /// The files of all partitions, with their inode numbers to detect replaced files.
    fn files(&self) -> Vec<(PathBuf, u64)> {
        // A partition without events has no directory.
        let folders = (0..3).filter_map(|number| fs::read_dir(self.0.join(format!("partition-{number}"))).ok());
        let entries = folders.flatten().map(|entry| entry.unwrap());
        let mut files: Vec<_> = entries.map(|entry| (entry.path(), entry.metadata().unwrap().ino())).collect();
        files.sort();
        files
    }

    /// Runs `arqon topic backup`, and returns its JSON output.
    fn run(&self, cluster: &Cluster, topic: &str) -> Value {
        let args = ["topic", "backup", topic, "--out", &self.text(), "--segment-size", SMALL, "--json"];
        documents(&mut cluster.arqon(&args), b"").remove(0)
    }

    fn restore_all_jobs(&self, cluster: &Cluster, topic: &str) -> Value {
        let args = ["topic", "restore", &self.text(), "--as", topic, "--all-jobs", "--json"];
        documents(&mut cluster.arqon(&args), b"").remove(0)
    }

    /// Runs a backup that must exit with `code`, and returns its error.
    fn rejected(&self, cluster: &Cluster, topic: &str, code: i32) -> String {
        fail(&mut cluster.arqon(&["topic", "backup", topic, "--out", &self.text()]), b"", code)
    }

    /// Runs `arqon topic restore`, and returns its JSON output.
    fn restore(&self, cluster: &Cluster, name: &str) -> Value {
        documents(&mut cluster.arqon(&["topic", "restore", &self.text(), "--as", name, "--json"]), b"").remove(0)
    }

    /// Runs a restore that must fail without creating the topic, and returns its error.
    fn not_restored(&self, cluster: &Cluster, name: &str) -> String {
        let error = fail(&mut cluster.arqon(&["topic", "restore", &self.text(), "--as", name]), b"", 1);
        fail(&mut cluster.arqon(&["topic", "describe", name]), b"", 1);
        error
    }
}

/// A topic is backed up, written to, and backed up incrementally to the same directory. After each backup it is
/// restored under another name.
#[test]
fn a_restore_reproduces_every_event_at_its_offset() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let backup = Backup(folder.path().join("backups/a"));
    succeed(&mut cluster.arqon(&["topic", "create", "a.events", "--partitions", "3", "--retention", "9h"]), b"");
    for start in [0, 100, 200, 300] {
        publish(&cluster, "a.events", start..start + 100);
    }
    succeed(&mut cluster.arqon(&["publish", "a.events", "--whole"]), &[0xff, b'\n', 0]);
    let reported = backup.run(&cluster, "a.events");
    assert_eq!((&reported["events"], &reported["segments_kept"]), (&401.into(), &0.into()));
    let before = content(&cluster, "a.events");
    assert_eq!(backup.restore(&cluster, "b.events")["written"], 401);
    assert_eq!(content(&cluster, "b.events"), before);

    remove_topic_id(&backup);
    publish(&cluster, "a.events", 400..450);
    let old: Vec<Vec<Value>> = (0..3).map(|partition| backup.segments(partition)).collect();
    let reported = backup.run(&cluster, "a.events");
    assert_eq!(reported["events"], 451);
    let changed: Vec<usize> = (0..3).filter(|partition| backup.segments(*partition) != old[*partition]).collect();
    assert_eq!(changed.len(), 1, "all new events have one key");
    let now = backup.segments(changed[0]);
    // At most the last segment, which was not full, is rewritten.
    let kept = old[changed[0]].len().saturating_sub(1);
    assert_eq!(now[..kept], old[changed[0]][..kept]);
    let before = content(&cluster, "a.events");
    let reported = backup.restore(&cluster, "b.events");
    assert_eq!((&reported["events"], &reported["written"]), (&451.into(), &50.into()));
    assert_eq!(content(&cluster, "b.events"), before);
    assert_eq!(backup.restore(&cluster, "b.events")["written"], 0, "a second restore writes nothing");
    assert_eq!(content(&cluster, "b.events").len(), 451);
    let described = &documents(&mut cluster.arqon(&["topic", "describe", "b.events", "--json"]), b"")[0];
    assert_eq!(described["retention_ms"], 9 * 3_600_000);

    // Without anything new, nothing changes.
    let manifest = backup.manifest();
    let files = backup.files();
    let reported = backup.run(&cluster, "a.events");
    assert_eq!((&reported["events"], &reported["segments_written"]), (&451.into(), &0.into()));
    assert_eq!((backup.manifest(), backup.files()), (manifest, files));

    // Another topic's events are not mixed with those of the backup.
    let error = fail(&mut cluster.arqon(&["topic", "restore", &backup.text()]), b"", 1);
    assert!(error.contains("a.events/") && error.contains("other events"), "{error}");
    let error = fail(&mut cluster.arqon(&["topic", "restore", &backup.text(), "--as", "b.results"]), b"", 2);
    assert!(error.contains("--as") && error.contains("results"), "{error}");
    cluster.stop();
}

/// Power is lost while the last segment is written, and again after it is renamed but before the manifest lists it.
/// Then the disk flips a bit. The backup resumes each time.
#[test]
#[ignore = "slow"]
fn an_interrupted_or_damaged_backup_resumes_from_its_intact_segments() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let backup = Backup(folder.path().join("a"));
    succeed(&mut cluster.arqon(&["topic", "create", "a.events"]), b"");
    (0..5).for_each(|number| publish(&cluster, "a.events", number * 50..number * 50 + 50));
    let before = content(&cluster, "a.events");
    backup.run(&cluster, "a.events");
    let segments = backup.segments(0);
    let files = backup.files();
    let count = segments.len();
    assert!(count >= 3, "{segments:?}");
    let mut offset = 0_u64;
    for (segment, (path, _)) in segments.iter().zip(&files) {
        assert_eq!(segment["first_offset"], offset);
        assert_eq!(segment["file"], format!("partition-0/{offset:020}.seg"));
        assert_eq!((backup.path(segment), segment["bytes"].as_u64().unwrap()), (path.clone(), size(path)));
        offset = segment["end_offset"].as_u64().unwrap();
    }
    assert_eq!(offset, 250);

    let last = backup.path(&segments[count - 1]);
    let interrupt = |change: &dyn Fn(&Path)| {
        backup.edit_manifest(|manifest| {
            manifest["finished"] = false.into();
            manifest["partitions"][0]["segments"].as_array_mut().unwrap().pop();
        });
        change(&last);
        let error = backup.not_restored(&cluster, "b.events");
        assert!(error.contains("manifest.json") && error.contains("not finished"), "{error}");
        let reported = backup.run(&cluster, "a.events");
        assert_eq!((&reported["segments_kept"], &reported["segments_written"]), (&(count - 1).into(), &1.into()));
        assert_eq!((&reported["events"], &reported["damaged"]), (&250.into(), &json!([])));
        assert_eq!(backup.files()[..count - 1], files[..count - 1], "intact segments were not touched");
        assert_eq!(backup.files().len(), count, "nothing of the interrupted run is left");
        assert_eq!(backup.segments(0), segments);
    };
    interrupt(&|last| {
        edit(last, |bytes| bytes.truncate(700));
        fs::rename(last, last.with_extension("seg.tmp")).unwrap();
    });
    interrupt(&|_| {});
    backup.restore(&cluster, "b.events");
    assert_eq!(content(&cluster, "b.events"), before);

    // The damaged file is named, and nothing is restored.
    let damaged = backup.path(&segments[1]);
    let name = damaged.display().to_string();
    let changes: [fn(&mut Vec<u8>); 3] = [
        |bytes| bytes[150] ^= 1,
        |bytes| {
            bytes.pop();
        },
        |bytes| bytes.push(0),
    ];
    for change in changes {
        edit(&damaged, change);
        let error = backup.not_restored(&cluster, "c.events");
        assert!(error.contains(&name), "{error}");
        let args = ["topic", "backup", "a.events", "--out", &backup.text()];
        let reported = succeed(&mut cluster.arqon(&args), b"");
        assert!(reported.contains(&format!("rewriting {name}")), "{reported}");
        assert!(reported.contains(&format!("{} kept, 1 written", count - 1)), "{reported}");
        assert_eq!(backup.segments(0), segments);
    }
    fs::remove_file(&damaged).unwrap();
    assert!(backup.not_restored(&cluster, "c.events").contains(&name));
    assert_eq!(backup.run(&cluster, "a.events")["damaged"], json!([segments[1]["file"]]));
    backup.edit_manifest(|manifest| drop(manifest["partitions"][0]["segments"].as_array_mut().unwrap().remove(1)));
    let error = backup.not_restored(&cluster, "c.events");
    assert!(error.contains(segments[2]["file"].as_str().unwrap()) && error.contains("starts at offset"), "{error}");
    backup.edit_manifest(|manifest| {
        manifest["partitions"][0]["segments"].as_array_mut().unwrap().insert(1, segments[1].clone());
    });
    backup.restore(&cluster, "c.events");
    assert_eq!(content(&cluster, "c.events"), before);
    cluster.stop();
}

fn size(path: &Path) -> u64 {
    fs::metadata(path).unwrap().len()
}

#[test]
fn a_directory_holds_the_backup_of_only_one_topic() {
    let folder = tempfile::tempdir().unwrap();
    let bus = folder.path().join("bus");
    let cluster = Cluster::start(1, &bus);
    let backup = Backup(folder.path().join("a"));
    for topic in ["a.events", "b.events"] {
        succeed(&mut cluster.arqon(&["topic", "create", topic]), b"");
        publish(&cluster, topic, 0..50);
    }
    backup.run(&cluster, "a.events");
    let manifest = backup.manifest();
    let rejected = |error: String, parts: &[&str]| {
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
        assert_eq!(backup.manifest(), manifest);
    };
    rejected(backup.rejected(&cluster, "b.events", 2), &["--out", "topic a.events", "not of topic b.events"]);

    let key = bus.join("token.pem").display().to_string();
    let args = ["token", "--key", &key, "--tenant", "other", "--subject", "x", "--role", "admin"];
    let token = succeed(&mut arqon(&args), b"");
    let as_other = |args: &[&str]| {
        let mut command = cluster.arqon(args);
        command.env("ARQON_TOKEN", token.trim());
        command
    };
    succeed(&mut as_other(&["topic", "create", "a.events"]), b"");
    let error = fail(&mut as_other(&["topic", "backup", "a.events", "--out", &backup.text()]), b"", 2);
    rejected(error, &["--out", "of tenant local in cluster local", "of tenant other"]);

    // A re-created topic is a different topic, whether or not it is shorter than the backup.
    succeed(&mut cluster.arqon(&["topic", "delete", "a.events", "--yes"]), b"");
    succeed(&mut cluster.arqon(&["topic", "create", "a.events"]), b"");
    publish(&cluster, "a.events", 0..49);
    rejected(backup.rejected(&cluster, "a.events", 2), &["--out", "a topic a.events that was deleted"]);
    // Without a topic ID, the difference is detected from the events.
    remove_topic_id(&backup);
    let manifest = backup.manifest();
    let rejected = |error: String, parts: &[&str]| {
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
        assert_eq!(backup.manifest(), manifest);
    };
    rejected(
        backup.rejected(&cluster, "a.events", 1),
        &["a.events/0", "ends at offset 49 and the backup at 50", "--out"],
    );
    publish(&cluster, "a.events", 49..60);
    rejected(backup.rejected(&cluster, "a.events", 1), &["a.events/0", "differs from the backup", "--out"]);
    cluster.stop();
}

#[test]
fn a_backup_of_version_4_is_continued_as_version_6() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let backup = Backup(folder.path().join("backup"));
    succeed(&mut cluster.arqon(&["topic", "create", "a.events", "--retention", "3d"]), b"");
    publish(&cluster, "a.events", 0..10);
    backup.run(&cluster, "a.events");
    let settings = backup.manifest()["settings"].clone();
    backup.edit_manifest(convert_to_version_4);
    publish(&cluster, "a.events", 10..20);
    assert_eq!(backup.run(&cluster, "a.events")["events"], 20);
    assert_eq!((&backup.manifest()["version"], &backup.manifest()["settings"]), (&json!(6), &settings));
    backup.restore(&cluster, "b.events");
    assert_eq!(content(&cluster, "b.events"), content(&cluster, "a.events"));
    cluster.stop();
}

#[test]
fn a_queue_backup_of_version_5_learns_the_ended_jobs_when_it_is_continued() {
    let (cluster, folder) = queues();
    let backup = Backup(folder.path().join("backup"));
    json_of(&cluster, "publish b.jobs", "done");
    work(&cluster, "b", 1);
    json_of(&cluster, "publish b.jobs", "open");
    backup.run(&cluster, "b.jobs");
    let current = backup.manifest();
    backup.edit_manifest(|manifest| {
        manifest["partitions"][0].as_object_mut().unwrap().remove("ended").unwrap();
        manifest["version"] = 5.into();
    });
    assert!(backup.not_restored(&cluster, "c.jobs").contains("--all-jobs"));
    backup.run(&cluster, "b.jobs");
    assert_eq!(backup.manifest(), current);
    assert_eq!(current["partitions"][0]["ended"], json!([[0, 1]]));
    cluster.stop();
}

/// Version 4 has only a few settings, as top-level fields.
fn convert_to_version_4(manifest: &mut Value) {
    let settings = manifest.as_object_mut().unwrap().remove("settings").unwrap();
    for name in ["class", "retention_ms", "retention_bytes", "attempts_max", "replication", "results_topic"] {
        manifest[name] = settings["config"][name].clone();
    }
    manifest["version"] = 4.into();
}

/// Converts the backup to format version 3, which has no topic ID.
fn remove_topic_id(backup: &Backup) {
    backup.edit_manifest(|manifest| {
        convert_to_version_4(manifest);
        assert!(manifest.as_object_mut().unwrap().remove("topic_id").is_some());
        manifest["version"] = 3.into();
    });
}

/// Copies the backup into the legacy format `version`, with one file per partition.
fn convert_to_legacy(backup: &Backup, old: &Backup, version: u32) {
    fs::create_dir(&old.0).unwrap();
    let mut manifest = backup.manifest();
    convert_to_version_4(&mut manifest);
    let members = manifest.as_object_mut().unwrap();
    let newer: &[&str] = match version {
        1 => &["topic_id", "cluster", "tenant", "finished", "replication", "results_topic"],
        _ => &["topic_id", "cluster", "tenant", "finished"],
    };
    newer.iter().for_each(|name| drop(members.remove(*name).unwrap()));
    members.insert("version".into(), version.into());
    for (number, partition) in members["partitions"].as_array_mut().unwrap().iter_mut().enumerate() {
        let segments = backup.segments(number);
        let bytes: Vec<u8> = segments.iter().flat_map(|segment| fs::read(backup.path(segment)).unwrap()).collect();
        let sum = |name: &str| segments.iter().map(|segment| segment[name].as_u64().unwrap()).sum::<u64>();
        let of = |segment: Option<&Value>, name: &str| segment.map_or(0, |segment| segment[name].as_u64().unwrap());
        let first = of(segments.first(), "first_offset");
        let end = of(segments.last(), "end_offset");
        let sha256 = hex::encode(digest(&SHA256, &bytes));
        let file = format!("partition-{number}.batches");
        fs::write(old.0.join(&file), &bytes).unwrap();
        *partition = json!({
            "partition": number,
            "file": file,
            "first_offset": first,
            "end_offset": end,
            "records": end - first,
            "batches": sum("batches"),
            "size": bytes.len(),
            "first_time_ms": of(segments.first(), "first_time_ms"),
            "last_time_ms": of(segments.last(), "last_time_ms"),
            "sha256": sha256,
        });
    }
    fs::write(old.0.join("manifest.json"), manifest.to_string()).unwrap();
}

#[test]
fn legacy_backups_are_restored_and_newer_formats_are_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let backup = Backup(folder.path().join("a"));
    succeed(&mut cluster.arqon(&["topic", "create", "a.events", "--partitions", "2"]), b"");
    (0..6).for_each(|number| publish(&cluster, "a.events", number * 50..number * 50 + 50));
    let before = content(&cluster, "a.events");
    backup.run(&cluster, "a.events");
    for version in [1, 2] {
        let old = Backup(folder.path().join(format!("old-{version}")));
        convert_to_legacy(&backup, &old, version);
        let name = format!("restored-{version}.events");
        assert_eq!(old.restore(&cluster, &name)["written"], 300);
        assert_eq!(content(&cluster, &name), before);
        let error = old.rejected(&cluster, "a.events", 2);
        assert!(error.contains("--out") && error.contains(&format!("format version {version}")), "{error}");
        let largest =
            (0..2).map(|number| old.0.join(format!("partition-{number}.batches"))).max_by_key(|path| size(path));
        let path = largest.unwrap();
        edit(&path, |bytes| bytes[150] ^= 1);
        let error = old.not_restored(&cluster, "damaged.events");
        assert!(error.contains(&path.display().to_string()) && error.contains("byte 0 is damaged"), "{error}");
    }
    backup.edit_manifest(|manifest| manifest["version"] = 7.into());
    for error in [backup.not_restored(&cluster, "newer.events"), backup.rejected(&cluster, "a.events", 1)] {
        assert!(error.contains("manifest.json") && error.contains("version 7"), "{error}");
    }
    cluster.stop();
}

/// A scheduled job is in the log twice, and the second copy counts. The restored topic must treat both as one job.
#[test]
fn a_restored_scheduled_job_runs_once() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs"]), b"");
    let results = succeed(&mut cluster.arqon(&["publish", "a.jobs", "--delay", "100ms"]), b"one\ntwo\n");
    assert!(results.contains("published 2"), "{results}");
    eventually("both jobs are rewritten when due", Duration::from_secs(60), || {
        succeed(&mut cluster.arqon(&["consume", "a.jobs", "--from", "earliest", "--stop-at-end"]), b"").lines().count()
            == 4
    });
    let backup = folder.path().join("backup").display().to_string();
    succeed(&mut cluster.arqon(&["topic", "backup", "a.jobs", "--out", &backup]), b"");
    succeed(&mut cluster.arqon(&["topic", "restore", &backup, "--as", "b.jobs"]), b"");
    let work = ["work", "b.jobs", "--group", "g", "--exec", "cat", "--until-empty"];
    let reported = succeed(&mut cluster.arqon(&work), b"");
    assert_eq!(reported.lines().filter(|line| line.ends_with(": done")).count(), 2, "{reported}");
    cluster.stop();
}

#[test]
fn restored_jobs_keep_their_times_and_cancelled_ones_do_not_run() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let backup = Backup(folder.path().join("backup"));
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs"]), b"");
    let jobs = [
        ("plain", &[][..]),
        ("cancelled", &[]),
        ("future", &["--delay", "1h", "--ttl", "2h"]),
        ("expired", &["--ttl", "1ms"]),
        ("overdue", &["--delay", "1ms"]),
    ];
    for (job, flags) in jobs {
        succeed(cluster.arqon(&["publish", "a.jobs"]).args(flags), job.as_bytes());
    }
    // The sixth event is the overdue job, written again when it came due.
    succeed(&mut cluster.arqon(&["consume", "a.jobs", "--from", "earliest", "--limit", "6"]), b"");
    succeed(&mut cluster.arqon(&["job", "cancel", "a.jobs/0/1"]), b"");
    backup.run(&cluster, "a.jobs");
    assert_eq!(backup.manifest()["partitions"][0]["cancelled"], json!([1]));
    assert_eq!(backup.restore(&cluster, "b.jobs")["written"], 6);
    assert_eq!(backup.restore(&cluster, "b.jobs")["written"], 0);

    let ran = folder.path().join("ran");
    let exec = format!("cat >> {}; echo '{{\"error\": \"x\"}}'", ran.display());
    succeed(&mut cluster.arqon(&["work", "b.jobs", "--group", "g", "--until-empty", "--exec", &exec]), b"");
    assert_eq!(fs::read_to_string(ran).unwrap(), "plainoverdue");
    let show = |job: &str| documents(&mut cluster.arqon(&["job", "show", job, "--json"]), b"").remove(0);
    let before = show("a.jobs/0/2");
    let after = show("b.jobs/0/2");
    assert!(before["due_ms"].is_u64(), "{before}");
    assert_eq!((&after["due_ms"], &after["expires_ms"]), (&before["due_ms"], &before["expires_ms"]));

    let results = Backup(folder.path().join("results"));
    results.run(&cluster, "b.results");
    results.restore(&cluster, "b.archive");
    let first = ["consume", "b.archive", "--from", "earliest", "--limit", "1", "--json"];
    assert_eq!(documents(&mut cluster.arqon(&first), b"")[0]["headers"]["arqonbus-outcome"], "cancelled");
    cluster.stop();
}

#[test]
fn a_restore_runs_only_the_jobs_that_had_not_ended() {
    let (cluster, folder) = queues();
    let backup = Backup(folder.path().join("backup"));
    let run = |queue: &str| {
        let ran = folder.path().join(queue);
        let exec = format!("echo $(cat) >> {}", ran.display());
        succeed(&mut cluster.arqon(&["work", queue, "--group", "g", "--until-empty", "--exec", &exec]), b"");
        let mut jobs = Vec::from_iter(fs::read_to_string(ran).unwrap().lines().map(str::to_owned));
        jobs.sort();
        jobs
    };
    json_of(&cluster, "publish b.jobs", "done");
    json_of(&cluster, "publish b.jobs --delay 1ms", "done-late");
    // The next run must notice that these jobs have ended since.
    backup.run(&cluster, "b.jobs");
    work(&cluster, "b", 2);
    json_of(&cluster, "publish b.jobs", "open");
    json_of(&cluster, "publish b.jobs --delay 1ms", "open-late");
    printed(&cluster, "consume b.jobs --from earliest --limit 6", 0);
    backup.run(&cluster, "b.jobs");
    assert_eq!(backup.restore(&cluster, "c.jobs")["written"], 6);
    assert_eq!(run("c.jobs"), ["open", "open-late"]);
    backup.restore_all_jobs(&cluster, "d.jobs");
    assert_eq!(run("d.jobs"), ["done", "done-late", "open", "open-late"]);
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn finished_jobs_and_open_dead_letters_are_restored_as_such() {
    let (cluster, folder) = queues();
    let backup = Backup(folder.path().join("backup"));
    let states = |queue: &str| {
        let page = json_of(&cluster, &format!("job list {queue}"), "");
        let jobs = page["jobs"].as_array().unwrap();
        let mut states = Vec::from_iter(jobs.iter().map(|job| format!("{} {}", job["job_id"], job["state"])));
        states.sort();
        states.join(", ").replace('"', "")
    };
    let dead_letters = |queue: &str| documents(&mut cluster.arqon(&["dead", "list", queue, "--json"]), b"").len();
    json_of(&cluster, "publish a.jobs --job-id done", "done");
    work(&cluster, "a", 1);
    json_of(&cluster, "publish a.jobs --job-id dead", "dead");
    printed(&cluster, "work a.jobs --group g --exec false --until-empty", 0);
    printed(&cluster, "consume a.results --from earliest --limit 2", 0);
    json_of(&cluster, "publish a.jobs --job-id open", "open");
    backup.run(&cluster, "a.jobs");
    for _ in 0..2 {
        backup.restore(&cluster, "c.jobs");
        assert_eq!(states("c.jobs"), "dead dead, done done, open waiting");
        assert_eq!(dead_letters("c.jobs"), 1);
    }
    assert!(printed(&cluster, "job show c.jobs/0/0", 0).contains("outcome unknown"), "it may have failed");
    assert_eq!(json_of(&cluster, "dead retry c.jobs --yes", "")["count"], 1);
    let results = work(&cluster, "c", 2);
    assert!(results.lines().any(|line| line == "dead") && !results.contains("EXPIRED"), "{results}");

    printed(&cluster, "topic delete a.jobs --yes", 0);
    backup.restore(&cluster, "a.jobs");
    assert_eq!(dead_letters("a.jobs"), 1, "the original was kept");
    cluster.stop();
}

/// Runs the waiting jobs of a queue, and returns all its results.
fn work(cluster: &Cluster, queue: &str, count: usize) -> String {
    printed(cluster, &format!("work {queue}.jobs --group g --exec cat --limit {count}"), 0);
    printed(cluster, &format!("consume {queue}.results --from earliest --stop-at-end"), 0)
}

#[test]
fn stored_backups_of_versions_4_and_5_are_restored() {
    let (cluster, _folder) = queues();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    for (version, queue, schedules) in
        [(4, "old", json!([])), (5, "new", json!(["nightly"])), (5, "copy", json!(["nightly.copy.jobs"]))]
    {
        let backup = Backup(fixtures.join(format!("topic-backup-v{version}")));
        let jobs = format!("{queue}.jobs");
        assert!(backup.not_restored(&cluster, &jobs).contains("--all-jobs"));
        assert_eq!(backup.restore_all_jobs(&cluster, &jobs)["paused_schedules"], schedules);
        assert_eq!(work(&cluster, queue, 3), "model\nmember\nmerge\n");
        assert_eq!(backup.restore_all_jobs(&cluster, &jobs)["paused_schedules"], json!([]));
        let topic = json_of(&cluster, &format!("topic describe {jobs}"), "");
        assert_eq!(topic["attempts_max"], 2);
        assert_eq!(topic["queue"]["concurrency"] == 3, version == 5, "{topic}");
    }
    let schedules = printed(&cluster, "schedule list", 0);
    assert!(schedules.contains("new.jobs") && schedules.matches("paused").count() == 2, "{schedules}");
    cluster.stop();
}

/// It has the jobs of the earlier fixtures, of which the first has ended.
#[test]
fn the_stored_backup_of_version_6_is_restored() {
    let (cluster, _folder) = queues();
    let backup = Backup(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/topic-backup-v6"));
    assert_eq!(backup.restore(&cluster, "open.jobs")["paused_schedules"], json!(["nightly"]));
    printed(&cluster, "work open.jobs --group g --exec cat --limit 2", 0);
    assert!(printed(&cluster, "job show open.jobs/0/0", 0).contains("outcome unknown"));
    backup.restore_all_jobs(&cluster, "all.jobs");
    assert_eq!(work(&cluster, "all", 3), "model\nmember\nmerge\n");
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn large_payloads_large_results_and_artifacts_outlive_their_queue() {
    let (cluster, folder) = queues();
    let payload = large(r#""n":1"#);
    let [jobs, results, file] = ["jobs", "results", "file"].map(|name| Backup(folder.path().join(name)));
    fs::write(&file.0, "weights").unwrap();
    let name = succeed(&mut cluster.arqon(&["artifact", "put", "b.jobs", &file.text()]), b"").trim().to_owned();
    json_of(&cluster, "queue set b.jobs --large-payloads", "");
    json_of(&cluster, &format!("publish b.jobs --artifact {name}"), &format!("\"{name}\"\n{payload}\n"));
    work(&cluster, "b", 2);
    json_of(&cluster, "queue set b.jobs --no-large-payloads", "");
    assert_eq!(jobs.run(&cluster, "b.jobs")["artifacts"], 2);
    results.run(&cluster, "b.results");
    let damaged = format!("artifacts/{}", name.rsplit(':').next().unwrap());
    edit(&jobs.0.join(&damaged), |bytes| bytes[0] ^= 1);
    assert!(jobs.not_restored(&cluster, "c.jobs").contains(&damaged));
    assert_eq!(jobs.run(&cluster, "b.jobs")["damaged"], json!([damaged]));

    printed(&cluster, "topic delete b.artifacts --yes", 0);
    let late = Backup(folder.path().join("late"));
    assert!(printed(&cluster, &format!("topic backup b.jobs --out {}", late.text()), 0).contains("lacks 2 artifacts"));
    let restore = format!("topic restore {} --as d.jobs --all-jobs", late.text());
    assert!(printed(&cluster, &restore, 1).contains("--allow-missing"));
    printed(&cluster, &format!("{restore} --allow-missing"), 0);

    jobs.restore(&cluster, "c.jobs");
    results.restore(&cluster, "c.archive");
    let restored = content(&cluster, "c.jobs");
    assert!(restored[1]["payload"] == payload && content(&cluster, "c.archive")[1]["payload"] == payload);
    let name = restored[0]["headers"]["arqonbus-artifacts"].as_str().unwrap();
    assert_eq!(restored[0]["payload"], format!("\"{name}\""));
    assert_eq!(printed(&cluster, &format!("artifact get {name}"), 0), "weights");
    fail(&mut cluster.arqon(&["publish", "c.jobs"]), payload.as_bytes(), 1);
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn follow_ups_wait_for_their_restored_jobs() {
    let (cluster, folder) = queues();
    let [a, b] = ["a", "b"].map(|name| Backup(folder.path().join(name)));
    let join = |then: &str, id: &str| {
        let args = format!("publish a.jobs --then {then} --then-payload merge --join-id {id}");
        json_of(&cluster, &args, "1\n2\n3\n4\n5\n")["follow_up"].as_str().unwrap().to_owned()
    };
    let own = ["x", "y", "z"].map(|id| join("a.jobs", id));
    join("b.jobs", "other");
    a.run(&cluster, "a.jobs");
    b.run(&cluster, "b.jobs");
    assert_eq!(b.restore(&cluster, "beside.jobs")["written"], 1, "the original jobs still exist");
    printed(&cluster, "topic delete a.jobs --all --yes", 0);
    assert!(b.not_restored(&cluster, "d.jobs").contains("--joined"));
    a.restore(&cluster, "c.jobs");
    let restore = format!("topic restore {} --as d.jobs --joined {}", b.text(), a.text());
    printed(&cluster, &format!("{restore}=b.jobs"), 1);
    printed(&cluster, &format!("{restore}=c.jobs"), 0);
    work(&cluster, "c", 23);
    assert_eq!(work(&cluster, "d", 1), "merge\n");
    for job in own.iter().map(|job| job.replace("a.", "c.")).chain(["d.jobs/0/0".to_owned()]) {
        assert_eq!(printed(&cluster, &format!("job results {job}"), 0), "1\n2\n3\n4\n5\n", "{job}");
    }
    cluster.stop();
}

/// The backup starts after the first job, which lowers the offsets. A follow-up then comes due in the restored queue,
/// which raises those of the next increment.
#[test]
fn retries_are_linked_to_the_restored_runs_or_to_none() {
    let (cluster, folder) = queues();
    let backup = Backup(folder.path().join("backup"));
    let retry = |run: u64| {
        let args = format!("publish b.jobs --job-id retry-0-{run} --header arqonbus-retry-of=b.jobs/0/{run}");
        json_of(&cluster, &args, "again");
    };
    json_of(&cluster, "publish b.jobs", &(0..3_000).map(|number| number.to_string()).collect::<String>());
    json_of(&cluster, "publish b.jobs --then b.jobs --then-payload merge", "member");
    retry(0);
    backup.run(&cluster, "b.jobs");
    backup.edit_manifest(|manifest| drop(manifest["partitions"][0]["segments"].as_array_mut().unwrap().remove(0)));
    assert_eq!(backup.restore(&cluster, "c.jobs")["written"], 3);
    work(&cluster, "c", 3);
    json_of(&cluster, "publish b.jobs", "later");
    [4, 1].into_iter().for_each(retry);
    backup.run(&cluster, "b.jobs");
    assert_eq!(backup.restore(&cluster, "c.jobs")["written"], 3);
    let links = content(&cluster, "c.jobs").into_iter().map(|job| job["headers"]["arqonbus-retry-of"].clone());
    assert_eq!(links.collect::<Value>(), json!([null, null, null, null, null, "c.jobs/0/4", "c.jobs/0/0"]));
    assert_eq!(work(&cluster, "c", 2).matches("again").count(), 3);
    assert_eq!(json_of(&cluster, "job show c.jobs/0/4", "")["outcome"], "cancelled", "its retry ran instead");
    cluster.stop();
}
