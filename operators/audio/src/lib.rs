//! Sound for `nvm-operator` and `bowlnet-operator`.
//!
//! ```text
//!   sound.rs  wav.rs  resample.rs  convolve.rs    signals; the same bits on every processor
//!   config.rs  wiring.rs                          the device string; channels and latency
//!   recording.rs                                  a captured channel and its flags
//!   device.rs ─┬─ card.rs                         sound cards, with the feature `cpal`
//!              ├─ files.rs                        WAV files
//!              ├─ room.rs                         a simulated room or cable
//!              └─ meter.rs                        level and spectrum in the terminal
//!   firing.rs                                     one exchange as the pulse of a job
//! ```

#[cfg(feature = "cpal")]
mod card;
mod config;
mod convolve;
mod device;
mod files;
mod firing;
mod meter;
mod recording;
mod resample;
mod room;
mod sound;
mod wav;
mod wiring;

pub use config::DeviceConfig;
pub use convolve::convolve;
pub use device::{Device, DeviceError, DeviceInfo, list_devices};
pub use firing::{fire_and_exchange, worst_case};
pub use recording::{Flag, Recording};
pub use room::Room;
pub use sound::Sound;
pub use wav::WavError;
pub use wiring::Wiring;
