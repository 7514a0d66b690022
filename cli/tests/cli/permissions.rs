//! Commands with a read-only token, and workers whose token lacks a permission.

use std::path::Path;

use crate::running::{Cluster, arqon, documents, fail, run, succeed};

pub fn token(data: &Path, permissions: &str) -> String {
    let mut command = arqon(&["token", "--tenant", "local", "--subject", "ada", "--key"]);
    command.arg(data.join("token.pem")).args(permissions.split(' ').flat_map(|one| ["--permission", one]));
    succeed(&mut command, b"").trim().to_owned()
}

#[test]
fn a_token_that_lacks_a_permission_leaves_the_queue_as_it_was() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("bus");
    let cluster = Cluster::start(1, &data);
    let with = |permissions: &str, args: &str| {
        let mut command = cluster.arqon(&args.split(' ').collect::<Vec<_>>());
        command.env("ARQON_TOKEN", token(&data, permissions));
        command
    };
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs", "--attempts-max", "1"]), b"");
    let input = folder.path().join("input");
    std::fs::write(&input, "content").unwrap();
    let artifact = succeed(cluster.arqon(&["artifact", "put", "a.jobs"]).arg(&input), b"");
    succeed(&mut cluster.arqon(&["publish", "a.jobs", "--artifact", artifact.trim()]), b"invoice\n");

    assert_eq!(succeed(&mut with("read:*", "consume a.jobs --from earliest --limit 1"), b""), "invoice\n");
    assert_eq!(succeed(with("read:*", "artifact get").arg(artifact.trim()), b""), "content");
    for args in
        ["topic describe a.jobs", "job show a.jobs/0/0", "trace a.jobs/0/0", "dead list a.jobs", "operator list"]
    {
        succeed(&mut with("read:*", args), b"");
    }
    succeed(with("read:*", "topic backup a.jobs --out").arg(folder.path().join("backup")), b"");

    succeed(&mut cluster.arqon(&["topic", "create", "b.jobs"]), b"");
    for (permissions, args) in [
        ("publish:a.jobs", "publish a.jobs --wait"),
        ("publish:a.*", "publish a.jobs --wait"),
        ("publish:* read:a.*", "publish a.jobs --then b.jobs --wait"),
    ] {
        let error = fail(&mut with(permissions, args), b"refund\n", 1);
        assert!(error.contains("AUTHORIZATION_DENIED") && error.contains("nothing was published"), "{error}");
    }
    assert_eq!(succeed(&mut with("read:*", "consume a.jobs --from earliest --stop-at-end"), b""), "invoice\n");

    let work = "work a.jobs --group payers --limit 1 --json --exec";
    for (permissions, missing) in [("read:*", "subscribe:a.jobs"), ("subscribe:a.jobs", "publish:a.results")] {
        let error = fail(with(permissions, work).arg("cat"), b"", 1);
        assert!(error.contains(missing), "{error}");
    }
    assert!(!succeed(&mut cluster.arqon(&["topic", "describe", "a.jobs", "--json"]), b"").contains("payers"));

    let get = format!("'{}' artifact get $ARQON_JOB_ARTIFACTS", env!("CARGO_BIN_EXE_arqon"));
    let worker = "subscribe:a.jobs/payers publish:a.results";
    let output = run(with(worker, work).args([&get, "--pass-token"]), b"");
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && error.contains("which the command needs for artifacts"), "{error}");

    let worked = documents(with(&format!("{worker} read:a.artifacts"), work).args([&get, "--pass-token"]), b"");
    assert_eq!((worked[0]["attempt"].as_u64(), worked[0]["settled"].as_bool()), (Some(1), Some(true)));
}
