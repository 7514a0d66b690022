//! Loopback ports for the servers of a local cluster.
//!
//! A node's ports are offsets from a base port, as the default ports are from 7700:
//!
//! ```text
//!   base + 0 client   + 1 peers   + 5 control plane   + 10 Shield   + 15 console   + 20 admin   + 21 Shield admin
//! ```
//!
//! A killed node restarts on the same ports, so they are chosen from below the kernel's ephemeral port range.
//!
//! The ports are not bound while a node is being restored or restarted, so `arqon up` reserves them: it listens on
//! `base + 29`, and other local clusters skip a base whose reservation they cannot get.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

use tokio::net::TcpSocket;
use uuid::Uuid;

use crate::Failure;

/// The base port of the first node of `arqon up`, if those ports are free.
pub const BASE_DEFAULT: u16 = 7700;
/// From the client port to the control plane.
pub const CONTROL_STEP: u16 = arqon_admin::CONTROL_STEP;
/// From the client port to the Shield.
pub const SHIELD_STEP: u16 = 10;
/// From the client port to the console of `arqon up`, which takes any free port if that one is in use.
pub const CONSOLE_STEP: u16 = 15;
/// From the client port to the port for other nodes.
pub const PEER_STEP: u16 = 1;
/// From the client port to the node's admin port.
pub const ADMIN_STEP: u16 = 20;
/// From the client port to the Shield's admin port.
pub const SHIELD_ADMIN_STEP: u16 = 21;
/// Kafka's usual port, for a node that has the default ports.
pub const KAFKA_DEFAULT: u16 = 9092;
/// From the client port to the Kafka listener of any other node.
pub const KAFKA_STEP: u16 = 2;
/// The offsets of the ports that every node and its Shield need.
pub const STEPS: [u16; 6] = [0, PEER_STEP, CONTROL_STEP, SHIELD_STEP, ADMIN_STEP, SHIELD_ADMIN_STEP];

/// Distance between the bases of two nodes.
const STRIDE: u16 = 30;
const RESERVATION_STEP: u16 = STRIDE - 1;
const FIRST: u16 = 20_000;
const SLOT_COUNT: u16 = 400;

/// The ports of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    base: u16,
}

impl Ports {
    /// The default ports of the node at `index`.
    pub fn default_of(index: u16) -> Self {
        Self { base: BASE_DEFAULT + index * STRIDE }
    }

    /// `host:port` for clients.
    pub fn client(self) -> String {
        loopback(self.base)
    }

    /// `host:port` for the other nodes.
    pub fn peer(self) -> String {
        loopback(self.base + PEER_STEP)
    }

    /// `host:port` of the gRPC control plane.
    pub fn control(self) -> String {
        loopback(self.base + CONTROL_STEP)
    }

    /// `host:port` of metrics and health.
    pub fn admin(self) -> String {
        loopback(self.base + ADMIN_STEP)
    }

    /// `host:port` of the Shield.
    pub fn shield(self) -> String {
        loopback(self.base + SHIELD_STEP)
    }

    /// `host:port` of the Shield's metrics and health.
    pub fn shield_admin(self) -> String {
        loopback(self.base + SHIELD_ADMIN_STEP)
    }

    /// Whether all ports are free right now.
    fn free(self) -> bool {
        // Hold all listeners at once, to detect two steps that share a port.
        let held: Option<Vec<TcpListener>> = STEPS.iter().map(|step| listen(self.base + step)).collect();
        held.is_some()
    }

    fn reserve(self) -> Option<Reservation> {
        let listener = listen(self.base.checked_add(RESERVATION_STEP)?)?;
        Some(Reservation { ports: self, listener })
    }

    /// Reserves first, because checking the ports binds them, which could make their owner fail to start.
    fn reserve_if_free(self) -> Option<Reservation> {
        self.reserve().filter(|_| self.free())
    }

    /// Whether a reservation is held or lingers. Unlike a listener, this socket has no `SO_REUSEADDR`.
    fn is_claimed(self) -> bool {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.base + RESERVATION_STEP));
        TcpSocket::new_v4().and_then(|socket| socket.bind(address)).is_err()
    }
}

/// Keeps other local clusters from choosing a node's ports, until it is dropped.
#[derive(Debug)]
pub struct Reservation {
    /// The reserved ports.
    pub ports: Ports,
    listener: TcpListener,
}

impl Reservation {
    /// Reserves the ports of an existing node with this client address. `None` if they are already reserved, or were
    /// not chosen by [`find`].
    pub fn of(client: &str) -> Option<Self> {
        let defaults = (0..super::NODE_COUNT_MAX).map(Ports::default_of);
        defaults.chain(slots()).find(|ports| ports.client() == client)?.reserve()
    }

    /// Makes other clusters prefer other ports for about a minute, even after this process has exited: a connection
    /// stays in `TIME_WAIT` on the side that closes it first.
    ///
    /// # Errors
    /// A loopback connection failed.
    pub fn linger(&self) -> io::Result<()> {
        let _client = TcpStream::connect(self.listener.local_addr()?)?;
        self.listener.accept().map(drop)
    }
}

fn slots() -> impl Iterator<Item = Ports> + Clone {
    (0..SLOT_COUNT).map(|slot| Ports { base: FIRST + slot * STRIDE })
}

pub(super) fn loopback(port: u16) -> String {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string()
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()
}

/// Reserves ports for `count` nodes: the default ones if `prefer_default` is set and all are free, otherwise random ones.
///
/// # Errors
/// No free ports were found.
pub fn find(count: u16, prefer_default: bool) -> Result<Vec<Reservation>, Failure> {
    if prefer_default && let Some(all) = (0..count).map(|index| Ports::default_of(index).reserve_if_free()).collect() {
        return Ok(all);
    }
    let start = (Uuid::new_v4().as_u128() % u128::from(SLOT_COUNT)) as usize;
    let all = slots().cycle().skip(start).take(usize::from(SLOT_COUNT));
    let unclaimed = all.clone().filter(|ports| !ports.is_claimed());
    let found: Vec<_> = unclaimed.chain(all).filter_map(Ports::reserve_if_free).take(usize::from(count)).collect();
    if found.len() < usize::from(count) {
        return Err(Failure::failed(format!("no free loopback ports for {count} nodes")));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn every_server_gets_a_distinct_port() {
        let nodes = find(5, false).unwrap();
        let all: HashSet<String> = nodes
            .iter()
            .flat_map(|Reservation { ports, .. }| {
                [ports.client(), ports.peer(), ports.control(), ports.admin(), ports.shield(), ports.shield_admin()]
            })
            .collect();
        assert_eq!(all.len(), 5 * STEPS.len());
    }

    #[test]
    fn a_port_in_use_is_skipped() {
        let reserved = find(1, false).unwrap();
        let ports = reserved[0].ports;
        let _held = TcpListener::bind(ports.control()).unwrap();
        assert!(!ports.free());
    }

    #[test]
    fn reserved_ports_are_not_chosen_while_nothing_listens_on_them() {
        let reservation = find(1, false).unwrap().remove(0);
        let ports = reservation.ports;
        assert!(ports.reserve_if_free().is_none());
        reservation.linger().unwrap();
        drop(reservation);
        assert!(ports.is_claimed());
    }
}
