//! Every operation against every permission, and workers whose token lacks one.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeSet;

use arqon_proto::{Need, wire};
use arqon_sdk::{NewEvent, Options, Outcome, WorkerOptions};
use arqon_test_cluster::{
    Cluster, batch, fetch_from,
    operations::{TOKENS, calls, frames, mint, prepare},
};
use prost::Message;
use wire::{ErrorCode, frame::Body};

#[test]
fn every_operation_has_a_row() {
    let rows: BTreeSet<_> = frames(true).iter().map(|frame| frame.message).collect();
    let (_, bodies) = include_str!("../../../proto/proto/arqonbus/v1/frame.proto").split_once("oneof body {").unwrap();
    let mut requests = BTreeSet::new();
    for field in bodies.split_once('}').unwrap().0.lines().filter_map(|line| Some(line.split_once(';')?.0.trim())) {
        let message = field.split(' ').next().unwrap();
        let number = field.rsplit(' ').next().unwrap();
        let mut frame = Vec::new();
        prost::encoding::bytes::encode(number.parse().unwrap(), &Vec::<u8>::new(), &mut frame);
        if Need::of(&wire::Frame::decode(&*frame).unwrap().body.unwrap()).is_some() {
            requests.insert(message);
        }
    }
    assert_eq!(rows, requests);

    let rows: BTreeSet<_> = calls().iter().map(|call| call.method.replace('_', "")).collect();
    let service = include_str!("../../../proto/proto/arqonbus/v1/control.proto").lines();
    let methods = service.filter_map(|line| Some(line.trim().strip_prefix("rpc ")?.split_once('(')?.0.to_lowercase()));
    assert_eq!(rows, methods.collect());
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_is_allowed_to_exactly_the_tokens_of_its_row() {
    let mut wrong = Vec::new();
    for is_strict in [false, true] {
        let cluster = Cluster::start_tuned(1, |config| config.auth.strict_permissions = is_strict).await;
        prepare(&cluster).await;
        let control = cluster.control(0).await;
        for name in TOKENS {
            let token = mint(&cluster, name);
            let mut client = cluster.connect(0, &token).await;
            for frame in frames(is_strict) {
                let response = client.request(frame.body.clone(), &[]).await;
                let is_allowed = !response.is_err_and(|error| error.code() == ErrorCode::AuthorizationDenied);
                if is_allowed != frame.allowed.contains(name) {
                    wrong.push(format!("strict {is_strict}, {name:?} allowed {is_allowed}: {:?}", frame.body));
                }
            }
            for call in calls() {
                let is_allowed = (call.run)(control.clone(), token.clone()).await;
                if is_allowed != call.allowed.contains(name) {
                    wrong.push(format!("strict {is_strict}, {name:?} allowed {is_allowed}: {}", call.method));
                }
            }
        }
        cluster.shutdown().await;
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// A node with two jobs in `a.jobs`.
async fn queue(is_strict: bool) -> Cluster {
    let cluster = Cluster::start_tuned(1, |config| config.auth.strict_permissions = is_strict).await;
    cluster.create(0, "a.jobs", 1).await.unwrap();
    cluster.connect(0, &cluster.admin()).await.produce("a.jobs", 0, batch(&["one", "two"])).await.unwrap();
    cluster
}

async fn connect(cluster: &Cluster, permissions: &str) -> arqon_sdk::Client {
    let options = Options::new([cluster.addresses[0].client.to_string()], mint(cluster, permissions));
    arqon_sdk::Client::connect(options).await.unwrap()
}

async fn worker(client: &arqon_sdk::Client) -> arqon_sdk::Worker {
    client.worker("a.jobs", WorkerOptions { group: "g".into(), parallelism: 1, ..Default::default() }).await.unwrap()
}

/// Offset and attempt of the jobs that another worker gets now.
async fn attempts(cluster: &Cluster, count: usize) -> BTreeSet<(u64, u32)> {
    let mut worker = worker(&connect(cluster, "role admin").await).await;
    let mut attempts = BTreeSet::new();
    for _ in 0..count {
        let job = worker.next().await.unwrap().unwrap();
        attempts.insert((job.event.offset, job.attempt));
        job.ack().await.unwrap();
    }
    attempts
}

fn assert_denied<T: std::fmt::Debug>(result: Result<T, arqon_sdk::Error>, permission: &str) {
    let error = result.unwrap_err();
    assert!(error.code() == Some(ErrorCode::AuthorizationDenied) && error.to_string().contains(permission), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_mode_rejects_an_unauthorized_worker_before_its_first_job() {
    let cluster = queue(true).await;
    for (permissions, missing) in [
        ("subscribe:* execute:*", "publish:a.results"),
        ("read:* publish:*", "subscribe:a.jobs"),
        ("subscribe:a.jobs/other publish:*", "subscribe:a.jobs/g"),
    ] {
        let client = connect(&cluster, permissions).await;
        assert_denied(client.check_worker("a.jobs", "g").await, missing);
        assert_denied(worker(&client).await.next().await, missing);
    }
    connect(&cluster, "subscribe:a.jobs/g publish:a.results").await.check_worker("a.jobs", "g").await.unwrap();
    assert_eq!(attempts(&cluster, 2).await, [(0, 1), (1, 1)].into());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_strict_mode_a_client_that_can_lease_a_job_can_write_its_result() {
    let cluster = queue(false).await;
    let client = connect(&cluster, "subscribe:a.jobs").await;
    worker(&client).await.next().await.unwrap().unwrap().finish(NewEvent::new("done")).await.unwrap();
    let mut reader = cluster.connect(0, &mint(&cluster, "read:*")).await;
    assert_eq!(reader.fetch(fetch_from("a.results", 0)).await.unwrap(), ["done"]);
    assert_denied(client.check_worker("a.jobs", "g").await, "publish:a.results");
    for permissions in ["subscribe:a.*", "subscribe:a.jobs execute:t"] {
        connect(&cluster, permissions).await.check_worker("a.jobs", "g").await.unwrap();
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_loses_a_permission_stops_without_using_an_attempt() {
    let cluster = queue(true).await;
    for (next_token, missing) in [("read:*", "publish:a.results"), ("", "a.results")] {
        let client = connect(&cluster, "subscribe:a.jobs publish:a.results").await;
        let mut worker = worker(&client).await;
        let job = worker.next().await.unwrap().unwrap();
        client.renew_token(mint(&cluster, next_token)).await.unwrap();
        assert_denied(job.finish(NewEvent::new("done")).await, missing);
        job.fail("no result").await.unwrap();
        assert_denied(worker.next().await, missing);
    }
    assert_eq!(attempts(&cluster, 2).await, [(0, 1), (1, 1)].into());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_without_artifact_permissions_stops_without_using_an_attempt() {
    let cluster = queue(true).await;
    let input = connect(&cluster, "role admin").await.artifact_writer("a.jobs").await.unwrap().finish().await.unwrap();
    for is_put in [false, true] {
        let reads = if is_put { "read:a.artifacts" } else { "" };
        let client = connect(&cluster, &format!("subscribe:a.jobs publish:a.results {reads}")).await;
        let mut worker = worker(&client).await;
        let job = worker.next().await.unwrap().unwrap();
        let used = match is_put {
            true => client.artifact_writer("a.jobs").await.unwrap().finish().await.map(drop),
            false => client.artifact_reader(&input).await.map(drop),
        };
        assert_denied(used, "a.artifacts");
        assert_denied(job.finish(NewEvent::new("no access").outcome(Outcome::Failed)).await, "a.artifacts");
        job.fail("no access").await.unwrap();
        assert_denied(worker.next().await, "a.artifacts");
    }
    assert_eq!(attempts(&cluster, 2).await, [(0, 1), (1, 1)].into());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_of_one_group_settles_the_jobs_of_replays_only_as_an_operator() {
    let cluster = queue(true).await;
    let ack = Body::Ack(wire::Ack { topic: "a.jobs".into(), group: "replay/r-1".into(), ..Default::default() });
    for (execute, is_denied) in [("execute:t", false), ("", true)] {
        let token = mint(&cluster, &format!("subscribe:a.jobs/g publish:a.results {execute}"));
        let response = cluster.connect(0, &token).await.request(ack.clone(), &[]).await;
        assert_eq!(response.is_err_and(|error| error.code() == ErrorCode::AuthorizationDenied), is_denied);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_may_only_publish_lists_and_cancels_only_its_own_jobs() {
    let cluster = queue(true).await;
    let token = |subject: &str, permissions: &[&str]| {
        cluster
            .signer
            .mint(&arqon_proto::Claims { sub: subject.into(), ..cluster.claims("acme", permissions) })
            .unwrap()
    };
    let mut ada = cluster.connect(0, &token("ada", &["publish:a.jobs"])).await;
    let mut bob = cluster.connect(0, &token("bob", &["publish:a.jobs"])).await;
    let mut reader = cluster.connect(0, &token("eve", &["publish:a.jobs", "read:a.results"])).await;
    ada.produce("a.jobs", 0, batch(&["of ada"])).await.unwrap();
    bob.produce("a.jobs", 0, batch(&["of bob"])).await.unwrap();
    for (client, expected) in [(&mut ada, vec![2]), (&mut bob, vec![3]), (&mut reader, vec![3, 2, 1, 0])] {
        let list = wire::ListJobs { topic: "a.jobs".into(), ..Default::default() };
        let (answer, _) = client.request(Body::ListJobs(list.into()), &[]).await.unwrap();
        let Body::JobList(page) = answer else { panic!("{answer:?}") };
        assert_eq!(page.jobs.iter().map(|job| job.offset).collect::<Vec<_>>(), expected);
    }
    let cancel = |offset| Body::CancelJob(wire::CancelJob { topic: "a.jobs".into(), offset, ..Default::default() });
    for offset in [0, 3] {
        assert_eq!(ada.request(cancel(offset), &[]).await.unwrap_err().code(), ErrorCode::AuthorizationDenied);
    }
    ada.request(cancel(2), &[]).await.unwrap();
    reader.request(cancel(3), &[]).await.unwrap();
    cluster.shutdown().await;
}
