//! Jobs and their outcomes.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Calls, store};

/// A job's position in the jobs topic, displayed as `partition/offset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Job {
    pub partition: u32,
    pub offset: u64,
}

impl fmt::Display for Job {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.partition, self.offset)
    }
}

/// The result or failure of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub schema: String,
    #[serde(serialize_with = "store::write_bytes", deserialize_with = "store::read_bytes")]
    pub payload: Bytes,
    /// The digests of the result's artifacts.
    pub artifacts: String,
    /// Each artifact as an outcome whose `artifacts` is its digest. One with a `failure` is compared by that digest.
    pub contents: Vec<Outcome>,
    /// Set if the payload is a raw array of numbers.
    pub layout: Option<Layout>,
    /// The error, if the job failed. Schema and payload are then ignored.
    pub failure: Option<String>,
    /// When the broker appended the result, in Unix milliseconds. If it is 0, any time that advances between runs is
    /// taken for a timestamp.
    pub appended_ms: u64,
    /// When the replay that produced the result was created, in Unix milliseconds. Unused for an old result.
    pub replay_created_ms: u64,
    /// How long the job ran, in microseconds. It never makes two results differ.
    pub run_us: Option<u64>,
    /// They also count if the job failed.
    pub calls: Calls,
}

/// Describes a payload that is a raw array of numbers in C order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// A NumPy type string, such as `<f4`.
    pub dtype: String,
    /// Comma-separated sizes of the axes; empty for a scalar.
    pub shape: String,
}
