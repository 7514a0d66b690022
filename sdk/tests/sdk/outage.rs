//! The documented loop, `while let Some(..) = next().await?`, survives an outage.

use std::time::Duration;

use arqon_sdk::{Client, NewEvent, Options, ProducerOptions, WorkerOptions};
use arqon_test_support::fake::Bus;
use tokio::time::timeout;

#[tokio::test]
async fn worker_survives_an_outage_and_next_or_outage_reports_it() {
    let mut bus = Bus::start(1).await;
    bus.state().create("x.jobs", 1);
    bus.state().create("x.results", 1);
    let mut options = Options::new(bus.servers(), "token");
    options.request_timeout = Duration::from_millis(50);
    let client = Client::connect(options.clone()).await.unwrap();
    let mut worker = client.worker("x.jobs", WorkerOptions::default()).await.unwrap();
    bus.kill(0).await;
    let reported = worker.next_or_outage().await.unwrap_err();
    assert!(reported.is_transient(), "{reported}");
    // The outage is reported again within a second, so `next` sees it during this wait.
    let waited = timeout(Duration::from_millis(1_500), worker.next()).await;
    assert!(waited.is_err(), "{waited:?}");
    bus.restart(0).await;
    options.request_timeout = Duration::from_secs(60);
    let producer =
        Client::connect(options).await.unwrap().producer("x.jobs", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new("late")).await.unwrap();
    let job = worker.next().await.unwrap().unwrap();
    assert_eq!(job.event.payload, "late");
    job.finish(NewEvent::new("done")).await.unwrap();
    assert_eq!(bus.state().payloads("x.results", 0), ["done"]);
}
