//! `arqon work` on an exclusive queue: which ends of a command show that the hardware is off.

use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::outcomes::{one, text};
use crate::rigs::{STUBBORN, command_pid};
use crate::running::{Cluster, Role, eventually, fail, is_running, run};

const TIMEOUT: Duration = Duration::from_secs(60);

pub fn open_count(cluster: &Cluster, topic: &str) -> usize {
    one(cluster, &format!("queue budget {topic}"))["open_pulses"].as_array().unwrap().len()
}

fn create_with_job(cluster: &Cluster, topic: &str) {
    text(cluster, &format!("topic create {topic} --exclusive"), "");
    text(cluster, &format!("publish {topic}"), "job\n");
}

#[test]
#[ignore = "slow"]
fn only_an_orderly_exit_or_the_hook_ends_a_pulse() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    let cases = [
        ("exit 3", None, 1),
        ("sh -c 'kill -9 $$'; exit $?", None, 1),
        ("timeout 600 sleep 600 >/dev/null 2>&1 & echo $! > pid", None, 1),
        ("setsid sh -c 'while echo; do sleep 0.1; done' &", None, 1),
        ("test $(cat) = job", Some("false"), 0),
        ("exit 3", Some("false"), 1),
        ("kill -9 $$", Some("true"), 0),
    ];
    for (index, (exec, hook, expected)) in cases.into_iter().enumerate() {
        let topic = format!("rig{index}.jobs");
        create_with_job(&cluster, &topic);
        let mut work = cluster.arqon(&["work", &topic, "--group", "g", "--limit", "1", "--exec", exec]);
        work.args(hook.map(|hook| format!("--silence={hook}"))).current_dir(folder.path());
        assert!(run(&mut work, b"").status.success(), "{exec}");
        assert_eq!(open_count(&cluster, &topic), expected, "{exec}");
        let spent = one(&cluster, &format!("queue budget {topic}"))["seconds"]["spent"].as_f64().unwrap();
        assert_eq!(spent < 600.0, expected == 0, "{exec}: only an open pulse is charged its timeout");
    }
    assert!(!is_running(command_pid(folder.path())));

    text(&cluster, "topic create plain.jobs", "");
    let mut work = cluster.arqon(&["work", "plain.jobs", "--group", "g", "--exec", "cat", "--silence", "true"]);
    assert!(fail(&mut work, b"", 2).contains("--silence: plain.jobs is not an exclusive queue"));
    cluster.stop();
}

/// A command may fail while it handles the interruption, before it has switched the device off.
#[test]
fn an_interrupted_command_ends_its_pulse_only_by_exiting_with_0() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for code in [0, 1] {
        let topic = format!("rig{code}.jobs");
        create_with_job(&cluster, &topic);
        let directory = tempfile::tempdir().unwrap();
        let exec = format!("trap 'kill $!; wait; exit {code}' TERM; sleep 600 & echo $$ > pid; wait");
        let mut work = cluster.arqon(&["work", &topic, "--group", "g", "--limit", "1", "--exec", &exec]);
        let mut worker = work.current_dir(&directory).spawn().unwrap();
        command_pid(directory.path());
        run(&mut cluster.arqon(&["operator", "stop", &topic, "--now"]), b"");
        assert!(worker.wait().unwrap().success());
        assert_eq!(open_count(&cluster, &topic), code, "{exec}");
    }
    cluster.stop();
}

/// `timeout` moves the command to another process group.
#[test]
fn the_command_of_a_frozen_worker_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    create_with_job(&cluster, "a.jobs");
    let exec = r#"timeout 600 sh -c "$STUBBORN"; :"#;
    let mut work = cluster.arqon(&["work", "a.jobs", "--group", "g", "--lease", "3s", "--exec", exec]);
    let worker = Role::spawn(work.env("STUBBORN", STUBBORN).current_dir(folder.path()));
    let pid = command_pid(folder.path());
    worker.signal(Signal::STOP);
    eventually("the command ends", TIMEOUT, || !is_running(pid));
    cluster.stop();
}

/// The terminal is gone, and signals keep arriving while the hook runs.
#[test]
fn the_hook_finishes_before_the_worker_exits() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    create_with_job(&cluster, "a.jobs");
    let hook = "echo ramping down >&2; sleep 2; touch off";
    let mut work = cluster.arqon(&["work", "a.jobs", "--group", "g", "--exec", STUBBORN, "--silence", hook]);
    let mut worker = work.current_dir(folder.path()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop((worker.stdout.take(), worker.stderr.take()));
    command_pid(folder.path());
    let mut signals = [Signal::HUP, Signal::QUIT, Signal::USR1, Signal::TERM].into_iter().cycle();
    eventually("the worker exits", TIMEOUT, || {
        kill_process(Pid::from_child(&worker), signals.next().unwrap()).unwrap();
        worker.try_wait().unwrap().is_some()
    });
    assert!(worker.wait().unwrap().success() && folder.path().join("off").exists());
    assert_eq!(one(&cluster, "operator stop a --now")["silent"], true);
    cluster.stop();
}

#[test]
fn a_standby_of_another_type_is_not_silent_and_the_queue_is_not_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    create_with_job(&cluster, "a.jobs");
    text(&cluster, "work a.jobs --group g --limit 1 --exec false", "");
    let _standby =
        Role::spawn(&mut cluster.arqon(&["work", "a.jobs", "--group", "g", "--operator-type", "b", "--exec", "cat"]));
    eventually("the stop names the pulse", TIMEOUT, || {
        let stop = run(&mut cluster.arqon(&["operator", "stop", "b", "--now"]), b"");
        assert!(!stop.status.success());
        String::from_utf8(stop.stdout).unwrap().contains("unconfirmed: a.jobs has an open pulse")
    });
    assert!(fail(&mut cluster.arqon(&["topic", "delete", "a.jobs", "--yes"]), b"", 1).contains("open pulse"));
    cluster.stop();
}
