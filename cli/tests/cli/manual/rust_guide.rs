//! Runs the functions of docs/guides/rust.md. `sdk/tests/sdk/readme.rs` checks that the page shows this code.

#[expect(dead_code, reason = "its `main` would read the arguments of the test binary")]
#[path = "../../../../sdk/examples/orders.rs"]
mod orders;

use std::time::Duration;

use arqon_sdk::ConsumerOptions;
use tokio::time::timeout;

use crate::composing::connect;
use crate::running::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn the_order_gets_its_result() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    let client = connect(&cluster).await;
    orders::publish(&client).await.unwrap();
    let mut results = client.consumer("orders.results", ConsumerOptions::default()).await.unwrap();
    let result = tokio::select! {
        ended = Box::pin(orders::work(&client)) => panic!("the worker ended: {ended:?}"),
        ended = Box::pin(orders::read(&client)) => panic!("the reader ended: {ended:?}"),
        result = timeout(Duration::from_secs(60), results.next()) => result.unwrap().unwrap().unwrap(),
    };
    assert_eq!(result.payload, "TWO CUPS");
}
