//! The artifacts that the events of a backup reference. Each is one file, named by its SHA-256.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use arqon_proto::{ArtifactName, wire::ErrorCode};
use arqon_sdk::Client;
use ring::digest::{Context, SHA256};
use tokio::task::block_in_place;

use super::existing::sync_dir;
use super::manifest::Manifest;
use crate::Error;

const DIR_NAME: &str = "artifacts";

pub(super) fn path(dir: &Path, sha256: &str) -> PathBuf {
    dir.join(DIR_NAME).join(sha256)
}

/// Checks that the file exists and has the content that its name says.
pub(super) fn verify(dir: &Path, sha256: &str) -> Result<(), Error> {
    verify_file(&path(dir, sha256), sha256)
}

pub(super) fn verify_file(path: &Path, sha256: &str) -> Result<(), Error> {
    let failed = |problem: String| Err(Error::failed(problem).at(path.display()));
    match block_in_place(|| sha256_of(path)) {
        Ok(actual) if actual == sha256 => Ok(()),
        Ok(_) => failed("the file is damaged: its SHA-256 does not match".to_owned()),
        Err(error) => failed(error.to_string()),
    }
}

/// In hexadecimal.
pub(super) fn sha256_of(path: &Path) -> io::Result<String> {
    let mut file = BufReader::with_capacity(1 << 20, File::open(path)?);
    let mut content = Context::new(&SHA256);
    while let piece @ [_, ..] = file.fill_buf()? {
        content.update(piece);
        let size = piece.len();
        file.consume(size);
    }
    Ok(hex::encode(content.finish().as_ref()))
}

/// The downloads of one backup run.
#[derive(Default)]
pub(super) struct Downloads {
    intact: HashSet<[u8; 32]>,
    /// Artifacts of which neither the cluster nor the backup has an intact copy.
    pub lost: HashSet<ArtifactName>,
    /// The damaged files that were rewritten, relative to the directory.
    pub repaired: Vec<String>,
}

impl Downloads {
    /// Downloads an artifact unless the backup has it, and lists it in the manifest once it is durable.
    pub(super) async fn save(
        &mut self,
        client: &Client,
        dir: &Path,
        manifest: &mut Manifest,
        name: ArtifactName,
    ) -> Result<(), Error> {
        if self.intact.contains(&name.digest) || self.lost.contains(&name) {
            return Ok(());
        }
        let sha256 = name.sha256();
        if verify(dir, &sha256).is_err() {
            let created = fs::create_dir_all(dir.join(DIR_NAME)).and_then(|()| sync_dir(dir));
            created.map_err(|error| Error::failed(error).at(dir.display()))?;
            let was_listed = manifest.artifacts.remove(&sha256);
            match client.get_artifact(&name, &path(dir, &sha256), &|_, _| {}).await {
                Ok(()) => self.repaired.extend(was_listed.then(|| format!("{DIR_NAME}/{sha256}"))),
                Err(error) if matches!(error.code(), Some(ErrorCode::TargetNotFound | ErrorCode::Damaged)) => {
                    self.lost.insert(name);
                    return Ok(());
                }
                Err(error) => return Err(Error::from(error).at(format_args!("cannot back up {name}"))),
            }
        }
        self.intact.insert(name.digest);
        manifest.artifacts.insert(sha256);
        Ok(())
    }
}
