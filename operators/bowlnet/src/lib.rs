//! `bowlnet-operator` passes audio through resonant bowls and reports how each responds. See `docs/guides/bowlnet.md`.
//!
//! ```text
//!   job.rs ─► operator.rs ─┬─ artifact ──┬─► network.rs ─► convolution.rs ─► features.rs ─► result
//!                          ├─ stream.rs ─┤       ▲
//!                          └─ capture ───┘    bowl.rs ◄─ settings.rs
//!
//!   real bowls:  operator.rs ─► sound card ─► physical.rs ─► background.rs, features.rs
//!                calibration.rs ─► sound card ─► sweep.rs ─► impulse response
//! ```
//!
//! Replays must give the same bits on every processor. So the signal processing uses scalar FFTs in `f32` and the `libm`
//! crate, and never methods such as `f64::sin`, which call the C library.

mod background;
mod bowl;
mod calibration;
mod convolution;
mod features;
mod flag;
mod job;
mod limits;
mod network;
mod operator;
mod physical;
mod settings;
mod stream;
mod sweep;

pub use bowl::{Bowl, Mode};
pub use calibration::{measure, self_test};
pub use network::{Features, Network};
pub use operator::{KIND, serve};

/// The sample rate of all signal processing. Other audio is resampled first.
pub const RATE_HZ: u32 = 48_000;
