//! Every reader loads a large payload, or reports that it cannot.

use arqon_sdk::{ConsumerOptions, GroupOptions, NewEvent, Next};
use futures_util::FutureExt;

use crate::composing::{connect, json_of, queues};
use crate::running::{Cluster, Role, run};

/// A JSON object above the size limit.
pub fn large(field: &str) -> String {
    format!(r#"{{{field},"text":"{}"}}"#, "x".repeat(1_100_000))
}

/// Standard output and standard error of a command that exits with `code`. Its arguments are separated by spaces.
pub fn printed(cluster: &Cluster, args: &str, code: i32) -> String {
    let output = run(&mut cluster.arqon(&args.split(' ').collect::<Vec<_>>()), b"");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{args}: {text:.2000}");
    text
}

#[test]
fn commands_show_large_jobs_results_and_dead_letters() {
    let (cluster, _folder) = queues();
    let payload = large(r#""n":1"#);
    json_of(&cluster, "queue set a.jobs --large-payloads", "");
    json_of(&cluster, "publish a.jobs", &payload);
    printed(&cluster, "work a.jobs --group g --limit 1 --exec false", 0);
    let letter = json_of(&cluster, "consume a.jobs.dead --group readers --limit 1", "");
    let position = format!("{}/0", letter["partition"]);
    let show = format!("dead show a.jobs {position}");
    assert!(letter["payload"] == payload);
    for command in
        ["consume a.jobs --from earliest --limit 1", "dead list a.jobs", "dead list a.jobs --where data.n==1", &show]
    {
        assert!(json_of(&cluster, command, "")["payload"] == payload, "{command}");
    }
    assert_eq!(json_of(&cluster, &format!("trace a.jobs/{position}"), "")["payload_size"], payload.len());

    printed(&cluster, "topic delete a.artifacts --yes", 0);
    assert!(printed(&cluster, "consume a.jobs.dead --group late", 1).contains("--payload-references"));
    for command in ["consume a.jobs.dead --group late --limit 1 --payload-references", "dead list a.jobs", &show] {
        let event = json_of(&cluster, command, "");
        assert!(event["payload"].is_null() && event["payload_artifact"].is_string(), "{command}: {event}");
    }
    printed(&cluster, "dead drop a.jobs --yes", 0);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_cancelled_call_nor_a_failed_download_skips_an_event() {
    let (cluster, _folder) = queues();
    let payload = large(r#""error":"too long""#);
    json_of(&cluster, "queue set b.jobs --large-payloads", "");
    json_of(&cluster, "publish b.jobs", &format!("{payload}\nsmall\n"));
    let client = connect(&cluster).await;
    let mut consumer = client.consumer("b.jobs", ConsumerOptions::default()).await.unwrap();
    let event = loop {
        assert_eq!(consumer.position().offset(0), Some(0));
        match consumer.next().now_or_never() {
            Some(next) => break next.unwrap().unwrap(),
            None => tokio::task::yield_now().await,
        }
    };
    assert!(event.payload == payload && event.headers.is_empty());

    let mut worker = crate::composing::worker(&client, "b.jobs", 1).await;
    for result in [payload, "small".to_owned()] {
        worker.next().await.unwrap().unwrap().finish(NewEvent::new(result)).await.unwrap();
    }
    let result = json_of(&cluster, "consume b.results --from earliest --limit 1 --payload-references", "");
    assert_eq!(result["outcome"], "failed", "the error is in the artifact");

    printed(&cluster, "topic delete b.artifacts --yes", 0);
    let mut consumer = client.consumer("b.jobs", ConsumerOptions::default()).await.unwrap();
    let mut member = client.group_consumer("b.results", "readers", GroupOptions::default()).await.unwrap();
    assert_eq!(member.next().await.unwrap(), Next::Assigned(vec![0]));
    for _ in 0..2 {
        for error in [consumer.next().await.unwrap_err(), member.next().await.unwrap_err()] {
            assert!(error.to_string().contains("/0/0)"), "{error}");
        }
        assert_eq!([consumer.position().offset(0), member.position().offset(0)], [Some(0); 2]);
    }
    assert!(consumer.with_payload_references().next().await.unwrap().unwrap().payload_reference().is_some());
    member.seek(0, 1).unwrap();
    assert!(matches!(member.next().await.unwrap(), Next::Event(event) if event.payload == "small"));
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn a_replay_compares_large_results_by_value_and_reports_what_its_filter_cannot_read() {
    let (cluster, folder) = queues();
    json_of(&cluster, "queue set b.jobs --large-payloads", "");
    json_of(
        &cluster,
        "publish b.jobs",
        &[large(r#""n":1"#), large(r#""n":2"#), r#"{"n":3,"text":""}"#.to_owned()].join("\n"),
    );
    printed(&cluster, "work b.jobs --group g --operator model@1 --limit 3 --exec cat", 0);
    let mut new = cluster.arqon(&["work", "b.jobs", "--group", "g", "--operator", "model@2", "--replays", "only"]);
    let _new = Role::spawn(new.args(["--replay-safe", "--exec", "tr 2 4"]));
    let start = "replay start --source b.jobs --operator model@2 --wait --name";
    printed(&cluster, &format!("{start} all"), 0);
    let diff = |rules: &str| {
        let path = folder.path().join("rules.toml");
        std::fs::write(&path, format!("[[rule]]\nschema = '*'\n{rules}")).unwrap();
        let report = run(cluster.arqon(&["replay", "diff", "all", "--rules"]).arg(path), b"").stdout;
        String::from_utf8(report).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
    };
    for (rules, expected) in
        [("", "changed 1 "), ("ignore = ['(artifacts)']", "changed 1 "), ("ignore = ['n']", "equal 3 ")]
    {
        assert!(diff(rules).contains(expected), "{rules}: {}", diff(rules));
    }
    let filtered = format!("{start} some --filter data.n>0");
    for (command, code) in [(&*filtered, 0), ("replay diff some", 1), ("replay promote some --retire 1", 1)] {
        let text = printed(&cluster, command, code);
        assert!(text.contains("2 jobs were skipped because the filter"), "{command}: {text}");
    }
    cluster.stop();
}
