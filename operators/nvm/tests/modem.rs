//! The modem in simulated channels. `examples/error_rate.rs` measures the error rates with more frames.

use arqon_audio::{Room, Sound};
use nvm_operator::modem::{PAYLOAD_SIZE_MAX, Profile, Reception, SAMPLE_RATE, receive, transmit};

const PROFILES: [Profile; 3] = [Profile::Cable, Profile::Near, Profile::Room];

fn random_bytes(seed: u64, size: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(seed);
    (0..size).map(|_| random.u8(..)).collect()
}

fn capture(profile: Profile, payload: &[u8], room: Room) -> Vec<f32> {
    room.transmit(&Sound { rate: SAMPLE_RATE, samples: transmit(profile, payload).samples }, 0).samples
}

fn payload_of(reception: Option<Reception>) -> Option<Vec<u8>> {
    Some(reception?.decoded?.payload)
}

#[test]
fn a_clean_channel_has_no_bit_errors_at_any_size() {
    for profile in PROFILES {
        for payload in [vec![], vec![0; 300], random_bytes(1, PAYLOAD_SIZE_MAX)] {
            let sent = transmit(profile, &payload);
            let heard = receive(profile, &sent.samples).unwrap();
            assert_eq!(sent.bit_error_rate(&heard), Some(0.0), "{profile:?}, {} bytes", payload.len());
            assert_eq!(heard.span, 0..sent.samples.len());
            assert_eq!(payload_of(Some(heard)), Some(payload));
        }
    }
}

#[test]
fn each_profile_decodes_at_10_db_in_its_channel_and_measures_the_skew() {
    for profile in PROFILES {
        for (seed, skew_ppm) in [(1, -800.0), (2, -40.0), (3, 100.0), (4, 800.0)] {
            let payload = random_bytes(seed, 512);
            let room = Room { snr_db: 10.0, skew_ppm, seed, ..profile.channel() };
            let heard = receive(profile, &capture(profile, &payload, room)).unwrap();
            assert!((heard.clock_skew_ppm - skew_ppm).abs() < 5.0, "{profile:?}: {}", heard.clock_skew_ppm);
            assert_eq!(payload_of(Some(heard)), Some(payload), "{profile:?}, seed {seed}");
        }
    }
}

#[test]
fn heavy_noise_loses_frames_but_never_changes_them() {
    let mut decoded_count = 0;
    for seed in 0..24 {
        let room = Room { snr_db: seed as f64 - 12.0, seed, ..Room::CABLE };
        let payload = random_bytes(seed, 64);
        if let Some(decoded) = payload_of(receive(Profile::Cable, &capture(Profile::Cable, &payload, room))) {
            assert_eq!(decoded, payload);
            decoded_count += 1;
        }
    }
    assert!((4..16).contains(&decoded_count), "{decoded_count}");
}

#[test]
fn a_quiet_inverted_capture_at_44100_hz_with_an_offset_decodes() {
    let samples = capture(Profile::Near, b"hello", Room::default()).iter().map(|sample| 0.1 - 0.01 * sample).collect();
    let capture = Sound { rate: SAMPLE_RATE, samples }.resample(44_100).resample(SAMPLE_RATE);
    assert_eq!(payload_of(receive(Profile::Near, &capture.samples)).unwrap(), b"hello");
}

#[test]
fn captures_without_a_whole_frame_of_the_profile_do_not_decode() {
    let frame = transmit(Profile::Cable, &random_bytes(1, 512)).samples;
    let noise = random_bytes(2, 48_000).iter().map(|byte| f32::from(*byte) / 128.0 - 1.0).collect();
    let (head, tail) = frame.split_at(frame.len() / 2);
    let other_profile = transmit(Profile::Near, b"hello").samples;
    let captures =
        [vec![], vec![1.0], vec![0.0; 48_000], vec![f32::NAN; 48_000], noise, head.into(), tail.into(), other_profile];
    for (index, capture) in captures.iter().enumerate() {
        assert_eq!(payload_of(receive(Profile::Cable, capture)), None, "capture {index}");
    }
}
