//! Tells `arqon work` that the bus has refused an `arqon` process in a job's command, for a reason other than the job.

use std::fs::{self, OpenOptions};
use std::io::Write;

use arqon_proto::artifacts_topic_of;
use tempfile::NamedTempFile;
use tokio::process::Command;

use super::execution::Failed;
use crate::failure::Refusal;

/// The environment variable with the path of a file that has one [`Refusal`] per line, as JSON.
const VARIABLE: &str = "ARQON_JOB_REFUSALS";

/// The file for one command. It is deleted on drop.
pub(super) struct Refusals(Option<NamedTempFile>);

impl Refusals {
    /// Creates a file and passes its path to `command`, if that `has_token`. Without a file, a refusal uses an attempt.
    pub(super) fn create_for(command: &mut Command, has_token: bool) -> Self {
        let file = has_token.then(|| tempfile::Builder::new().prefix("arqon-refusals-").tempfile().ok()).flatten();
        match &file {
            Some(file) => command.env(VARIABLE, file.path()),
            None => command.env_remove(VARIABLE),
        };
        Self(file)
    }

    /// Blames a failure on a recorded refusal that would fail every job of `jobs_topic`. A denial counts only for that
    /// queue's artifacts, since a single job can cause any other.
    pub(super) fn explain(&self, failed: Failed, jobs_topic: &str) -> Failed {
        let (Failed::Command(problem) | Failed::Exit(_, problem)) = &failed else { return failed };
        let own_topics = [artifacts_topic_of(jobs_topic), format!("{jobs_topic}.artifacts")];
        let text = self.0.as_ref().and_then(|file| fs::read_to_string(file.path()).ok()).unwrap_or_default();
        let refusal = text.lines().filter_map(|line| serde_json::from_str(line).ok()).find(|refusal| match refusal {
            Refusal::Quota => true,
            Refusal::Denied { topic, .. } => own_topics.contains(topic),
        });
        match refusal {
            Some(refusal) => Failed::Refused(refusal, problem.clone()),
            None => failed,
        }
    }
}

/// Records `refusal`, if this process is running under `arqon work --pass-token`.
pub(in crate::command) fn record_refusal_if_in_job(refusal: &Refusal) {
    let (Some(path), Ok(line)) = (std::env::var_os(VARIABLE), serde_json::to_string(refusal)) else { return };
    // Use a single write, because other processes may append concurrently. The file is gone once the job has ended.
    let _is_recorded =
        OpenOptions::new().append(true).open(path).and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
}
