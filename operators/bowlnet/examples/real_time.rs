//! Measures how many times faster than real time one core analyzes noise with the eight built-in bowls.
//!
//! `cargo run --release -p bowlnet-operator --example real_time`

use std::{hint::black_box, time::Duration};

use bowlnet_operator::{Bowl, Network, RATE_HZ};
use rustix::time::{ClockId, clock_gettime};

const RUN_COUNT: usize = 5;

fn cpu_seconds() -> f64 {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).map_or(f64::NAN, |time| time.as_secs_f64())
}

fn main() -> Result<(), String> {
    let network = Network::new(Bowl::built_in())?;
    let bowls = network.select(None)?;
    let mut random = fastrand::Rng::with_seed(1);
    println!("audio  CPU time (median of {RUN_COUNT})  times real time");
    for seconds in [1, 3, 10, 60, 120] {
        let audio: Vec<f32> = (0..seconds * RATE_HZ).map(|_| random.f32() - 0.5).collect();
        let mut times = [(); RUN_COUNT].map(|()| {
            let start = cpu_seconds();
            black_box(network.analyze(&audio, &bowls));
            cpu_seconds() - start
        });
        times.sort_by(f64::total_cmp);
        let median = times[RUN_COUNT / 2];
        println!("{seconds:3} s  {median:20.3} s  {:15.0}", f64::from(seconds) / median);
    }
    Ok(())
}
