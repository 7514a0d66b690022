//! Configures the level and format of logging to standard error.

mod repeats;

use std::io::IsTerminal;

use clap::ValueEnum;
use tracing_subscriber::EnvFilter;

use self::repeats::Repeats;

/// How much is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Level {
    /// Failures only.
    Error,
    /// Conditions that may need attention.
    Warn,
    /// Process lifecycle events.
    Info,
    /// Individual requests, without payloads.
    Debug,
    /// Everything.
    Trace,
}

impl Level {
    fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

/// The logging flags.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct LogArgs {
    /// Level of logging to standard error; RUST_LOG overrides it
    #[arg(long, global = true, value_enum, value_name = "LEVEL")]
    pub log_level: Option<Level>,
    /// Log one JSON document per line
    #[arg(long, global = true)]
    pub log_json: bool,
}

/// Starts logging. `configured` is the level from the role's configuration, or the command's default. The command line
/// and RUST_LOG override it.
pub fn start(args: LogArgs, configured: &str, configured_json: bool) {
    let level = match args.log_level {
        Some(level) => level.name(),
        None => configured,
    };
    // openraft logs every election, and logs harmless conditions as errors, such as a request that must go to another
    // node. raft/ logs the events that matter.
    let openraft = if matches!(level, "debug" | "trace") { "warn" } else { "off" };
    // A worker of `arqon eval run` is not meant to get live jobs.
    let quiet = if std::env::var_os("ARQON_EVAL").is_some() { ",arqon_sdk::worker::admission=off" } else { "" };
    let chosen = std::env::var(EnvFilter::DEFAULT_ENV).ok();
    let chosen = chosen.and_then(|filter| EnvFilter::builder().parse(filter).ok());
    let filter = chosen
        .unwrap_or_else(|| EnvFilter::new(format!("{level},openraft={openraft},h2=warn,hyper=warn,tower=warn{quiet}")));
    let logs = tracing_subscriber::fmt().with_env_filter(filter).with_writer(Repeats::default());
    // Reporting a failed write would panic once the terminal is closed.
    let logs = logs.with_ansi(std::io::stderr().is_terminal()).log_internal_errors(false);
    // If logging is started twice in one process, as in tests, the first setup stays.
    let _ = if args.log_json || configured_json { logs.json().try_init() } else { logs.try_init() };
}
