//! All limits of a comparison.

/// Maximum nesting depth of a JSON payload.
pub(crate) const JSON_DEPTH_MAX: usize = 128;
/// Maximum nesting depth of unordered arrays whose elements are matched using tolerances.
pub(crate) const TRIAL_DEPTH_MAX: usize = 2;
/// Maximum number of paths tracked for differences, and for noise. The shallowest paths are kept, then the first by
/// name, so the result does not depend on job order.
pub(crate) const PATH_COUNT_MAX: usize = 1000;
/// Maximum path length in bytes. Deeper differences are attributed to the ancestor path.
pub(crate) const PATH_SIZE_MAX: usize = 1024;
/// Maximum number of paths in a summary.
pub(crate) const SUMMARY_PATH_COUNT_MAX: usize = 100;
/// Maximum number of example jobs per class.
pub(crate) const EXAMPLE_COUNT_MAX: usize = 10;
/// Maximum number of paths listed for a changed job.
pub(crate) const EXAMPLE_PATH_COUNT_MAX: usize = 5;
/// Maximum length of a displayed value, in characters.
pub(crate) const EXCERPT_LENGTH_MAX: usize = 160;
/// Maximum length of the excerpt of a job's input, in characters.
pub(crate) const INPUT_LENGTH_MAX: usize = 240;
/// Maximum number of buckets from which the distribution at one path is computed.
pub(crate) const BUCKET_COUNT_MAX: usize = 2048;
/// Maximum number of bins in a histogram.
pub(crate) const BIN_COUNT_MAX: i32 = 20;
/// Bytes buffered before they are written to the spool file.
pub(crate) const BUFFER_SIZE_MAX: usize = 1 << 20;
/// Maximum number of axes of an array result, as in NumPy.
pub(crate) const ARRAY_AXIS_COUNT_MAX: usize = 64;
/// How many times larger than the baseline's largest deviation a difference may be and still count as noise.
pub(crate) const NOISE_FACTOR_MAX: f64 = 3.0;
/// A baseline of fewer jobs underestimates the largest deviation, and allows [`SMALL_BASELINE_NOISE_FACTOR_MAX`].
pub(crate) const SMALL_BASELINE_JOB_COUNT: u64 = 10;
pub(crate) const SMALL_BASELINE_NOISE_FACTOR_MAX: f64 = 10.0;
/// Maximum number of schemas listed when a rule matches none of them.
pub(crate) const SCHEMA_COUNT_MAX: usize = 3;
