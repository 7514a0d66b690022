//! The command line of `nvm-operator`.

use std::{io::Write, process::ExitCode};

use arqon_daemon::Failure;
use clap::Parser;
use nvm_operator::{KIND, self_test, serve};

/// Send bytes through a sound channel, or measure its response, for the jobs of an exclusive queue
#[derive(Parser)]
#[command(name = "nvm-operator", version)]
struct Args {
    #[command(flatten)]
    daemon: arqon_daemon::Args,
    /// List the sound cards and exit
    #[arg(long)]
    list_devices: bool,
    /// Draw the level and spectrum of each capture in the terminal
    #[arg(long)]
    show: bool,
    /// Check the loudspeaker and microphone, without a bus. This plays sound, so stop the gateway first
    #[arg(long, conflicts_with = "list_devices")]
    self_test: bool,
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
        } else if args.self_test {
            self_test(config, args.show)
        } else {
            serve(config, args.show).await
        }
    })
}
