//! Stops that hold a rig, whichever type works on it.

use std::time::Duration;

use serde_json::json;

use crate::outcomes::{one, text};
use crate::rigs::command_pid;
use crate::running::{Cluster, Role, eventually, fail, is_running, run, succeed};
use crate::topics::content;

const TIMEOUT: Duration = Duration::from_secs(120);

/// A stop waits only 2 s for its evidence.
fn stop_until_silent(cluster: &Cluster, server: &str, name: &str) {
    let args = ["operator", "stop", name, "--now", "--server", server];
    eventually("the stop is silent", TIMEOUT, || run(&mut cluster.arqon(&args), b"").status.success());
}

fn await_reason(cluster: &Cluster, job: &str, reason: &str) {
    eventually(reason, TIMEOUT, || text(cluster, &format!("job show {job}"), "").contains(reason));
}

/// Only the queue's log shows that the rig is that of `lamp`.
#[test]
#[ignore = "slow"]
fn a_silent_rig_stays_stopped_for_a_standby_of_another_type() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    text(&cluster, "topic create bench.jobs --exclusive", "");
    text(&cluster, "publish bench.jobs", "first\nsecond\n");
    text(&cluster, "work bench.jobs --group g --operator-type lamp --limit 1 --exec cat", "");
    stop_until_silent(&cluster, &cluster.text("server"), "lamp");
    assert_eq!(one(&cluster, "operator list")["stops"][0]["queues"], json!(["bench.jobs"]));

    let _standby = Role::spawn(&mut cluster.arqon(&["work", "bench.jobs", "--group", "g", "--exec", "cat"]));
    await_reason(&cluster, "bench.jobs/0/1", "the rig is stopped; run `arqon operator resume lamp`");
    let refusal = fail(&mut cluster.arqon(&["operator", "resume", "bench.jobs"]), b"", 1);
    assert!(refusal.contains("still stopped, until `arqon operator resume lamp`"), "{refusal}");
    assert_eq!(content(&cluster, "bench.results").len(), 1);

    text(&cluster, "operator resume lamp", "");
    eventually("the standby runs the job", TIMEOUT, || content(&cluster, "bench.results").len() == 2);
    cluster.stop();
}

#[test]
fn a_queue_and_all_rigs_can_be_stopped_through_a_shield() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let shield = cluster.text("shield");
    let [(_lamp, lamp_pid), (_pump, pump_pid)] = ["lamp.jobs", "pump.jobs"].map(|queue| {
        let directory = folder.path().join(queue);
        std::fs::create_dir(&directory).unwrap();
        text(&cluster, &format!("topic create {queue} --exclusive"), "");
        text(&cluster, &format!("publish {queue}"), "first\nsecond\n");
        let mut work = cluster.arqon(&["work", queue, "--group", "g", "--operator-type", "bench", "--silence", "true"]);
        work.args(["--exec", "echo $$ > pid; exec sleep 600"]).current_dir(&directory);
        (Role::spawn(&mut work), command_pid(&directory))
    });
    stop_until_silent(&cluster, &shield, "lamp.jobs");
    assert!(!is_running(lamp_pid) && is_running(pump_pid));
    stop_until_silent(&cluster, &shield, "--all-rigs");
    assert!(!is_running(pump_pid));
    await_reason(&cluster, "pump.jobs/0/1", "resume --all-rigs");

    succeed(&mut cluster.arqon(&["operator", "resume", "--all-rigs", "--server", &shield]), b"");
    eventually("the pump runs again", TIMEOUT, || command_pid(&folder.path().join("pump.jobs")) != pump_pid);
    await_reason(&cluster, "lamp.jobs/0/1", "resume lamp.jobs");
    cluster.stop();
}
