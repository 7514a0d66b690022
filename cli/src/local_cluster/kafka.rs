//! The `[kafka]` section of a local cluster's nodes.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};

use super::ports::{self, KAFKA_DEFAULT, KAFKA_STEP, Ports};
use super::{Layout, NodeAddresses, read_text, write};
use crate::Failure;

impl Layout {
    /// Gives a listener to each node that has none: a new one, or one that an earlier release configured.
    pub(super) fn add_kafka(&mut self) -> Result<(), Failure> {
        let uses_default = (0..).zip(&self.addresses).all(|(index, node)| {
            node.kafka.is_empty() && node.client == Ports::default_of(index).client() && !is_in_use(&default_of(index))
        });
        let files: Vec<_> = self.node_files().collect();
        for ((index, node), file) in (0..).zip(&mut self.addresses).zip(files) {
            if node.kafka.is_empty() {
                node.kafka = if uses_default { default_of(index) } else { free_address(node)? };
                let section = format!("\n[kafka]\nlisten = \"{}\"\nauto_create_topics = true\n", node.kafka);
                write(&file, (read_text(&file)? + &section).as_bytes())?;
            }
        }
        Ok(())
    }

    /// Moves the listeners whose default port another server, such as Kafka, has taken since the last run.
    pub(super) fn avoid_kafka_conflicts(&mut self) -> Result<(), Failure> {
        let files: Vec<_> = self.node_files().collect();
        for ((index, node), file) in (0..).zip(&mut self.addresses).zip(files) {
            let taken = default_of(index);
            let text = read_text(&file)?;
            // Without its client port the node cannot start anyway.
            if node.kafka == taken && text.contains(&taken) && is_in_use(&taken) && !is_in_use(&node.client) {
                node.kafka = free_address(node)?;
                write(&file, text.replace(&taken, &node.kafka).as_bytes())?;
                eprintln!("arqon: warning: {taken} is in use; its Kafka listener has moved to {}", node.kafka);
            }
        }
        Ok(())
    }

    /// The listeners of all nodes, as Kafka's `bootstrap.servers`.
    #[must_use]
    pub fn kafka_bootstrap(&self) -> String {
        self.addresses.iter().map(|node| node.kafka.as_str()).collect::<Vec<_>>().join(",")
    }

    /// The listener of the first node.
    #[must_use]
    pub fn kafka(&self) -> &str {
        self.addresses.first().map_or("", |node| &node.kafka)
    }
}

fn default_of(index: u16) -> String {
    ports::loopback(KAFKA_DEFAULT + index)
}

/// Prefers a port among the node's others, which no other local cluster chooses.
fn free_address(node: &NodeAddresses) -> Result<String, Failure> {
    let client = node.client.parse::<SocketAddr>().ok().filter(|client| client.ip().is_loopback());
    match client.map(|client| SocketAddr::new(client.ip(), client.port().saturating_add(KAFKA_STEP))) {
        Some(address) if TcpListener::bind(address).is_ok() => Ok(address.to_string()),
        _ => Ok(ports::find(1, false)?[0].ports.client()),
    }
}

fn is_in_use(address: &str) -> bool {
    TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}
