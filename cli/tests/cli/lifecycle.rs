//! Load tests, approvals and `arqon operator describe`, on a cluster that requires approval.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use arqon_sdk::executor::Presence;
use arqon_sdk::wire::{self, ErrorCode};
use arqon_sdk::{Client, Cost, Options, WorkerOptions};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::outcomes::{one, text};
use crate::permissions::token;
use crate::running::{Cluster, Role, eventually, fail, prepare, succeed};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A policy that allows the payloads of [`job`].
const STORAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../shield/overseer/tests/policies/storage.tar.gz");
const PRODUCTION: &str = "operator approve t@1 --stage production --slo-success 90% --slo-latency 1h";

fn job(size: u32) -> String {
    format!("{}\n", json!({ "bucket": "notes", "size": size }))
}

/// One node with `require_approval`, the queue `t.jobs`, and a file of two samples.
struct Production {
    cluster: Cluster,
    folder: TempDir,
}

impl Production {
    fn start(queue_options: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("bus");
        prepare(1, &data);
        let config = fs::read_to_string(data.join("node-1.toml")).unwrap();
        fs::write(data.join("node-1.toml"), config.replace("[auth]\n", "[auth]\nrequire_approval = true\n")).unwrap();
        fs::write(folder.path().join("samples"), job(1) + &job(2)).unwrap();
        let cluster = Cluster::start(1, &data);
        text(&cluster, format!("topic create t.jobs {queue_options}").trim(), "");
        Self { cluster, folder }
    }

    fn arqon(&self, line: &str) -> Command {
        let mut command = self.cluster.arqon(&line.split_whitespace().collect::<Vec<_>>());
        command.current_dir(self.folder.path());
        command
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&succeed(self.arqon(line).arg("--json"), b"")).unwrap()
    }

    /// Standard error of a command that exits with 1.
    fn refusal(&self, line: &str) -> String {
        let output = self.arqon(line).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{line}");
        String::from_utf8(output.stderr).unwrap()
    }

    fn worker_token(&self, execute: &str) -> String {
        token(&self.data(), format!("subscribe:t.jobs publish:t.results {execute}").trim())
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("bus")
    }

    /// Starts `arqon work`, which logs to the file `name`.
    fn work(&self, name: &str, token: &str, options: &str, exec: &str) -> Role {
        let mut command = self.arqon(&format!("work t.jobs --group g {options}"));
        let log = File::create(self.folder.path().join(name)).unwrap();
        Role::spawn(command.args(["--exec", exec]).env("ARQON_TOKEN", token).stderr(log))
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).unwrap_or_default()
    }

    fn wait_for(&self, name: &str, part: &str, count: usize) {
        eventually(&format!("{part:?} in {name}"), TIMEOUT, || self.read(name).matches(part).count() >= count);
    }

    fn set_quota_and_policy(&self) {
        text(&self.cluster, "quota set --running-jobs 100", "");
        text(&self.cluster, &format!("overseer add {STORAGE} --input payload"), "");
        text(&self.cluster, "overseer bind storage t.jobs", "");
    }

    /// The node's response to a promotion of `t@1`, or its undoing, that skips the client's checks.
    fn promote(&self, retired: &str, undo: bool) -> Result<(), tonic::Status> {
        let config = arqon_spine::Config::load(&self.data().join("node-1.toml")).unwrap();
        let endpoint = tonic::transport::Endpoint::new(format!("http://{}", config.listen.control)).unwrap();
        let topic = "t.jobs".to_owned();
        let operator_type = "t".to_owned();
        let version = "1".to_owned();
        let promotion = Some(wire::Promotion {
            topic,
            operator_type,
            version,
            retires: vec![retired.to_owned()],
            ..Default::default()
        });
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let authorization = format!("Bearer {}", self.cluster.text("token")).parse().unwrap();
            let mut control = arqon_admin::Control::new(endpoint.connect().await.unwrap(), authorization);
            let request = control.request(wire::PromoteOperatorRequest { promotion, undo, verdict: None });
            control.client().promote_operator(request).await.map(drop)
        })
    }

    fn described(&self, operator: &str) -> Value {
        self.json(&format!("operator describe {operator}"))["versions"][0].take()
    }
}

#[test]
fn only_workers_whose_token_names_an_approved_version_get_live_jobs() {
    let bus = Production::start("");
    let exact = bus.worker_token("execute:t@1");
    let admin = bus.cluster.text("token");
    let exec = "echo $ARQON_JOB_EFFECTS >> effects; cat";
    let registered = bus.work("registered", &exact, "--operator t@1 --replays also --replay-safe", exec);
    let unapproved = [
        ("admin", admin, "--operator t@1", "exactly execute:t@1"),
        ("type", bus.worker_token("execute:t"), "--operator t@1", "exactly execute:t@1"),
        ("wildcard", bus.worker_token("execute:t@*"), "--operator t@1", "exactly execute:t@1"),
        ("other", bus.worker_token("execute:t@1 execute:t@2"), "--operator t@2", "t@2 is not approved"),
        ("unnamed", bus.worker_token(""), "", "not a registered operator"),
        ("ambiguous", bus.worker_token("execute:t@1 execute:t@2"), "", "exactly one version"),
    ];
    let start = |(name, token, options, _): &(&str, String, &str, &str)| bus.work(name, token, options, "touch stolen");
    let _unapproved = unapproved.each_ref().map(start);
    let mut impostor = bus.arqon("work t.jobs --group g --operator t@2 --exec cat");
    assert!(fail(impostor.env("ARQON_TOKEN", &exact), b"", 1).contains("execute:t@2"));

    let missing = bus.refusal("operator approve t@1 --stage production");
    for command in ["operator load-test t@1", "--slo-success", "quota set", "overseer bind"] {
        assert!(missing.contains(command), "{missing}");
    }
    assert!(bus.refusal("operator load-test t@1").contains("--jobs FILE"));
    let test = bus.json("operator load-test t@1 --jobs samples --count 3")["load_test"].take();
    assert_eq!((&test["jobs"], &test["errors"], &test["replayed"]), (&json!(3), &json!(0), &json!(false)));
    assert_eq!(text(&bus.cluster, "consume t.jobs --from earliest --stop-at-end", ""), "");
    bus.set_quota_and_policy();
    text(&bus.cluster, "publish t.jobs", &job(3));
    unapproved.iter().for_each(|(name, .., reason)| bus.wait_for(name, reason, 1));
    bus.wait_for("registered", "NOT_APPROVED", 1);
    eventually("the job says why it waits", TIMEOUT, || {
        text(&bus.cluster, "job show t.jobs/0/0", "").contains("approval")
    });
    assert_eq!(bus.read("effects"), "0\n0\n0\n");

    assert_eq!([bus.json(PRODUCTION)["changed"].take(), bus.json(PRODUCTION)["changed"].take()], [true, false]);
    let cause = one(&bus.cluster, "consume t.results --from earliest --limit 1")["cause"].take();
    assert_eq!((&cause["operator_version"], &cause["attempt"]), (&json!("1"), &json!(1)));

    // The worker is in a long poll now. Neither a live job nor a replay with effects may end it.
    text(&bus.cluster, "operator withdraw t@1", "");
    text(&bus.cluster, "publish t.jobs", &job(4));
    text(&bus.cluster, "replay start --source t.jobs --operator t@1 --name real --allow-effects", "");
    assert!(bus.refusal("topic alter t.jobs --partitions 8 --dry-run").contains("arqon replay cancel real"));
    let test = bus.json("operator load-test t@1")["load_test"].take();
    assert_eq!((&test["jobs"], &test["replayed"]), (&json!(2), &json!(true)));
    assert_eq!(bus.read("effects"), "0\n0\n0\n1\n0\n0\n");
    assert_eq!(bus.json("replay list")["replays"].as_array().unwrap().len(), 1, "only the replay with effects is left");
    assert!(bus.promote("2", false).unwrap_err().message().contains("t@1 is not approved"));

    drop(registered);
    let _plain = bus.work("plain", &exact, "", "cat");
    text(&bus.cluster, "operator approve t@1 --stage production", "");
    text(&bus.cluster, "publish t.jobs --wait", &job(5));
    assert!(!bus.folder.path().join("stolen").exists());
}

#[test]
fn a_canary_needs_approval_and_is_rolled_back_without_it() {
    let bus = Production::start("");
    bus.set_quota_and_policy();
    let _workers = [("t@1", "also"), ("t@2", "only")].map(|(name, replays)| {
        let options = format!("--operator {name} --replays {replays} --replay-safe");
        let worker = bus.work(name, &bus.worker_token(&format!("execute:{name}")), &options, "cat");
        bus.json(&format!("operator load-test {name} --jobs samples"));
        worker
    });
    bus.json(PRODUCTION);
    text(&bus.cluster, "publish t.jobs --wait", &job(1));
    text(&bus.cluster, "replay start --source t.jobs --operator t@2 --name r --wait", "");
    let start = "replay promote r --canary 5% --canary-grace 1h";
    assert!(bus.refusal(start).contains("t@2 is not approved"));
    bus.json(&PRODUCTION.replace("t@1", "t@2"));
    eventually("the canary starts", TIMEOUT, || bus.arqon(start).output().unwrap().status.success());
    text(&bus.cluster, "operator withdraw t@2", "");
    eventually("it is rolled back", TIMEOUT, || text(&bus.cluster, "replay status r", "").contains("was withdrawn"));
}

#[test]
fn a_withdrawal_does_not_stall_a_queue_silently() {
    let bus = Production::start("");
    let _worker =
        bus.work("log", &bus.worker_token("execute:t@1"), "--operator t@1 --replays also --replay-safe", "cat");
    bus.set_quota_and_policy();
    bus.json("operator load-test t@1 --jobs samples");
    bus.json(PRODUCTION);
    bus.promote("0", false).unwrap();
    assert!(bus.promote("0", true).unwrap_err().message().contains("t@0 is not approved"));
    let withdrawn = bus.arqon("operator withdraw t@1").output().unwrap();
    assert!(String::from_utf8_lossy(&withdrawn.stderr).contains("promoted on t.jobs"), "{withdrawn:?}");
    assert!(bus.refusal("operator withdraw tt@1").contains("has no record"));
    assert!(bus.refusal("work t.jobs --group g --until-empty --exec cat").contains("arqon: NOT_APPROVED"));

    let mut blind = bus.arqon("operator describe --json");
    let described = succeed(blind.env("ARQON_TOKEN", token(&bus.data(), "read:operators")), b"");
    assert_eq!(serde_json::from_str::<Value>(&described).unwrap()["partial"], true);
}

#[test]
#[ignore = "slow"]
fn describe_counts_failures_and_dead_letters_of_a_version_after_a_restart() {
    let mut bus = Production::start("--attempts-max 1");
    let exec = r#"case $(cat) in *7*) echo '{"error": "no"}';; *8*) exit 1;; *) echo fine;; esac"#;
    let worker = bus.work("log", &bus.worker_token("execute:t@1"), "--operator t@1 --replays also --replay-safe", exec);
    bus.set_quota_and_policy();
    fs::write(bus.folder.path().join("bad"), [1, 7, 8].map(job).concat()).unwrap();
    assert_eq!(bus.json("operator load-test t@1 --jobs bad")["load_test"]["errors"], 2);
    assert!(bus.refusal(PRODUCTION).contains("2 of 3 jobs failed"));
    bus.json("operator load-test t@1 --jobs samples");
    bus.json(PRODUCTION);
    assert_eq!(bus.described("t@1")["slo_state"], "no_jobs");
    text(&bus.cluster, "publish t.jobs --wait", &job(1));
    let before = bus.described("t@1");
    assert_eq!((&before["slo_state"], &before["workers"]), (&json!("met"), &json!(1)));
    text(&bus.cluster, "publish t.jobs", &[7, 8].map(job).concat());
    text(&bus.cluster, "consume t.results --from earliest --limit 3", "");
    drop(worker);

    let data = bus.data();
    bus.cluster.stop();
    bus.cluster = Cluster::start(1, &data);
    let after = bus.described("t");
    assert_eq!((&after["stage"], &after["jobs"], &after["errors"]), (&json!("production"), &json!(3), &json!(2)));
    assert_eq!((&after["slo_violated"], &after["load_test"]), (&json!(["success"]), &before["load_test"]));
    assert!(after["latency_p99_us"].as_u64().unwrap() > 0);
}

#[test]
fn an_interrupted_or_unsafe_load_test_approves_nothing_and_leaves_no_replay() {
    let bus = Production::start("--partitions 3");
    let token = bus.worker_token("execute:t");
    let _unsafe = bus.work("unsafe", &token, "--operator t@1 --replays also --parallelism 3", "touch effect");
    let _stuck =
        bus.work("stuck", &token, "--operator t@2 --replays only --replay-safe", "echo on > started; read _ < fifo");
    rustix::fs::mkfifoat(rustix::fs::CWD, bus.folder.path().join("fifo"), 0o600.into()).unwrap();
    // The command ends when this closes, even if the test fails.
    let _fifo = File::options().read(true).write(true).open(bus.folder.path().join("fifo")).unwrap();
    assert!(bus.refusal("operator load-test t@1 --jobs samples").contains("--replay-safe"));
    assert!(bus.refusal(PRODUCTION).contains("all 2 failed") && !bus.folder.path().join("effect").exists());

    let mut test = bus.arqon("operator load-test t@2 --jobs samples").stderr(Stdio::null()).spawn().unwrap();
    bus.wait_for("started", "on", 1);
    kill_process(Pid::from_child(&test), Signal::INT).unwrap();
    assert_eq!(test.wait().unwrap().code(), Some(1));
    assert_eq!(
        (bus.json("replay list")["replays"].take(), bus.described("t@2")["load_test"].take()),
        (json!([]), Value::Null)
    );

    for (line, part) in [
        ("operator approve t --stage staging", "TYPE@VERSION"),
        ("operator approve t@* --stage staging", "one version"),
        ("operator approve t@1 --stage staging --slo-success 0.99", "99.9%"),
        ("operator approve t@1 --stage staging --slo-latency 2s", "--slo-success"),
        ("operator load-test t@1 --jobs /dev/null", "0 samples"),
    ] {
        let output = bus.arqon(line).output().unwrap();
        assert!(output.status.code() == Some(2) && String::from_utf8_lossy(&output.stderr).contains(part), "{line}");
    }
    let mut approve = bus.arqon("operator approve t@1 --stage staging");
    assert!(fail(approve.env("ARQON_TOKEN", &token), b"", 1).contains("admin:operators"));
}

#[test]
fn a_rig_fires_only_while_its_version_is_approved() {
    let bus = Production::start("--exclusive");
    let token = bus.worker_token("execute:t@1");
    let simulation = bus.work("log", &token, "--operator t@1 --replays only --replay-safe", "cat");
    bus.json("operator load-test t@1 --jobs samples");
    drop(simulation);
    assert_eq!(bus.json("queue budget t.jobs")["runs"]["spent"], 0);
    bus.set_quota_and_policy();
    bus.json(PRODUCTION);
    text(&bus.cluster, "publish t.jobs", &job(1));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::connect(Options::new([bus.cluster.text("server")], token)).await.unwrap();
        let operator_id = "rig".to_owned();
        let operator_type = "t".to_owned();
        let version = "1".to_owned();
        let registration = wire::OperatorRegistration { operator_id, operator_type, version, ..Default::default() };
        let presence = Presence::start(&client, registration).await.unwrap();
        let operator_id = Some("rig".to_owned());
        let worker = presence.instance().to_owned();
        let options = WorkerOptions { operator_id, worker, ..Default::default() };
        let mut worker = client.worker("t.jobs", options).await.unwrap();
        let job = worker.next().await.unwrap().unwrap();
        bus.json("operator withdraw t@1");
        let refusal = job.fire(Cost::default(), false).await.unwrap_err();
        assert_eq!(refusal.error.exact_code(), Some(ErrorCode::NotApproved));
        assert!(refusal.retry_in.is_some(), "the job waits");
        bus.json(PRODUCTION);
        job.fire(Cost::default(), false).await.unwrap();
    });
}
