//! Runs the `sh` blocks of the start page and the guides: each page as one script, against a new cluster.
//! Every page in `docs/guides/` needs a test here, or an entry in [`TESTED_ELSEWHERE`].
//!
//! For `testing/releases/`, `ARQON_MANUAL_ROOT` names the tree of a release whose pages to run, and
//! `ARQON_MANUAL_CLIENT` another `arqon` for their commands.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use super::{pages_in, read, root};
use crate::running::{Cluster, succeed};

/// Tests of other modules and suites, each with the guides whose examples it runs.
const TESTED_ELSEWHERE: &[(&str, &[&str])] = &[
    ("cli/tests/cli/manual/rust_guide.rs", &["rust"]),
    ("examples/search/check.py", &["replay-pipelines"]),
    ("operators/tests/test_guides.py", &["audio-devices", "bowlnet", "helios", "instrument", "nvm", "optical", "qml"]),
    ("sdk/browser/tests/page.test.ts", &["browser"]),
    ("sdk/python/tests/tasks/test_app_guide.py", &["apps"]),
    ("sdk/python/tests/tasks/test_evaluation_sets.py", &["evaluation-sets"]),
    ("sdk/python/tests/tasks/test_frameworks_guide.py", &["python-frameworks"]),
    (
        "sdk/python/tests/test_docs.py",
        &[
            "python",
            "python-celery",
            "python-client",
            "python-events",
            "python-gpus",
            "python-hardware",
            "python-history",
            "python-jobs",
            "python-steps",
            "python-streaming",
            "python-values",
            "python-workflows",
            "streams",
        ],
    ),
    ("sdk/python/tests/test_replays.py", &["python-replays"]),
    ("testing/kafka/test_debezium.py", &["debezium"]),
    ("testing/kafka/test_libraries.py", &["kafka"]),
    ("testing/kafka/test_migration.py", &["kafka-migration"]),
];

/// The console's address in the guides. That of a test's cluster has another port.
const CONSOLE_URL: &str = "http://127.0.0.1:7715";

fn manual_root() -> PathBuf {
    std::env::var_os("ARQON_MANUAL_ROOT").map_or(root().to_owned(), PathBuf::from)
}

/// A reader's working directory and cluster.
struct Reader {
    cluster: Cluster,
    folder: TempDir,
}

impl Reader {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        symlink(manual_root().join("examples"), folder.path().join("examples")).unwrap();
        Self { cluster: Cluster::start(1, &folder.path().join("data")), folder }
    }

    /// Runs `script` and returns what it printed. Stops the commands that it leaves in the background.
    fn shell(&self, script: &str) -> String {
        let binary =
            PathBuf::from(std::env::var_os("ARQON_MANUAL_CLIENT").unwrap_or(env!("CARGO_BIN_EXE_arqon").into()));
        let path = format!("{}:{}", binary.parent().unwrap().display(), std::env::var("PATH").unwrap());
        let script = format!("trap 'jobs -p | xargs -r kill; wait' EXIT\n{script}");
        // A page may wait in a loop for something that never happens.
        let mut shell = Command::new("timeout");
        shell.args(["--foreground", "10m", "bash", "-exo", "pipefail", "-c", &script]);
        shell.current_dir(self.folder.path()).env("PATH", path).env("no_proxy", "127.0.0.1");
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        shell.env("PORT", free.port().to_string());
        for (name, value) in self.cluster.arqon(&[]).get_envs() {
            match value {
                Some(value) => shell.env(name, value),
                None => shell.env_remove(name),
            };
        }
        succeed(&mut shell, b"")
    }

    /// Runs the page's `sh` blocks, and checks that they print each of `expected`. A block that follows a line such as
    /// "`orders.yaml`:" is saved under that name first.
    fn follow(&self, page: &str, expected: &[&str]) {
        let text = fs::read_to_string(manual_root().join(page)).unwrap();
        let parts: Vec<_> = text.split("```").collect();
        let mut script = String::new();
        for pair in parts.chunks_exact(2) {
            let (language, block) = pair[1].split_once('\n').unwrap();
            let caption = pair[0].trim_end().lines().last().unwrap_or_default();
            if language == "sh" {
                // A block in a list is indented, but the end of a here-document must not be.
                let indent = pair[0].rsplit('\n').next().unwrap_or_default();
                script.extend(block.split_inclusive('\n').map(|line| line.strip_prefix(indent).unwrap_or(line)));
            } else if let Some(name) = caption.strip_prefix('`').and_then(|rest| rest.strip_suffix("`:")) {
                fs::write(self.folder.path().join(name), block).unwrap();
            }
        }
        assert!(!script.is_empty(), "{page} has no sh block");
        let output = self.shell(&script.replace(CONSOLE_URL, self.cluster.text("console_url").trim_end_matches('/')));
        assert!(expected.iter().all(|text| output.contains(text)), "{page} printed:\n{output}");
    }
}

#[test]
fn start() {
    Reader::new().follow("docs/start.md", &["hello", "ADA", "GRACE"]);
}

#[test]
fn queues() {
    Reader::new().follow("docs/guides/queues.md", &["ADA", "out of stock"]);
}

#[test]
fn composing() {
    Reader::new().follow("docs/guides/composing.md", &["ADA GRACE"]);
}

#[test]
fn circuits() {
    let job = r#"{"job_id":"7","audio":"heard","input_simulated":true,"input_flags":[]}"#;
    let printed = [r#"{"id":7,"gross":144}"#, job, "input.audio/0/0"];
    Reader::new().follow("docs/guides/circuits.md", &printed);
}

#[test]
fn compaction() {
    Reader::new().follow("docs/guides/compaction.md", &["kept 2 events", "bright\n(tombstone: fan)\n"]);
}

#[test]
fn artifacts() {
    let reader = Reader::new();
    File::create(reader.folder.path().join("sound.wav")).unwrap().set_len(3 << 20).unwrap();
    reader.follow("docs/guides/artifacts.md", &[]);
    let result = reader.shell("cmp sound.wav copy.wav; arqon consume demo.results --from earliest --limit 1 --json");
    assert!(result.contains("arqonbus-artifacts"), "{result}");
}

#[test]
fn policies() {
    let reader = Reader::new();
    let policies = root().join("shield/overseer/tests/policies");
    // These files replace the output of `opa build`.
    reader.shell(&format!(
        "cp {policies:?}/pulse_limits.wasm policy.wasm; tar czf pulse_limits.tar.gz policy.wasm; cp policy.wasm stricter.wasm"
    ));
    reader.follow("docs/guides/policies.md", &[r#""verdict":"ALLOW""#, r#""policy":"pulse_limits""#]);
}

#[test]
fn operators() {
    Reader::new().follow("docs/guides/operators.md", &["ADA"]);
}

#[test]
fn administration() {
    Reader::new().follow("docs/operating/groups.md", &["first", "billing"]);
    Reader::new().follow("docs/operating/topics.md", &["compression: zstd", "3145728 bytes"]);
    Reader::new().follow("docs/operating/topic-backups.md", &["hello"]);
}

#[test]
fn schemas() {
    Reader::new().follow("docs/guides/schemas.md", &["embed.jobs accepts acme.embed.job.v1"]);
}

#[test]
fn rigs() {
    Reader::new().follow("docs/guides/rigs.md", &["exclusive jobs", "7200", "new bulb", "resumed lamp"]);
}

#[test]
fn replay() {
    Reader::new().follow("docs/guides/replay.md", &["verdict: pass", "shout@2 is promoted", "jobs and results match"]);
}

#[test]
fn replay_compare() {
    let reader = Reader::new();
    reader.follow("docs/guides/replay-compare.md", &["verdict: pass"]);
    let without_rules = reader.shell("arqon replay diff rounding || echo exit code $?");
    assert!(without_rules.contains("made_at") && without_rules.contains("exit code 3"), "{without_rules}");
}

#[test]
fn replay_scores() {
    let page = fs::read_to_string(manual_root().join("docs/guides/replay-scores.md")).unwrap();
    let report = page.split("```").find_map(|block| block.strip_prefix("text\n")).unwrap();
    let printed: Vec<_> = report.lines().chain(["leap@2 is promoted"]).collect();
    Reader::new().follow("docs/guides/replay-scores.md", &printed);
}

#[test]
fn canary() {
    Reader::new()
        .follow("docs/guides/canary.md", &["shout@2 is promoted", "its mean score is 0.000", "promotion undone"]);
}

#[test]
fn console() {
    let reader = Reader::new();
    reader.follow("docs/guides/console.md", &[]);
    assert!(reader.shell("arqon job logs shop.jobs --id order-17").contains("out of stock"));
}

#[test]
fn http() {
    let mut printed = vec!["HELLO", "LATER", r#""result":3"#];
    // The page of 0.6.0 has no events or questions.
    if manual_root() == root() {
        printed.extend(["event: end", r#""questions":[{"#, r#"{"answered_by":""#]);
    }
    Reader::new().follow("docs/guides/http.md", &printed);
}

#[test]
fn every_guide_has_a_test() {
    let mut untested = pages_in(&root().join("docs/guides"));
    for (test, names) in TESTED_ELSEWHERE {
        let source = read(test);
        for name in *names {
            let file = format!("docs/guides/{name}.md");
            let page = root().join(&file);
            assert!(page.exists(), "{file} is not a guide");
            assert!(source.contains(&file), "{test} does not name {file}");
            untested.retain(|other| *other != page);
        }
    }
    // Without whitespace, because rustfmt may wrap a call.
    let source: String = include_str!("commands.rs").split_whitespace().collect();
    untested.retain(|page| !source.contains(&format!(".follow(\"{}\"", page.strip_prefix(root()).unwrap().display())));
    assert!(untested.is_empty(), "no test runs {untested:#?}; add one here, or list it in TESTED_ELSEWHERE");
}

/// Commands that run until they are stopped are in indented blocks, which this module does not run. Neither does it run
/// the browser guide, `opa build`, or commands in tables.
#[test]
fn no_other_command_is_left_out() {
    let endless = ["arqon up", "arqon operator http", "arqon operator grpc", "arqon work lamp.jobs"];
    for page in pages_in(&root().join("docs/guides")).iter().filter(|page| !page.ends_with("browser.md")) {
        let text = fs::read_to_string(page).unwrap();
        let prose = text.split("```").step_by(2).flat_map(str::lines);
        for command in prose.filter_map(|line| line.strip_prefix("    ")).filter(|line| line.contains("arqon ")) {
            assert!(endless.iter().any(|known| command.starts_with(known)), "{}: {command}", page.display());
        }
    }
}
