//! Rewrites the configuration from `arqon up --prepare` for each node's own address and disk.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use toml::{Table, Value};

use super::{Error, certificates};

/// The `[archive]` section. Its directory is next to the configuration files, where no fault reaches it.
const ARCHIVE: &str = "url = 'archive'\nlocal_retention_bytes = 1\nbackup_interval_ms = 2000\n";

/// Where a node runs.
pub(super) struct Placement {
    /// Nodes up to this number are initial members. The others know all peers and wait to be added.
    pub members: u64,
    /// The address of each node, starting with node 1; `None` for loopback.
    pub hosts: Option<Vec<String>>,
    /// Data directory.
    pub data: PathBuf,
    /// Whether to use TLS.
    pub tls: bool,
    /// Whether to write without io_uring.
    pub plain_io: bool,
    /// Whether to keep the Kafka listener.
    pub kafka: bool,
    /// Whether to use an archive.
    pub archive: bool,
}

/// A node's listen addresses.
#[derive(Debug, Deserialize)]
pub(super) struct Listen {
    pub client: String,
    pub peer: String,
    pub control: String,
    pub admin: String,
    pub kafka: Option<String>,
}

/// Rewrites the configuration of node `number` in `dir`. Returns its path and the listen addresses.
pub(super) fn relocate(dir: &Path, number: u64, placement: &Placement) -> Result<(PathBuf, Listen), Error> {
    let path = dir.join(format!("node-{number}.toml"));
    let to_error = |text: &str| Error::new(format!("{}: {text}", path.display()));
    let text = std::fs::read_to_string(&path)
        .map_err(|error| to_error(&format!("{error}; arqon up --prepare should have written it")))?;
    let mut config: Table = toml::from_str(&text).map_err(|error| to_error(error.message()))?;
    move_to(&mut config, number, placement)
        .ok_or_else(|| to_error("does not have the format that arqon up --prepare writes"))?;
    let listen = config.get("listen").cloned().ok_or_else(|| to_error("has no [listen]"))?;
    let listen: Listen = listen.try_into().map_err(|error: toml::de::Error| to_error(error.message()))?;
    let text = toml::to_string(&config).map_err(|error| to_error(&error.to_string()))?;
    std::fs::write(&path, text).map_err(|error| to_error(&error.to_string()))?;
    let kafka = config.get("kafka").and_then(|kafka| kafka.get("listen")?.as_str()).map(str::to_owned);
    if placement.kafka && kafka.is_none() {
        return Err(to_error("has no [kafka]; use a version of arqon with a Kafka listener"));
    }
    Ok((path, Listen { kafka, ..listen }))
}

/// Returns `None` if an expected key is missing.
fn move_to(config: &mut Table, number: u64, placement: &Placement) -> Option<()> {
    config.insert("data".to_owned(), Value::String(placement.data.to_str()?.to_owned()));
    if placement.tls {
        certificates::configure(config, false);
    }
    if placement.plain_io {
        let storage = config.entry("storage").or_insert_with(|| Table::new().into()).as_table_mut()?;
        storage.insert("backend".to_owned(), "plain".into());
    }
    if placement.archive {
        config.insert("archive".to_owned(), Value::Table(toml::from_str(ARCHIVE).ok()?));
    }
    if !placement.kafka {
        config.remove("kafka");
    }
    if let Some(hosts) = &placement.hosts {
        // Outside dev mode, a node needs certificates to listen on anything but loopback.
        config.insert("dev".to_owned(), Value::Boolean(true));
        let host_of = |node: u64| hosts.get(usize::try_from(node).ok()?.checked_sub(1)?);
        rehost(config.get_mut("listen")?.as_table_mut()?, host_of(number)?);
        for peer in config.get_mut("peers").and_then(Value::as_array_mut).into_iter().flatten() {
            let peer = peer.as_table_mut()?;
            let node = u64::try_from(peer.get("node")?.as_integer()?).ok()?;
            rehost(peer, host_of(node)?);
        }
        if let Some(Value::Table(kafka)) = config.get_mut("kafka") {
            rehost(kafka, host_of(number)?);
        }
    } else if let Some(Value::Table(kafka)) = config.get_mut("kafka") {
        kafka.insert("anonymous_token_file".to_owned(), "token".into());
    }
    if number <= placement.members
        && let Some(peers) = config.get_mut("peers").and_then(Value::as_array_mut)
    {
        let is_member = |peer: &Value| {
            let node = peer.get("node").and_then(Value::as_integer).and_then(|node| u64::try_from(node).ok());
            node.is_none_or(|node| node <= placement.members)
        };
        peers.retain(is_member);
    }
    Some(())
}

/// Replaces the host in every address of a table.
fn rehost(table: &mut Table, host: &str) {
    for (_, value) in table.iter_mut() {
        if let Value::String(address) = value
            && let Some((_, port)) = address.rsplit_once(':')
        {
            *address = format!("{host}:{port}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"
node = 1
data = "node-1"
[listen]
client = "127.0.0.1:10"
peer = "127.0.0.1:11"
control = "127.0.0.1:12"
admin = "127.0.0.1:13"
[[peers]]
node = 1
peer = "127.0.0.1:11"
[[peers]]
node = 2
peer = "127.0.0.1:21"
"#;

    fn placed(members: u64, number: u64) -> Table {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(format!("node-{number}.toml")), TEXT).unwrap();
        let hosts = Some(vec!["10.0.0.1".to_owned(), "10.0.0.2".to_owned()]);
        let (path, listen) = relocate(
            dir.path(),
            number,
            &Placement {
                members,
                hosts,
                data: "/disk/data".into(),
                tls: false,
                plain_io: false,
                kafka: false,
                archive: false,
            },
        )
        .unwrap();
        assert_eq!(listen.admin, format!("10.0.0.{number}:13"));
        toml::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
    }

    #[test]
    fn addresses_are_rewritten_and_members_omit_spares() {
        let member = placed(1, 1);
        assert_eq!(member["data"].as_str(), Some("/disk/data"));
        assert_eq!(member["peers"].as_array().unwrap().len(), 1);
        let spare = placed(1, 2);
        assert_eq!(spare["peers"].as_array().unwrap().len(), 2);
        assert_eq!(spare["peers"][1]["peer"].as_str(), Some("10.0.0.2:21"));
    }

    #[test]
    fn invalid_config_error_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("node-1.toml"), "node = 1\n").unwrap();
        let error = relocate(
            dir.path(),
            1,
            &Placement {
                members: 1,
                hosts: None,
                data: "d".into(),
                tls: false,
                plain_io: false,
                kafka: false,
                archive: false,
            },
        )
        .unwrap_err();
        assert!(error.to_string().contains("node-1.toml"), "{error}");
    }
}
