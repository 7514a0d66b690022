//! `nvm-operator`: sends bytes through a sound channel, or measures the channel's response to a waveform.
//!
//! ```text
//!   job.rs       the job and its limits
//!   gateway.rs   job -> pulse -> capture -> result
//!   modem.rs     bytes to sound and back
//!   report.rs    what a result says about a capture
//!   response.rs  level, noise, delay and frequency response
//!   signal.rs    power, spectrum and correlation
//!   stream.rs    the capture as a live stream
//!   settings.rs  the device and its channels
//!   self_test.rs checks at the bench
//! ```

mod gateway;
mod job;
pub mod modem;
mod report;
mod response;
mod self_test;
mod settings;
mod signal;
mod stream;

pub use gateway::{KIND, serve};
pub use self_test::self_test;
