//! The table `[settings]` of the configuration. `bowlnet.toml` explains its keys.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Read,
    num::NonZeroU16,
    path::{Path, PathBuf},
};

use arqon_audio::{Device, DeviceConfig, Sound, Wiring};
use arqon_daemon::Failure;
use arqon_operators::ConfigError;
use serde::Deserialize;

use crate::{Bowl, Mode, Network, RATE_HZ, limits, physical::PhysicalBowl};

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    device: Option<DeviceConfig>,
    output_channel: Option<NonZeroU16>,
    input_channel: Option<NonZeroU16>,
    #[serde(deserialize_with = "arqon_daemon::millis")]
    latency_ms: u64,
    #[serde(deserialize_with = "arqon_daemon::millis")]
    buffer_ms: u64,
    pub(crate) volume: f64,
    pub(crate) watts: f64,
    built_in_bowls: bool,
    bowls: Vec<BowlConfig>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            device: None,
            output_channel: None,
            input_channel: None,
            latency_ms: Wiring::default().latency_ms,
            buffer_ms: Wiring::default().buffer_ms,
            volume: 0.5,
            watts: 1.0,
            built_in_bowls: true,
            bowls: Vec::new(),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BowlConfig {
    pub(crate) name: String,
    modes: Option<Vec<Mode>>,
    pub(crate) impulse_response: Option<PathBuf>,
    pub(crate) input_channel: Option<NonZeroU16>,
}

impl Settings {
    pub(crate) fn physical_bowls(&self) -> impl Iterator<Item = &BowlConfig> {
        self.bowls.iter().filter(|bowl| bowl.input_channel.is_some())
    }

    /// Checks the settings of the device, and returns it wired for `capture` jobs. Paths are relative to `directory`.
    pub(crate) fn device(&self, directory: &Path) -> Result<Option<Device>, Failure> {
        limits::check("settings.volume:", self.volume, limits::VOLUME)?;
        limits::check("settings.watts:", self.watts, limits::WATTS)?;
        for (index, bowl) in self.physical_bowls().enumerate() {
            let problem = if bowl.modes.is_some() || bowl.impulse_response.is_none() {
                "needs impulse_response, the file that --measure writes, and no modes"
            } else if self.physical_bowls().take(index).any(|other| other.input_channel == bowl.input_channel) {
                "is already used by another bowl"
            } else if !matches!(self.device, Some(DeviceConfig::Cpal { .. })) {
                "needs a sound card (cpal) as settings.device"
            } else {
                continue;
            };
            return Err(format!("settings.bowls: {:?}: input_channel {problem}", bowl.name).into());
        }
        let Self { output_channel, input_channel, latency_ms, buffer_ms, .. } = *self;
        let wiring = Wiring { output_channel, input_channels: vec![input_channel], latency_ms, buffer_ms };
        // Without a device, this refuses the keys that need one.
        let device = Device::new(self.device.clone().unwrap_or_default(), directory)?.with_wiring(wiring)?;
        let device = if self.physical_bowls().next().is_some() { device } else { device.capture_only() };
        Ok(self.device.is_some().then_some(device))
    }

    /// The models of all bowls, and the physical bowls by their index among them.
    pub(crate) fn network(&self, directory: &Path) -> Result<(Network, BTreeMap<usize, PhysicalBowl>), ConfigError> {
        let invalid = |problem| ConfigError::new("settings.bowls", problem);
        let mut bowls = if self.built_in_bowls { Bowl::built_in() } else { Vec::new() };
        limits::check("the number of bowls", bowls.len() + self.bowls.len(), limits::BOWL_COUNT).map_err(invalid)?;
        let mut physical = BTreeMap::new();
        for bowl in &self.bowls {
            let model = bowl.load(directory).map_err(|problem| invalid(format!("{:?}: {problem}", bowl.name)))?;
            if let Some(channel) = bowl.input_channel {
                physical.insert(bowls.len(), PhysicalBowl { channel, model: model.clone() });
            }
            bowls.push(model);
        }
        Ok((Network::new(bowls).map_err(invalid)?, physical))
    }
}

impl BowlConfig {
    pub(crate) fn load(&self, directory: &Path) -> Result<Bowl, String> {
        match (&self.modes, &self.impulse_response) {
            (Some(modes), None) => Bowl::modelled(&self.name, modes),
            (None, Some(path)) => {
                let path = directory.join(path);
                if self.input_channel.is_some() && !path.exists() {
                    return Err(format!("{} does not exist; record it with --measure", path.display()));
                }
                let response = read_response(&path).map_err(|error| format!("{}: {error}", path.display()))?;
                Bowl::recorded(&self.name, response)
            }
            _ => Err("set either modes or impulse_response".to_owned()),
        }
    }
}

fn read_response(path: &Path) -> Result<Vec<f32>, Failure> {
    let mut content = Vec::new();
    if File::open(path)?.take(limits::WAV_SIZE_MAX + 1).read_to_end(&mut content)? as u64 > limits::WAV_SIZE_MAX {
        return Err(format!("is larger than the limit of {} bytes", limits::WAV_SIZE_MAX).into());
    }
    let sound = Sound::from_wav(&content)?;
    limits::check_duration(&sound, limits::RESPONSE_SECONDS_MAX)?;
    Ok(sound.resample(RATE_HZ).samples)
}
