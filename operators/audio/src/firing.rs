//! An exchange as the pulse of a job.

use std::time::{Duration, Instant};

use arqon_operators::{AttemptError, JobError, RigJob};
use arqon_sdk::{Cost, Pulse};

use crate::{Device, DeviceError, Recording, Sound, device::length, sound::sample_count};

/// Reserved beyond the length of an exchange, for opening the device and for its latency.
const TIME_MARGIN: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What [`fire_and_exchange`] reserves: one run, the length of the exchange plus 5 s, and `watts` times the integral of the
/// squared signal.
#[must_use]
pub fn worst_case(play: Option<&Sound>, capture: Duration, watts: f64) -> Cost {
    let cost = cost_until(length(play, capture), play, watts);
    Cost { time: cost.time + TIME_MARGIN, ..cost }
}

/// The cost of the first `time` of an exchange.
fn cost_until(time: Duration, play: Option<&Sound>, watts: f64) -> Cost {
    let joules = play.map_or(0.0, |play| {
        let played = play.samples.iter().take(sample_count(time, play.rate));
        watts * played.map(|&sample| f64::from(sample * sample).min(1.0)).sum::<f64>() / f64::from(play.rate)
    });
    Cost { runs: 1, joules, time }
}

/// Fires, runs [`Device::exchange`], and returns the recordings with the cost that was reported. `watts` is the power at
/// full scale. Simulated devices fire too, and cost the length of their sound.
///
/// A job without effects uses [`Device::simulate`], does not fire, and costs 0 runs.
///
/// # Errors
/// The error to return from [`arqon_operators::Rig::run`]. The job waits if no sound was made.
pub async fn fire_and_exchange(
    job: RigJob<'_>,
    device: &Device,
    play: Option<Sound>,
    capture: Duration,
    watts: f64,
) -> Result<(Vec<Recording>, Cost), AttemptError> {
    let device = device.clone();
    if !job.has_effects() {
        let sound = tokio::task::spawn_blocking(move || device.simulate(play.as_ref(), capture)).await;
        let sound = sound.map_err(|panic| JobError::failed(format!("the simulator failed: {panic}")))?;
        return Ok((vec![sound.into()], Cost { runs: 0, ..Cost::default() }));
    }
    let pulse = job.fire(worst_case(play.as_ref(), capture, watts)).await?;
    let signal = pulse.signal().clone();
    // The thread owns the pulse, because this future is dropped when the lease is lost.
    let ended = tokio::task::spawn_blocking(move || run(pulse, &device, play.as_ref(), capture, watts)).await;
    ended.map_err(|panic| job.interrupted(panic))?.map_err(|error| match (error, signal.interruption()) {
        (DeviceError::NotStarted(reason), _) => {
            tracing::warn!(%reason, "the audio device did not start; the job waits");
            AttemptError::postponed(RETRY_DELAY, reason)
        }
        (DeviceError::Interrupted, Some(interruption)) => job.interrupted(interruption),
        (error, _) => job.interrupted(error),
    })
}

fn run(
    pulse: Pulse,
    device: &Device,
    play: Option<&Sound>,
    capture: Duration,
    watts: f64,
) -> Result<(Vec<Recording>, Cost), DeviceError> {
    let start = Instant::now();
    let signal = pulse.signal().clone();
    let recording = device.exchange(play, capture, move || signal.interruption().is_some());
    let time = if recording.is_ok() && !device.is_hardware() { length(play, capture) } else { start.elapsed() };
    let cost = cost_until(time, play, watts);
    match &recording {
        Err(DeviceError::NotStarted(_)) => pulse.abandon(),
        Err(error @ DeviceError::NotClosed(_)) => pulse.leave_open(error.to_string()),
        _ => pulse.finish(cost),
    }
    Ok((recording?, cost))
}
