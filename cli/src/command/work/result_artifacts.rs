//! Tracks the artifacts that a job's command uploaded, so that the result can reference them.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};

use arqon_sdk::{Artifact, NewEvent};
use tempfile::NamedTempFile;
use tokio::process::Command;

use crate::Failure;
use crate::command::artifact::parse_name;

/// The environment variable with the path of a file that has one artifact name per line.
const VARIABLE: &str = "ARQON_RESULT_ARTIFACTS";

/// The file for one command. It is deleted on drop.
pub(super) struct ResultArtifacts(Option<NamedTempFile>);

impl ResultArtifacts {
    /// Creates a file, and passes its path to `command`.
    pub(super) fn create_for(command: &mut Command) -> Self {
        // Most commands upload nothing, so they can run even if the file cannot be created.
        let file = tempfile::Builder::new().prefix("arqon-result-").tempfile();
        let file = file.inspect_err(|error| tracing::debug!(%error, "no file for {VARIABLE}")).ok();
        match &file {
            Some(file) => command.env(VARIABLE, file.path()),
            None => command.env_remove(VARIABLE),
        };
        Self(file)
    }

    /// Adds the artifacts that the command listed in the file to `result`.
    pub(super) fn attach_to(&self, result: NewEvent) -> Result<NewEvent, String> {
        let Some(file) = &self.0 else { return Ok(result) };
        let text = fs::read_to_string(file.path()).map_err(|error| format!("{VARIABLE}: {error}"))?;
        let mut artifacts: Vec<Artifact> = Vec::new();
        for name in text.split_whitespace() {
            let artifact = parse_name(name).map_err(|problem| format!("{VARIABLE}: {name:?}: {problem}"))?;
            if !artifacts.contains(&artifact) {
                artifacts.push(artifact);
            }
        }
        Ok(artifacts.iter().fold(result, NewEvent::artifact))
    }
}

/// Adds `artifact` to the job's result, if this process is running under `arqon work`.
///
/// # Errors
/// The file cannot be written.
pub(in crate::command) fn attach_to_result_if_in_job(artifact: &Artifact) -> Result<(), Failure> {
    let Some(path) = std::env::var_os(VARIABLE).filter(|path| !path.is_empty()) else { return Ok(()) };
    let written = OpenOptions::new().append(true).open(path).and_then(|mut file| {
        // Use a single write, because other processes may append concurrently.
        file.write_all(format!("{artifact}\n").as_bytes())
    });
    match written {
        // The job has finished, and this is a leftover background process.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        written => written.map_err(|error| Failure::failed(error).at(VARIABLE)),
    }
}
