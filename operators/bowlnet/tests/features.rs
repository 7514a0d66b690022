//! The features of signals whose answer is known, and their bits.

use std::{f64::consts::TAU, process::Command};

use bowlnet_operator::{Bowl, Features, Mode, Network, RATE_HZ};

const RATE: usize = RATE_HZ as usize;

fn noise(length: usize) -> Vec<f32> {
    let mut random = fastrand::Rng::with_seed(31);
    (0..length).map(|_| f32::from(random.i16(..)) / 32_768.0).collect()
}

/// The features of a bowl with one mode at 1 kHz that decays in half a second.
fn one_mode(audio: &[f32]) -> Features {
    let bowl = Bowl::modelled("one", &[Mode { hz: 1_000.0, decay_seconds: 0.5, gain: 3.0 }]).expect("a valid mode");
    Network::new(vec![bowl]).expect("a valid bowl").analyze(audio, &[0]).remove(0)
}

#[track_caller]
fn assert_near(value: Option<f64>, expected: f64, tolerance: f64) {
    assert!(value.is_some_and(|value| (value / expected - 1.0).abs() < tolerance), "{value:?} is not {expected}");
}

#[test]
fn a_click_reveals_the_mode_at_any_level() {
    for level in [1.0, -0.25, f32::MAX, f32::from_bits(1)] {
        let features = one_mode(&[0.0, level, 0.0]);
        assert_near(Some(features.energy), f64::from(level) * f64::from(level) / RATE as f64, 1e-5);
        assert_near(features.centroid_hz, 1_000.0, 0.002);
        assert_near(features.decay_seconds, 0.5, 0.005);
    }
}

#[test]
fn faint_noise_after_a_tone_does_not_change_the_decay_time() {
    let tone: Vec<f32> = (0..RATE).map(|index| libm::sin(TAU * 1_000.0 * index as f64 / RATE as f64) as f32).collect();
    for noise_length in [0, RATE * 7 / 10, 2 * RATE] {
        let mut audio = tone.clone();
        audio.extend(noise(noise_length).iter().map(|sample| sample * 0.005));
        assert_near(one_mode(&audio).decay_seconds, 0.5, 0.005);
    }
}

#[test]
fn silence_has_no_energy_and_no_other_features() {
    for audio in [&[][..], &[0.0, -0.0]] {
        let json = serde_json::to_string(&one_mode(audio)).unwrap();
        assert_eq!(json, r#"{"name":"one","energy":0.0,"centroid_hz":null,"decay_seconds":null}"#);
    }
}

#[test]
fn a_response_of_one_sample_does_not_ring() {
    let network = Network::new(vec![Bowl::recorded("wire", vec![0.1, 0.0, 0.0]).unwrap()]).unwrap();
    let features = network.analyze(&noise(RATE), &[0]).remove(0);
    assert_near(Some(features.energy), 1.0 / 3.0, 0.02);
    assert_near(features.centroid_hz, 12_000.0, 0.02);
    assert_eq!(features.decay_seconds, None);
}

#[test]
fn features_do_not_depend_on_the_other_bowls() {
    let network = Network::new(Bowl::built_in()).unwrap();
    let audio = noise(RATE / 2);
    let alone = Network::new(Bowl::built_in().split_off(7)).unwrap();
    assert_eq!(network.analyze(&audio, &[6, 7])[1..], alone.analyze(&audio, &[0]));
}

/// A change of this digest makes every replay differ from its original.
#[test]
fn features_have_the_pinned_digest() {
    let network = Network::new(Bowl::built_in()).unwrap();
    let json = serde_json::to_string(&network.analyze(&noise(RATE), &network.select(None).unwrap())).unwrap();
    assert_eq!(xxhash_rust::xxh3::xxh3_64(json.as_bytes()), 11_110_855_093_056_178_576, "{json}");
}

#[test]
fn the_digest_is_the_same_without_avx2_and_fma() {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "features_have_the_pinned_digest"])
        .env("GLIBC_TUNABLES", "glibc.cpu.hwcaps=-AVX2,-FMA")
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("1 passed"), "{report}");
}
