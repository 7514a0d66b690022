use arqon_audio::{Room, Sound, convolve};

/// A quarter of a second at full scale.
pub fn tone(frequency: f64, rate: u32) -> Sound {
    let sample = |index| libm::sin(std::f64::consts::TAU * frequency * f64::from(index) / f64::from(rate)) as f32;
    Sound { rate, samples: (0..rate / 4).map(sample).collect() }
}

fn noise(count: usize, seed: u64) -> Vec<f32> {
    let mut random = fastrand::Rng::with_seed(seed);
    (0..count).map(|_| f32::from(random.i16(..)) / 32768.0).collect()
}

fn energy_db(samples: &[f32]) -> f64 {
    10.0 * samples.iter().map(|&sample| f64::from(sample).powi(2)).sum::<f64>().log10()
}

fn difference(left: &[f32], right: &[f32]) -> Vec<f32> {
    left.iter().zip(right).map(|(left, right)| left - right).collect()
}

/// Without the edges, where a filter rings.
fn middle(samples: &[f32]) -> &[f32] {
    &samples[samples.len() / 4..samples.len() * 3 / 4]
}

#[test]
fn resampling_keeps_the_pass_band_within_90_db() {
    for (from, to) in [(44_100, 48_000), (48_000, 44_100), (8000, 48_000), (192_000, 8000), (4000, 384_000)] {
        for share in [0.02, 0.41] {
            let frequency = share * f64::from(from.min(to));
            let actual = tone(frequency, from).resample(to).samples;
            let expected = tone(frequency, to).samples;
            assert_eq!(actual.len(), expected.len());
            let error = energy_db(middle(&difference(&actual, &expected))) - energy_db(middle(&expected));
            assert!(error < -90.0, "{frequency} Hz from {from} to {to}: {error} dB");
        }
    }
}

#[test]
fn resampling_removes_what_would_alias() {
    for frequency in [8050.0, 12_345.0, 23_000.0] {
        let rest = tone(frequency, 48_000).resample(16_000).samples;
        let level = energy_db(middle(&rest)) - energy_db(middle(&tone(1000.0, 16_000).samples));
        assert!(level < -90.0, "{frequency} Hz: {level} dB");
    }
}

#[test]
fn resampling_takes_sounds_shorter_than_its_filter() {
    for (count, rate, expected) in [(0, 48_000, 0), (1, 48_000, 6), (1, 4000, 1), (3, 11_025, 4)] {
        assert_eq!(Sound { rate: 8000, samples: vec![1.0; count] }.resample(rate).samples.len(), expected);
    }
}

#[test]
fn convolution_equals_the_direct_sum() {
    for (left_count, right_count) in [(1, 1), (7, 1000), (5000, 86), (256, 256), (300_000, 140_000)] {
        let left = noise(left_count, 1);
        let right = noise(right_count, 2);
        let output = convolve(&left, &right);
        assert_eq!(output.len(), left_count + right_count - 1);
        for index in (0..output.len()).rev().step_by(if left_count > 5000 { 30_011 } else { 1 }) {
            let taps = index.saturating_sub(left_count - 1)..=index.min(right_count - 1);
            let sum: f64 = taps.map(|tap| f64::from(left[index - tap]) * f64::from(right[tap])).sum();
            let tolerance = 1e-6 * (left_count.min(right_count) as f64).sqrt();
            assert!((f64::from(output[index]) - sum).abs() < tolerance, "{left_count} x {right_count} at {index}");
        }
    }
    assert!(convolve(&[], &[1.0]).is_empty());
}

#[test]
fn a_room_has_the_stated_delay_direct_sound_and_decay() {
    let room = Room { rt60: 0.5, direct_db: 6.0, delay: 0.01, ..Room::CABLE };
    let response = room.transmit(&Sound { rate: 48_000, samples: vec![1.0] }, 0).samples;
    let direct = &response[480..481];
    let tail = &response[481..];
    assert!((energy_db(direct) - energy_db(tail) - 6.0).abs() < 0.01);
    assert!((energy_db(tail) - energy_db(&tail[12_000..]) - 30.0).abs() < 1.0);
}

#[test]
fn a_room_has_the_stated_noise_and_skew() {
    let sound = tone(1000.0, 48_000);
    let noisy = Room { snr_db: 10.0, ..Room::CABLE };
    let noise = difference(&noisy.transmit(&sound, 1).samples, &sound.samples);
    assert!((energy_db(&sound.samples) - energy_db(&noise) - 10.0).abs() < 0.2);
    assert_ne!(noisy.transmit(&sound, 1), noisy.transmit(&sound, 2));
    assert_eq!(Room { skew_ppm: 1000.0, ..Room::CABLE }.transmit(&sound, 0).samples.len(), 12_012);
    assert_eq!(Room::CABLE.transmit(&sound, 0), sound);
}

/// Replays compare results from different machines. This covers resampling, convolution and noise.
#[test]
fn the_bits_are_the_same_on_every_processor() {
    let sound = Sound { rate: 44_100, samples: noise(20_000, 3) }.resample(48_000);
    let received = Room { skew_ppm: 50.0, ..Room::default() }.transmit(&sound, 4);
    let mix = |hash: u64, sample: &f32| (hash ^ u64::from(sample.to_bits())).wrapping_mul(0x100_0000_01b3);
    assert_eq!(received.samples.iter().fold(0, mix), 5_441_641_303_353_942_212);
}
