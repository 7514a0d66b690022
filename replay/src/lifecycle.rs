//! The lifecycle of an operator version: load tests, approvals, and its results compared with its SLO.
//!
//! ```text
//!   records.rs    reads and changes what the cluster records about a version
//!   load_test.rs  runs a replay, and measures it
//!   evidence.rs   what a load test of its size can show about an SLO
//!   describe.rs   the workers, figures and SLO state of each version
//!   results.rs    reads results with their broker metadata
//!   handovers.rs  follows handovers to their final outcomes
//!   figures.rs    jobs, errors and latency, defined once for load tests and live jobs
//! ```

mod describe;
mod evidence;
mod figures;
mod handovers;
mod load_test;
mod records;
mod results;

pub use describe::{Description, SloState, VersionReport, describe};
pub use evidence::Evidence;
pub use figures::{Figures, Latency};
pub use load_test::{LoadTestOptions, LoadTestRun, Measured, Samples, WorkerSearch, find_queue};
pub use records::{VersionName, change_version, list_versions};
