//! Classification of a job by its old and new outcome.

use serde::{Deserialize, Serialize};

/// Each job has exactly one class.
///
/// | old result | new result | class |
/// |---|---|---|
/// | succeeded | succeeded, equal under the rules | equal |
/// | failed | failed, for any reason | both failed |
/// | succeeded | succeeded, different | changed |
/// | succeeded | failed | newly failing |
/// | failed | succeeded | newly fixed |
/// | any | none | missing |
/// | none | any | only new |
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Class {
    #[default]
    Equal,
    BothFailed,
    Changed,
    NewlyFailing,
    NewlyFixed,
    Missing,
    OnlyNew,
}

impl Class {
    pub const ALL: [Class; 7] = [
        Class::Equal,
        Class::BothFailed,
        Class::Changed,
        Class::NewlyFailing,
        Class::NewlyFixed,
        Class::Missing,
        Class::OnlyNew,
    ];

    /// The name shown in reports.
    pub fn label(self) -> &'static str {
        match self {
            Class::Equal => "equal",
            Class::BothFailed => "both failed",
            Class::Changed => "changed",
            Class::NewlyFailing => "newly failing",
            Class::NewlyFixed => "newly fixed",
            Class::Missing => "missing",
            Class::OnlyNew => "only new",
        }
    }
}
