//! Exclusive queues, budgets and operator stops, as the commands show them.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use arqon_operators::{AttemptError, Rig, RigJob, RunOptions, run_rig};
use arqon_sdk::{Client, Cost, NewEvent, wire};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::outcomes::{one, text};
use crate::permissions::token;
use crate::replays::{CANDIDATE, pictures, worker};
use crate::running::{Cluster, Role, arqon, eventually, fail, is_running, run, succeed};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The standard error of a command that must exit with `code`.
fn errors(cluster: &Cluster, command: &str, code: i32) -> String {
    let output = run(&mut cluster.arqon(&command.split(' ').collect::<Vec<_>>()), b"");
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "{command}: {errors}");
    errors
}

#[test]
fn exclusive_queues_budgets_and_stops_are_administered() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    let created = text(&cluster, "topic create bowl.jobs --exclusive --results bowl.features", "");
    assert!(created.contains("(exclusive jobs, 1 partition") && created.contains("go to bowl.features"), "{created}");
    text(&cluster, "topic create plain.jobs", "");
    assert_eq!(text(&cluster, "topic list", "").matches("jobs,exclusive").count(), 1);
    for (command, code, part) in [
        ("topic create b.jobs --exclusive --partitions 2", 1, "one partition"),
        ("topic create b.events --exclusive", 1, "jobs topics"),
        ("topic create b.jobs --results b.out", 1, ".results or .features"),
        ("topic create b.jobs --results plain.jobs", 1, "class jobs"),
        ("topic alter bowl.jobs --partitions 2", 1, "one partition"),
        ("topic delete bowl.features --yes", 1, "bowl.jobs"),
        ("queue budget plain.jobs", 1, "exclusive"),
        ("queue budget missing.jobs", 1, "TARGET_NOT_FOUND"),
        ("queue budget bowl.jobs --runs -1", 2, "whole number"),
        ("queue budget bowl.jobs --joules NaN", 2, "from 0 to"),
        ("queue budget bowl.jobs --seconds soon", 2, "--seconds"),
        ("operator stop a/b", 1, "operator_type"),
        ("operator resume a/b", 1, "operator_type"),
    ] {
        let error = errors(&cluster, command, code);
        assert!(error.contains(part), "{command}: {error}");
    }
    for args in [&["queue", "budget", "bowl.jobs", "--runs", "1"][..], &["operator", "stop", "nvm"]] {
        let error = fail(cluster.arqon(args).env("ARQON_TOKEN", token(folder.path(), "read:*")), b"", 1);
        assert!(error.contains("admin:"), "{error}");
    }

    let budget = one(&cluster, "queue budget bowl.jobs --runs 10 --joules 2.5 --seconds 2m");
    assert_eq!(budget["runs"], json!({ "spent": 0, "limit": 10, "left": 10 }));
    assert_eq!((&budget["joules"]["limit"], &budget["seconds"]["limit"]), (&json!(2.5), &json!(120.0)));
    assert_eq!(one(&cluster, "queue budget bowl.jobs --seconds none --reset")["seconds"]["limit"], Value::Null);
    assert_eq!(one(&cluster, "operator stop nvm --reason smoke")["stored"], true);
    assert_eq!(one(&cluster, "operator list")["stops"][0]["reason"], "smoke");
    let described = text(&cluster, "topic describe bowl.jobs", "");
    let rig = "hardware: free\nspent: 0 of 10 runs, 0.0 of 2.5 joules, 0.0 seconds\n";
    assert!(described.starts_with("bowl.jobs: exclusive jobs") && described.contains(rig), "{described}");
    assert_eq!(one(&cluster, "topic describe bowl.jobs")["stopped_operator_types"], json!(["nvm"]));
    assert_eq!(one(&cluster, "topic describe plain.jobs")["leaders"][0]["rig"], Value::Null);
    assert_eq!([(); 2].map(|()| one(&cluster, "operator resume nvm")["changed"].clone()), [true, false]);
    assert_eq!(one(&cluster, "operator list")["stops"], json!([]));
    // No gateway has confirmed, so the name may be wrong.
    assert!(errors(&cluster, "operator stop nvn --now", 1).contains("nvn"));

    assert!(text(&cluster, "topic delete bowl.jobs --all --yes", "").contains("deleted bowl.features\n"));
    cluster.stop();
}

#[test]
fn a_restored_exclusive_queue_is_paused() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    text(&cluster, "topic create a.jobs --exclusive --results a.features", "");
    text(&cluster, "topic create plain.jobs", "");
    text(&cluster, "publish a.jobs", "fired\nwaiting\n");
    let backup = folder.path().join("backup").display().to_string();
    text(&cluster, &format!("topic backup a.jobs --out {backup}"), "");
    let paused = || one(&cluster, "topic describe a.jobs")["leaders"][0]["paused"].clone();
    let restore = format!("topic restore {backup} --refire");
    assert!(errors(&cluster, &format!("{restore} --as plain.jobs"), 1).contains("not exclusive"));
    assert!(errors(&cluster, &restore, 1).contains("holds other events"));
    assert_eq!(paused(), json!([]), "a mistaken restore leaves the queue running");

    text(&cluster, "topic delete a.jobs --all --yes", "");
    let warnings = errors(&cluster, &restore, 0);
    assert!(warnings.contains("queue resume a.jobs") && warnings.contains("queue budget a.jobs"), "{warnings}");
    assert_eq!((&one(&cluster, "topic describe a.jobs")["exclusive"], paused()), (&json!(true), json!([""])));
    text(&cluster, "job cancel a.jobs/0/0", "");
    text(&cluster, "queue resume a.jobs", "");
    assert_eq!(one(&cluster, &restore)["paused"], false, "it has no jobs to write");
    assert_eq!(one(&cluster, "work a.jobs --group g --limit 1 --exec cat")["offset"], 1);
    assert_eq!(one(&cluster, "trace a.jobs/0/1")["effects"][0]["topic"], "a.features");
    cluster.stop();
}

/// The node stops responding, and the command takes longer to handle SIGTERM than the lease lasts.
#[test]
fn work_kills_its_command_when_it_cannot_renew_an_exclusive_lease() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    text(&cluster, "topic create a.jobs --exclusive --attempts-max 1", "");
    text(&cluster, "publish a.jobs", "job\n");
    let exec = "trap 'sleep 4; touch survived; exit' TERM; echo $$ > pid; while :; do sleep 0.02; done";
    let mut work = cluster.arqon(&["work", "a.jobs", "--group", "g", "--lease", "2s", "--exec", exec]);
    let _worker = Role::spawn(work.current_dir(folder.path()));
    let pid = command_pid(folder.path());
    let signal = |signal| {
        for pid in cluster.pids() {
            kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
        }
    };
    signal(Signal::STOP);
    let ended = std::panic::catch_unwind(|| eventually("the command ends", TIMEOUT, || !is_running(pid)));
    signal(Signal::CONT);
    assert!(ended.is_ok() && !folder.path().join("survived").exists());
    cluster.stop();
}

/// A command that ignores SIGTERM, and whose process id appears in the file `pid`.
pub const STUBBORN: &str = "trap '' TERM; echo $$ > pid; while :; do sleep 0.02; done";

pub fn command_pid(folder: &Path) -> i32 {
    let pid = || fs::read_to_string(folder.join("pid")).ok()?.trim().parse::<i32>().ok();
    eventually("the command runs", TIMEOUT, || pid().is_some());
    pid().unwrap()
}

#[test]
fn the_command_of_an_exclusive_queue_does_not_outlive_its_worker() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    text(&cluster, "topic create a.jobs --exclusive", "");
    text(&cluster, "publish a.jobs", "job\n");
    let mut work = cluster.arqon(&["work", "a.jobs", "--group", "g", "--exec", STUBBORN]);
    let mut worker = work.current_dir(folder.path()).spawn().unwrap();
    let pid = command_pid(folder.path());
    worker.kill().unwrap();
    worker.wait().unwrap();
    eventually("the command ends", TIMEOUT, || !is_running(pid));
    cluster.stop();
}

#[test]
fn work_obeys_stops_and_budgets_and_runs_a_job_once() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    text(&cluster, "topic create lamp.jobs --exclusive", "");
    text(&cluster, "queue budget lamp.jobs --runs 2", "");
    text(&cluster, "publish lamp.jobs", "first\n");
    let mut work = cluster.arqon(&["work", "lamp.jobs", "--group", "g", "--limit", "1", "--exec", STUBBORN]);
    let mut worker = work.current_dir(folder.path()).spawn().unwrap();
    let pid = command_pid(folder.path());
    errors(&cluster, "operator stop lamp --now", 1);
    eventually("the command ends", TIMEOUT, || !is_running(pid));
    assert!(worker.wait().unwrap().success());
    assert!(text(&cluster, "consume lamp.results --from earliest --limit 1", "").contains("emergency stop"));

    text(&cluster, "queue acknowledge lamp.jobs --reason off", "");

    // A new group passes over the finished job.
    text(&cluster, "operator resume lamp", "");
    text(&cluster, "publish lamp.jobs", "second\n");
    let ran = text(&cluster, "work lamp.jobs --group other --limit 1 --exec cat", "");
    assert!(ran.starts_with("0/0 attempt 1: not run") && ran.ends_with("0/1 attempt 1: done\n"), "{ran}");
    assert_eq!(one(&cluster, "queue budget lamp.jobs")["runs"]["left"], 0);

    text(&cluster, "queue budget lamp.jobs --runs none --seconds 1m --reset", "");
    text(&cluster, "publish lamp.jobs", "third\n");
    assert_eq!(one(&cluster, "work lamp.jobs --group other --limit 1 --exec cat")["outcome"], "succeeded");
    assert!(one(&cluster, "queue budget lamp.jobs")["seconds"]["left"].as_f64().unwrap() > 0.0);
    cluster.stop();
}

/// The lease is too short to wait until the connection to the frozen node times out.
#[test]
#[ignore = "slow"]
fn a_pulse_outlasts_a_frozen_leader() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(3, &folder.path().join("bus"));
    text(&cluster, "topic create a.jobs --exclusive", "");
    text(&cluster, "publish a.jobs", "job\n");
    let exec = "echo $$ > pid; sleep 10";
    let mut work = cluster.arqon(&["work", "a.jobs", "--group", "g", "--limit", "1", "--lease", "10s", "--exec", exec]);
    let worker = work.current_dir(folder.path()).stdout(Stdio::piped()).spawn().unwrap();
    command_pid(folder.path());
    let leader = one(&cluster, "topic describe a.jobs")["partitions"][0]["leader_node"].as_u64().unwrap();
    let leader = Pid::from_raw(cluster.pids()[leader as usize - 1]).unwrap();
    kill_process(leader, Signal::STOP).unwrap();
    let output = worker.wait_with_output();
    kill_process(leader, Signal::CONT).unwrap();
    assert_eq!(String::from_utf8(output.unwrap().stdout).unwrap(), "0/0 attempt 1: done\n");
    cluster.stop();
}

#[test]
fn shims_and_replays_use_the_results_topic_of_their_queue() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    text(&cluster, "topic create genesis.jobs --exclusive --results genesis.features", "");
    let _old = worker(&cluster, folder.path(), "1", "");
    text(&cluster, "publish genesis.jobs --wait", &pictures());
    let _new = worker(&cluster, folder.path(), "2", CANDIDATE);
    text(&cluster, "replay start --source genesis.jobs --operator genesis@2 --name next --wait", "");
    text(&cluster, "replay diff next", "");
    text(&cluster, "replay promote next --retire 1 --min-jobs 4", "");
    cluster.stop();
}

/// Its device is unplugged during every pulse.
struct Unplugged;

impl Rig for Unplugged {
    async fn run(&self, job: RigJob<'_>) -> Result<NewEvent, AttemptError> {
        job.fire(Cost { joules: 2.0, ..Cost::default() }).await?.confirm_silent();
        Err(job.interrupted("the cable came off"))
    }
}

#[test]
fn commands_explain_a_job_whose_effect_is_unknown() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    text(&cluster, "topic create a.jobs --exclusive", "");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let options = arqon_sdk::Options::new([cluster.text("server")], cluster.text("token"));
    runtime.spawn(async move {
        let registration = wire::OperatorRegistration {
            operator_id: "lamp-1".into(),
            operator_type: "lamp".into(),
            version: "1".into(),
            hardware_profile: "cpu".into(),
            stage: "production".into(),
            ..Default::default()
        };
        let client = Client::connect(options).await.unwrap();
        let options = RunOptions::new("a.jobs", "g");
        run_rig(&client, registration, options, Unplugged, std::future::pending()).await.unwrap();
    });
    let error = fail(&mut cluster.arqon(&["publish", "a.jobs", "--wait", "--timeout", "60s"]), b"{}\n", 1);
    assert!(error.contains("a.jobs/0/0: EFFECT_UNKNOWN") && error.contains("the cable came off"), "{error}");
    eventually("the job is settled", TIMEOUT, || {
        text(&cluster, "job show a.jobs/0/0", "").starts_with("a.jobs/0/0: failed, effect unknown\n")
    });
    assert!(text(&cluster, "trace a.jobs/0/0", "").contains("failed, effect unknown"));
    assert_eq!(one(&cluster, "topic describe a.jobs")["leaders"][0]["rig"]["joules"]["spent"], 2.0);
    drop(runtime);
    cluster.stop();
    let dump = succeed(arqon(&["log", "dump"]).arg(folder.path().join("node-1")), b"");
    assert!(["Acquire(", "Fire(", "Release("].iter().all(|command| dump.contains(command)), "{dump}");
}
