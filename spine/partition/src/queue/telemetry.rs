//! Run times and outcomes by operator version (`runs.rs`), and the trace spans of attempts (`attempt_spans.rs`).

pub(super) mod attempt_spans;
pub(super) mod runs;
