//! The `[archive]` section of a local cluster's nodes.

use std::fs;
use std::path::{Path, PathBuf};

use arqon_archive::{Archive, Connector, ErrorKind};
use arqon_spine::Config;

use super::{Layout, read_text};
use crate::Failure;
use crate::files::file_failed;
use crate::object_stores::Stores;

impl Layout {
    /// The configuration files of the nodes.
    pub fn node_files(&self) -> impl Iterator<Item = PathBuf> {
        (1..=self.node_count).map(|node| self.data.join(format!("node-{node}.toml")))
    }

    /// Whether any node has data. Logs are no evidence: they may be deleted, and `arqon node` writes none.
    fn has_run(&self) -> bool {
        let has_data =
            |node| fs::read_dir(self.data.join(format!("node-{node}"))).is_ok_and(|mut it| it.next().is_some());
        (1..=self.node_count).any(has_data)
    }

    /// Gives the nodes the archive at `url` and the key in `key_file`, unless they have them.
    ///
    /// # Errors
    /// The URL is unusable, or the nodes have run with another archive.
    pub fn set_archive(&self, url: &str, key_file: Option<&Path>) -> Result<(), Failure> {
        let resolve = |settings: &arqon_spine::Archive, url: &str| {
            Ok::<_, Failure>(Stores::for_node(settings.clone()).open(url)?.url().to_owned())
        };
        let key_file =
            key_file.map(|file| file.canonicalize().map_err(|error| file_failed(file, &error))).transpose()?;
        for file in self.node_files() {
            let known = load(&file)?.archive;
            let mut text = read_text(&file)?;
            let url = resolve(&known.clone().unwrap_or_default(), url).map_err(|failure| failure.at("--archive"))?;
            match &known {
                None => text += &format!("\n[archive]\n{}", line("url", &url)),
                Some(known) if resolve(known, &known.url)? == url => {}
                Some(known) if !self.has_run() && text.contains(&line("url", &known.url)) => {
                    text = text.replace(&line("url", &known.url), &line("url", &url));
                }
                Some(known) => {
                    let problem = format!("--archive: {} already has the archive {}", self.data.display(), known.url);
                    return Err(Failure::failed(problem));
                }
            }
            if let Some(key_file) = &key_file {
                let key_line = |file: &Path| line("key_file", &file.to_string_lossy());
                text = match known.and_then(|known| known.key_file) {
                    Some(known) => text.replace(&key_line(&known), &key_line(key_file)),
                    None => text.replace("[archive]\n", &format!("[archive]\n{}", key_line(key_file))),
                };
            }
            fs::write(&file, text).map_err(|error| file_failed(&file, &error))?;
        }
        Ok(())
    }

    /// Checks that a cluster that has never run can use its archive. Nodes would start anyway, and only log the problem.
    ///
    /// # Errors
    /// The store is unreachable, or another cluster has claimed the URL.
    pub async fn check_new_archive(&self) -> Result<(), Failure> {
        let Some(file) = self.node_files().next().filter(|_| !self.has_run()) else { return Ok(()) };
        let Some(settings) = load(&file)?.archive else { return Ok(()) };
        let archive = Archive::new(Stores::for_node(settings.clone()).open(&settings.url)?);
        archive.newest_number().await?;
        // No archive has the id 0.
        match archive.check_owner(0).await {
            Err(error) if error.kind != ErrorKind::Missing => Err(error.into()),
            _ => Ok(()),
        }
    }
}

fn load(file: &Path) -> Result<Config, Failure> {
    Config::load(file).map_err(|error| Failure::failed(error).at(file.display()))
}

fn line(key: &str, value: &str) -> String {
    format!("{key} = {}\n", toml::Value::from(value))
}
