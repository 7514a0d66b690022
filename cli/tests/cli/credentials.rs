//! Token files: long-running commands pick up rotated tokens.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use crate::running::{Cluster, administer, arqon, documents, eventually, fail, run, succeed};

/// Generous, even for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `arqon token` to write a token that is valid for `ttl` into `file`.
fn renew(data: &Path, file: &Path, ttl: &str) {
    let key = data.join("token.pem").display().to_string();
    let out = file.display().to_string();
    let who = ["--tenant", "local", "--subject", "ada", "--role", "admin"];
    let args = [&["token", "--key", &key, "--ttl", ttl, "--out", &out][..], &who].concat();
    assert_eq!(succeed(&mut arqon(&args), b""), "");
}

#[test]
fn writing_a_token_to_a_file_can_print_its_id_but_not_the_token() {
    let folder = tempfile::tempdir().unwrap();
    succeed(arqon(&["token", "--new-key", "token.pem"]).current_dir(&folder), b"");
    let args = ["token", "--key", "token.pem", "--tenant", "shop", "--subject", "ada", "--out", "ada.token", "--json"];
    let printed = documents(arqon(&args).current_dir(&folder), b"").remove(0);
    assert!(printed["claims"]["jti"].is_string() && printed["token"].is_null(), "{printed}");
    assert!(fs::read_to_string(folder.path().join("ada.token")).unwrap().starts_with("ey"));
}

#[test]
fn commands_keep_running_after_their_first_token_expires() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("bus");
    let cluster = Cluster::start(1, &data);
    succeed(&mut cluster.arqon(&["topic", "create", "a.events"]), b"");
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs"]), b"");
    let file = folder.path().join("ada.token");
    renew(&data, &file, "6s");
    let first = fs::read_to_string(&file).unwrap();
    let path = file.display().to_string();
    let start = |args: &[&str]| -> Child {
        let mut command = arqon(&[args, &["--token-file", &path]].concat());
        command.env("ARQON_SERVER", cluster.text("server")).stdin(Stdio::piped()).stdout(Stdio::piped());
        command.spawn().unwrap()
    };
    let consumer = start(&["consume", "a.events", "--from", "earliest", "--limit", "2"]);
    let worker = start(&["work", "a.jobs", "--group", "g", "--exec", "cat", "--limit", "1"]);
    let mut publisher = start(&["publish", "a.events"]);
    publisher.stdin.as_mut().unwrap().write_all(b"early\n").unwrap();
    eventually("the first event is there", TIMEOUT, || {
        let args = ["consume", "a.events", "--from", "earliest", "--stop-at-end"];
        succeed(&mut cluster.arqon(&args), b"") == "early\n"
    });
    renew(&data, &file, "1h");
    eventually("the first token expires", TIMEOUT, || {
        let output = run(cluster.arqon(&["topic", "list"]).env("ARQON_TOKEN", &first), b"");
        String::from_utf8_lossy(&output.stderr).contains("the token has expired")
    });
    publisher.stdin.as_mut().unwrap().write_all(b"late\n").unwrap();
    drop(publisher.stdin.take());
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), b"job\n");
    for (child, printed) in [(publisher, "published 2 to a.events\n"), (consumer, "early\nlate\n")] {
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success());
        assert_eq!(String::from_utf8(output.stdout).unwrap(), printed);
    }
    assert!(worker.wait_with_output().unwrap().status.success());
    cluster.stop();
}

#[test]
fn an_invalid_or_world_readable_token_file_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("bus");
    let cluster = Cluster::start_new(1, &data);
    let file = folder.path().join("ada.token");
    let path = file.display().to_string();
    let list = |path: &str| {
        let mut command = arqon(&["topic", "list", "--token-file", path]);
        command.env("ARQON_SERVER", cluster.text("server"));
        command
    };
    assert!(fail(&mut list(&path), b"", 2).contains(&path), "the file does not exist");
    fs::write(&file, "\n").unwrap();
    assert!(fail(&mut list(&path), b"", 2).contains("ada.token: the file is empty"));
    renew(&data, &file, "1h");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(run(&mut list(&path), b"").stderr, b"");
    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    let output = run(&mut list(&path), b"");
    let reported = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && reported.contains("world-readable") && reported.contains(&path), "{reported}");
    let signing = data.join("token.pem");
    fs::set_permissions(&signing, Permissions::from_mode(0o644)).unwrap();
    let who = ["--tenant", "local", "--subject", "ada"];
    let output = run(&mut arqon(&[&["token", "--key", &signing.display().to_string()][..], &who].concat()), b"");
    assert!(String::from_utf8(output.stderr).unwrap().contains("token.pem"), "the signing key, too");
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_fails_until_every_node_has_confirmed_it() {
    let mut cluster = arqon_test_cluster::Cluster::start(3).await;
    cluster.stop(2).await;
    let revoke = |cluster: &arqon_test_cluster::Cluster| run(&mut administer(cluster, "token revoke --id lost"), b"");
    eventually("the revocation is stored", arqon_test_cluster::TIMEOUT, || {
        let output = revoke(&cluster);
        assert_eq!((output.status.code(), output.stdout.is_empty()), (Some(1), true));
        String::from_utf8_lossy(&output.stderr).contains("node 3 may accept the token")
    });
    assert!(succeed(&mut administer(&cluster, "token revoked"), b"").contains("lost"));
    cluster.restart(2).await;
    eventually("all nodes confirm it", arqon_test_cluster::TIMEOUT, || revoke(&cluster).status.success());
    cluster.shutdown().await;
}
