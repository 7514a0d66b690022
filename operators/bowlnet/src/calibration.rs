//! `--measure` and `--self-test`, which use the device without a bus.

use std::{
    fmt,
    fs::{self, File},
    io::Write,
    path::Path,
    time::Duration,
};

use arqon_audio::{Device, Flag, Recording, Sound};
use arqon_daemon::{Config, Failure, SelfTest};

use crate::{
    KIND, RATE_HZ,
    background::{Background, LEAD_LENGTH, with_lead},
    features::{Welch, decay_seconds, peak, sum_of_squares},
    limits,
    settings::{BowlConfig, Settings},
    sweep::{Measured, Sweep},
};

/// How far a bowl may be from its impulse response and pass the self-test.
const GAIN_DRIFT_DB_MAX: f64 = 1.0;
const DRIFT_SHARE_MAX: f64 = 0.1;

/// The features of an impulse response.
struct Summary {
    gain_db: f64,
    centroid_hz: f64,
    decay_seconds: f64,
}

impl Summary {
    fn new(response: &[f32]) -> Self {
        Self {
            gain_db: 10.0 * libm::log10(sum_of_squares(response)),
            centroid_hz: Welch::new().centroid_hz(response).unwrap_or(0.0),
            decay_seconds: decay_seconds(response, 0.0).unwrap_or(0.0),
        }
    }

    fn compare(&self, stored: &Self) -> Result<String, String> {
        let is_near = |now: f64, then: f64| (now - then).abs() <= DRIFT_SHARE_MAX * then;
        if (self.gain_db - stored.gain_db).abs() <= GAIN_DRIFT_DB_MAX
            && is_near(self.centroid_hz, stored.centroid_hz)
            && is_near(self.decay_seconds, stored.decay_seconds)
        {
            return Ok(self.to_string());
        }
        Err(format!("{self}, but its file has {stored}; check the channel and the gains, or use --measure again"))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "gain {:.1} dB, centroid {:.0} Hz, decay {:.2} s", self.gain_db, self.centroid_hz, self.decay_seconds)
    }
}

/// Records the impulse response of each physical bowl whose file does not exist yet. The recording goes on for
/// `ring_seconds` after the sweep.
///
/// # Errors
/// The configuration is invalid, there is nothing to measure, or a bowl could not be measured.
pub fn measure(config_file: Option<&Path>, ring_seconds: f64) -> Result<(), Failure> {
    let Config { settings, directory, .. } = Config::<Settings>::load(KIND, config_file)?;
    let path = |bowl: &BowlConfig| directory.join(bowl.impulse_response.clone().unwrap_or_default());
    let is_new = |bowl: &BowlConfig| !path(bowl).exists();
    let Some(device) = settings.device(&directory)?.filter(|_| settings.physical_bowls().any(is_new)) else {
        return Err("nothing to measure; give a bowl an input_channel, or move its impulse_response file away".into());
    };
    let mut test = SelfTest::start();
    let responses = sweep(&settings, &device, ring_seconds)?;
    let new: Vec<_> = settings.physical_bowls().zip(responses).filter(|(bowl, _)| is_new(bowl)).collect();
    for (bowl, response) in new {
        test.check(&bowl.name, response.and_then(|response| save(&path(bowl), response)));
    }
    test.finish()
}

fn save(path: &Path, samples: Vec<f32>) -> Result<String, String> {
    let summary = Summary::new(&samples);
    let content = Sound { rate: RATE_HZ, samples }.to_wav();
    File::create_new(path)
        .and_then(|mut file| file.write_all(&content).inspect_err(|_| drop(fs::remove_file(path))))
        .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    Ok(format!("{summary}; wrote {}", path.display()))
}

/// Checks the device, and compares each physical bowl with its impulse response. Prints one line per check.
///
/// # Errors
/// The configuration is invalid, or a check has failed.
pub fn self_test(config_file: Option<&Path>, ring_seconds: f64) -> Result<(), Failure> {
    let Config { settings, directory, .. } = Config::<Settings>::load(KIND, config_file)?;
    let device = settings.device(&directory)?;
    let mut test = SelfTest::start();
    test.check("models", settings.network(&directory).map(|_| "loaded".to_owned()).map_err(|error| error.to_string()));
    let Some(device) = device else {
        test.check("device", Ok("none is configured; no sound card is tested".to_owned()));
        return test.finish();
    };
    let kind = if device.is_hardware() { "runs" } else { "simulated; no sound card is tested" };
    if !test.check("device", device.probe().map(|()| kind.to_owned())) {
        return test.finish();
    }
    let has_bowls = settings.physical_bowls().next().is_some();
    if !has_bowls || device.wiring().input_channels != [None] {
        test.check("microphone", listen(&device));
    }
    if has_bowls {
        for (bowl, response) in settings.physical_bowls().zip(sweep(&settings, &device, ring_seconds)?) {
            let compare = |now: Vec<f32>| Summary::new(&now).compare(&Summary::new(&bowl.load(&directory)?.response));
            test.check(&bowl.name, response.and_then(compare));
        }
    }
    test.finish()
}

fn listen(device: &Device) -> Result<String, String> {
    let recordings = device.exchange(None, Duration::from_secs(1), || false).map_err(|error| error.to_string())?;
    match peak(&recordings[0].clean()?.samples) {
        0.0 => Err("records only zeros; unmute it, and check settings.input_channel".to_owned()),
        peak => Ok(format!("peak {:.0} dB", 20.0 * libm::log10f(peak))),
    }
}

/// An impulse response, or what is wrong with the bowl.
type Response = Result<Vec<f32>, String>;

/// Plays one sweep to all physical bowls.
fn sweep(settings: &Settings, device: &Device, ring_seconds: f64) -> Result<Vec<Response>, Failure> {
    limits::check("--ring-seconds", ring_seconds, limits::RING_SECONDS)?;
    let device = device.with_inputs(settings.physical_bowls().filter_map(|bowl| bowl.input_channel))?;
    let sweep = Sweep::new(settings.volume);
    let played = with_lead(sweep.sound.samples.iter().copied());
    let length = played.duration() + Duration::from_secs_f64(ring_seconds);
    let recordings = device.exchange(Some(&played), length, || false)?;
    let response = |recording: &Recording| {
        let samples = recording.clean()?.resample(RATE_HZ).samples;
        let Measured { response, delay_ms } = sweep.deconvolve(&samples[LEAD_LENGTH..])?;
        if Background::of(&samples).is_ringing {
            return Err("the bowl was ringing before the sweep; wait until it is at rest, and try again".to_owned());
        }
        if recordings.iter().filter(|other| other.sound == recording.sound).count() > 1 {
            return Err("another bowl's channel has the same samples; turn off the sound server's remixing".to_owned());
        }
        if delay_ms > device.wiring().latency_ms {
            return Err(format!("{delay_ms} ms: {}", Flag::Late));
        }
        Ok(response)
    };
    Ok(recordings.iter().map(response).collect())
}
