//! Rules derived from the records of operator versions.

use crate::{
    NameError, limits,
    wire::{LoadTest, OperatorVersion, Slo, Stage},
};

/// The whole, in the parts per million that an [`Slo`] uses.
pub const MILLION: u32 = 1_000_000;

/// The offset of a replay's first sample job. No log reaches it, so a sample is never mistaken for a stored job.
pub const SAMPLE_OFFSET_FIRST: u64 = 1 << 48;
/// The lowest offset of a job that is fed to a child replay. Like samples, these jobs are in no log.
pub const FED_OFFSET_FIRST: u64 = 1 << 49;

/// Checks that `version` can be named in a permission, as in `execute:TYPE@VERSION`.
///
/// # Errors
/// The rule that it breaks.
pub fn check_version(version: &str) -> Result<(), NameError> {
    let rule = if version.is_empty() || version.len() > limits::NAME_SIZE_MAX {
        "use 1 to 200 bytes"
    } else if version.contains(|c: char| c == '*' || c.is_whitespace() || c.is_control()) {
        "name one version, without '*', spaces or control characters"
    } else {
        return Ok(());
    };
    Err(NameError { field: "version", name: version.chars().take(80).collect(), rule })
}

/// Parts per million as an exact percentage, such as `99.9%`.
#[must_use]
pub fn percent(ppm: u32) -> String {
    format!("{}%", f64::from(ppm) / 1e4)
}

impl Stage {
    /// The name in commands and files: `prototype`, `staging` or `production`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Prototype => "prototype",
            Self::Staging => "staging",
            Self::Production => "production",
        }
    }
}

impl OperatorVersion {
    /// `TYPE@VERSION`.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}@{}", self.operator_type, self.version)
    }
}

impl LoadTest {
    /// The number of jobs that succeeded.
    #[must_use]
    pub fn succeeded_count(&self) -> u64 {
        self.job_count.saturating_sub(self.failed_count)
    }
}

impl Slo {
    /// Whether the success objective is met if `failed_count` of `job_count` jobs fail.
    #[must_use]
    pub fn allows_failures(&self, failed_count: u64, job_count: u64) -> bool {
        is_within_budget(self.success_ppm, failed_count, job_count)
    }

    /// Whether the latency objective is met if `slow_count` of `job_count` jobs take longer than its latency.
    #[must_use]
    pub fn allows_slow_jobs(&self, slow_count: u64, job_count: u64) -> bool {
        is_within_budget(self.latency_ppm, slow_count, job_count)
    }
}

fn is_within_budget(good_ppm: u32, bad_count: u64, count: u64) -> bool {
    u128::from(bad_count) * u128::from(MILLION) <= u128::from(MILLION.saturating_sub(good_ppm)) * u128::from(count)
}
