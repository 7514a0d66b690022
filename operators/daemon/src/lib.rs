//! What `nvm-operator`, `bowlnet-operator` and `helios-operator` share.
//!
//! ```text
//!   config.rs     the keys that every daemon has, around its own [settings]
//!   process.rs    command line, logging, exit code, and the run loop
//!   payload.rs    JSON jobs and results
//!   artifacts.rs  large inputs and outputs
//!   self_test.rs  the output of --self-test
//! ```

mod artifacts;
mod config;
mod payload;
mod process;
mod self_test;

pub use arqon_proto::quantity::millis;
pub use artifacts::Artifacts;
pub use config::{Config, Kind};
pub use payload::{json_result, parse_job};
pub use process::{Args, Daemon, Failure, main};
pub use self_test::SelfTest;
