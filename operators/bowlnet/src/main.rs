//! The command line of `bowlnet-operator`.

use std::{io::Write, process::ExitCode};

use arqon_daemon::Failure;
use bowlnet_operator::{KIND, measure, self_test, serve};
use clap::Parser;

/// Pass audio through resonant bowls, and publish the energy, spectral centroid and decay time of each
#[derive(Parser)]
#[command(name = "bowlnet-operator", version)]
struct Args {
    #[command(flatten)]
    daemon: arqon_daemon::Args,
    /// List the sound cards and exit
    #[arg(long, conflicts_with = "sweep")]
    list_devices: bool,
    /// Record the missing impulse responses of real bowls, without a bus. This plays a sweep, so stop the gateway first
    #[arg(long, group = "sweep")]
    measure: bool,
    /// Check the device and the bowls, without a bus. This plays a sweep, so stop the gateway first
    #[arg(long, group = "sweep")]
    self_test: bool,
    /// How long to record after the sweep, from 1 to 30
    #[arg(long, value_name = "SECONDS", default_value_t = 10.0, requires = "sweep")]
    ring_seconds: f64,
}

fn list_devices() -> Result<(), Failure> {
    let devices = arqon_audio::list_devices()?;
    if devices.is_empty() {
        eprintln!("no sound card found");
    }
    Ok(devices.iter().try_for_each(|device| writeln!(std::io::stdout(), "{device}"))?)
}

fn main() -> ExitCode {
    let args = Args::parse();
    arqon_daemon::main(KIND, &args.daemon, async {
        let config = args.daemon.config.as_deref();
        if args.list_devices {
            list_devices()
        } else if args.measure {
            measure(config, args.ring_seconds)
        } else if args.self_test {
            self_test(config, args.ring_seconds)
        } else {
            serve(config).await
        }
    })
}
