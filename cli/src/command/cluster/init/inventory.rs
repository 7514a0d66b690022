//! The hosts of a cluster, as given on the command line and recorded in `cluster.toml`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::str::FromStr;

use arqon_proto::check_tenant;
use arqon_proto::limits::PEER_COUNT_MAX;
use rustls::pki_types::DnsName;
use serde::{Deserialize, Serialize};

use super::tree::read;
use crate::Failure;
use crate::local_cluster::ports::{BASE_DEFAULT, KAFKA_DEFAULT, KAFKA_STEP, SHIELD_ADMIN_STEP, STEPS};

/// The inventory's file name.
pub const FILE: &str = "cluster.toml";
const PORT_MAX: u16 = u16::MAX - SHIELD_ADMIN_STEP;

/// Parses a DNS name or an IP address into its canonical form.
pub fn parse_name(text: &str) -> Result<String, String> {
    match text.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() => {
            Err(format!("{ip} is not a host's address; use the one that other nodes connect to"))
        }
        Ok(ip) => Ok(ip.to_string()),
        Err(_) if DnsName::try_from(text).is_ok() => Ok(text.trim_end_matches('.').to_ascii_lowercase()),
        Err(_) => Err(format!("{text:?} is neither a DNS name nor an IP address; write one such as bus1.example.com")),
    }
}

/// Checks the name of a zone.
pub fn parse_zone(text: &str) -> Result<String, String> {
    arqon_spine::Config::check_zone(text).map(|()| text.to_owned()).map_err(|error| error.problem)
}

/// The value of `--host`.
#[derive(Clone, Debug)]
pub struct Address {
    /// DNS name or IP address.
    pub host: String,
    port: u16,
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains([',', '/']) {
            return Err("give one host for each --host, without a scheme, such as bus1.example.com:7700".to_owned());
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if text.parse::<Ipv6Addr>().is_err() && !text.ends_with(']') => {
                (host, port.parse().map_err(|_| format!("{port:?} is not a port; use 1 to {PORT_MAX}"))?)
            }
            _ => (text, BASE_DEFAULT),
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        Ok(Self { host: parse_name(host)?, port })
    }
}

fn loopback(host: &str) -> Option<IpAddr> {
    if host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { host.parse().ok().filter(IpAddr::is_loopback) }
}

/// A node and its Shield.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Host {
    /// The node's id.
    pub node: u32,
    /// DNS name or IP address.
    pub host: String,
    /// The client port, from which the others are offset.
    port: u16,
    listen: IpAddr,
    /// The node's data directory.
    pub data: String,
    /// Its availability zone or rack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

impl Host {
    /// The advertised `host:port` of the port that is `step` above the client port.
    pub fn address(&self, step: u16) -> String {
        let port = self.port + step;
        if self.host.contains(':') { format!("[{}]:{port}", self.host) } else { format!("{}:{port}", self.host) }
    }

    /// The address to listen on for that port.
    pub fn listen_address(&self, step: u16) -> SocketAddr {
        SocketAddr::new(self.listen, self.port + step)
    }

    /// From the client port to the Kafka listener.
    pub fn kafka_step(&self) -> u16 {
        if self.port == BASE_DEFAULT { KAFKA_DEFAULT - BASE_DEFAULT } else { KAFKA_STEP }
    }

    fn identity(&self) -> String {
        loopback(&self.host).map_or(self.host.clone(), |ip| ip.to_string())
    }

    /// The name of its directory under `hosts/`.
    pub fn directory(&self) -> String {
        if self.port == BASE_DEFAULT { self.host.clone() } else { format!("{}-{}", self.host, self.port) }
    }

    fn check_against(&self, other: &Self) -> Result<(), String> {
        let address = self.address(0);
        let other_address = other.address(0);
        if self.node == other.node {
            return Err(format!("{address} and {other_address} are both node {}; give each its own id", self.node));
        }
        if loopback(&self.host).is_some() != loopback(&other.host).is_some() {
            return Err(format!(
                "{address} and {other_address} cannot reach each other; use loopback addresses for all hosts or none"
            ));
        }
        let is_shared = |step: &u16| STEPS.iter().any(|other_step| self.port + step == other.port + other_step);
        if self.identity() == other.identity() && STEPS.iter().any(is_shared) {
            return Err(format!(
                "{address} needs ports that node {} ({other_address}) uses; list a host once, or with ports 30 apart",
                other.node
            ));
        }
        Ok(())
    }
}

/// What a later run needs to know about the cluster, apart from keys.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inventory {
    /// The cluster's name.
    pub name: String,
    /// Names in every Shield's certificate, in addition to its host's.
    pub shield_names: BTreeSet<String>,
    /// In the order in which they were added.
    pub hosts: Vec<Host>,
}

impl Inventory {
    /// A cluster without hosts.
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), shield_names: BTreeSet::new(), hosts: Vec::new() }
    }

    /// Reads the inventory in `directory`, which an administrator may have edited.
    pub fn load(directory: &Path) -> Result<Self, Failure> {
        let invalid = |problem: String| Failure::failed(problem).at(directory.join(FILE).display());
        let inventory: Self = toml::from_str(&read(directory, FILE)?).map_err(|error| invalid(error.to_string()))?;
        check_tenant("name", &inventory.name).map_err(|error| invalid(error.to_string()))?;
        for name in inventory.hosts.iter().map(|host| &host.host).chain(&inventory.shield_names) {
            parse_name(name).map_err(invalid)?;
        }
        inventory.check().map_err(invalid)?;
        Ok(inventory)
    }

    /// The text of its file.
    pub fn to_toml(&self) -> Result<String, Failure> {
        let text = toml::to_string(self).map_err(Failure::failed)?;
        Ok(format!("# Read by `arqon cluster init --from`. Delete a host here after removing its node.\n{text}"))
    }

    /// Adds hosts under the next node ids. `zones` has one entry for each, or none.
    pub fn add(
        &mut self,
        addresses: &[Address],
        zones: &[String],
        data: &Path,
        listen: Option<IpAddr>,
    ) -> Result<(), Failure> {
        let data = data.to_str().ok_or_else(|| Failure::usage("--data is not valid UTF-8; choose another path"))?;
        let has_zones = !zones.is_empty() || self.hosts.iter().any(|host| host.zone.is_some());
        if has_zones && zones.len() != addresses.len() {
            return Err(Failure::usage("in a cluster with zones, give one --zone for each --host, in the same order"));
        }
        let known_count = self.hosts.len();
        for (index, Address { host, port }) in addresses.iter().enumerate() {
            let any: IpAddr =
                if host.contains(':') { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
            self.hosts.push(Host {
                node: self.hosts.iter().map(|host| host.node).max().unwrap_or(0).saturating_add(1),
                host: host.clone(),
                port: *port,
                listen: listen.or(loopback(host)).unwrap_or(any),
                data: data.to_owned(),
                zone: zones.get(index).cloned(),
            });
        }
        for index in known_count..self.hosts.len() {
            if !self.has_own_machine(&self.hosts[index]) {
                let host = &mut self.hosts[index];
                host.data = format!("{}/node-{}", data.trim_end_matches('/'), host.node);
            }
        }
        self.check().map_err(|problem| Failure::usage(problem).at("--host"))
    }

    /// Checks that no other node on the machine of `host` needs the port of its Kafka listener.
    pub fn check_kafka_port(&self, host: &Host) -> Result<(), Failure> {
        let port = host.port + host.kafka_step();
        for other in self.hosts.iter().filter(|other| other.node != host.node && other.identity() == host.identity()) {
            if STEPS.into_iter().chain([other.kafka_step()]).any(|step| other.port + step == port) {
                return Err(Failure::usage(format!(
                    "node {} needs port {port} for Kafka clients, but node {} uses it; give one of them another PORT",
                    host.node, other.node
                )));
            }
        }
        Ok(())
    }

    /// A zone that has at least half of the nodes.
    pub fn critical_zone(&self) -> Option<&str> {
        let zones = || self.hosts.iter().filter_map(|host| host.zone.as_deref());
        zones().find(|zone| 2 * zones().filter(|other| other == zone).count() >= self.hosts.len())
    }

    /// Whether `host` is a remote machine with no other node, so that the package's services can run it.
    pub fn has_own_machine(&self, host: &Host) -> bool {
        loopback(&host.host).is_none() && self.hosts.iter().filter(|other| other.host == host.host).count() == 1
    }

    fn check(&self) -> Result<(), String> {
        if !(1..=PEER_COUNT_MAX).contains(&self.hosts.len()) {
            return Err(format!("{} hosts are listed; a cluster has 1 to {PEER_COUNT_MAX}", self.hosts.len()));
        }
        for (index, host) in self.hosts.iter().enumerate() {
            if !(1..=PORT_MAX).contains(&host.port) {
                return Err(format!("the port of {} is {}; use 1 to {PORT_MAX}", host.host, host.port));
            }
            host.zone.as_deref().map(parse_zone).transpose().map_err(|problem| format!("zone: {problem}"))?;
            self.hosts[..index].iter().try_for_each(|earlier| host.check_against(earlier))?;
        }
        Ok(())
    }
}
