//! The configurations in the `--from` directory, which an administrator may have edited.
//!
//! A known host keeps its own. A new host gets those of a model host, with its own id, addresses and certificate. The
//! files that they name are copied with them.

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};

use toml::{Table, Value};

use super::inventory::{Address, Host};
use super::tree::Tree;
use crate::Failure;
use crate::files::file_failed;

/// Keys that follow from the list of hosts.
const MEMBER_KEYS: [&str; 3] = ["peers", "bootstrap", "servers"];
/// Keys that a new host does not take from its model. A Shield's `admin` is an address, and a node's is a section.
const NODE_KEYS: [&str; 6] = ["node", "zone", "data", "listen", "tls.certificate_file", "tls.key_file"];
const SHIELD_KEYS: [&str; 5] = ["listen", "admin", "spine.token_file", "tls.certificate_file", "tls.key_file"];
/// Keys in which the hosts must agree, unless the administrator chooses the model.
const SAFETY_KEYS: [&str; 6] =
    ["auth", "archive", "dev", "cluster_secret", "cluster_secret_file", "cluster_secret_alternate_file"];
/// Files that every host gets from the top of the directory.
const SHARED_FILES: [&str; 3] = ["ca.pem", "token.pub.pem", "metrics.token"];

/// One configuration file of a known host.
struct Config {
    node: u32,
    name: &'static str,
    directory: PathBuf,
    text: String,
    table: Table,
}

/// The configurations of an earlier run; none without `--from`.
#[derive(Default)]
pub struct Earlier {
    configs: Vec<Config>,
    /// The node that `--like` names.
    model: Option<u32>,
}

impl Earlier {
    /// Reads the configurations of `hosts`, and takes the zones that only those name.
    pub fn load(from: &Path, hosts: &mut [Host], model: Option<u32>) -> Result<Self, Failure> {
        let mut configs = Vec::new();
        for host in hosts {
            let directory = from.join("hosts").join(host.directory());
            check_shared_files(from, &directory)?;
            for name in ["node.toml", "shield.toml"] {
                let path = directory.join(name);
                let text = match fs::read_to_string(&path) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        eprintln!("arqon: warning: {} is missing, so its settings are not copied", path.display());
                        continue;
                    }
                    read => read.map_err(|error| file_failed(&path, &error))?,
                };
                // The whole error would quote a line, which may hold a secret.
                let table = toml::from_str::<Table>(&text);
                let table = table.map_err(|error| Failure::failed(error.message()).at(path.display()))?;
                if let Some(zone) = table.get("zone").and_then(Value::as_str) {
                    host.zone = Some(zone.to_owned());
                }
                configs.push(Config { node: host.node, name, directory: directory.clone(), text, table });
            }
        }
        if let Some(node) = model.filter(|node| configs.iter().all(|config| config.node != *node)) {
            return Err(Failure::usage(format!("--like: {} has no configuration of node {node}", from.display())));
        }
        Ok(Self { configs, model })
    }

    /// The data directory that a new host inherits, without the model's own `node-N`.
    pub fn data<'a>(&'a self, hosts: &'a [Host]) -> Option<&'a str> {
        let host = hosts.iter().find(|host| self.model.is_none_or(|model| model == host.node))?;
        let config = self.named("node.toml").find(|config| config.node == host.node);
        let data = config.and_then(|config| config.table.get("data")?.as_str()).unwrap_or(&host.data);
        Some(data.strip_suffix(&format!("/node-{}", host.node)).unwrap_or(data))
    }

    /// The audience that the nodes require in a token, if they name one.
    pub fn audience(&self) -> Option<&str> {
        self.named("node.toml").find_map(|config| config.table.get("auth")?.get("audience")?.as_str())
    }

    /// Checks that the nodes accept a new `token`: their keys may have been rotated. It only warns if the Shields use
    /// other tokens than the generated ones.
    pub fn check_token(&self, token: &str, now: u64) -> Result<(), Failure> {
        let rejection = self.named("node.toml").find_map(|config| {
            let path = config.directory.join(config.name);
            // A key may exist only on the host.
            let Some(verifier) = arqon_spine::Config::load(&path).ok().and_then(|config| config.verifier().ok()) else {
                eprintln!(
                    "arqon: warning: cannot load {} or its keys here; check that it accepts the new tokens",
                    path.display()
                );
                return None;
            };
            let error = verifier.verify(token, now).err()?;
            Some(format!("{} rejects the new tokens: {error}", path.display()))
        });
        let Some(rejection) = rejection else { return Ok(()) };
        let mut files =
            self.named("shield.toml").filter_map(|config| config.table.get("spine")?.get("token_file")?.as_str());
        if files.any(|file| file == "shield/token") {
            return Err(Failure::failed(format!(
                "{rejection}; put a key pair that all nodes trust in token.pem and token.pub.pem, or give the Shields \
                 another spine.token_file"
            )));
        }
        eprintln!("arqon: warning: {rejection}");
        Ok(())
    }

    /// Whether the configuration that `host` starts from has a Kafka listener.
    pub fn has_kafka(&self, host: &Host) -> Result<bool, Failure> {
        Ok(self.source(host, "node.toml")?.is_some_and(|config| config.table.contains_key("kafka")))
    }

    /// The other name that `host` advertises to Kafka clients, which its certificate needs.
    pub fn kafka_name(&self, host: &Host) -> Result<Option<String>, Failure> {
        let Some(config) = self.source(host, "node.toml")? else { return Ok(None) };
        let Some(address) = advertised_kafka(&config.table, &host.node.into()) else { return Ok(None) };
        let place = format!("{}: peers.kafka", config.directory.join(config.name).display());
        let address = address.parse::<Address>().map_err(|problem| Failure::failed(problem).at(place))?;
        Ok(Some(address.host).filter(|name| *name != host.host))
    }

    fn named(&self, name: &'static str) -> impl Iterator<Item = &Config> {
        self.configs.iter().filter(move |config| config.name == name)
    }

    /// The configuration called `name` that `host` starts from.
    fn source(&self, host: &Host, name: &'static str) -> Result<Option<&Config>, Failure> {
        let all = || self.named(name);
        let of = |node: u32| all().find(|config| config.node == node);
        if let Some(chosen) = of(host.node).or_else(|| of(self.model?)) {
            return Ok(Some(chosen));
        }
        let Some(first) = all().next() else { return Ok(None) };
        for other in all() {
            if let Some(key) = SAFETY_KEYS.into_iter().find(|key| first.table.get(*key) != other.table.get(*key)) {
                return Err(Failure::failed(format!(
                    "`{key}` differs between the {name} of nodes {} and {}; make them agree, or choose the one that \
                     node {} copies with --like NODE",
                    first.node, other.node, host.node
                )));
            }
        }
        Ok(Some(first))
    }

    /// Adds the configuration `name` of `host` to `tree`: `generated`, with the administrator's edits.
    pub fn write(&self, tree: &mut Tree, host: &Host, name: &'static str, generated: &str) -> Result<(), Failure> {
        let directory = Path::new("hosts").join(host.directory());
        let fresh: Table = toml::from_str(generated).map_err(Failure::failed)?;
        let Some(source) = self.source(host, name)? else {
            tree.public(directory.join(name), generated);
            return Ok(());
        };
        let own_keys: &[&str] = match name {
            _ if source.node == host.node => &["zone"],
            "node.toml" => &NODE_KEYS,
            _ => &SHIELD_KEYS,
        };
        let mut table = source.table.clone();
        MEMBER_KEYS.iter().chain(own_keys).for_each(|key| replace(&mut table, &fresh, key));
        for peer in table.get_mut("peers").and_then(Value::as_array_mut).into_iter().flatten() {
            if let (Some(address), Value::Table(peer)) = (advertised_kafka(&source.table, &peer["node"]), peer) {
                peer.insert("kafka".to_owned(), address.into());
            }
        }
        if !table.contains_key("kafka") {
            replace(&mut table, &fresh, "kafka");
        } else if source.node != host.node && (is_kafka_public(&table) || !is_kafka_public(&fresh)) {
            // A listener that the model keeps on loopback is not opened to the network.
            replace(&mut table, &fresh, "kafka.listen");
        }
        copy_files(&mut table, &source.directory, &directory, tree)?;
        if let Some(Value::String(url)) = table.get_mut("archive").and_then(|archive| archive.get_mut("url"))
            && !url.contains("://")
        {
            *url = source.directory.join(&*url).display().to_string();
        }
        // An edited file may hold secrets.
        if table == fresh {
            tree.public(directory.join(name), generated);
        } else if table == source.table {
            tree.private(directory.join(name), &source.text);
        } else {
            tree.private(directory.join(name), toml::to_string(&table).map_err(Failure::failed)?);
        }
        Ok(())
    }
}

/// The `kafka` address in the `[[peers]]` entry of `node`.
fn advertised_kafka<'a>(table: &'a Table, node: &Value) -> Option<&'a str> {
    table.get("peers")?.as_array()?.iter().find(|peer| peer.get("node") == Some(node))?.get("kafka")?.as_str()
}

fn is_kafka_public(table: &Table) -> bool {
    let address = table.get("kafka").and_then(|kafka| kafka.get("listen")?.as_str()?.parse::<SocketAddr>().ok());
    address.is_some_and(|address| !address.ip().is_loopback())
}

/// Reports the files of the host in `directory` that the copies at the top of `from` would overwrite.
fn check_shared_files(from: &Path, directory: &Path) -> Result<(), Failure> {
    let difference = |directory: &Path, name: &str| {
        let own = directory.join(name);
        let shared = from.join(name);
        let differs = fs::read(&own).ok()?.trim_ascii() != fs::read(&shared).ok()?.trim_ascii();
        differs.then(|| format!("{} differs from {}", own.display(), shared.display()))
    };
    for difference in SHARED_FILES.iter().filter_map(|name| difference(directory, name)) {
        eprintln!("arqon: warning: {difference}, which replaces it");
    }
    match difference(&directory.join("node"), "cluster.secret") {
        Some(difference) => Err(Failure::failed(format!("{difference}; put the secret that the nodes use in both"))),
        None => Ok(()),
    }
}

/// Gives a dotted `key` the value that it has in `fresh`, or none.
fn replace(table: &mut Table, fresh: &Table, key: &str) {
    if let Some((section, key)) = key.split_once('.') {
        if let (Some(Value::Table(table)), Some(Value::Table(fresh))) = (table.get_mut(section), fresh.get(section)) {
            replace(table, fresh, key);
        }
    } else if let Some(value) = fresh.get(key) {
        table.insert(key.to_owned(), value.clone());
    } else {
        table.remove(key);
    }
}

/// Copies the files that `table` names inside `from` to `to`, and makes its other paths absolute.
fn copy_files(table: &mut Table, from: &Path, to: &Path, tree: &mut Tree) -> Result<(), Failure> {
    for (key, value) in table {
        match value {
            Value::Table(section) => copy_files(section, from, to, tree)?,
            Value::Array(list) => {
                list.iter_mut().filter_map(Value::as_table_mut).try_for_each(|it| copy_files(it, from, to, tree))?;
            }
            Value::String(name) if key.ends_with("_file") => {
                let source = from.join(&*name);
                let target = to.join(&*name);
                if Path::new(name).components().any(|part| matches!(part, Component::RootDir | Component::ParentDir)) {
                    *name = source.display().to_string();
                } else if !tree.contains(&target) {
                    match fs::read(&source) {
                        Err(error) if error.kind() == ErrorKind::NotFound => {
                            eprintln!(
                                "arqon: warning: {} is missing; add it as {}",
                                source.display(),
                                target.display()
                            );
                        }
                        read => tree.private(target, read.map_err(|error| file_failed(&source, &error))?),
                    }
                }
            }
            _ => {}
        }
    }
    Ok(())
}
