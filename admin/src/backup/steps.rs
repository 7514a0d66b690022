//! The recorded steps of a queue's jobs. Those of a partition are one file, which each run replaces.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;

use arqon_proto::{ArtifactName, limits, named_artifacts, wire::StepRecord};
use prost::Message;
use serde::{Deserialize, Serialize};
use tempfile::{Builder, NamedTempFile};
use tokio::task::block_in_place;

use super::artifacts::{sha256_of, verify_file};
use super::existing::sync_dir;
use super::manifest::Manifest;
use crate::Error;

const DIR_NAME: &str = "steps";

/// A file of `StepRecord`s, each after its size as a little-endian `u32`. Those of a job are in the order of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StepFile {
    /// In hexadecimal. It is also the file's name.
    pub sha256: String,
    /// The jobs before this offset had ended, so the next run does not read their steps again.
    pub first_open_job: u64,
}

impl StepFile {
    /// Relative to the backup directory.
    pub(super) fn name(&self) -> String {
        format!("{DIR_NAME}/{}", self.sha256)
    }

    pub(super) fn verify(&self, dir: &Path) -> Result<(), Error> {
        verify_file(&dir.join(self.name()), &self.sha256)
    }

    pub(super) fn read(&self, dir: &Path) -> Result<impl Iterator<Item = Result<StepRecord, Error>> + use<>, Error> {
        let path = dir.join(self.name());
        let mut file = BufReader::new(File::open(&path).map_err(|error| Error::failed(error).at(path.display()))?);
        let mut next =
            move || block_in_place(|| read_step(&mut file)).map_err(|error| Error::failed(error).at(path.display()));
        Ok(std::iter::from_fn(move || next().transpose()))
    }
}

fn read_step(file: &mut impl BufRead) -> io::Result<Option<StepRecord>> {
    if file.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut size = [0; 4];
    file.read_exact(&mut size)?;
    let size = u32::from_le_bytes(size) as usize;
    if size > limits::BATCH_SIZE_MAX {
        return Err(io::Error::other(format!("a step has the invalid size {size}")));
    }
    let mut encoded = vec![0; size];
    file.read_exact(&mut encoded)?;
    Ok(Some(StepRecord::decode(&encoded[..])?))
}

/// The artifacts that the arguments and the value of a step reference.
pub(super) fn artifacts_of(step: &StepRecord) -> Vec<ArtifactName> {
    let values = step.arguments.iter().chain(&step.value);
    let names = values.map(|value| named_artifacts(value.headers.iter().map(|(name, value)| (&**name, &**value))));
    names.flatten().flatten().collect()
}

/// Writes a [`StepFile`]. Without steps, it creates nothing.
pub(super) struct StepWriter<'a> {
    dir: &'a Path,
    file: Option<BufWriter<NamedTempFile>>,
}

impl<'a> StepWriter<'a> {
    pub(super) fn new(dir: &'a Path) -> Self {
        Self { dir, file: None }
    }

    pub(super) fn add(&mut self, step: &StepRecord) -> Result<(), Error> {
        let folder = self.dir.join(DIR_NAME);
        let write = || {
            let file = match &mut self.file {
                Some(file) => file,
                None => {
                    fs::create_dir_all(&folder).and_then(|()| sync_dir(self.dir))?;
                    // With the same permissions as the other files.
                    let file = Builder::new().make_in(&folder, |path| File::create_new(path))?;
                    self.file.insert(BufWriter::new(file))
                }
            };
            file.write_all(&(step.encoded_len() as u32).to_le_bytes())?;
            file.write_all(&step.encode_to_vec())
        };
        block_in_place(write).map_err(|error| Error::failed(error).at(folder.display()))
    }

    /// Makes the file durable.
    pub(super) fn finish(self, first_open_job: u64) -> Result<Option<StepFile>, Error> {
        let folder = self.dir.join(DIR_NAME);
        let commit = |file: BufWriter<NamedTempFile>| -> io::Result<_> {
            let file = file.into_inner()?;
            file.as_file().sync_all()?;
            let sha256 = sha256_of(file.path())?;
            file.persist(folder.join(&sha256))?;
            sync_dir(&folder)?;
            Ok(StepFile { sha256, first_open_job })
        };
        block_in_place(|| self.file.map(commit).transpose()).map_err(|error| Error::failed(error).at(folder.display()))
    }
}

/// Removes the files that the stored manifest does not list.
pub(super) fn remove_unlisted(dir: &Path, manifest: &Manifest) -> Result<(), Error> {
    let folder = dir.join(DIR_NAME);
    for entry in fs::read_dir(&folder).into_iter().flatten() {
        let removed = entry.and_then(|entry| {
            let is_listed = manifest.step_files().any(|file| entry.file_name() == *file.sha256);
            if is_listed { Ok(()) } else { fs::remove_file(entry.path()) }
        });
        removed.map_err(|error| Error::failed(error).at(folder.display()))?;
    }
    Ok(())
}
