//! Misconfigured nodes: a duplicate node number, or certificates from an untrusted CA.

use std::{fs, path::PathBuf, time::Duration};

use toml::{Table, Value};

use super::{Cluster, Error, Exit, admin, certificates};

impl Cluster {
    /// Starts a second process with the configuration of node `number` and an empty data directory, and waits for it to
    /// exit. Returns `None` if it had to be killed after `limit`.
    ///
    /// # Errors
    /// The process cannot be started.
    pub(crate) async fn start_copy(&mut self, number: u64, limit: Duration) -> Result<Option<Exit>, Error> {
        let index = self.index(number)?;
        let (mut config, path) = self.config(index)?;
        config.remove("kafka");
        let data = path.with_extension("copy");
        config.insert("data".to_owned(), Value::String(data.display().to_string()));
        for (_, address) in config.get_mut("listen").and_then(Value::as_table_mut).into_iter().flatten() {
            if let Some((host, _)) = address.as_str().and_then(|address| address.rsplit_once(':')) {
                *address = Value::String(format!("{host}:0"));
            }
        }
        let path = path.with_extension("copy.toml");
        write(&path, &config)?;
        // The original node keeps running.
        let own = self.nodes[index].child.take();
        let own_config = std::mem::replace(&mut self.nodes[index].config, path);
        let own_log = self.nodes[index].log.with_extension("copy.log");
        let own_log = std::mem::replace(&mut self.nodes[index].log, own_log);
        let ended = match self.launch(index) {
            Ok(_) => self.ends(number, limit).await,
            Err(error) => Err(error),
        };
        let copy = std::mem::replace(&mut self.nodes[index].child, own);
        (self.nodes[index].config, self.nodes[index].log) = (own_config, own_log);
        if let Some(pid) = self.nodes[index].child.as_ref().and_then(|child| child.id()) {
            self.running.set(number, pid);
        }
        if let Some(mut copy) = copy {
            // It may have just exited.
            let _ = copy.kill().await;
        }
        // Cleanup is best effort.
        let _ = fs::remove_dir_all(data);
        ended
    }

    /// Switches a node between trusted and untrusted certificates from its next start.
    ///
    /// # Errors
    /// Its configuration cannot be read or written.
    pub(crate) fn set_foreign(&mut self, number: u64, is_foreign: bool) -> Result<(), Error> {
        let (mut config, path) = self.config(self.index(number)?)?;
        certificates::configure(&mut config, is_foreign);
        write(&path, &config)
    }

    /// A node's raw `/readyz` response, including headers; `None` on error or timeout.
    pub(crate) async fn readiness(&self, number: u64) -> Option<String> {
        admin::get(&self.nodes[self.index(number).ok()?].admin, "/readyz").await
    }

    fn config(&self, index: usize) -> Result<(Table, PathBuf), Error> {
        let path = self.nodes[index].config.clone();
        let to_error = |error: String| Error::new(format!("{}: {error}", path.display()));
        let text = fs::read_to_string(&path).map_err(|error| to_error(error.to_string()))?;
        let config = toml::from_str(&text).map_err(|error: toml::de::Error| to_error(error.to_string()))?;
        Ok((config, path))
    }
}

pub(super) fn write(path: &std::path::Path, config: &Table) -> Result<(), Error> {
    let to_error = |error: String| Error::new(format!("{}: {error}", path.display()));
    let text = toml::to_string(config).map_err(|error| to_error(error.to_string()))?;
    fs::write(path, text).map_err(|error| to_error(error.to_string()))
}
