//! The `--position` file, which saves a consumer's offsets for the next run.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use arqon_sdk::{OutputFile, Position};

use crate::Failure;

/// Keeps a position in a file.
#[derive(Debug)]
pub(super) struct PositionFile {
    path: PathBuf,
    stored: Option<Position>,
    /// A FIFO or device is not read, and gets one line for each position.
    stream: Option<OutputFile>,
}

impl PositionFile {
    /// # Errors
    /// The file exists but cannot be read, or does not hold a position in this topic.
    pub(super) fn open(path: &Path, topic: &str) -> Result<Self, Failure> {
        let failed = |problem: String| Failure::failed(problem).at(format_args!("--position {}", path.display()));
        if OutputFile::is_stream(path) {
            let stream = OutputFile::create(path).map_err(|error| failed(error.to_string()))?;
            return Ok(Self { path: path.to_owned(), stored: None, stream: Some(stream) });
        }
        let stored = match fs::read_to_string(path) {
            Ok(text) => Some(text.parse::<Position>().map_err(|error| failed(error.to_string()))?),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(failed(error.to_string())),
        };
        if let Some(other) = stored.as_ref().map(Position::topic).filter(|other| *other != topic) {
            return Err(failed(format!("the file holds a position in {other}, not in {topic}")));
        }
        Ok(Self { path: path.to_owned(), stored, stream: None })
    }

    /// The saved position, or `None` before the first run.
    pub(super) fn position(&self) -> Option<&Position> {
        self.stored.as_ref()
    }

    /// Atomically and durably replaces the saved position.
    ///
    /// # Errors
    /// The file cannot be written. It is left unchanged.
    pub(super) fn store(&mut self, position: &Position) -> Result<(), Failure> {
        if self.stored.as_ref() == Some(position) {
            return Ok(());
        }
        let line = format!("{position}\n");
        let stored = match &mut self.stream {
            Some(stream) => stream.write_all(line.as_bytes()),
            None => OutputFile::create_exclusive(&self.path).and_then(|file| file.commit_with(line.as_bytes())),
        };
        stored.map_err(|error| Failure::failed(error).at(format_args!("--position {}", self.path.display())))?;
        self.stored = Some(position.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_round_trips_and_another_topic_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.position");
        let mut position_file = PositionFile::open(&path, "a").unwrap();
        assert_eq!(position_file.position(), None);
        for text in ["v1:a::3,4", "v1:a::3,5"] {
            position_file.store(&text.parse().unwrap()).unwrap();
            assert_eq!(PositionFile::open(&path, "a").unwrap().position().unwrap().to_string(), text);
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        let error = PositionFile::open(&path, "b").unwrap_err().to_string();
        assert!(error.contains("a.position") && error.contains("in a, not in b"), "{error}");
        fs::write(&path, "").unwrap();
        let error = PositionFile::open(&path, "a").unwrap_err().to_string();
        assert!(error.contains("a.position"), "{error}");
    }
}
