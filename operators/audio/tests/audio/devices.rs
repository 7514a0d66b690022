use std::{
    fs,
    path::Path,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use arqon_audio::{Device, DeviceConfig, DeviceError, Room, Sound, worst_case};

use super::signals::tone;

const SECOND: Duration = Duration::from_secs(1);

fn device(text: &str, directory: &Path) -> Device {
    Device::new(text.parse().unwrap(), directory).unwrap()
}

#[test]
fn device_strings_are_parsed() {
    let card = |output: &str, input: &str| DeviceConfig::Cpal { output: output.into(), input: input.into() };
    let room = Room { snr_db: 10.0, rt60: 0.5, direct_db: -3.0, delay: 0.1, skew_ppm: 50.0, seed: 7 };
    for (text, expected) in [
        ("room", DeviceConfig::default()),
        (
            "room:snr=10, rt60=0.5,direct=-3,delay=0.1,skew=50,seed=7,realtime",
            DeviceConfig::Room { room, realtime: true },
        ),
        ("cable", DeviceConfig::Room { room: Room::CABLE, realtime: false }),
        ("cpal", card("", "")),
        ("cpal:hw:CARD=USB,DEV=0", card("hw:CARD=USB,DEV=0", "hw:CARD=USB,DEV=0")),
        ("cpal:|mic", card("", "mic")),
        ("wav:a:b", DeviceConfig::Wav("a:b".into())),
    ] {
        assert_eq!(text.parse(), Ok(expected));
    }
    for (text, message) in [
        ("alsa", "unknown device \"alsa\""),
        ("wav:", "wav:PATH"),
        ("room:rt60=9", "rt60 is \"9\", expected a number from 0 to 5"),
        ("room:snr=NaN", "snr is \"NaN\""),
        ("room:realtime=false", "unknown option \"realtime=false\""),
    ] {
        let error = text.parse::<DeviceConfig>().unwrap_err();
        assert!(error.contains(message), "{error}");
    }
}

#[cfg(not(feature = "cpal"))]
#[test]
fn a_sound_card_needs_the_feature() {
    let error = Device::new("cpal".parse().unwrap(), Path::new("")).unwrap_err().to_string();
    assert!(error.contains("--features cpal") && error.contains("libasound2-dev"), "{error}");
}

#[test]
fn a_room_records_for_the_given_time_with_new_noise_but_a_replay_repeats() {
    let room = device("room", Path::new(""));
    let sound = tone(440.0, 8000);
    let exchange = |play, capture| room.exchange(play, capture, || false).unwrap().remove(0).sound;
    assert_eq!(exchange(Some(&sound), SECOND).duration(), SECOND);
    assert_eq!(exchange(Some(&sound), Duration::ZERO).duration(), sound.duration());
    assert_eq!(exchange(None, SECOND).duration(), SECOND);
    assert_ne!(exchange(Some(&sound), SECOND), exchange(Some(&sound), SECOND));
    assert_eq!(room.simulate(Some(&sound), SECOND), room.simulate(Some(&sound), SECOND));
}

#[test]
fn a_stop_before_the_start_differs_from_one_after_it() {
    let cable = device("cable:realtime", Path::new(""));
    let calls = AtomicU32::new(0);
    assert!(matches!(cable.exchange(None, SECOND, || true), Err(DeviceError::NotStarted(_))));
    let at_second_call = move || calls.fetch_add(1, Ordering::Relaxed) > 0;
    assert_eq!(cable.exchange(None, SECOND, at_second_call), Err(DeviceError::Interrupted));
    assert_eq!(cable.exchange(None, SECOND / 20, || false).unwrap().remove(0).sound.duration(), SECOND / 20);
}

#[test]
fn a_directory_keeps_every_playback_and_loops_back_until_it_has_a_capture() {
    let base = tempfile::tempdir().unwrap();
    let directory = base.path().join("lab");
    let sound = tone(440.0, 8000);
    let other = tone(880.0, 16_000);
    let exchange = |play| device("wav:lab", base.path()).exchange(play, SECOND / 4, || false);
    assert!(matches!(exchange(Some(&sound)), Err(DeviceError::NotStarted(_))));
    fs::create_dir(&directory).unwrap();
    assert!(matches!(exchange(None), Err(DeviceError::NotStarted(_))));
    assert_eq!(exchange(Some(&sound)).unwrap()[0].sound, sound);
    fs::write(directory.join("capture.wav"), sound.to_wav()).unwrap();
    assert_eq!(exchange(Some(&other)).unwrap()[0].sound, sound);
    assert_eq!(fs::read(directory.join("played-1.wav")).unwrap(), sound.to_wav());
    assert_eq!(fs::read(directory.join("played-2.wav")).unwrap(), other.to_wav());
}

#[tokio::test]
async fn a_file_is_available_once_it_exists() {
    let base = tempfile::tempdir().unwrap();
    let file = device("wav:in.wav", base.path());
    let sound = tone(440.0, 8000);
    assert!(file.check().unwrap_err().to_string().contains("in.wav"));
    let mut available = std::pin::pin!(file.wait_until_available());
    assert!(tokio::time::timeout(SECOND / 20, &mut available).await.is_err());
    fs::write(base.path().join("in.wav"), sound.to_wav()).unwrap();
    available.await;
    assert_eq!(file.exchange(None, SECOND / 10, || false).unwrap().remove(0).sound.samples, sound.samples[..800]);
}

#[test]
fn the_worst_case_counts_the_energy_of_the_clipped_signal() {
    let cost = worst_case(Some(&Sound { rate: 8000, samples: [0.5, -3.0].repeat(8000) }), SECOND, 4.0);
    assert_eq!((cost.runs, cost.joules, cost.time), (1, 4.0 * (0.25 + 1.0), 7 * SECOND));
}
