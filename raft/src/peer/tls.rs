//! Optional TLS for peer connections.

use std::{io, sync::Arc, time::Duration};

use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    rustls::{ClientConfig, ServerConfig, pki_types::ServerName},
};

/// Idle time before TCP keepalive probes start on an accepted connection.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

/// Mutual TLS for the peer port: both sides present a certificate signed by the cluster's CA.
#[derive(Clone)]
pub struct PeerTls {
    /// For connections from other nodes; must ask for client certificates.
    pub server: Arc<ServerConfig>,
    /// For connections to other nodes; must carry this node's certificate.
    pub client: Arc<ClientConfig>,
}

pub(crate) type Reader = Box<dyn AsyncRead + Send + Unpin>;
pub(crate) type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// Dropping the connection discards unsent data, because its requests have been abandoned and may have been retried.
pub(crate) async fn connect_tcp(address: &str) -> io::Result<(Reader, Writer)> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    stream.set_zero_linger()?;
    Ok(plain(stream))
}

/// Starts TLS, if it is configured, on a stream that ends at `address` (`host:port`).
pub(crate) async fn secure(
    (reader, writer): (Reader, Writer),
    address: &str,
    tls: Option<&PeerTls>,
) -> io::Result<(Reader, Writer)> {
    let Some(tls) = tls else { return Ok((reader, writer)) };
    let stream = tokio::io::join(reader, writer);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(tls.client.clone()).connect(name, stream).await?;
    let (reader, writer) = tokio::io::split(stream);
    Ok((Box::new(reader), Box::new(writer)))
}

/// The read and write halves of an accepted connection. TCP keepalive closes it if the peer disappears.
pub(crate) async fn accept(stream: TcpStream, tls: Option<&PeerTls>) -> io::Result<(Reader, Writer)> {
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_IDLE))?;
    let Some(tls) = tls else { return Ok(plain(stream)) };
    let stream = TlsAcceptor::from(tls.server.clone()).accept(stream).await?;
    let (reader, writer) = tokio::io::split(stream);
    Ok((Box::new(reader), Box::new(writer)))
}

/// Whether the error is a rejected certificate or secret, which is not transient.
pub(crate) fn is_rejection(error: &io::Error) -> bool {
    // tokio-rustls reports rustls errors as `InvalidData`.
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::PermissionDenied)
}

fn plain(stream: TcpStream) -> (Reader, Writer) {
    let (reader, writer) = stream.into_split();
    (Box::new(reader), Box::new(writer))
}
