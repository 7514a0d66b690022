//! The backup key, the archive flags of `arqon up`, and the local retention in files.

use std::fs;

use serde_json::Value;

use super::{TIMEOUT, configure, wait_for_backup};
use crate::outcomes::{one, text};
use crate::running::{Cluster, Role, arqon, eventually, fail, prepare, run, succeed};

fn status(cluster: &Cluster) -> Value {
    serde_json::from_slice(&run(&mut cluster.arqon(&["archive", "status", "--json"]), b"").stdout).unwrap_or_default()
}

#[test]
#[ignore = "slow"]
fn a_changed_key_is_reported_and_up_restores_with_the_right_one() {
    let folder = tempfile::tempdir().unwrap();
    let in_folder = |line: &str| {
        let mut command = arqon(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(folder.path());
        command
    };
    let data = folder.path().join("old");
    configure(&data, 1, "../archive", "key_file = \"../backup.key\"\n");
    for file in ["backup.key", "kept.key"] {
        fs::write(folder.path().join(file), "a".repeat(32)).unwrap();
    }
    let cluster = Cluster::start(1, &data);
    text(&cluster, "topic create once.jobs --attempts-max 1", "");
    text(&cluster, "publish once.jobs", "open\n");
    wait_for_backup(|| status(&cluster));
    cluster.stop();
    succeed(&mut in_folder("archive verify archive --key-file kept.key"), b"");

    fs::write(folder.path().join("backup.key"), "b".repeat(32)).unwrap();
    let cluster = Cluster::start(1, &data);
    let is_reported = || status(&cluster)["problems"].to_string().contains("key_file has changed");
    eventually("the new key is reported", TIMEOUT, is_reported);
    cluster.stop();
    fail(&mut in_folder("archive verify archive --key-file kept.key"), b"", 1);

    prepare(1, &folder.path().join("new"));
    let error = fail(&mut in_folder("up --data new --archive archive"), b"", 1);
    assert!(error.contains("another cluster"), "{error}");
    let restore = "up --json --data new --archive new-archive --restore-from archive --key-file";
    let error = fail(&mut in_folder(&format!("{restore} kept.key")), b"", 1);
    assert!(error.contains("another key"), "{error}");
    let (_up, ready) = Role::start(&mut in_folder(&format!("{restore} backup.key")));
    let client = |line: &str| {
        let mut command = in_folder(line);
        command.env("ARQON_SERVER", ready["server"].as_str().unwrap());
        succeed(command.env("ARQON_TOKEN", ready["token"].as_str().unwrap()), b"")
    };
    assert!(client("consume once.results --from earliest --limit 1").contains("EFFECT_UNKNOWN"));
    assert!(client("job list once.jobs").contains("once.jobs/0/0"));
}

#[test]
fn up_accepts_its_own_archive_without_its_logs() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("bus");
    configure(&data, 1, "../archive", "");
    let cluster = Cluster::start(1, &data);
    wait_for_backup(|| status(&cluster));
    cluster.stop();
    fs::remove_dir_all(data.join("logs")).unwrap();

    let up = |archive: &str| {
        let mut command = arqon(&["up", "--json", "--data", "bus", "--archive", archive]);
        command.current_dir(folder.path());
        command
    };
    let error = fail(&mut up("other"), b"", 1);
    assert!(error.contains("already has the archive"), "{error}");
    let (_up, ready) = Role::start(&mut up("archive"));
    assert!(ready["server"].is_string(), "{ready}");
}

#[test]
fn apply_sets_the_local_retention_and_leaves_an_omitted_one() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    text(&cluster, "topic create a.jobs --local-retention 2h", "");
    let files = folder.path().join("files");
    succeed(cluster.arqon(&["export"]).arg(&files), b"");
    let file = files.join("topics/a.jobs.yaml");
    let exported = fs::read_to_string(&file).unwrap();
    for line in ["local_retention: 1h", ""] {
        fs::write(&file, exported.replace("local_retention: 2h", line)).unwrap();
        succeed(cluster.arqon(&["apply", "-f"]).arg(&files), b"");
        for topic in ["a.jobs", "a.results"] {
            assert_eq!(one(&cluster, &format!("topic describe {topic}"))["local_retention_ms"], 3_600_000, "{topic}");
        }
    }
    cluster.stop();
}
