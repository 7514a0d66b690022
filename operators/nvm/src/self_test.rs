//! `--self-test`: plays one frame, and checks each step from the loudspeaker to the decoder.

use std::{path::Path, time::Duration};

use arqon_audio::{Device, Flag};
use arqon_daemon::{Config, Failure, SelfTest};

use crate::{
    KIND,
    job::{Input, Message},
    modem::{Profile, SAMPLE_RATE},
    report::{Report, Stimulus},
    response::{self, LEAD_LENGTH},
    settings::Settings,
};

/// Longer than a job records, to find a sound that is too late.
const TAIL: Duration = Duration::from_secs(2);
/// The profiles are designed for 10 dB.
const SNR_DB_MIN: f64 = 8.0;

/// Checks the configured device, without a bus, and prints one line per check.
///
/// # Errors
/// The configuration is invalid, or a check has failed.
pub fn self_test(config_file: Option<&Path>, show: bool) -> Result<(), Failure> {
    let config = Config::<Settings>::load(KIND, config_file)?;
    let device = config.settings.device(&config.directory)?.with_show(show);
    let mut test = SelfTest::start();
    let kind = if device.is_hardware() { "plays and records" } else { "simulated; no sound card is tested" };
    if test.check("device", device.probe().map(|()| kind.to_owned())) {
        check_channel(&mut test, &device)?;
    }
    test.finish()
}

fn check_channel(test: &mut SelfTest, device: &Device) -> Result<(), Failure> {
    let message = Message { bytes: b"self-test".to_vec(), is_text: true, profile: Profile::default() };
    let stimulus = Stimulus::new(Input::Message(message));
    let sound = stimulus.sound();
    let recording = device.exchange(Some(&sound), sound.duration() + TAIL, || false)?.remove(0);
    test.check("recording", recording.clean().map(|_| "no gap or clipping".to_owned()));

    let capture = recording.sound.resample(SAMPLE_RATE);
    let response = response::measure(&sound.samples[LEAD_LENGTH..], &capture.samples);
    let advise = |found: String, is_good, flag: Flag| if is_good { Ok(found) } else { Err(format!("{found}: {flag}")) };
    let level = format!("SNR {:.0} dB, peak {:.0} dB", response.snr_db, response.peak_db);
    test.check("level", advise(level, response.delay_ms.is_some() && response.snr_db >= SNR_DB_MIN, Flag::Weak));
    let Some(delay_ms) = response.delay_ms else { return Ok(()) };
    if device.is_hardware() {
        let is_in_time = delay_ms <= device.wiring().latency_ms as f64;
        test.check("latency", advise(format!("{delay_ms:.0} ms"), is_in_time, Flag::Late));
    }
    if let Report::Frame(frame) = stimulus.analyze(&capture) {
        test.check("modem", frame.summary());
    }
    Ok(())
}
