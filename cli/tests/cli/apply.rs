//! `arqon apply` and `arqon export`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::running::{Cluster, arqon, documents, fail, succeed};

const MODULE: &[u8] = include_bytes!("../../../shield/overseer/tests/policies/minimal.wasm");
const APPROVED: &str = "{stage: production, slo: {success: 99.9%, latency: 2s}, load_test: {topic: a.jobs, cluster: \
    staging, time: '2031-05-01T12:00:00.123Z', replayed: true, jobs: 100, failed: 0, duration: 1500ms, workers: 2, \
    latency_p50: 1234us, latency_p99: 20ms, latency_max: 1s}}";

/// A file with one document for each kind, name and spec.
fn yaml(objects: &[(&str, &str, &str)]) -> String {
    let document = |(kind, name, spec): &(&str, &str, &str)| {
        format!("---\napiVersion: arqonbus/v1\nkind: {kind}\nmetadata: {{name: '{name}'}}\nspec: {spec}\n")
    };
    objects.iter().map(document).collect()
}

/// A cluster, and the directory of its commands, which has a policy module in `bus/`.
struct Site {
    cluster: Cluster,
    folder: tempfile::TempDir,
}

impl Site {
    fn start() -> Self {
        Self::with_nodes(1)
    }

    fn with_nodes(node_count: u32) -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("bus")).unwrap();
        fs::write(folder.path().join("bus/storage.wasm"), MODULE).unwrap();
        Self { cluster: Cluster::start(node_count, &folder.path().join("data")), folder }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.folder.path().join(path)
    }

    fn arqon(&self, args: &str) -> Command {
        let mut command = self.cluster.arqon(&args.split(' ').collect::<Vec<_>>());
        command.current_dir(self.folder.path());
        command
    }

    fn token(&self, grants: &str) -> String {
        succeed(&mut self.arqon(&format!("token --key data/token.pem --subject ada {grants}")), b"")
    }

    fn declare(&self, objects: &[(&str, &str, &str)]) {
        fs::write(self.path("bus/all.yaml"), yaml(objects)).unwrap();
    }

    fn apply(&self, flags: &str) -> Value {
        documents(&mut self.arqon(format!("apply -f bus --json {flags}").trim()), b"").remove(0)
    }

    fn topics(&self) -> Vec<String> {
        let listed = documents(&mut self.arqon("topic list --json"), b"").remove(0);
        listed["topics"].as_array().unwrap().iter().map(|topic| topic["topic"].as_str().unwrap().into()).collect()
    }
}

/// The steps of a plan, as in `create topic a`.
fn steps(plan: &Value) -> Vec<String> {
    let text = |step: &Value| ["action", "kind", "name"].map(|key| step[key].as_str().unwrap()).join(" ");
    plan["changes"].as_array().unwrap().iter().map(|step| text(step).trim().to_owned()).collect()
}

fn files(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    let mut next = vec![root.to_owned()];
    while let Some(path) = next.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => next.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => drop(files.insert(path.strip_prefix(root).unwrap().to_owned(), fs::read(&path).unwrap())),
        }
    }
    files
}

#[test]
fn an_omitted_retention_does_not_shorten_an_existing_one() {
    let site = Site::start();
    site.declare(&[("Topic", "long", "{retention: 90d}"), ("Topic", "short", "{retention: 1d}")]);
    site.apply("");
    site.declare(&[("Topic", "long", "{partitions: 1}")]);
    let error = fail(&mut site.arqon("apply -f bus"), b"", 1);
    assert!(error.contains("topic long: retention is omitted"), "{error}");
    site.declare(&[("Topic", "long", "{retention: 7d}"), ("Topic", "short", "{partitions: 1}")]);
    assert_eq!(steps(&site.apply("")), ["change topic long", "change topic short"]);
}

#[test]
fn replication_changes_with_undeclared_companions_and_lowering_must_be_confirmed() {
    let site = Site::with_nodes(3);
    let dead = ("Topic", "a.jobs.dead", "{replication: 1}");
    site.declare(&[("Topic", "a.jobs", "{replication: 1}"), dead]);
    site.apply("");
    succeed(&mut site.arqon("publish a.jobs"), b"job");
    site.declare(&[("Topic", "a.jobs", "{replication: 2}"), dead]);
    assert_eq!(steps(&site.apply("")), ["change topic a.results", "change topic a.jobs"]);
    assert!(steps(&site.apply("")).is_empty());

    let replica_counts = || {
        ["a.jobs", "a.results", "a.jobs.dead"].map(|topic| {
            let described = documents(&mut site.arqon(&format!("topic describe {topic} --json")), b"").remove(0);
            described["partitions"][0]["replica_nodes"].as_array().unwrap().len()
        })
    };
    let plan = succeed(&mut site.arqon("topic alter a.jobs --replication 3 --dry-run"), b"");
    assert!(plan.contains("~ topic a.jobs.dead\n    replication: 1 -> 3\n    to copy: "), "{plan}");
    succeed(&mut site.arqon("topic alter a.jobs --replication 3"), b"");
    assert_eq!(replica_counts(), [3, 3, 3]);

    for args in ["apply -f bus", "topic alter a.jobs --replication 1"] {
        assert!(fail(&mut site.arqon(args), b"", 2).contains("--yes"));
    }
    assert_eq!(steps(&site.apply("--yes")).len(), 3);
    succeed(&mut site.arqon("topic alter a.jobs --replication 1 --yes"), b"");
    assert_eq!(replica_counts(), [1, 1, 1]);
    assert_eq!(crate::topics::content(&site.cluster, "a.jobs").len(), 1);
}

#[test]
fn more_partitions_keep_key_order_unless_that_is_turned_off() {
    let site = Site::start();
    site.declare(&[("Topic", "a.jobs", "{}"), ("Topic", "e", "{}")]);
    site.apply("");
    succeed(&mut site.arqon("publish a.jobs"), b"job");
    site.declare(&[("Topic", "a.jobs", "{partitions: 2, queue: {concurrency: 4}}"), ("Topic", "e", "{partitions: 2}")]);
    let warnings = site.apply("")["warnings"].to_string();
    for part in ["a.jobs --spread-keys", "1/2 of the queue's concurrency"] {
        assert!(warnings.contains(part), "{warnings}");
    }
    assert!(steps(&site.apply("")).is_empty());
    let keeps_order = || documents(&mut site.arqon("topic describe e --json"), b"")[0]["keep_key_order"] == true;
    assert!(keeps_order());
    succeed(&mut site.arqon("topic alter e --partitions 3 --keep-key-order false"), b"");
    site.declare(&[("Topic", "e", "{partitions: 4, keep_key_order: false}")]);
    site.apply("");
    assert!(!keeps_order());
    for line in ["topic alter e --partitions 5", "topic alter e --partitions 5 --dry-run"] {
        assert!(fail(&mut site.arqon(line), b"", 1).contains("--keep-key-order false"));
    }
    succeed(&mut site.arqon("topic alter e --partitions 8"), b"");
    assert!(keeps_order());
}

#[test]
fn an_export_recreates_the_tenant_on_an_empty_cluster() {
    let site = Site::start();
    site.declare(&[
        ("OperatorVersion", "embed@1.10", APPROVED),
        ("Circuit", "feed", r#"{edges: [{name: in, from: Input, to: a.jobs, map: "{'id':\n  data.id}", ttl: 1h}]}"#),
        ("Topic", "a.artifacts", "{artifacts_of: a.jobs}"),
        ("Topic", "a.jobs", "{partitions: 2, retention: 36h, retention_bytes: 10GB, unworked_jobs: drop}"),
        ("Topic", "a.jobs.dead", "{retention: 90d}"),
        ("Topic", "rig.jobs", "{exclusive: true, results: rig.features, budget: {runs: 10, joules: 0.5}}"),
        ("Topic", "lamp.jobs", "{exclusive: true, queue: {require_silence: false}}"),
        ("Topic", "Input", "{}"),
        ("PolicyBinding", "a.*", "{policy: storage}"),
        ("PolicyBinding", "a.*", "{policy: storage, shadow: true}"),
        ("Policy", "storage", "{module: storage.wasm, input: payload}"),
        ("Quota", "local", "{partitions: 50, publish_bytes: 1MiB}"),
    ]);
    let planned = site.apply("--dry-run");
    assert!(site.topics().is_empty());
    assert_eq!(site.apply("")["changes"], planned["changes"]);
    let again = site.apply("--prune");
    assert_eq!((&again["changes"], &again["not_in_files"]), (&json!([]), &json!([])));

    succeed(&mut site.arqon("export out"), b"");
    let exported = files(&site.path("out"));
    let text = |path: &str| String::from_utf8(exported[Path::new(path)].clone()).unwrap();
    assert_eq!(exported.len(), 13, "{:?}", exported.keys());
    for path in ["out", "out/topics/a.jobs.yaml"] {
        assert_eq!(site.path(path).metadata().unwrap().permissions().mode() & 0o077, 0, "{path}");
    }
    assert!(text("topics/a.jobs.yaml").contains("retention: 1d 12h\n  retention_bytes: 10GB\n"));
    assert!(text("topics/rig.jobs.yaml").contains("budget:\n    runs: 10\n    joules: 0.5\n"));
    assert!(text("topics/lamp.jobs.yaml").contains("require_silence: false\n    require_idempotence: true\n"));
    let status = succeed(&mut site.arqon("cluster status"), b"");
    assert!(status.contains("the rig lamp.jobs lacks a safeguard") && !status.contains("rig.jobs"), "{status}");
    assert_eq!(exported[Path::new("policies/storage.wasm")], MODULE);
    assert!(succeed(&mut site.arqon("apply -f out --prune"), b"").ends_with("no changes\n"));

    // Two runs at once.
    let other = Site::start();
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| succeed(other.arqon("apply -f").arg(site.path("out")), b""));
        }
    });
    succeed(&mut other.arqon("export out"), b"");
    assert!(files(&other.path("out")) == exported);

    // An export changes no other manifest without --force, and none at all with --only.
    fs::write(site.path("out/old.yml"), yaml(&[("Topic", "old", "{}")])).unwrap();
    fs::write(site.path("out/quota.yaml"), "edited").unwrap();
    let error = fail(&mut site.arqon("export out"), b"", 1);
    assert!(error.contains("out/quota.yaml differs, out/old.yml is not part"), "{error}");
    succeed(&mut site.arqon("export bus --only operator/embed@1.10"), b"");
    assert_eq!(files(&site.path("bus")).len(), 3);
    let shared = yaml(&[("OperatorVersion", "embed@1.10", "{stage: staging}"), ("Topic", "other", "{}")]);
    fs::write(site.path("out/operators/embed@1.10.yaml"), shared).unwrap();
    assert!(fail(&mut site.arqon("export out --only operator/embed@1.10 --force"), b"", 1).contains("several objects"));
    assert!(fail(&mut site.arqon("export bus --only operator/embed@2"), b"", 1).contains("no operator embed@2"));
    succeed(&mut site.arqon("export out --force"), b"");
    assert!(files(&site.path("out")) == exported);
}

#[test]
fn a_binding_lists_its_policies_and_may_override() {
    let site = Site::start();
    let policy = |name| ("Policy", name, "{module: storage.wasm, input: payload}");
    let declare = |spec| site.declare(&[policy("a"), policy("b"), ("PolicyBinding", "e", spec)]);
    let bound = || {
        let listed: serde_json::Value =
            serde_json::from_str(&succeed(&mut site.arqon("overseer list --json"), b"")).unwrap();
        listed["bindings"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| json!([it["policy"], it["override"]]))
            .collect::<Vec<_>>()
    };
    declare("{policy: 'b, a', override: true}");
    site.apply("");
    assert_eq!(bound(), [json!(["b", true]), json!(["a", true])]);
    succeed(&mut site.arqon("export out"), b"");
    assert!(succeed(&mut site.arqon("apply -f out --prune"), b"").ends_with("no changes\n"));
    declare("{policy: a}");
    assert_eq!(steps(&site.apply("")), ["change binding e"]);
    assert_eq!(bound(), [json!(["a", false])]);
}

#[test]
fn changes_are_ordered_and_only_prune_deletes() {
    let site = Site::start();
    let policy = |name| ("Policy", name, "{module: storage.wasm, input: payload}");
    site.declare(&[
        ("Topic", "a.jobs", "{}"),
        ("Topic", "b.jobs", "{}"),
        ("Circuit", "c", "{edges: [{name: e, from: a.results, to: b.jobs}]}"),
        policy("old"),
        ("PolicyBinding", "a.jobs", "{policy: old}"),
        ("Quota", "local", "{policies: 1, partitions: 20}"),
    ]);
    site.apply("");
    succeed(&mut site.arqon("topic alter a.jobs.dead --retention 90d"), b"");
    site.declare(&[
        ("Topic", "a.jobs", "{retention: 30d}"),
        policy("new"),
        ("PolicyBinding", "a.*", "{policy: new}"),
        ("Quota", "local", "{policies: 2, partitions: 10}"),
        ("OperatorVersion", "embed@1", APPROVED),
    ]);
    let kept = site.apply("--dry-run");
    assert!(steps(&kept).iter().all(|step| !step.starts_with("delete")));
    assert_eq!(kept["not_in_files"].as_array().unwrap().len(), 7);
    assert!(fail(&mut site.arqon("apply -f bus --prune --json"), b"", 2).contains("--yes"));
    let plan = site.apply("--prune --yes");
    let expected = [
        "change quota",
        "create policy new",
        "create binding a.*",
        "change topic a.results",
        "change topic a.jobs",
        "delete circuit c",
        "delete topic b.jobs",
        "delete topic b.jobs.dead",
        "delete topic b.results",
        "delete topic c.failed",
        "delete binding a.jobs",
        "delete policy old",
        "change quota",
        "create operator embed@1",
    ];
    assert_eq!(steps(&plan), expected);
    assert_eq!(plan["changes"][4]["settings"], json!({"retention": {"before": "7d", "after": "30d"}}));
    let topics = ["a.jobs", "a.jobs.dead", "a.results", "overseer.quarantine", "overseer.verdicts"];
    assert_eq!(site.topics(), topics);

    site.declare(&[("Topic", "unrelated", "{}")]);
    assert!(fail(&mut site.arqon("apply -f bus --prune --yes --json"), b"", 1).contains("would empty tenant"));
    site.declare(&[]);
    assert!(fail(&mut site.arqon("apply -f bus --prune --yes --force"), b"", 1).contains("no objects"));
    assert_eq!(site.topics(), topics);
}

#[test]
fn an_impossible_or_forbidden_change_is_found_before_any_change() {
    let site = Site::start();
    let quota = ("Quota", "local", "{partitions: 12}");
    site.declare(&[("Topic", "e", "{partitions: 2}"), ("Topic", "q.jobs", "{}"), quota]);
    site.apply("");
    succeed(&mut site.arqon("publish q.jobs"), b"job");
    let before = site.topics();
    let admin = site.token("--tenant local --role admin");
    for (object, expected) in [
        (("Topic", "e", "{partitions: 1}"), "all.yaml:10:20: topic e: topic \"e\" has 2 partitions"),
        (("Topic", "e", "{replication: 2}"), "topic e: replication"),
        (("Topic", "q.jobs", "{partitions: 4}"), "12"),
        (("Topic", "large", "{partitions: 7}"), "12"),
        (("Circuit", "c", "{edges: [{name: x, from: added, to: added}]}"), "cycle"),
        (("Policy", "p", "{module: all.yaml}"), "all.yaml:10:16: policy p"),
        (("PolicyBinding", "e", "{policy: p}"), "policy \"p\" does not exist"),
        (("OperatorVersion", "o@1", "{stage: production}"), "lacks: (1) a load test"),
        (("Quota", "local", "{partitions: 11}"), "admin:cluster"),
        (("Quota", "other", "{partitions: 12}"), "the files are for tenant \"other\""),
    ] {
        site.declare(&[("Topic", "added", "{}"), object]);
        let error = fail(site.arqon("apply -f bus").env("ARQON_TOKEN", &admin), b"", 1);
        assert!(error.contains(expected), "{error}");
    }
    site.declare(&[("Topic", "added", "{}"), ("Topic", "denied", "{}")]);
    let limited = site.token("--tenant local --permission admin:add*");
    assert!(fail(site.arqon("apply -f bus").env("ARQON_TOKEN", limited), b"", 1).contains("allow admin:denied"));
    assert_eq!(site.topics(), before);

    site.declare(&[("Topic", "added", "{}"), quota]);
    succeed(site.arqon("apply -f bus").env("ARQON_TOKEN", &admin), b"");
    assert_eq!(site.topics()[0], "added");

    // The layout of a mounted ConfigMap, a file from Windows, and what editors leave behind.
    fs::create_dir_all(site.path("map/..2031/sub")).unwrap();
    let windows = format!("\u{feff}{}", yaml(&[("Topic", "x", "{}"), ("Topic", "y", "{}")]).replace('\n', "\r\n"));
    for name in ["..2031/sub/a.YML", "a.yaml~", "#a.yaml#", ".a.yaml", "a.yaml.bak"] {
        fs::write(site.path("map").join(name), &windows).unwrap();
    }
    for (target, link) in [("..2031", "..data"), ("..data/sub", "sub"), (".", "loop"), ("sub/a.YML", "same.yaml")] {
        symlink(target, site.path("map").join(link)).unwrap();
    }
    let plan = documents(&mut site.arqon("apply -f map --dry-run --json"), b"").remove(0);
    assert_eq!(steps(&plan), ["create topic x", "create topic y"]);
}

#[test]
fn an_error_in_a_file_names_its_line_and_a_remedy() {
    let second = |object| yaml(&[("Topic", "a", "{}"), object]);
    for (text, expected) in [
        (second(("Topic", "a", "{}")), ":9:18: topic a is also defined at standard input:4:18"),
        (second(("Topic", "b", "{partition: 1}")), ":10:8: unknown field \"partition\"; did you mean \"partitions\"?"),
        (second(("Topic", "b", "{labels: {a: b}}")), ":10:8: unknown field \"labels\""),
        (second(("Topic", "b", "{retention: 1d, retention: 2d}")), ":10:23: duplicate field \"retention\""),
        (second(("Topic", "b", "{retention: 7}")), ":10:19: retention: \"7\": time unit needed"),
        (second(("Topic", "b", "{retention: }")), "the field has no value"),
        (second(("Topic", "b", "{attempts_max: 2}")), ":10:22: attempts_max only applies to jobs topics"),
        (second(("topic", "b", "{}")), ":8:7: kind: \"topic\": expected one of Quota"),
        (second(("Policy", "p", "{module: none.wasm}")), ":10:16: module: \"none.wasm\": cannot read"),
        (second(("OperatorVersion", "o@1", "{stage: staging, slo: {success: 0.99}}")), "such as 99.9%"),
        (second(("Circuit", "c", "{edges: [{name: e, from: a, to: b, when: 'a =='}]}")), ":10:53: edge \"e\", when"),
        ("apiVersion:\u{a0}arqonbus/v1\n".to_owned(), ":1:1: this line has a no-break space"),
        ("replicas: 3\n".to_owned(), ":1:1: not a manifest"),
    ] {
        let error = fail(&mut arqon(&["apply", "-f", "-"]), text.as_bytes(), 1);
        assert!(error.contains(expected), "{error} should have {expected}");
    }
}

const SCHEDULED: &str = r#"
  queue: {concurrency: 2, rate: 3/10s, key_concurrency: 1, key_rate: 5/m, fair: true, large_payloads: true}
  schedules:
    - {name: binary, cron: '* * * * * *', paused: true, payload_base64: AP8K, headers: {a.b: ' x', 'null': ''}}
    - name: yearly
      cron: '@yearly'
      zone: Europe/Berlin
      overlap: wait
      catch_up: none
      schema: a.job.v1
      payload: "{\"a\": 1}\n"
      ttl: 90s
      priority: -3
      needs: [gpu, eu]
      fairness_key: 1.10"#;

#[test]
fn an_export_has_queue_settings_and_schedules() {
    let site = Site::start();
    let other = Site::start();
    site.declare(&[("Topic", "a.jobs", SCHEDULED), ("Topic", "a.results", "{local_retention: 1h}")]);
    site.apply("");
    assert!(steps(&site.apply("--prune")).is_empty());
    succeed(&mut site.arqon("export out"), b"");
    let text = fs::read_to_string(site.path("out/topics/a.jobs.yaml")).unwrap();
    for part in ["rate: 3/10s", "AP8K", "paused: true", " x\"", "ttl: 1m 30s", "gpu,eu", "1.10", "Berlin", "wait"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert!(site.path("out/topics/a.results.yaml").exists());

    succeed(other.arqon("apply -f").arg(site.path("out")), b"");
    for directory in ["out", "bus"] {
        assert!(succeed(other.arqon("apply --prune -f").arg(site.path(directory)), b"").ends_with("no changes\n"));
    }
    let listed = documents(&mut other.arqon("schedule list --json"), b"").remove(0);
    assert_eq!((&listed["schedules"][0]["paused"], &listed["schedules"][0]["jobs"]), (&json!(true), &json!(0)));

    let token = site.token("--tenant local --permission publish:a.jobs");
    let error = fail(site.arqon("export hidden --only topic").env("ARQON_TOKEN", token.trim()), b"", 1);
    assert!(error.contains("schedule binary") && error.contains("payload") && !site.path("hidden").exists(), "{error}");
}

#[test]
fn what_is_paused_in_an_export_starts_paused() {
    let site = Site::start();
    let other = Site::start();
    let circuit = ("Circuit", "c", "{edges: [{name: e, from: a, to: a.jobs}, {name: f, from: a, to: b.jobs}]}");
    site.declare(&[("Topic", "a", "{}"), ("Topic", "a.jobs", "{}"), ("Topic", "b.jobs", "{}"), circuit]);
    site.apply("");
    succeed(&mut site.arqon("group create b.jobs mail"), b"");
    for line in ["queue pause a.jobs", "queue pause b.jobs --group mail", "circuit pause c e", "export out"] {
        succeed(&mut site.arqon(line), b"");
    }
    let text = |file: &str| fs::read_to_string(site.path(file)).unwrap();
    assert!(text("out/topics/a.jobs.yaml").contains("start_paused: true"));
    assert!(text("out/topics/b.jobs.yaml").contains("start_paused_groups: mail"));
    assert_eq!(text("out/circuits/c.yaml").matches("start_paused: true").count(), 1);

    let apply = || succeed(other.arqon("apply -f").arg(site.path("out")), b"");
    apply();
    succeed(&mut other.arqon("export out"), b"");
    assert_eq!(files(&other.path("out")), files(&site.path("out")));
    assert!(apply().ends_with("no changes\n"));

    succeed(&mut other.arqon("publish a.jobs"), b"job\n");
    for line in ["queue resume a.jobs", "circuit resume c"] {
        succeed(&mut other.arqon(line), b"");
    }
    assert!(apply().ends_with("no changes\n"), "what was resumed stays so");
}

#[test]
fn a_cron_step_beyond_its_field_is_refused() {
    let site = Site::start();
    site.declare(&[("Topic", "a.jobs", "{schedules: [{name: s, cron: '*/90 * * * *'}]}")]);
    let problem = "longer than its field";
    assert!(fail(&mut site.arqon("apply -f bus"), b"", 1).contains(problem));
    succeed(&mut site.arqon("topic create a.jobs"), b"");
    assert!(fail(site.arqon("schedule set s --topic a.jobs --cron").arg("*/90 * * * *"), b"", 1).contains(problem));
}

#[test]
fn a_schedule_does_not_replace_that_of_another_queue() {
    let site = Site::start();
    for line in ["topic create a.jobs", "topic create b.jobs", "schedule set s --topic a.jobs --cron @yearly"] {
        succeed(&mut site.arqon(line), b"");
    }
    site.declare(&[("Topic", "b.jobs", "{schedules: [{name: s, cron: '@yearly'}]}")]);
    for line in ["schedule set s --topic b.jobs --cron @yearly", "apply -f bus"] {
        let error = fail(&mut site.arqon(line), b"", 1);
        assert!(error.contains("belongs to a.jobs") && error.contains("schedule delete s"), "{error}");
    }
}

#[test]
fn queue_settings_and_schedules_are_checked_first_and_pruned_only_if_declared() {
    let site = Site::start();
    for (spec, problem) in [
        ("{partitions: 3, queue: {concurrency: 2}}", "divided among 3"),
        ("{queue: {rate: fast}}", "10/s"),
        ("{schedules: }", "[]"),
        ("{schedules: [{name: s}]}", "cron"),
        ("{schedules: [{name: s, cron: '90 * * * *'}]}", "90"),
        ("{schedules: [{name: s, cron: '@daily', zone: Mars}]}", "Mars"),
        ("{schedules: [{name: s, cron: '@daily', priority: 10}]}", "-9 to 9"),
        ("{schedules: [{name: s, cron: '@daily', delay: 1s}]}", "unknown field"),
        ("{schedules: [{name: s, cron: '@daily'}, {name: s, cron: '@daily'}]}", "also defined"),
    ] {
        site.declare(&[("Topic", "a.jobs", spec)]);
        let error = fail(&mut site.arqon("apply -f bus"), b"", 1);
        assert!(error.contains("all.yaml:5:") && error.contains(problem), "{spec}: {error}");
    }
    assert!(site.topics().is_empty());

    let prune = |topic: &str, spec: &str| {
        site.declare(&[("Topic", "other", "{}"), ("Topic", topic, spec)]);
        steps(&site.apply("--prune --yes"))
    };
    prune("a.jobs", SCHEDULED);
    assert!(prune("a.jobs", "{}").is_empty());
    assert_eq!(prune("a.jobs", "{partitions: 3, queue: {concurrency: 3, rate: none}}"), ["change topic a.jobs"; 2]);
    let one = "{schedules: [{name: binary, cron: '@yearly'}]}";
    assert_eq!(prune("a.jobs", one), ["delete schedule yearly", "change schedule binary"]);
    assert!(succeed(&mut site.arqon("schedule list"), b"").contains("paused"));
    assert_eq!(prune("b.jobs", one)[..3], ["create topic b.jobs", "change schedule binary", "delete topic a.jobs"]);
    assert_eq!(prune("c", "{}")[1..3], ["delete schedule binary", "delete topic b.jobs"]);
}

#[test]
fn deleting_a_queue_keeps_the_artifacts_that_another_queue_references() {
    let site = Site::start();
    let queue = |name| ("Topic", name, "{queue: {large_payloads: true}}");
    let edges = "{edges: [{name: a, from: a.results, to: z.jobs}, {name: b, from: b.results, to: z.jobs}]}";
    site.declare(&[queue("a.jobs"), queue("b.jobs"), queue("z.jobs"), ("Circuit", "feed", edges)]);
    site.apply("");
    let work =
        |args: &str, command: &str| succeed(site.arqon(&format!("work {args} --group g --exec")).arg(command), b"");
    for topic in ["a.jobs", "b.jobs"] {
        succeed(&mut site.arqon(&format!("publish {topic}")), b"x\n");
        work(&format!("{topic} --limit 1"), "yes | head -c 1500000 | tr '\\n' y");
    }
    succeed(&mut site.arqon("consume z.jobs --from earliest --limit 2"), b"");
    succeed(&mut site.arqon("circuit delete feed --yes"), b"");

    succeed(&mut site.arqon("schedule set s --topic b.jobs --cron @yearly"), b"");
    let text = succeed(&mut site.arqon("topic delete b.jobs --all --yes"), b"");
    assert!(text.contains("deleted schedule s") && text.contains("kept: b.artifacts"), "{text}");
    site.declare(&[queue("z.jobs")]);
    let error = fail(&mut site.arqon("apply -f bus --prune --yes"), b"", 1);
    assert!(error.contains("\"z.jobs\" references") && error.contains("artifacts are kept"), "{error}");
    succeed(&mut site.arqon("export out"), b"");
    assert!(!site.path("out/topics/a.artifacts.yaml").exists(), "no cluster could create it without its queue");
    work("z.jobs --limit 2", "wc -c");
    let sizes = succeed(&mut site.arqon("consume z.results --from earliest --limit 2"), b"");
    assert_eq!(Vec::from_iter(sizes.split_whitespace()), ["1500000"; 2]);

    site.declare(&[("Topic", "other", "{}")]);
    site.apply("--prune --yes --force");
    assert_eq!(site.topics(), ["other"]);
}

#[test]
fn a_plan_warns_of_a_paused_edge_into_a_growing_topic() {
    let site = Site::start();
    let circuit = ("Circuit", "c", "{edges: [{name: e, from: a, to: b}]}");
    site.declare(&[("Topic", "a", "{partitions: 1}"), ("Topic", "b", "{partitions: 1}"), circuit]);
    site.apply("");
    site.declare(&[("Topic", "a", "{partitions: 1}"), ("Topic", "b", "{partitions: 2}"), circuit]);
    let warns = || site.apply("--dry-run")["warnings"].to_string().contains("arqon circuit resume c");
    assert!(!warns());
    succeed(&mut site.arqon("circuit pause c"), b"");
    assert!(warns());
}
