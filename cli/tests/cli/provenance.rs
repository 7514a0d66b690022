//! `arqon trace --calibration`: a bad calibration is followed through circuits, dead letters and retries.

use std::time::Duration;

use serde_json::{Value, json};

use crate::outcomes::{one, text};
use crate::permissions::token;
use crate::running::{Cluster, arqon, eventually, run};

const CIRCUIT: &str = "apiVersion: arqonbus/v1
kind: Circuit
metadata:
  name: lab
spec:
  edges:
    - name: fit
      from: scope.features
      to: fit.jobs
";

/// Each event of the answer with the result that it derives from, sorted.
fn found(answer: &Value) -> Vec<String> {
    let show = |event: &Value| format!("{} {}", event["event"], event["derived_from"]).replace('"', "");
    let mut found: Vec<String> = answer["events"].as_array().unwrap().iter().map(show).collect();
    found.sort();
    found
}

#[test]
#[ignore = "slow"]
fn a_bad_calibration_is_traced_to_everything_derived_from_it() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    text(&cluster, "topic create scope.jobs --results scope.features", "");
    text(&cluster, "topic create fit.jobs --attempts-max 1", "");
    text(&cluster, "circuit apply -f -", CIRCUIT);
    for (calibration, exec) in [("good", "cat"), ("bad", "false")] {
        text(&cluster, "publish scope.jobs", "{}\n");
        let stated = format!("--calibration {calibration} --instrument SN7 --commit 9ca6");
        text(&cluster, &format!("work scope.jobs --group g --limit 1 --exec cat {stated}"), "");
        text(&cluster, &format!("work fit.jobs --group g --limit 1 --exec {exec}"), "");
    }
    eventually("the job is dead-lettered", Duration::from_secs(60), || {
        one(&cluster, "job show fit.jobs/0/1")["state"] == "done"
    });
    text(&cluster, "dead retry fit.jobs --yes", "");
    text(&cluster, "work fit.jobs --group g --limit 1 --exec cat", "");

    let traced = text(&cluster, "trace scope.jobs/0/1", "");
    assert!(traced.contains("group g  calibration bad  instrument SN7  commit 9ca6\n"), "{traced}");
    assert_eq!(one(&cluster, "trace scope.jobs/0/1")["effects"][0]["calibration"], "bad");

    let limited = |permissions: &str| {
        let mut command = cluster.arqon(&["trace", "--calibration", "bad", "--json"]);
        let output = run(command.env("ARQON_TOKEN", token(folder.path(), permissions)), b"");
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
        (output.status.code(), answer, String::from_utf8(output.stderr).unwrap())
    };
    let (code, answer, _) = limited("read:*");
    assert_eq!((code, &answer["token_limited"], &answer["derived"]), (Some(0), &json!(false), &json!(5)));
    // The token can see the jobs but not read them, or only sees the circuit that writes to them.
    for permissions in ["read:scope.* publish:fit.jobs", "read:scope.* read:lab"] {
        let (code, answer, errors) = limited(permissions);
        assert_eq!((code, &answer["complete"], &answer["results"]), (Some(1), &json!(false), &json!(1)));
        assert!(errors.contains("cannot search fit.jobs: AUTHORIZATION_DENIED"), "{errors}");
    }
    let (code, answer, errors) = limited("read:scope.*");
    assert!(code == Some(0) && answer["token_limited"] == true && errors.contains("read:*"), "{errors}");

    text(&cluster, "circuit delete lab --yes", "");
    let derived = ["fit.jobs.dead/0/0", "fit.jobs/0/1", "fit.jobs/0/2", "fit.results/0/1", "fit.results/0/2"];
    let mut expected = derived.map(|event| format!("{event} scope.features/0/1")).to_vec();
    expected.push("scope.features/0/1 null".to_owned());
    for filter in ["", " --instrument SN7", " --topic scope.features --since 1h", " --limit 6"] {
        let answer = one(&cluster, &format!("trace --calibration bad{filter}"));
        assert_eq!((&found(&answer), &answer["complete"]), (&expected, &json!(true)), "{filter}");
    }
    assert_eq!(one(&cluster, "trace --commit 9ca6")["results"], 2);
    assert_eq!(one(&cluster, "trace --calibration bad --limit 5")["complete"], false);
    for filter in ["--instrument SN8", "--topic fit.results", "--since @4000000000"] {
        assert_eq!(one(&cluster, &format!("trace --calibration bad {filter}"))["events"], json!([]), "{filter}");
    }
    let listed = text(&cluster, "trace --calibration good", "");
    assert!(listed.starts_with("scope.features/0/0 *") && listed.contains("1 result and 2 derived events"), "{listed}");
    let misspelled = run(&mut cluster.arqon(&["trace", "--calibration", "bad", "--topic", "scop.features"]), b"");
    assert!(String::from_utf8_lossy(&misspelled.stderr).contains("TARGET_NOT_FOUND") && !misspelled.status.success());
    cluster.stop();
}

#[test]
fn a_search_follows_scheduled_jobs_and_reports_where_history_is_cut() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    text(&cluster, "topic create saved.events", "");
    text(&cluster, "topic create fit.jobs", "");
    // These do not compress, so they fill the first segment.
    let noise = |number: u64| format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    for _ in 0..3 {
        text(&cluster, "publish saved.events", &(0..50_000).map(noise).collect::<String>());
    }
    let log_start =
        one(&cluster, "topic trim saved.events --partition 0 --before 2 --yes")["partitions"][0]["log_start"].clone();
    text(
        &cluster,
        "circuit apply -f -",
        &format!("{}      delay: 300ms\n", CIRCUIT.replace("scope.features", "saved.events")),
    );
    text(&cluster, "publish saved.events --header arqonbus-calibration=bad", "{}\n");
    assert_eq!(one(&cluster, "work fit.jobs --group g --limit 1 --exec cat")["settled"], true);

    let answer = one(&cluster, "trace --calibration bad --topic saved.events");
    let expected = ["fit.jobs/0/0 saved.events/0/3", "fit.results/0/0 saved.events/0/3", "saved.events/0/3 null"];
    assert_eq!(found(&answer), expected);
    let trimmed = &answer["trimmed"][0];
    assert_eq!((&trimmed["topic"], &trimmed["log_start"]), (&json!("saved.events"), &log_start));
    cluster.stop();
}

#[test]
fn options_that_do_not_fit_a_search_are_usage_errors() {
    for args in [
        "trace --calibration=",
        "trace a.jobs/0/0 --calibration x",
        "trace a.jobs/0/0 --since 1h",
        "trace --operator nvm --topic a.results",
        "trace --operator nvm --commit x",
        "trace --instrument x --format dot",
        "work a.jobs --group g --exec cat --calibration=",
    ] {
        let output = run(&mut arqon(&args.split(' ').collect::<Vec<_>>()), b"");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains("--help"), "{args}: {error}");
    }
}
