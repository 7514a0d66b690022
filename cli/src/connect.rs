//! Server addresses and credentials for client commands.

use std::ffi::OsString;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;

pub(crate) use arqon_admin::root_cause;
use arqon_admin::{Connector, control_addresses};
use arqon_proto::tls_client;
use arqon_sdk::{Client, Credentials, Options, warn_if_public};
use futures_util::future::BoxFuture;

use crate::Failure;
use crate::progress::warn;

const SERVER_DEFAULT: &str = "127.0.0.1:7700";

/// The servers to connect to. The token comes from the environment or a file, because every user of the machine can
/// read a command line.
#[derive(Clone, Debug, clap::Args)]
pub struct Connect {
    /// Comma-separated addresses of nodes (host:port) or Shields (ws://host:port) [env: ARQON_SERVER or ARQONBUS_URL]
    /// [default: 127.0.0.1:7700]
    ///
    /// A node on another machine needs --ca, or the address tcp://host:port if it has no TLS.
    ///
    /// The token is read from ARQON_TOKEN or ARQONBUS_TOKEN, or from a file.
    #[arg(long, value_name = "ADDRESS")]
    server: Option<String>,
    /// Read the token from FILE and reload it on change, so that it can be rotated while the command runs [env:
    /// ARQON_TOKEN_FILE, if ARQON_TOKEN is not set]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// CA certificate to trust (PEM); enables TLS to nodes, and Shield addresses must use wss://host:port
    #[arg(long, value_name = "FILE", env = "ARQON_CA")]
    ca: Option<PathBuf>,
}

/// The servers to connect to, and their control plane.
#[derive(Clone, Debug, clap::Args)]
pub struct ConnectControl {
    #[command(flatten)]
    pub(crate) connect: Connect,
    /// Control plane address of the nodes, as host:port [default: the port of --server + 5]
    #[arg(long, value_name = "ADDRESS", env = "ARQON_CONTROL")]
    control: Option<String>,
}

fn variable(names: [&str; 2]) -> Option<String> {
    names.iter().filter_map(|name| std::env::var(name).ok()).find(|value| !value.is_empty())
}

/// The token in the environment.
fn token_variable() -> Option<String> {
    variable(["ARQON_TOKEN", "ARQONBUS_TOKEN"]).map(|token| token.trim().to_owned())
}

/// The source of the token.
enum Token {
    Text(String),
    File(PathBuf),
}

impl Connect {
    fn servers(&self) -> String {
        let environment = || variable(["ARQON_SERVER", "ARQONBUS_URL"]);
        self.server.clone().or_else(environment).unwrap_or_else(|| SERVER_DEFAULT.to_owned())
    }

    fn token(&self) -> Result<Token, Failure> {
        let file = || std::env::var_os("ARQON_TOKEN_FILE").filter(|file| !file.is_empty()).map(PathBuf::from);
        let given = self.token_file.clone().map(Token::File);
        if given.is_none() && token_variable().is_some() && file().is_some() {
            static WARNING: std::sync::Once = std::sync::Once::new();
            WARNING.call_once(|| eprintln!("arqon: warning: ARQON_TOKEN is set, so ARQON_TOKEN_FILE is ignored"));
        }
        given.or_else(|| token_variable().map(Token::Text)).or_else(|| file().map(Token::File)).ok_or_else(|| {
            let advice = match std::env::var_os("ARQON_JOB_ID") {
                Some(_) => "run `arqon work` with --pass-token to give its commands the worker's token",
                None => {
                    "set ARQON_TOKEN or pass --token-file (`arqon up` prints a token, and `arqon token` creates \
                 one)"
                }
            };
            Failure::usage(format!("no token: {advice}"))
        })
    }

    /// The current token. A token file is read on every call.
    fn token_text(&self) -> Result<String, Failure> {
        let file = match self.token()? {
            Token::Text(text) => return Ok(text),
            Token::File(file) => file,
        };
        let problem = |problem: String| Failure::usage(format!("--token-file {}: {problem}", file.display()));
        let text = std::fs::read_to_string(&file).map_err(|error| problem(error.to_string()))?;
        match text.trim() {
            "" => Err(problem("the file is empty".to_owned())),
            token => Ok(token.to_owned()),
        }
    }

    /// An empty ARQON_CA counts as unset, like the other variables.
    fn ca_file(&self) -> Option<&PathBuf> {
        self.ca.as_ref().filter(|file| !file.as_os_str().is_empty())
    }

    fn ca(&self) -> Result<Option<Vec<u8>>, Failure> {
        let Some(file) = self.ca_file() else { return Ok(None) };
        let problem = |problem: String| Failure::usage(format!("--ca {}: {problem}", file.display()));
        let ca = std::fs::read(file).map_err(|error| problem(error.to_string()))?;
        tls_client(&ca, None).map_err(|error| problem(error.reason))?;
        Ok(Some(ca))
    }

    /// Connects an SDK client.
    ///
    /// # Errors
    /// There is no token, the CA file is invalid, no server is reachable, or a server rejects the token.
    pub async fn client(&self) -> Result<Client, Failure> {
        let (options, credentials) = self.identity()?;
        Ok(Client::connect_with(options, credentials).await?)
    }

    /// An SDK client that connects with its first request.
    ///
    /// # Errors
    /// There is no token, or the CA file is invalid.
    pub fn lazy_client(&self) -> Result<Client, Failure> {
        let (options, credentials) = self.identity()?;
        Ok(Client::lazy_with(options, credentials)?)
    }

    /// The environment variables that let a child process connect to the same servers with the same credentials.
    fn variables(&self) -> Result<Vec<(&'static str, OsString)>, Failure> {
        let token = match self.token()? {
            Token::Text(text) => ("ARQON_TOKEN", text.into()),
            Token::File(file) => ("ARQON_TOKEN_FILE", file.into()),
        };
        let ca = self.ca_file().map(|file| ("ARQON_CA", file.into()));
        Ok([("ARQON_SERVER", self.servers().into()), token].into_iter().chain(ca).collect())
    }

    fn identity(&self) -> Result<(Options, Credentials), Failure> {
        // Check the files here, so that an error names the flag.
        self.ca()?;
        self.token_text()?;
        let credentials = match self.token()? {
            Token::Text(token) => Credentials::token(token),
            Token::File(file) => Credentials::token_file(file),
        };
        let credentials = match self.ca_file() {
            Some(file) => credentials.ca_file(file),
            None => credentials,
        };
        Ok((options(&self.servers()), credentials))
    }
}

/// Connects to `servers` with `token`, without TLS.
pub(crate) async fn client(servers: &str, token: &str) -> Result<Client, Failure> {
    Ok(Client::connect_with(options(servers), Credentials::token(token)).await?)
}

fn options(servers: &str) -> Options {
    let mut options = Options::new([servers], "");
    options.client_name = concat!("arqon/", env!("CARGO_PKG_VERSION")).to_owned();
    options
}

impl ConnectControl {
    /// Connects an SDK client to the same servers.
    ///
    /// # Errors
    /// As [`Connect::client`].
    pub async fn client(&self) -> Result<Client, Failure> {
        self.connect.client().await
    }

    /// As [`Connect::variables`].
    pub(crate) fn variables(&self) -> Result<Vec<(&'static str, OsString)>, Failure> {
        self.connect.variables()
    }

    /// Connects to the control plane of the first reachable node.
    ///
    /// # Errors
    /// There is no token, the CA file is invalid, or no node is reachable.
    pub async fn control(&self) -> Result<Control, Failure> {
        let addresses = control_addresses(&self.connect.servers(), self.control.as_deref())?;
        if let Token::File(file) = self.connect.token()? {
            warn_if_public(&file);
        }
        Control::connect_with_ca(self.connect.ca()?, &addresses, &self.connect.token_text()?).await
    }
}

impl Connector for ConnectControl {
    fn client(&self) -> BoxFuture<'_, Result<Client, arqon_admin::Error>> {
        Box::pin(async { Ok(self.connect.client().await?) })
    }

    fn control(&self) -> BoxFuture<'_, Result<arqon_admin::Control, arqon_admin::Error>> {
        Box::pin(async { Ok(Self::control(self).await?.current) })
    }
}

/// How a console reaches the nodes. `servers` and `ca_file` default as for other commands.
pub(crate) fn console_cluster(
    servers: Option<String>,
    control: Option<&str>,
    ca_file: Option<PathBuf>,
) -> Result<arqon_console::Cluster, Failure> {
    let connect = Connect { server: servers, token_file: None, ca: ca_file };
    let servers = connect.servers();
    // Check the file here, so that an error names the flag.
    connect.ca()?;
    let control = control_addresses(&servers, control)?;
    Ok(arqon_console::Cluster { servers, control, ca_file: connect.ca_file().cloned() })
}

/// A connection to the control plane that can fail over to another node.
#[derive(Clone, Debug)]
pub struct Control {
    current: arqon_admin::Control,
}

impl Deref for Control {
    type Target = arqon_admin::Control;

    fn deref(&self) -> &Self::Target {
        &self.current
    }
}

impl DerefMut for Control {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.current
    }
}

impl Control {
    /// Connects, without TLS, to the first of `addresses` (comma-separated `host:port`) that responds and accepts the
    /// token.
    ///
    /// # Errors
    /// Every address failed. The error gives the reason for each.
    pub async fn connect(addresses: &str, token: &str) -> Result<Self, Failure> {
        Self::connect_with_ca(None, addresses, token).await
    }

    // Uses TLS if there is a `ca`.
    async fn connect_with_ca(ca: Option<Vec<u8>>, addresses: &str, token: &str) -> Result<Self, Failure> {
        let current = arqon_admin::Control::connect(addresses, ca.as_deref(), token, &warn).await?;
        Ok(Self { current })
    }
}

/// Whether the node marked a listing as possibly out of date. Warns on standard error if so.
pub(crate) fn warn_if_stale<T>(response: &tonic::Response<T>) -> bool {
    let is_stale = arqon_admin::is_stale(response);
    if is_stale {
        eprintln!("arqon: warning: {}", arqon_admin::STALE_WARNING);
    }
    is_stale
}
