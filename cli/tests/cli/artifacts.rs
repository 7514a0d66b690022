//! `arqon artifact`: files and pipes that are too large for an event.

use std::fs;

use crate::running::{Cluster, arqon, documents, fail, run, succeed};

#[test]
#[ignore = "slow"]
fn a_command_can_download_the_artifact_of_its_job() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "demo.jobs"]), b"");
    let content: Vec<u8> =
        (0..3_000_000u32).flat_map(|number| (number.wrapping_mul(2_654_435_761) >> 24).to_le_bytes()).collect();
    let source = folder.path().join("source");
    let target = folder.path().join("target");
    fs::write(&source, &content).unwrap();
    let name = succeed(&mut cluster.arqon(&["artifact", "put", "demo.jobs", source.to_str().unwrap()]), b"");
    let piped = succeed(&mut cluster.arqon(&["artifact", "put", "demo.jobs", "-"]), &content);
    assert_eq!(piped, name, "identical content gets the same name");

    succeed(&mut cluster.arqon(&["publish", "demo.jobs", "--artifact", &name]), b"count\n");
    let exec = "echo $ARQON_JOB_ARTIFACTS";
    succeed(&mut cluster.arqon(&["work", "demo.jobs", "--group", "g", "--limit", "1", "--exec", exec]), b"");
    let results = ["consume", "demo.results", "--from", "earliest", "--stop-at-end"];
    assert_eq!(succeed(&mut cluster.arqon(&results), b"").trim(), name.trim());

    let out = run(&mut cluster.arqon(&["artifact", "get", &name]), b"");
    assert!(out.status.success() && out.stdout == content);
    let get = ["artifact", "get", &name, "--out", target.to_str().unwrap()];
    succeed(&mut cluster.arqon(&get), b"");
    assert!(fs::read(&target).unwrap() == content);
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&target.metadata().unwrap()) & 0o077, 0);
    let other = name.trim().rsplit_once(':').unwrap().0.to_owned() + ":" + &"0".repeat(64);
    let error = fail(&mut cluster.arqon(&["artifact", "get", &other]), b"", 1);
    assert!(error.contains("DAMAGED"), "{error}");
    let error = fail(&mut cluster.arqon(&["publish", "demo.jobs", "--artifact", &other]), b"count\n", 1);
    assert!(error.contains("--artifact") && error.contains("DAMAGED"), "{error}");
    let error = fail(&mut cluster.arqon(&["publish", "demo.jobs", "--header", "arqonbus-artifacts=x"]), b"count\n", 1);
    assert!(error.contains("arqonbus-artifacts"), "{error}");
    cluster.stop();
}

#[test]
fn a_command_with_pass_token_uploads_an_artifact_that_its_result_references() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "demo.jobs"]), b"");
    let name = succeed(&mut cluster.arqon(&["artifact", "put", "demo.jobs", "-"]), b"bells");
    succeed(&mut cluster.arqon(&["publish", "demo.jobs", "--artifact", &name]), b"shout\n");
    let program = env!("CARGO_BIN_EXE_arqon");
    let exec = format!(
        "{program} artifact get $ARQON_JOB_ARTIFACTS | tr a-z A-Z | {program} artifact put demo.jobs - >&2 && printf there"
    );
    // The token and the server are passed on even if the worker got them from flags.
    let token = folder.path().join("token");
    fs::write(&token, cluster.text("token")).unwrap();
    let token = token.to_str().unwrap();
    let server = cluster.text("server");
    let work = ["work", "demo.jobs", "--group", "g", "--limit", "1", "--exec", &exec];
    let with = ["--pass-token", "--token-file", token, "--server", &server];
    succeed(&mut arqon(&[&work[..], &with].concat()), b"");

    let results = ["consume", "demo.results", "--from", "earliest", "--stop-at-end", "--json"];
    let result = documents(&mut cluster.arqon(&results), b"").remove(0);
    assert_eq!(result["payload"], "there");
    let answer = result["headers"]["arqonbus-artifacts"].as_str().unwrap();
    assert_eq!(succeed(&mut cluster.arqon(&["artifact", "get", answer]), b""), "BELLS");

    succeed(&mut cluster.arqon(&["group", "create", "demo.jobs", "other", "--all-jobs"]), b"");
    let without = ["work", "demo.jobs", "--group", "other", "--until-empty", "--retry-delay", "10ms", "--exec", &exec];
    let output = run(&mut cluster.arqon(&without), b"");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("--pass-token"), "{stderr}");
    cluster.stop();
}

#[test]
fn an_artifact_over_the_size_limit_is_rejected_before_it_evicts_others() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "demo.jobs"]), b"");
    let create = ["topic", "create", "demo.artifacts", "--artifacts-of", "demo.jobs", "--retention", "25h"];
    succeed(&mut cluster.arqon(&[&create[..], &["--retention-bytes", "3MB"]].concat()), b"");
    let large = folder.path().join("large");
    fs::write(&large, vec![7; 3_000_001]).unwrap();
    let error = fail(&mut cluster.arqon(&["artifact", "put", "demo.jobs", large.to_str().unwrap()]), b"", 1);
    assert!(error.contains("3000000 bytes") && error.contains("demo.artifacts"), "{error}");
    let consume = ["consume", "demo.artifacts", "--from", "earliest", "--stop-at-end", "--json"];
    assert!(documents(&mut cluster.arqon(&consume), b"").is_empty(), "nothing was sent");
    let error = fail(&mut cluster.arqon(&["artifact", "put", "demo.jobs", "-"]), &vec![7; 3_000_001], 1);
    assert!(error.contains("3000000 bytes"), "{error}");
    cluster.stop();
}
