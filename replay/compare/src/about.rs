//! Report metadata.

use serde::{Deserialize, Serialize};

use crate::display::{count, counted};

/// The header of a report, formatted by the caller. Empty fields are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    /// Id of the replay.
    pub replay: String,
    pub topic: String,
    pub old_version: String,
    pub new_version: String,
    /// Publish times of the first and the last job.
    pub from: String,
    pub until: String,
    /// Why the comparison does not cover the whole replay. It is also a reason of the verdict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomplete: Option<String>,
    /// Caveats that the figures do not show. The terminal report leaves them to the caller, who has stderr.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The steps of a pipeline replay. Empty for a replay of one queue.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepReport>,
}

/// What a pipeline replay did at one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepReport {
    pub topic: String,
    /// Such as `runs on embed@2`.
    pub action: String,
    /// The compared jobs in which a worker ran this step.
    pub jobs: u64,
    /// The jobs whose final results differ, and which first diverged at this step.
    pub diverged: u64,
}

impl StepReport {
    pub(crate) fn text(&self) -> String {
        let ran = if self.jobs > 0 { format!(", {}", counted(self.jobs, "job")) } else { String::new() };
        let diverged =
            if self.diverged > 0 { format!(", {} diverged here", count(self.diverged)) } else { String::new() };
        format!("{}: {}{ran}{diverged}", self.topic, self.action)
    }
}
