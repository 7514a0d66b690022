//! The Kafka listeners of `arqon up`. testing/kafka tests them with real clients.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use arqon_spine::{Config, Kafka};

use crate::running::{Cluster, arqon, prepare, succeed};

fn section(data: &Path, node: u32) -> Kafka {
    Config::load(&data.join(format!("node-{node}.toml"))).unwrap().kafka.unwrap()
}

#[test]
fn every_node_gets_a_listener_and_keeps_it() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    prepare(3, data);
    // As an earlier release wrote it.
    let file = data.join("node-1.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().split_once("[kafka]").unwrap().0).unwrap();
    let cluster = Cluster::start(3, data);
    for kafka in [1, 2, 3].map(|node| section(data, node)) {
        assert!(kafka.auto_create_topics);
        TcpStream::connect(kafka.listen).unwrap();
    }
    let printed = succeed(arqon(&["up", "--prepare", "--data"]).arg(data), b"");
    assert!(printed.contains(&format!("kcat -b {} ", cluster.text("kafka_bootstrap"))), "{printed}");
    assert_eq!(cluster.text("kafka_bootstrap"), [1, 2, 3].map(|node| section(data, node).listen).join(","));
    assert_eq!(cluster.text("kafka"), section(data, 1).listen);
}

#[test]
fn a_listener_moves_when_another_server_has_taken_the_default_port() {
    const DEFAULT: &str = "127.0.0.1:9092";
    // If another process has the port, it could release it at any time.
    let Ok(_held) = TcpListener::bind(DEFAULT) else { return };
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    prepare(1, data);
    let file = data.join("node-1.toml");
    let free = section(data, 1).listen;
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(&free, DEFAULT)).unwrap();
    let cluster = Cluster::start(1, data);
    assert_ne!(cluster.text("kafka"), DEFAULT);
    assert_eq!(cluster.text("kafka"), section(data, 1).listen);
}
