//! Credentials supplied by the application: the token source and the trusted CA.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use arqon_proto::limits::TOKEN_SIZE_MAX;
use futures_util::future::{BoxFuture, FutureExt};

use crate::error::Error;

type Callback = dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync;

/// A token source and a trusted CA, for [`crate::Client::connect_with`].
///
/// With a file or callback source, the client refreshes the token before it expires and re-authenticates its open
/// connections without losing in-flight requests. If no new token arrives in time, the client waits for one as it
/// would for an unavailable server.
///
/// ```no_run
/// # async fn example() -> Result<(), arqon_sdk::Error> {
/// use arqon_sdk::{Client, Credentials, Options};
/// let credentials = Credentials::token_file("/run/secrets/arqon.token").ca_file("/etc/arqon/ca.pem");
/// let client = Client::connect_with(Options::new(["a:7700"], ""), credentials).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Credentials {
    source: Source,
    ca_file: Option<PathBuf>,
}

#[derive(Clone)]
enum Source {
    Fixed(Arc<str>),
    File(PathBuf),
    Call(Arc<Callback>),
}

impl Credentials {
    /// A fixed token. Replace it with [`crate::Client::renew_token`].
    pub fn token(token: impl Into<String>) -> Self {
        Source::Fixed(token.into().into()).into()
    }

    /// Reads the token from a file, re-reading it every second. Surrounding whitespace is ignored.
    pub fn token_file(path: impl Into<PathBuf>) -> Self {
        Source::File(path.into()).into()
    }

    /// Gets the token from `get_token`, which is called at startup, after two thirds of a token's lifetime, and when a
    /// server rejects the token. It must not block. Errors are logged and the call is retried.
    pub fn token_from<E: fmt::Display>(get_token: impl Fn() -> Result<String, E> + Send + Sync + 'static) -> Self {
        Self::token_from_async(move || std::future::ready(get_token().map_err(|error| error.to_string())))
    }

    /// Like [`Credentials::token_from`], with an async callback.
    pub fn token_from_async<F, E>(get_token: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        let callback = move || {
            let pending_token = get_token();
            async move { pending_token.await.map_err(|error| error.to_string()) }.boxed()
        };
        Source::Call(Arc::new(callback)).into()
    }

    /// Trusts the certificates in this file (PEM), as [`crate::Options::ca`] does, and reads it again for each connection.
    #[must_use]
    pub fn ca_file(self, path: impl Into<PathBuf>) -> Self {
        Self { ca_file: Some(path.into()), ..self }
    }

    /// Whether the source can supply a new token by itself.
    pub(crate) fn renews(&self) -> bool {
        !matches!(self.source, Source::Fixed(_))
    }

    pub(crate) fn is_file(&self) -> bool {
        matches!(self.source, Source::File(_))
    }

    /// Reads the current token from its source.
    pub(crate) async fn read_token(&self) -> Result<Arc<str>, Error> {
        match &self.source {
            Source::Fixed(token) => Ok(token.clone()),
            Source::File(path) => {
                let invalid = |reason: String| Error::invalid("token_file", format!("{}: {reason}", path.display()));
                let text = fs::read_to_string(path).map_err(|error| invalid(error.to_string()))?;
                parse_token(&text).ok_or_else(|| invalid("the file does not contain a token".to_owned()))
            }
            Source::Call(callback) => {
                let text =
                    callback().await.map_err(|reason| Error::invalid("token", format!("callback failed: {reason}")))?;
                parse_token(&text).ok_or_else(|| Error::invalid("token", "callback did not return a valid token"))
            }
        }
    }

    /// Reads the CA file, if one is configured.
    pub(crate) fn read_ca(&self) -> Result<Option<Vec<u8>>, Error> {
        let Some(path) = &self.ca_file else { return Ok(None) };
        fs::read(path).map(Some).map_err(|error| Error::invalid("ca_file", format!("{}: {error}", path.display())))
    }

    /// Logs a warning if the token file is world-readable.
    pub(crate) fn warn_if_public(&self) {
        if let Source::File(path) = &self.source {
            warn_if_public(path);
        }
    }
}

impl From<Source> for Credentials {
    fn from(source: Source) -> Self {
        Self { source, ca_file: None }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never the token.
        let source = match &self.source {
            Source::Fixed(_) => "(token)".to_owned(),
            Source::File(path) => path.display().to_string(),
            Source::Call(_) => "(function)".to_owned(),
        };
        f.debug_struct("Credentials").field("token", &source).field("ca_file", &self.ca_file).finish()
    }
}

/// Extracts the token from `text`. `None` if it is not plausible, for example in a partly written file.
fn parse_token(text: &str) -> Option<Arc<str>> {
    let token = text.trim();
    let is_token = !token.is_empty() && token.len() <= TOKEN_SIZE_MAX && token.bytes().all(|b| b.is_ascii_graphic());
    is_token.then(|| token.into())
}

/// Logs a warning that names `secret` when every user of the machine can read that file. Only Unix has such a mode.
pub fn warn_if_public(secret: &Path) {
    #[cfg(unix)]
    let is_public = |file: fs::Metadata| std::os::unix::fs::MetadataExt::mode(&file) & 0o004 != 0;
    #[cfg(not(unix))]
    let is_public = |_| false;
    if fs::metadata(secret).is_ok_and(is_public) {
        tracing::warn!(file = %secret.display(), "secret file is world-readable; restrict it with chmod 600");
    }
}
