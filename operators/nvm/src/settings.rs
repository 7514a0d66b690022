//! The table `[settings]` of the configuration. `nvm.toml` explains its keys.

use std::{num::NonZeroU16, path::Path};

use arqon_audio::{Device, DeviceConfig, Wiring};
use arqon_daemon::Failure;
use serde::Deserialize;

const WATTS_MAX: f64 = 10_000.0;

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    pub(crate) device: DeviceConfig,
    pub(crate) watts: f64,
    output_channel: Option<NonZeroU16>,
    input_channel: Option<NonZeroU16>,
    #[serde(deserialize_with = "arqon_daemon::millis")]
    latency_ms: u64,
    #[serde(deserialize_with = "arqon_daemon::millis")]
    buffer_ms: u64,
}

impl Default for Settings {
    fn default() -> Self {
        let Wiring { latency_ms, buffer_ms, .. } = Wiring::default();
        Self {
            device: DeviceConfig::default(),
            watts: 1.0,
            output_channel: None,
            input_channel: None,
            latency_ms,
            buffer_ms,
        }
    }
}

impl Settings {
    /// Checks the settings. Paths are relative to `directory`.
    pub(crate) fn device(&self, directory: &Path) -> Result<Device, Failure> {
        let Self { ref device, watts, output_channel, input_channel, latency_ms, buffer_ms } = *self;
        if !(0.0..=WATTS_MAX).contains(&watts) {
            return Err(format!("settings.watts: is {watts}, expected 0 to {WATTS_MAX}").into());
        }
        let wiring = Wiring { output_channel, input_channels: vec![input_channel], latency_ms, buffer_ms };
        Ok(Device::new(device.clone(), directory)?.with_wiring(wiring)?)
    }
}
