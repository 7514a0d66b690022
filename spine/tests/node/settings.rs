//! Settings that nodes share through the metadata: required approval and zones.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::wire::{self, frame::Body};
use arqon_sdk::{Client, ConsumerOptions, From, NewEvent, Options, ProducerOptions};
use arqon_test_cluster::{Cluster, TIMEOUT, until};

/// Whether the first node that serves a poll of `x.jobs` withholds jobs from an unapproved worker.
async fn enforces_approval(cluster: &Cluster) -> bool {
    let mut refusal = None;
    until("the queue has a leader", async || {
        let leader = cluster.leader_of(0, "x.jobs", 0).await;
        let poll = wire::Work {
            topic: "x.jobs".into(),
            group: "g".into(),
            worker: "w".into(),
            jobs_max: 1,
            ..Default::default()
        };
        let mut client = cluster.connect(leader, &cluster.admin()).await;
        if let Ok((Body::Leased(leased), _)) = client.request(Body::Work(poll), &[]).await {
            refusal = Some(leased.not_approved);
        }
        refusal.is_some()
    })
    .await;
    !refusal.unwrap().is_empty()
}

/// A replaced node had lost `require_approval`, and gave a live job to an unapproved version.
#[tokio::test(flavor = "multi_thread")]
async fn approval_holds_everywhere_until_the_last_node_drops_it() {
    let mut cluster = Cluster::start_tuned(3, |config| config.auth.require_approval = config.node == 3).await;
    cluster.create(0, "x.jobs", 1).await.unwrap();
    cluster.stop(2).await;
    for index in 0..2 {
        cluster.stop(index).await;
        cluster.restart(index).await;
    }
    cluster.wait_ready().await;
    assert!(enforces_approval(&cluster).await);
    let differing: Vec<_> = cluster.status(0).await.nodes.iter().map(|node| node.differing_settings.concat()).collect();
    assert_eq!(differing, ["", "", "auth.require_approval"]);

    cluster.configs[2].auth.require_approval = false;
    cluster.restart(2).await;
    until("approval is no longer required", async || !enforces_approval(&cluster).await).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn five_nodes_in_three_zones_survive_the_loss_of_each_zone() {
    let zones = ["a", "a", "b", "b", "c"];
    let mut cluster =
        Cluster::start_tuned(5, |config| config.zone = Some(zones[config.node as usize - 1].into())).await;
    cluster.create(0, "events", 5).await.unwrap();
    let status = cluster.status(0).await;
    assert!(status.zone_risks.is_empty() && status.moves.is_empty(), "{status:?}");
    let mut options = Options::new(cluster.addresses.iter().map(|at| at.client.to_string()), cluster.admin());
    options.request_timeout = TIMEOUT;
    let client = Client::connect(options).await.unwrap();
    let producer = client.producer("events", ProducerOptions::default()).await.unwrap();
    for zone in ["a", "b", "c"] {
        let (lost, left): (Vec<_>, Vec<_>) = (0..5).partition(|index| zones[*index] == zone);
        for index in &lost {
            cluster.stop(*index).await;
        }
        until("every group has a leader", async || {
            let status = cluster.status(left[0]).await;
            let is_noticed = lost.iter().all(|index| !status.nodes[*index].reachable);
            is_noticed && status.metadata_leader > 0 && status.leaderless_count == 0
        })
        .await;
        for _ in 0..10 {
            producer.publish(NewEvent::new(zone)).await.unwrap();
        }
        for index in lost {
            cluster.restart(index).await;
        }
        cluster.wait_ready().await;
    }
    let options = ConsumerOptions { from: From::Earliest, stop_at_end: true, ..Default::default() };
    let mut consumer = client.consumer("events", options).await.unwrap();
    let mut count = 0;
    while consumer.next().await.unwrap().is_some() {
        count += 1;
    }
    assert_eq!(count, 30);
    cluster.shutdown().await;
}
