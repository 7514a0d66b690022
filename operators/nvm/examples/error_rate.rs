//! Prints frame and bit error rates over SNR as CSV, for each profile in the channel that it is designed for.
//!
//! Every frame has 512 random bytes, and its own impulse response, noise, delay and clock skew (within 100 ppm).

use arqon_audio::{Room, Sound};
use clap::Parser;
use nvm_operator::modem::{Profile, SAMPLE_RATE, receive, transmit};

const PAYLOAD_SIZE: usize = 512;

#[derive(Parser)]
struct Args {
    /// Frames per profile and SNR
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    frames: u32,
    /// Comma-separated SNRs over the full band, in dB
    #[arg(long, value_delimiter = ',', allow_hyphen_values = true, default_value = "-4,-2,0,2,4,6,8,10")]
    snr: Vec<f64>,
}

fn main() {
    let args = Args::parse();
    println!("profile,snr_db,frames,decoded,wrong,bit_error_rate,frame_seconds");
    for (name, profile) in [("cable", Profile::Cable), ("near", Profile::Near), ("room", Profile::Room)] {
        for &snr_db in &args.snr {
            let mut decoded_count = 0;
            let mut wrong_count = 0;
            let mut rates = Vec::new();
            let mut seconds = 0.0;
            let mut random = fastrand::Rng::with_seed(1);
            for _ in 0..args.frames {
                let payload: Vec<u8> = (0..PAYLOAD_SIZE).map(|_| random.u8(..)).collect();
                let delay = 0.1 * random.f64();
                let skew_ppm = 200.0 * random.f64() - 100.0;
                let seed = random.u64(..);
                let sent = transmit(profile, &payload);
                let sound = Sound { rate: SAMPLE_RATE, samples: sent.samples.clone() };
                seconds = sound.duration().as_secs_f64();
                let capture = Room { snr_db, delay, skew_ppm, seed, ..profile.channel() }.transmit(&sound, seed);
                let Some(heard) = receive(profile, &capture.samples) else { continue };
                rates.extend(sent.bit_error_rate(&heard));
                match heard.decoded {
                    Some(decoded) if decoded.payload == payload => decoded_count += 1,
                    Some(_) => wrong_count += 1,
                    None => {}
                }
            }
            // Before error correction, and of the frames that were found.
            let rate = rates.iter().sum::<f64>() / rates.len() as f64;
            println!("{name},{snr_db},{},{decoded_count},{wrong_count},{rate:.2e},{seconds:.3}", args.frames);
        }
    }
}
