//! A directory of generated files, which is written completely or not at all.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::Failure;
use crate::files::file_failed;

/// Files that have not been written yet: relative path, text and mode.
#[derive(Default)]
pub struct Tree(Vec<(PathBuf, Vec<u8>, u32)>);

impl Tree {
    /// Adds a file that holds no secret.
    pub fn public(&mut self, path: impl Into<PathBuf>, text: impl AsRef<[u8]>) {
        self.0.push((path.into(), text.as_ref().to_vec(), 0o644));
    }

    /// Adds a file that only its owner may read.
    pub fn private(&mut self, path: impl Into<PathBuf>, text: impl AsRef<[u8]>) {
        self.0.push((path.into(), text.as_ref().to_vec(), 0o600));
    }

    /// Whether a file has been added.
    pub fn contains(&self, path: &Path) -> bool {
        self.0.iter().any(|(added, ..)| added == path)
    }

    /// Writes the files into `out`, which must be new or empty.
    pub fn write(&self, out: &Path) -> Result<(), Failure> {
        match fs::read_dir(out).map(|mut entries| entries.next().is_none()) {
            Ok(true) => {}
            Ok(false) => {
                let out = out.display();
                return Err(Failure::failed(format!(
                    "--out {out} is not empty and will not be overwritten; choose a new directory, and pass \
                     --from {out} to renew or extend a cluster that it describes"
                )));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(file_failed(out, &error).followed_by("; choose a new directory for --out")),
        }
        let mut created = Vec::new();
        for (path, text, mode) in &self.0 {
            let path = out.join(path);
            if let Err(error) = create(&path, text, *mode, &mut created) {
                for path in created.iter().rev() {
                    // The first error is the one to report.
                    let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
                }
                return Err(file_failed(&path, &error).followed_by("; nothing was written"));
            }
        }
        Ok(())
    }
}

/// Creates a file and any missing directories above it, and appends their paths to `created`.
fn create(path: &Path, text: &[u8], mode: u32, created: &mut Vec<PathBuf>) -> io::Result<()> {
    let directories: Vec<&Path> = path.ancestors().skip(1).filter(|path| !path.as_os_str().is_empty()).collect();
    for directory in directories.into_iter().rev().filter(|directory| !directory.exists()) {
        DirBuilder::new().mode(0o700).create(directory)?;
        created.push(directory.to_owned());
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    created.push(path.to_owned());
    file.write_all(text)
}

/// Reads a file that an earlier run wrote to `directory`.
pub fn read(directory: &Path, name: &str) -> Result<String, Failure> {
    let path = directory.join(name);
    let remedy = "; --from needs the complete --out directory of an earlier run";
    match fs::read_to_string(&path) {
        Ok(text) if text.trim().is_empty() => {
            Err(Failure::failed("the file is empty").at(path.display()).followed_by(remedy))
        }
        read => read.map_err(|error| file_failed(&path, &error).followed_by(remedy)),
    }
}
