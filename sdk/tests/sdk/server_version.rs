//! Servers that are too old are refused at once, with the steps to upgrade them.

use arqon_proto::FORMAT_MIN;
use arqon_sdk::{Client, Error, Options, ProducerOptions, WorkerOptions, wire::ErrorCode};
use arqon_test_support::fake::Bus;

/// The address of the node, and of the same node as a Shield.
fn addresses(bus: &Bus) -> [String; 2] {
    [bus.address(0), format!("ws://{}", bus.address(0))]
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Error>) {
    let error = result.map(drop).unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::UnsupportedVersion), "{error}");
    assert!(error.to_string().ends_with("to 0.6.0 or later, then run `arqon cluster finish-upgrade`"), "{error}");
}

#[tokio::test]
async fn an_outdated_server_is_refused_in_the_handshake() {
    let bus = Bus::start(1).await;
    bus.state().is_outdated = true;
    for address in addresses(&bus) {
        assert_refused(Client::connect(Options::new([address], "token")).await);
    }
}

#[tokio::test]
async fn an_emergency_stop_fails_on_an_outdated_server() {
    let bus = Bus::start(1).await;
    bus.state().is_outdated = true;
    for address in addresses(&bus) {
        let client = Client::lazy(Options::new([address], "token")).unwrap();
        assert_refused(client.stop_operator("lamp", true, "smoke").await);
    }
}

#[tokio::test]
async fn a_cluster_below_the_minimum_format_is_refused_until_its_upgrade_is_finished() {
    let bus = Bus::start(1).await;
    bus.state().create("x.jobs", 1);
    for address in addresses(&bus) {
        bus.state().format = Some(FORMAT_MIN - 1);
        bus.state().seen.clear();
        let client = Client::connect(Options::new([address], "token")).await.unwrap();
        assert_refused(client.producer("x.jobs", ProducerOptions::default()).await);
        assert_eq!(bus.state().seen["describe"], 1, "the lookup is not retried");
        assert_refused(client.worker("x.jobs", WorkerOptions::default()).await);
        assert_refused(client.job_at("x.jobs", 0, 0).unwrap().pipeline().await);

        bus.state().format = Some(FORMAT_MIN);
        client.producer("x.jobs", ProducerOptions::default()).await.unwrap();
    }
}
