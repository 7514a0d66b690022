//! The `[kafka]` section.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use arqon_proto::limits;
use serde::{Deserialize, Serialize};

use super::{Config, ConfigError, reject, warn_if_public};

/// A listener for Kafka clients. It uses the certificate of the client port. Configure it on all nodes or on none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Kafka {
    /// Address to listen on, as `ip:port`. Outside development mode, a non-loopback address requires TLS. Default:
    /// `127.0.0.1:9092`.
    pub listen: String,
    /// Creates a topic when a client that has `admin:` on it first uses it. It does not create an events topic whose
    /// name implies another class, such as `a.jobs`, or a compacted or long-lived topic that a client has failed to
    /// create. Default: `false`.
    pub auto_create_topics: bool,
    /// Partitions of a topic that a Kafka client creates without a count. Default: 1.
    pub default_partitions: u32,
    /// Class of a topic that a Kafka client creates without `arqonbus.class`: `events` or `jobs`. Default: `events`.
    pub default_class: String,
    /// Maximum number of jobs that a share consumer gets in one fetch, from 1 to 1000. If it crashes, each of them
    /// loses an attempt. Default: 1.
    pub jobs_per_fetch: u32,
    /// Path of a token for clients that do not authenticate. Only allowed on a loopback address. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub anonymous_token_file: Option<PathBuf>,
}

impl Default for Kafka {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:9092".to_owned(),
            auto_create_topics: false,
            default_partitions: 1,
            default_class: "events".to_owned(),
            jobs_per_fetch: 1,
            anonymous_token_file: None,
        }
    }
}

impl Kafka {
    /// Resolves relative paths against `folder`.
    pub(super) fn relative_to(self, folder: &Path) -> Self {
        Self { anonymous_token_file: self.anonymous_token_file.map(|file| folder.join(file)), ..self }
    }

    pub fn address(&self) -> Result<SocketAddr, ConfigError> {
        self.listen.parse().or_else(|_| reject("kafka.listen", format!("{:?} is not an ip:port", self.listen)))
    }

    pub(super) fn check(&self, config: &Config) -> Result<(), ConfigError> {
        let address = self.address()?;
        if !address.ip().is_loopback() && self.anonymous_token_file.is_some() {
            let problem = format!("is only allowed on a loopback address, and kafka.listen is {address}");
            return reject("kafka.anonymous_token_file", problem);
        }
        if !address.ip().is_loopback() && !config.dev && config.tls.is_none() {
            return reject(
                "kafka.listen",
                format!("{address} is open to the network without TLS; add a [tls] section"),
            );
        }
        if address.ip().is_unspecified() && config.peers.is_empty() {
            let problem =
                format!("clients cannot connect to {address}; list this node under [[peers]] with its host name");
            return reject("kafka.listen", problem);
        }
        if i32::try_from(config.node).is_err() {
            return reject("node", format!("is above {}, the highest broker id of the Kafka protocol", i32::MAX));
        }
        if !["events", "jobs"].contains(&&*self.default_class) {
            return reject("kafka.default_class", format!("must be events or jobs, not {:?}", self.default_class));
        }
        for (key, value, max) in [
            ("kafka.default_partitions", self.default_partitions, limits::PARTITION_COUNT_MAX),
            ("kafka.jobs_per_fetch", self.jobs_per_fetch, limits::WORK_JOB_COUNT_MAX),
        ] {
            if !(1..=max).contains(&value) {
                return reject(key, format!("must be between 1 and {max}"));
            }
        }
        Ok(())
    }

    pub fn anonymous_token(&self) -> Result<Option<String>, ConfigError> {
        let Some(file) = &self.anonymous_token_file else { return Ok(None) };
        warn_if_public(file);
        let bytes = std::fs::read(file).map_err(|error| error.to_string());
        match bytes.and_then(|bytes| Ok(arqon_proto::decode_text(&bytes)?.trim().to_owned())) {
            Ok(token) => Ok(Some(token)),
            Err(cause) => reject("kafka.anonymous_token_file", format!("{} cannot be read: {cause}", file.display())),
        }
    }
}

impl Config {
    /// The `host:port` at which clients reach the Kafka listener that is bound to `bound`.
    pub fn advertised_kafka_address(&self, bound: SocketAddr) -> String {
        let own = self.peers.iter().find(|peer| peer.node == self.node);
        let on_client_host = || {
            let (host, _) =
                own.filter(|_| self.tls.is_some() || bound.ip().is_unspecified())?.client.rsplit_once(':')?;
            Some(format!("{host}:{}", bound.port()))
        };
        own.and_then(|peer| peer.kafka.clone()).or_else(on_client_host).unwrap_or_else(|| bound.to_string())
    }
}
