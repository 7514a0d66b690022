//! Certificates are renewed without a restart, and a node that would fail to restart is not safe to stop.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::TokenKeyPair;
use arqon_sdk::{Client, NewEvent, Options, ProducerOptions};
use arqon_spine::Tls;
use arqon_test_cluster::{Certificates, Cluster, TIMEOUT, until};

fn write(files: &Tls, certificates: &Certificates) {
    for (path, text) in [(&files.certificate_file, &certificates.certificate), (&files.key_file, &certificates.key)] {
        std::fs::write(path, text).unwrap();
    }
}

/// Whether node `index` presents a certificate signed by `ca`.
async fn presents(cluster: &Cluster, index: usize, ca: &str) -> bool {
    let mut options = Options::new([cluster.addresses[index].client.to_string()], cluster.admin());
    options.ca = Some(ca.as_bytes().to_vec());
    Client::connect(options).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn renewed_certificates_are_reloaded_and_invalid_ones_are_ignored() {
    let old = Certificates::generate();
    let new = old.replacement();
    let ended = old.ended();
    let mut cluster = Cluster::start_with(3, Some(&old)).await;
    let files = cluster.configs[0].tls.clone().unwrap();
    std::fs::write(&files.ca_file, format!("{}{}{}", old.ca, new.ca, ended.ca)).unwrap();
    write(&files, &new);
    for index in 0..3 {
        until("the node presents the new certificate", async || presents(&cluster, index, &new.ca).await).await;
    }
    cluster.ca = Some(new.ca.clone().into_bytes());
    cluster.create(0, "events", 3).await.unwrap();
    cluster.stop(1).await;
    cluster.restart(1).await;
    until("the restarted node is ready", async || cluster.get(1, "/readyz").await.0 == 200).await;
    until("the node is safe to stop", async || cluster.get(0, "/may-stop").await.0 == 200).await;
    assert!(cluster.metric(0, "arqon_certificate_expiry_timestamp_seconds").await > 60_000_000_000);

    write(&files, &ended);
    let (status, text) = cluster.get(0, "/may-stop").await;
    assert!(status == 503 && text.contains("would fail to restart: tls.certificate_file: "), "{text}");
    assert!(text.contains("it has expired"), "{text}");
    let is_reported =
        async || cluster.status(0).await.nodes[2].problems.iter().any(|text| text.contains("it has expired"));
    until("the cluster status reports the expired certificate", is_reported).await;
    assert!(presents(&cluster, 2, &new.ca).await, "the valid certificate stays in use");
    std::fs::remove_file(&files.key_file).unwrap();
    let (status, text) = cluster.get(0, "/may-stop").await;
    assert!(status == 503 && text.contains("tls.key_file"), "{text}");
    write(&files, &new);
    until("the node is safe to stop again", async || cluster.get(0, "/may-stop").await.0 == 200).await;
    cluster.shutdown().await;
}

/// Node 2 is configured with the public key of another cluster.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_with_the_wrong_token_key_reports_it_and_gives_up_leadership() {
    let folder = tempfile::tempdir().unwrap();
    let other = folder.path().join("other.pub.pem");
    std::fs::write(&other, TokenKeyPair::generate().unwrap().public_key_pem).unwrap();
    let cluster = Cluster::start_tuned(3, |config| {
        if config.node == 2 {
            config.auth.keys[0].public_key_file.clone_from(&other);
        }
    })
    .await;
    cluster.create(0, "events", 6).await.unwrap();
    until("the node detects the missing key", async || cluster.metric(1, "arqon_token_keys_lacking").await == 1).await;
    let problems = cluster.status(0).await.nodes.swap_remove(1).problems;
    assert!(problems.iter().any(|text| text.contains("rejects tokens that most nodes accept")), "{problems:?}");
    assert_eq!(cluster.metric(0, "arqon_token_keys_lacking").await, 0);

    let servers = [1, 0, 2].map(|index: usize| cluster.addresses[index].client.to_string());
    let mut options = Options::new(servers, cluster.admin());
    options.request_timeout = TIMEOUT;
    let producer =
        Client::connect(options).await.unwrap().producer("events", ProducerOptions::default()).await.unwrap();
    for number in 0..60 {
        producer.publish(NewEvent::new("x").key(number.to_string())).await.unwrap();
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_do_not_lock_administrators_out() {
    let cluster = Cluster::start_with(1, Some(&Certificates::generate())).await;
    let mut silent = Vec::new();
    for _ in 0..300 {
        silent.push(tokio::net::TcpStream::connect(cluster.addresses[0].control).await.unwrap());
    }
    assert_eq!(cluster.status(0).await.answered_by, 1);
    let is_open = silent[0].try_read(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
    assert!(is_open, "the response did not wait for a handshake to time out");
    drop(silent);
    cluster.shutdown().await;
}
