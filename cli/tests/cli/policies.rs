//! `arqon overseer`: policies evaluated against files, and bound to topics.

use std::time::Duration;

use serde_json::{Value, json};

use crate::running::{Cluster, arqon, documents, eventually, fail, run, succeed};

const PULSE_LIMITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../shield/overseer/tests/policies/pulse_limits.wasm");
const PROMPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../shield/overseer/tests/policies/prompts.wasm");
const STORAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../shield/overseer/tests/policies/storage.tar.gz");
const COMPILE_TIMEOUT: Duration = Duration::from_secs(240);

/// Waits until `server` has compiled the policies of a topic, one of which must be `STORAGE`. A development build on a
/// busy machine can need longer for that than `publish` waits. The event is blocked, so it is never stored.
fn wait_until_enforced(cluster: &Cluster, server: &str, topic: &str) {
    eventually("the policies are compiled", COMPILE_TIMEOUT, || {
        let mut publish = cluster.arqon(&["publish", topic, "--server", server]);
        let error = fail(&mut publish, br#"{"bucket":"notes","size":99}"#, 1);
        assert!(error.contains("POLICY_BLOCKED") || error.contains("timed out"), "{error}");
        error.contains("POLICY_BLOCKED")
    });
}

#[test]
fn check_reads_utf_8_and_utf_16_files() {
    let text = "\u{feff}{\"device\":\"speaker\",\"volts\":1,\"amperes\":0.1,\"seconds\":1}\r\n\
        {\"topic\":\"rig.jobs\",\"offset\":7,\"payload\":\"{}\"}\r\n";
    let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [text.as_bytes(), &utf_16] {
        let mut check = arqon(&["overseer", "check", PULSE_LIMITS, "--input", "payload", "--json", "-"]);
        let blocked = json!({"line": 2, "verdict": "BLOCK", "reasons": ["a pulse names its device"]});
        assert_eq!(documents(&mut check, file), [json!({"line": 1, "verdict": "ALLOW", "reasons": []}), blocked]);
    }
}

#[test]
fn an_unusable_module_blocks_every_line() {
    let output = run(&mut arqon(&["overseer", "check", "none.wasm", "--json", "-"]), b"{}\n{}\n");
    assert_eq!(output.status.code(), Some(1));
    let reported: Vec<Value> = output.stdout.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice).collect();
    assert!(reported.len() == 2 && reported.iter().all(|line| line["verdict"] == "BLOCK"), "{reported:?}");
    assert!(String::from_utf8(output.stderr).unwrap().contains("arqon: none.wasm: "));
}

#[test]
fn a_bound_policy_blocks_events_and_can_be_backtested() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    let small = &br#"{"bucket":"notes","size":1}"#[..];
    let large = &br#"{"bucket":"notes","size":99}"#[..];
    succeed(&mut cluster.arqon(&["topic", "create", "files"]), b"");
    succeed(&mut cluster.arqon(&["publish", "files"]), &[small, large].join(&b'\n'));
    succeed(&mut cluster.arqon(&["overseer", "add", STORAGE, "--input", "payload"]), b"");
    succeed(&mut cluster.arqon(&["overseer", "bind", "storage", "fil*"]), b"");
    wait_until_enforced(&cluster, &cluster.text("server"), "files");
    succeed(&mut cluster.arqon(&["publish", "files"]), small);
    let held = documents(&mut cluster.arqon(&["overseer", "backtest", "files", "--json"]), b"");
    assert_eq!(held[0]["verdicts"], json!({"ALLOW": 2, "BLOCK": 1}));

    let shield = cluster.text("shield");
    wait_until_enforced(&cluster, &shield, "files");
    succeed(&mut cluster.arqon(&["publish", "files", "--server", &shield]), small);

    // A replacement keeps the previous input setting, and lines long after a blocked one are still published.
    succeed(&mut cluster.arqon(&["overseer", "add", STORAGE]), b"");
    let mut lines = vec![small; 20_000];
    (lines[1], lines[18_999]) = (large, large);
    let mut publish = cluster.arqon(&["publish", "files", "--batch-size", "16KiB"]);
    let error = String::from_utf8(run(&mut publish, &lines.join(&b'\n')).stderr).unwrap();
    for reported in
        ["line 2: POLICY_BLOCKED", "line 19000: POLICY_BLOCKED", "notes may hold 10 bytes", "19998 published"]
    {
        assert!(error.contains(reported), "{error}");
    }
    // A policy has 5 s for a batch, which a busy machine exceeds at the default size.
    let mut consume = cluster.arqon(&["consume", "overseer.verdicts", "--from", "earliest", "--limit", "10"]);
    let counts = documents(&mut consume, b"").into_iter().map(|verdict| verdict["events"].as_u64().unwrap());
    assert!((100..1_000).contains(&counts.max().unwrap()));
    let too_large = run(&mut cluster.arqon(&["publish", "files", "--batch-size", "2MiB"]), b"");
    assert!(String::from_utf8(too_large.stderr).unwrap().contains("must be 1 to 1048576 bytes"));
    let tombstone = run(&mut cluster.arqon(&["publish", "files", "--batch-size=1KiB", "--key=k", "--tombstone"]), b"");
    assert!(String::from_utf8(tombstone.stderr).unwrap().contains("cannot be used with '--tombstone'"));

    let error = fail(&mut cluster.arqon(&["topic", "delete", "overseer.quarantine", "--yes"]), b"", 1);
    assert!(error.contains("unbind"), "{error}");
    let error = fail(&mut cluster.arqon(&["overseer", "remove", "storage"]), b"", 1);
    assert!(error.contains("unbind"), "{error}");
    succeed(&mut cluster.arqon(&["overseer", "unbind", "fil*"]), b"");
    succeed(&mut cluster.arqon(&["overseer", "remove", "storage"]), b"");
    succeed(&mut cluster.arqon(&["publish", "files"]), large);
}

#[test]
fn a_shield_keeps_the_order_of_batches_that_it_evaluates_concurrently() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "files"]), b"");
    succeed(&mut cluster.arqon(&["overseer", "add", STORAGE, "--input", "payload"]), b"");
    succeed(&mut cluster.arqon(&["overseer", "bind", "storage", "files"]), b"");
    let is_allowed = |number: &u64| number % 400 != 7;
    let line = |number| json!({"bucket": "notes", "size": if is_allowed(&number) { 1 } else { 99 }, "number": number});
    let lines: Vec<String> = (0..2_000).map(|number| line(number).to_string()).collect();
    let shield = cluster.text("shield");
    wait_until_enforced(&cluster, &shield, "files");
    let mut publish = cluster.arqon(&["publish", "files", "--batch-size", "2KiB", "--server", &shield]);
    let error = String::from_utf8(run(&mut publish, lines.join("\n").as_bytes()).stderr).unwrap();
    assert!(error.contains("1995 published"), "{error}");
    let stored = documents(&mut cluster.arqon(&["consume", "files", "--from", "earliest", "--limit", "1995"]), b"");
    assert_eq!(stored, (0..2_000).filter(is_allowed).map(line).collect::<Vec<_>>());
}

#[test]
fn every_matching_policy_applies_unless_a_binding_overrides() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    let command = |args: &str| cluster.arqon(&args.split(' ').collect::<Vec<_>>());
    let text = |args: &str| String::from_utf8(run(&mut command(args), b"").stdout).unwrap();
    succeed(&mut command("topic create shop"), b"");
    succeed(&mut cluster.arqon(&["overseer", "add", PROMPTS]), b"");
    succeed(&mut cluster.arqon(&["overseer", "add", STORAGE, "--input", "payload"]), b"");
    succeed(&mut command("overseer bind prompts *"), b"");
    succeed(&mut command("overseer bind storage shop"), b"");
    let card = br#"{"prompt":"bill 4000 1111 2222 3333","bucket":"notes","size":1}"#;
    for server in [cluster.text("server"), cluster.text("shield")] {
        wait_until_enforced(&cluster, &server, "shop");
        let publish = format!("publish shop --server {server}");
        succeed(&mut command(&publish), card);
        // The first policy quarantines an event without a prompt, and the second blocks this one.
        let error = String::from_utf8(run(&mut command(&publish), br#"{"bucket":"notes","size":99}"#).stderr).unwrap();
        assert!(error.contains("notes may hold 10 bytes"), "{error}");
    }
    let stored = || text("consume shop --from earliest --stop-at-end");
    assert_eq!((stored().matches("[card]").count(), stored().contains("4000")), (2, false));
    assert_eq!(text("consume overseer.quarantine --from earliest --stop-at-end"), "");
    assert!(text("overseer backtest shop").contains("evaluated with prompts, storage"));

    // With this input, the policy finds no prompt and quarantines every event.
    succeed(&mut cluster.arqon(&["overseer", "add", PROMPTS, "--name", "review", "--input", "payload"]), b"");
    succeed(&mut command("overseer bind review shop"), b"");
    fail(&mut command("publish shop"), card, 1);
    assert!(text("consume overseer.quarantine --from earliest --stop-at-end").contains("bill [card]"));
    succeed(&mut command("overseer bind review shop --override"), b"");
    assert!(text("overseer unbind shop --policy review").contains("wider patterns apply to shop"));
    succeed(&mut command("publish shop"), card);
    assert!(!stored().contains("4000"), "the exemption has ended");

    assert!(text("overseer bind storage shop --override").contains("shop is exempt"));
    succeed(&mut command("publish shop"), card);
    assert!(stored().contains("4000"));
}
