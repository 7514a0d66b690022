//! Clients that hold on to a node's memory do not block other clients.

use std::time::Duration;

use arqon_proto::{limits, wire};
use arqon_test_cluster::{Client, Cluster, batch, fetch_from};
use futures_util::future::select_all;
use tokio::time::{Instant, timeout};
use wire::frame::Body;

/// Stalled clients are disconnected after 30 s, or after 5 s if others are waiting for their memory. Finishing within
/// this time shows that the 30 s timeout was not needed.
const BEFORE_STALL_TIMEOUT: Duration = Duration::from_secs(25);

/// Forty clients fetch far more than the node's memory budget, and never read the responses.
#[tokio::test(flavor = "multi_thread")]
async fn clients_that_do_not_read_do_not_block_others() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, "events", 1).await.unwrap();
    let mut client = cluster.connect(0, &cluster.admin()).await;
    let payload = "x".repeat(limits::PAYLOAD_SIZE_MAX);
    for _ in 0..8 {
        client.produce("events", 0, batch(&[&payload])).await.unwrap();
    }
    let mut stalled = Vec::new();
    for _ in 0..40 {
        let mut greedy = cluster.connect(0, &cluster.admin()).await;
        for _ in 0..20 {
            greedy.send(Body::Fetch(fetch_from("events", 0)), &[]).await;
        }
        stalled.push(greedy);
    }
    client.produce("events", 0, batch(&["small"])).await.unwrap();
    for offset in 0..8 {
        let fetch = client.fetch(fetch_from("events", offset));
        let fetched =
            timeout(BEFORE_STALL_TIMEOUT, fetch).await.expect("a response despite the stalled clients").unwrap();
        assert_eq!(fetched[0].len(), payload.len());
    }
    // Another client fetches as much and reads it, and gets every response. The stalled clients may have been
    // disconnected by now.
    let mut late = cluster.connect(0, &cluster.admin()).await;
    for _ in 0..20 {
        late.send(Body::Fetch(fetch_from("events", 0)), &[]).await;
    }
    for _ in 0..20 {
        let (_, fetched) = late.receive().await.unwrap();
        assert!(!arqon_test_cluster::payloads(fetched.unwrap().1).is_empty());
    }
    drop((stalled, client, late));
    cluster.shutdown().await;
}

/// Clients send the start of a maximum-size frame and stall. Small requests still succeed; large ones wait until the
/// stalled clients are disconnected.
#[tokio::test(flavor = "multi_thread")]
async fn partial_frames_do_not_block_other_clients() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, "events", 1).await.unwrap();
    let mut client = cluster.connect(0, &cluster.admin()).await;
    let mut partial = Vec::new();
    for _ in 0..=limits::PARTIAL_FRAMES_TOTAL_MAX / limits::FRAME_SIZE_MAX {
        let mut half: Client = cluster.connect(0, &cluster.admin()).await;
        half.send_bytes(&(limits::FRAME_SIZE_MAX as u32 - 4).to_le_bytes()).await;
        half.send_bytes(&[0; 1_000]).await;
        partial.push(half);
    }
    let begin = Instant::now();
    for text in ["a", "b", "c"] {
        client.produce("events", 0, batch(&[text])).await.unwrap();
    }
    assert_eq!(client.fetch(fetch_from("events", 0)).await.unwrap(), ["a", "b", "c"]);
    let large = "x".repeat(limits::PAYLOAD_SIZE_MAX);
    client.produce("events", 0, batch(&[&large])).await.unwrap();
    // Any client but the last to arrive, which was waiting for memory too and now has it.
    let (response, at, _) = select_all(partial.iter_mut().map(|half| Box::pin(half.receive()))).await;
    let error = response.unwrap().1.unwrap_err();
    assert_eq!(error.field, "frame", "{error:?}");
    assert!(error.message.contains("timed out waiting for the rest"), "{}", error.message);
    assert!(partial[at].receive().await.is_none(), "closed");
    assert!(begin.elapsed() < BEFORE_STALL_TIMEOUT);
    drop((partial, client));
    cluster.shutdown().await;
}
