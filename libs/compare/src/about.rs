//! Report metadata.

use serde::{Deserialize, Serialize};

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
}
