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
/// Maximum number of changed calls that are listed for a job, and of arguments for a call.
pub(crate) const CALL_COUNT_MAX: usize = 10;
pub(crate) const ARGUMENT_COUNT_MAX: usize = 100;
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
/// Bytes of one path's deviations that are buffered before they are spooled.
pub(crate) const CHUNK_SIZE_MAX: usize = 16 << 10;
/// Baseline results from which the frequencies of paths and labels are estimated.
pub(crate) const SAMPLE_COUNT_MAX: usize = 4096;
/// Bytes of baseline results that are searched for objects with dynamic keys.
pub(crate) const MAP_SAMPLE_SIZE_MAX: usize = 2 << 20;
/// An object with more optional fields than this has dynamic keys.
pub(crate) const OPTIONAL_FIELD_COUNT_MAX: usize = 16;
/// Maximum number of labels counted at one path of the sample.
pub(crate) const LABEL_COUNT_MAX: usize = 2048;
/// Indexes of an array that are tested separately. Higher ones wrap around.
pub(crate) const POSITION_COUNT_MAX: usize = 4096;
/// The share of baseline jobs from which a path counts as always changing.
pub(crate) const NEARLY_ALL: f64 = 0.9;
/// The share of wholly wrong jobs that a pass must rule out.
pub(crate) const WRONG_RATE: f64 = 0.05;
/// A change that is too rare for a test prevents a pass if noise is estimated to cause it less often than this.
pub(crate) const DOUBT_RATE: f64 = 0.001;
/// How often the tests of all paths together may fail an unchanged version, and how often a clear regression may pass.
pub(crate) const ERROR_RATE: f64 = 0.01;
/// A report warns if a `cosine` rule accepts a vector whose length changes by more than this share.
pub(crate) const LENGTH_CHANGE_MAX: f64 = 0.05;
/// The parts of [`ERROR_RATE`] for the tests of groups of jobs, of kinds of error, and of paths over all jobs.
pub(crate) const GROUP_ERROR_RATE: f64 = 0.003;
pub(crate) const KIND_ERROR_RATE: f64 = 0.001;
pub(crate) const PATH_ERROR_RATE: f64 = ERROR_RATE - GROUP_ERROR_RATE - KIND_ERROR_RATE;
/// Smaller groups of jobs are not tested.
pub(crate) const GROUP_JOB_COUNT_MIN: usize = 4;
/// Maximum number of input fields that form groups, for each of labels, numbers, characters and lengths.
pub(crate) const FIELD_COUNT_MAX: usize = 64;
/// Maximum nesting depth of those fields.
pub(crate) const FIELD_DEPTH_MAX: usize = 6;
/// Elements of a list in an input that are searched for fields.
pub(crate) const FIELD_ELEMENT_COUNT_MAX: usize = 32;
/// A field with more distinct strings is grouped only by length and characters.
pub(crate) const FIELD_VALUE_COUNT_MAX: usize = 1000;
/// Strings of more bytes share one group.
pub(crate) const FIELD_VALUE_SIZE_MAX: usize = 100;
/// Maximum number of distinct reasons that are counted for unjudged jobs.
pub(crate) const UNJUDGED_REASON_COUNT_MAX: usize = 1000;
/// Maximum length of such a reason, in characters.
pub(crate) const REASON_LENGTH_MAX: usize = 300;
/// Maximum number of schemas listed when a rule matches none of them.
pub(crate) const SCHEMA_COUNT_MAX: usize = 3;
