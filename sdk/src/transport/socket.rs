//! The byte stream to one server, with optional TLS.

#[cfg(unix)]
use std::{
    os::fd::{AsRawFd, RawFd},
    sync::OnceLock,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, split},
    net::TcpStream,
};

use super::tls::{TlsConnector, secure};

/// A bidirectional byte stream, plain TCP or TLS.
#[cfg(feature = "websocket")]
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

#[cfg(feature = "websocket")]
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(crate) type Reader = Box<dyn AsyncRead + Send + Unpin>;
pub(crate) type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// Called with each newly connected socket, so that language bindings can close it after `fork`.
/// Set by `Client::observe_sockets`.
#[cfg(unix)]
pub(crate) static SOCKET_OBSERVER: OnceLock<fn(RawFd)> = OnceLock::new();

/// Connects to `host` (`name:port`).
///
/// # Errors
/// A one-line reason. TLS errors start with "TLS handshake".
#[cfg(feature = "websocket")]
pub(crate) async fn open(host: &str, tls: Option<&TlsConnector>) -> Result<Box<dyn Stream>, String> {
    let stream = connect(host).await?;
    match tls {
        Some(tls) => Ok(Box::new(secure(host, stream, tls).await?)),
        None => Ok(Box::new(stream)),
    }
}

/// As [`open`], in two halves.
pub(crate) async fn open_halves(host: &str, tls: Option<&TlsConnector>) -> Result<(Reader, Writer), String> {
    let stream = connect(host).await?;
    let Some(tls) = tls else {
        // The halves of a socket share no lock.
        let (reader, writer) = stream.into_split();
        return Ok((Box::new(reader), Box::new(writer)));
    };
    let (reader, writer) = split(secure(host, stream, tls).await?);
    Ok((Box::new(reader), Box::new(writer)))
}

async fn connect(host: &str) -> Result<TcpStream, String> {
    let stream = TcpStream::connect(host).await.map_err(|error| error.to_string())?;
    #[cfg(unix)]
    if let Some(observer) = SOCKET_OBSERVER.get() {
        observer(stream.as_raw_fd());
    }
    stream.set_nodelay(true).map_err(|error| error.to_string())?;
    Ok(stream)
}

/// Whether `received` starts with a TLS alert record, which is how a TLS server responds to a plaintext frame.
pub(crate) fn is_tls_alert(received: &[u8]) -> bool {
    received.starts_with(&[0x15, 0x03])
}
