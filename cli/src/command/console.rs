//! `arqon console`.

use std::net::SocketAddr;
use std::path::PathBuf;

use arqon_admin_port::Identity;
use arqon_console::{Config, Console, PublicUrl, StartError};
use serde_json::json;

use crate::connect::console_cluster;
use crate::logging::{self, LogArgs};
use crate::signals::StopSignals;
use crate::{Failure, output};

/// Arguments of `arqon console`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:\n  arqon console\n  \
    arqon console --server bus1:7700,bus2:7700,bus3:7700 --ca ca.pem --url https://ops.example.com/arqon\n\n\
    The console has no token of its own: each viewer signs in with theirs. Prints its address as one line of\n\
    JSON when it is ready.")]
pub struct ConsoleArgs {
    /// Comma-separated addresses of nodes (host:port) [env: ARQON_SERVER or ARQONBUS_URL] [default: 127.0.0.1:7700]
    #[arg(long, value_name = "ADDRESS")]
    server: Option<String>,
    /// Control plane address of the nodes, as host:port [default: the port of --server + 5]
    #[arg(long, value_name = "ADDRESS", env = "ARQON_CONTROL")]
    control: Option<String>,
    /// CA certificate to trust (PEM); enables TLS to the nodes
    #[arg(long, value_name = "FILE", env = "ARQON_CA")]
    ca: Option<PathBuf>,
    /// Address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7715")]
    listen: SocketAddr,
    /// Address at which users open the console, with its path if it has one; required unless --listen is loopback
    #[arg(long)]
    url: Option<PublicUrl>,
    /// Serve HTTPS with this certificate chain (PEM), reloaded on change
    #[arg(long, value_name = "FILE", requires = "key_file")]
    certificate_file: Option<PathBuf>,
    /// Private key of the certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "certificate_file")]
    key_file: Option<PathBuf>,
    /// Allow an http:// --url on another host, although tokens then cross the network unencrypted
    #[arg(long)]
    dev: bool,
    /// Print the OpenAPI description of the JSON API, then exit
    #[arg(long)]
    openapi: bool,
}

/// Runs a console until SIGINT or SIGTERM.
///
/// # Errors
/// An argument is invalid, or the address is in use.
pub async fn console(args: ConsoleArgs, log: LogArgs) -> Result<(), Failure> {
    if args.openapi {
        return output::json(arqon_console::openapi());
    }
    logging::start(log, "info", false);
    let cluster = console_cluster(args.server, args.control.as_deref(), args.ca)?;
    let files = args.certificate_file.zip(args.key_file);
    let identity = files.map(|(certificate_file, key_file)| Identity { certificate_file, key_file });
    let config = Config { url: args.url, identity, dev: args.dev, ..Config::new(args.listen, cluster) };
    let mut signals = StopSignals::listen()?;
    let console = Console::start(config).await.map_err(|error| match error {
        StartError::Config(_) => Failure::usage(error),
        StartError::Listen { .. } => Failure::failed(error),
    })?;
    output::json(&json!({ "ready": true, "console": console.url(), "listen": console.address().to_string() }))?;
    signals.wait().await;
    tracing::info!("stopping the console");
    console.shutdown().await;
    Ok(())
}
