//! Classification of a job by its old and new outcome.

use serde::{Deserialize, Serialize};
use strum::Display;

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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Class {
    #[default]
    Equal,
    #[strum(to_string = "both failed")]
    BothFailed,
    Changed,
    #[strum(to_string = "newly failing")]
    NewlyFailing,
    #[strum(to_string = "newly fixed")]
    NewlyFixed,
    Missing,
    #[strum(to_string = "only new")]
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
}
