//! `arqon health`: one request to an admin port, for exec probes and scripts.

mod target;

use std::{path::PathBuf, time::Duration};

use reqwest::{Certificate, Client, StatusCode, redirect::Policy};
use serde_json::json;

use self::target::Target;
use crate::{Failure, connect::root_cause, output};

/// The longest reason that is printed, in characters.
const REASON_SIZE_MAX: usize = 1_000;
/// The most that is read of a response, in bytes.
const RESPONSE_SIZE_MAX: usize = 64 << 10;

/// Arguments of `arqon health`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example: arqon health --config node.toml\n\n\
    Checks readiness unless --live or --may-stop is given. Exits with 0, or prints the reason and exits with 1.\n\
    A node's other problems, such as an expired certificate, are printed as warnings.")]
pub struct HealthArgs {
    /// Configuration file of the node, Shield or shim; supplies its admin address, TLS setting and token
    #[arg(long, value_name = "FILE", conflicts_with = "admin")]
    config: Option<PathBuf>,
    /// Admin address, as host:port or a URL; with a token, other hosts are reached over TLS unless it says http://
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7720")]
    admin: String,
    /// File with the admin token, which --may-stop and the reasons for a failure may need
    #[arg(long, value_name = "FILE")]
    admin_token_file: Option<PathBuf>,
    /// CA certificate (PEM) that verifies an https:// --admin address [default: the system's]
    #[arg(long, value_name = "FILE", env = "ARQON_CA")]
    ca: Option<PathBuf>,
    /// Check that the process works (/healthz)
    #[arg(long, conflicts_with = "may_stop")]
    live: bool,
    /// Check that the node can be stopped without making a partition unavailable (/may-stop)
    #[arg(long)]
    may_stop: bool,
    /// Time to wait for the response
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Runs one check.
///
/// # Errors
/// The check fails, the server is unreachable, or a file is invalid.
pub async fn health(args: HealthArgs) -> Result<(), Failure> {
    let mut problems = Vec::new();
    let checked = check(&args, &mut problems).await;
    problems.iter().for_each(|problem| eprintln!("arqon: warning: {problem}"));
    if args.json {
        let message = checked.clone().unwrap_or_else(|failure| failure.to_string());
        output::json(&json!({ "ok": checked.is_ok(), "message": message, "problems": problems }))?;
        return checked.map(drop);
    }
    output::line(checked?)
}

/// The first line of a successful response. The other lines of a verdict become `problems`.
async fn check(args: &HealthArgs, problems: &mut Vec<String>) -> Result<String, Failure> {
    let target = match &args.config {
        Some(file) => Target::of_config(file).map_err(|problem| Failure::failed(problem).at(file.display()))?,
        None => Target::of_address(&args.admin, args.admin_token_file.is_some()).map_err(Failure::usage)?,
    };
    let path = match (args.live, args.may_stop) {
        (true, _) => "/healthz",
        (_, true) => "/may-stop",
        _ => "/readyz",
    };
    let mut url = target.url.clone();
    url.set_path(path);
    let mut request = client(args, &target)?.get(url.clone());
    if let Some(token) = token(args, &target)? {
        request = request.bearer_auth(token);
    }
    let failed = |error: reqwest::Error| match error.is_timeout() {
        true => Failure::failed(format!("no response within {}", humantime::format_duration(args.timeout))).at(&url),
        false => Failure::failed(root_cause(&error)).at(&url),
    };
    let mut response = request.send().await.map_err(failed)?;
    let mut body = Vec::new();
    while body.len() < RESPONSE_SIZE_MAX
        && let Some(chunk) = response.chunk().await.map_err(failed)?
    {
        body.extend_from_slice(&chunk);
    }
    let body = String::from_utf8_lossy(&body);
    let printable = |line: &str| line.chars().take_while(|letter| !letter.is_control()).take(REASON_SIZE_MAX).collect();
    let mut lines = body.lines().map(printable);
    let line: String = lines.next().unwrap_or_default();
    if matches!(response.status(), StatusCode::OK | StatusCode::SERVICE_UNAVAILABLE) {
        problems.extend(lines.filter(|line| !line.is_empty()));
    }
    let problem = match response.status() {
        StatusCode::OK => return Ok(line),
        StatusCode::SERVICE_UNAVAILABLE if !line.is_empty() => line,
        StatusCode::UNAUTHORIZED => "the admin token is missing or wrong; use --config or --admin-token-file".into(),
        StatusCode::NOT_FOUND if args.may_stop => "not found; only nodes have this check".into(),
        status => format!("{status} {line}"),
    };
    Err(Failure::failed(problem).at(&url))
}

fn token(args: &HealthArgs, target: &Target) -> Result<Option<String>, Failure> {
    let Some(file) = args.admin_token_file.as_ref().or(target.token_file.as_ref()) else { return Ok(None) };
    match arqon_admin_port::read_tokens(file) {
        Ok(tokens) => Ok(tokens.into_iter().next()),
        // A broken token file must not fail a probe of a healthy process.
        Err(_) if !args.may_stop && args.admin_token_file.is_none() => Ok(None),
        Err(error) => Err(Failure::failed(error.problem)),
    }
}

fn client(args: &HealthArgs, target: &Target) -> Result<Client, Failure> {
    // Another part of the process may have chosen the same provider before.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = Client::builder().no_proxy().redirect(Policy::none()).http1_only().timeout(args.timeout);
    let builder = match &args.ca {
        _ if target.url.scheme() == "http" => builder.tls_certs_only([]),
        // The connection never leaves this host, and the certificate usually has only the host's public name.
        _ if target.is_local => builder.tls_danger_accept_invalid_certs(true),
        Some(file) => {
            let pem = std::fs::read(file).map_err(|error| Failure::failed(error).at(file.display()))?;
            match Certificate::from_pem_bundle(&pem) {
                Ok(trusted) if !trusted.is_empty() => builder.tls_certs_only(trusted),
                _ => return Err(Failure::failed("the file contains no PEM certificate").at(file.display())),
            }
        }
        None => builder,
    };
    builder.build().map_err(|error| Failure::failed(root_cause(&error)))
}
