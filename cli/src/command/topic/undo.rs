//! Whether, and until when, `arqon topic undelete` can undo a deletion.

use std::time::Duration;

use arqon_proto::wire;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::Failure;
use crate::connect::Control;
use crate::time::format_time;

/// A deletion does not wait longer for the answer.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) enum Undo {
    Possible {
        backup: wire::TopicBackupStatus,
        /// The kept topics that a restore replaces too.
        also_replaced: Vec<String>,
        /// Whether the deletion takes a last backup. False once that has failed.
        backs_up_first: bool,
    },
    Impossible(String),
    Unknown(String),
}

impl Undo {
    /// Asks the cluster about a topic that still exists.
    pub(super) async fn of(control: &mut Control, topic: &str, also_replaced: Vec<String>) -> Self {
        let request = control.request(wire::DescribeTopicBackupRequest { topic: topic.to_owned() });
        let Ok(answer) = timeout(TIMEOUT, control.client().describe_topic_backup(request)).await else {
            return Self::Unknown("the node did not answer in time".to_owned());
        };
        match answer.map(tonic::Response::into_inner) {
            Ok(backup) if backup.backup_number > 0 || backup.until_ms > 0 => {
                Self::Possible { backup, also_replaced, backs_up_first: true }
            }
            Ok(backup) => Self::Impossible(backup.problem),
            Err(status) => Self::Unknown(Failure::from(status).to_string()),
        }
    }

    /// Adjusts the answer after the deletion has failed to take its backup.
    pub(super) fn without_last_backup(self) -> Self {
        match self {
            Self::Possible { backup, .. } if backup.backup_number == 0 => Self::Unknown(backup.problem),
            Self::Possible { backup, also_replaced, .. } => {
                Self::Possible { backup, also_replaced, backs_up_first: false }
            }
            other => other,
        }
    }

    /// Continues "the deletion".
    pub(super) fn text(&self, topic: &str) -> String {
        match self {
            Self::Possible { backup, also_replaced, backs_up_first } => {
                let first = match also_replaced.as_slice() {
                    [] => String::new(),
                    names => format!(", which needs {} replaced too", names.join(" and ")),
                };
                let until = format_time(backup.until_ms);
                let risk = match backs_up_first {
                    true => String::new(),
                    false => format!("; events after {} may be lost", format_time(backup.backup_time_ms)),
                };
                format!("can be undone until {until} with `arqon topic undelete {topic}`{first}{risk}")
            }
            Self::Impossible(reason) => format!("cannot be undone: {reason}"),
            Self::Unknown(reason) => {
                format!("may be permanent; it is unknown whether a backup has the topic: {reason}")
            }
        }
    }

    pub(super) fn document(&self) -> Value {
        match self {
            Self::Possible { backup, also_replaced, .. } => json!({
                "possible": true,
                "backup": backup.backup_number,
                "backup_time_ms": backup.backup_time_ms,
                "until_ms": backup.until_ms,
                "also_replaced": also_replaced,
            }),
            Self::Impossible(reason) => json!({ "possible": false, "reason": reason }),
            Self::Unknown(reason) => json!({ "possible": null, "reason": reason }),
        }
    }
}
