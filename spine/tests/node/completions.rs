//! The `Complete` and `WatchWork` requests.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::wire::{self, ErrorCode, frame::Body};
use arqon_test_cluster::{Client, Cluster, batch, payloads, until};
use prost::Message;

fn work(worker: &str, wait_ms: u32) -> wire::Work {
    wire::Work {
        topic: "a.jobs".into(),
        group: "g".into(),
        worker: worker.into(),
        jobs_max: 1,
        wait_ms,
        ..Default::default()
    }
}

fn completion(leased: &wire::Leased) -> Box<wire::Complete> {
    let wire::Lease { offset, attempt, token, .. } = leased.leases[0].clone();
    let leases = vec![wire::LeaseRef { offset, attempt }];
    Box::new(wire::Complete {
        produce: Some(wire::Produce { topic: "a.results".into(), lease_tokens: vec![token], ..Default::default() }),
        ack: Some(wire::Ack { topic: "a.jobs".into(), group: "g".into(), leases, ..Default::default() }),
        next: Some(work("w", 0)),
    })
}

async fn complete(
    client: &mut Client,
    request: Box<wire::Complete>,
) -> Result<(wire::Completed, Vec<String>), ErrorCode> {
    match client.request(Body::Complete(request), &[batch(&["result"])]).await.map_err(|error| error.code())? {
        (Body::Completed(completed), body) => Ok((*completed, payloads(body))),
        other => panic!("{other:?}"),
    }
}

async fn watch(client: &mut Client, add: &[(u64, wire::Work)], wait_ms: u32) -> wire::WorkReady {
    let add =
        add.iter().map(|(id, work)| wire::WorkWatch { id: *id, work: work.encode_to_vec().into(), partition_count: 1 });
    let request = wire::WatchWork { add: add.collect(), wait_ms, ..Default::default() };
    let (Body::WorkReady(ended), _) = client.request(Body::WatchWork(request), &[]).await.unwrap() else { panic!() };
    ended
}

async fn queue() -> (Cluster, Client) {
    let cluster = Cluster::start(1).await;
    cluster.create(0, "a.jobs", 1).await.unwrap();
    let client = cluster.connect(0, &cluster.admin()).await;
    (cluster, client)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_settled_and_the_next_one_leased_only_if_the_result_commits() {
    let (_cluster, mut client) = queue().await;
    for job in ["first", "second", "third"] {
        client.produce("a.jobs", 0, batch(&[job])).await.unwrap();
    }
    let (leased, _) = client.work(work("w", 30_000)).await.unwrap();
    assert!(leased.can_complete);
    let changes: [fn(&mut wire::Produce); 3] = [
        |produce| produce.lease_tokens = vec!["invalid".into()],
        |produce| produce.lease_tokens.clear(),
        |produce| produce.set_durability(wire::Durability::LeaderReceived),
    ];
    for change in changes {
        let mut request = completion(&leased);
        change(request.produce.as_mut().unwrap());
        assert_eq!(complete(&mut client, request).await.unwrap_err(), ErrorCode::ValidationError);
    }
    let (completed, jobs) = complete(&mut client, completion(&leased)).await.unwrap();
    assert_eq!((completed.settled.unwrap().lost, jobs), (vec![], vec!["second".to_owned()]));
    assert_eq!(complete(&mut client, completion(&leased)).await.unwrap_err(), ErrorCode::Duplicate);
    assert_eq!(client.work(work("w", 30_000)).await.unwrap().1, ["third"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_requests_inside_others_need_their_own_permissions() {
    let (cluster, mut client) = queue().await;
    client.produce("a.jobs", 0, batch(&["first", "second"])).await.unwrap();
    let (leased, _) = client.work(work("w", 30_000)).await.unwrap();
    let mut other = cluster.connect(0, &cluster.token("acme", &["publish:a.results"])).await;
    let (completed, _) = complete(&mut other, completion(&leased)).await.unwrap();
    assert_eq!((completed.settled, completed.leased), (None, None));
    assert_eq!(watch(&mut other, &[(1, work("w", 0))], 30_000).await.interrupted, [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_takes_no_job_and_others_wake_if_its_worker_does_not_come() {
    let (_cluster, mut client) = queue().await;
    assert!(client.work(work("w", 0)).await.unwrap().0.can_watch);
    let watches = Vec::from_iter((0..8).map(|id| (id, work(&format!("w{id}"), 0))));
    assert_eq!(watch(&mut client, &watches, 0).await, wire::WorkReady::default());
    client.produce("a.jobs", 0, batch(&["job"])).await.unwrap();
    let mut ready_count = 0;
    until("all watches are ready", async || {
        ready_count += watch(&mut client, &[], 30_000).await.ready.len();
        ready_count == watches.len()
    })
    .await;
    assert_eq!(client.work(work("w", 30_000)).await.unwrap().0.leases[0].attempt, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_never_see_the_grant_in_the_entry_of_a_job() {
    let (cluster, mut client) = queue().await;
    let mut worker = cluster.connect(0, &cluster.admin()).await;
    until("a job shares an entry with its grant", async || {
        worker.send(Body::Work(work("w", 30_000)), &[]).await;
        let before = cluster.metric(0, "arqon_log_appended_entries_total").await;
        let offset = client.produce("a.jobs", 0, batch(&["job"])).await.unwrap().base_offset;
        let (_, mut body) = worker.receive().await.unwrap().1.unwrap();
        let leased = arqon_proto::Batch::split_from(&mut body).unwrap();
        assert_eq!((leased.header.base_offset.0, leased.stamps.len()), (offset, 0));
        let fetch = Body::Fetch(wire::Fetch { topic: "a.jobs".into(), offset, ..Default::default() });
        let fetched = arqon_proto::Batch::split_from(&mut client.request(fetch, &[]).await.unwrap().1).unwrap();
        assert_eq!((fetched.header.time_ms, fetched.stamps.len()), (leased.header.time_ms, 0));
        cluster.metric(0, "arqon_log_appended_entries_total").await == before + 1
    })
    .await;
}
