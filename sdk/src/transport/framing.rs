//! The two frame transports, each with optional TLS: a TCP stream, or one binary WebSocket message per frame.

use std::{
    collections::VecDeque,
    future::poll_fn,
    io::IoSlice,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use arqon_proto::{CLIENT_VERSIONS, FrameBuffer, limits, wire};
use bytes::{Buf, Bytes};
use tokio::{
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::timeout,
};
use wire::{ErrorCode, frame::Body};

use super::{
    server_version::check_welcome,
    socket::{Reader, Writer, is_tls_alert, open_halves},
    tls::TlsConnector,
    websocket,
};
use crate::{
    error::Error,
    options::{Address, Options},
};

const SLICE_COUNT_MAX: usize = 64;
const PORT_ADVICE: &str = "check the port: a node's client port is 7700 by default, and a Shield needs ws://HOST:PORT";

/// The receiving half of a connection.
pub(crate) enum FrameReader {
    Tcp(Reader, FrameBuffer),
    WebSocket(websocket::Reader),
}

/// The sending half of a connection, with its unwritten data.
pub(crate) enum FrameWriter {
    Tcp(Writer, VecDeque<Bytes>),
    WebSocket(websocket::Writer),
}

impl FrameReader {
    /// The next frame, or the reason why the connection ended.
    pub(crate) async fn next(&mut self) -> Result<Bytes, String> {
        match self {
            Self::Tcp(stream, buffer) => loop {
                if let Some(frame) = buffer.next(limits::FRAME_SIZE_MAX).map_err(|error| error.to_string())? {
                    return Ok(frame);
                }
                if stream.read_buf(&mut buffer.room()).await.map_err(|error| error.to_string())? == 0 {
                    return Err("closed by the server".to_owned());
                }
            },
            Self::WebSocket(messages) => messages.next().await,
        }
    }

    // Explains a failed handshake if the server expected TLS, or may be on another kind of port.
    fn explain(&self, reason: String) -> String {
        match self {
            Self::Tcp(_, received) if is_tls_alert(received.pending()) => {
                "the server expects a TLS handshake; set a CA certificate (ca)".to_owned()
            }
            Self::Tcp(_, received) if received.pending().is_empty() => {
                format!(
                    "{reason} during the handshake; the node may be stopping or at its connection limit, or else {PORT_ADVICE}"
                )
            }
            Self::Tcp(..) => format!("{reason}; {PORT_ADVICE}"),
            Self::WebSocket(_) => reason,
        }
    }
}

impl FrameWriter {
    /// Queues the pieces of one frame for [`FrameWriter::poll_write`].
    pub(crate) fn push(&mut self, frame: Vec<Bytes>) {
        match self {
            Self::Tcp(_, pieces) => pieces.extend(frame.into_iter().filter(|piece| !piece.is_empty())),
            Self::WebSocket(messages) => messages.push(frame),
        }
    }

    /// Writes and flushes the queued frames. Ready once the operating system has accepted them all.
    pub(crate) fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<Result<(), String>> {
        match self {
            Self::Tcp(stream, pieces) => poll_pieces(stream, pieces, context).map_err(|error| error.to_string()),
            Self::WebSocket(messages) => messages.poll_write(context),
        }
    }

    /// Closes the connection gracefully, if the transport supports that.
    pub(crate) async fn close(&mut self) {
        // The peer may be gone already, so errors are ignored.
        let _ = match self {
            Self::Tcp(stream, _) => stream.shutdown().await.map_err(|error| error.to_string()),
            Self::WebSocket(messages) => messages.close().await,
        };
    }
}

fn poll_pieces(
    stream: &mut Writer,
    pieces: &mut VecDeque<Bytes>,
    context: &mut Context<'_>,
) -> Poll<std::io::Result<()>> {
    while !pieces.is_empty() {
        let mut slices = [IoSlice::new(&[]); SLICE_COUNT_MAX];
        let count = pieces.len().min(SLICE_COUNT_MAX);
        for (slice, piece) in slices.iter_mut().zip(pieces.iter()) {
            *slice = IoSlice::new(piece);
        }
        let mut written = ready!(Pin::new(&mut *stream).poll_write_vectored(context, &slices[..count]))?;
        if written == 0 {
            return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into()));
        }
        while let Some(first) = pieces.front_mut().filter(|_| written > 0) {
            let step = written.min(first.len());
            first.advance(step);
            written -= step;
            if first.is_empty() {
                pieces.pop_front();
            }
        }
    }
    // TLS may have buffered data that did not fit into the socket.
    Pin::new(stream).poll_flush(context)
}

/// How a connection counts toward the tenant's connections quota.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// It belongs to the client with this id, which counts once however many nodes it connects to.
    Client { id: u64, sees_added_partitions: bool },
    /// It does not count, but is only good for a handshake or an operator stop.
    Brief,
}

/// Connects to `address` and shakes hands.
///
/// # Errors
/// `Error::Server` if the server rejects the client or is too old, `Error::Invalid` if the token would cross the
/// network unencrypted, else `Error::Unreachable`.
pub(crate) async fn dial(
    address: &Address,
    options: &Options,
    token: &str,
    tls: Option<&TlsConnector>,
    purpose: Purpose,
) -> Result<(FrameReader, FrameWriter, wire::Welcome), Error> {
    let unreachable = |reason: String| Error::Unreachable { servers: address.to_string(), reason };
    let attempt = async {
        let (mut reader, mut writer) = match address {
            Address::Tcp(host) => {
                if tls.is_none() && !options.allows_plain_text() {
                    arqon_proto::check_plain_text(host).map_err(|reason| Error::invalid("servers", reason))?;
                }
                let (reader, writer) = open_halves(host, tls).await.map_err(unreachable)?;
                (FrameReader::Tcp(reader, FrameBuffer::default()), FrameWriter::Tcp(writer, VecDeque::new()))
            }
            Address::WebSocket(url) => {
                let (reader, writer) = websocket::open(url, token, tls).await?;
                (FrameReader::WebSocket(reader), FrameWriter::WebSocket(writer))
            }
        };
        let hello = wire::Hello {
            version: CLIENT_VERSIONS.min(),
            version_max: CLIENT_VERSIONS.max(),
            // On WebSocket the token came with the handshake.
            token: if address.is_websocket() { String::new() } else { token.to_owned() },
            client: options.client_name.clone(),
            client_id: if let Purpose::Client { id, .. } = purpose { id } else { 0 },
            brief: matches!(purpose, Purpose::Brief),
            sees_added_partitions: matches!(purpose, Purpose::Client { sees_added_partitions: true, .. }),
            refreshes_topics: true,
            ..Default::default()
        };
        let frame = wire::Frame { request_id: 0, body: Some(Body::Hello(hello)) };
        let frame = frame.to_wire(0, 0).map_err(|_| Error::invalid("token", "is too long"))?;
        writer.push(vec![frame]);
        poll_fn(|context| writer.poll_write(context)).await.map_err(unreachable)?;
        let answer = reader.next().await.map_err(|reason| unreachable(reader.explain(reason)))?;
        match wire::Frame::from_wire(answer).ok().and_then(|(answer, _)| answer.body) {
            Some(Body::Welcome(welcome)) if CLIENT_VERSIONS.contains(welcome.version) => {
                check_welcome(&welcome)?;
                Ok((reader, writer, welcome))
            }
            Some(Body::Welcome(welcome)) => Err(no_common_version(welcome.version)),
            Some(Body::Error(error)) => Err(error.into()),
            _ => Err(unreachable(format!("unexpected response to the handshake; {PORT_ADVICE}"))),
        }
    };
    timeout(options.connect_timeout, attempt)
        .await
        .unwrap_or_else(|_| Err(unreachable(format!("no handshake within {}", seconds(options.connect_timeout)))))
}

/// The error for a server that chose a protocol version that this client did not offer.
fn no_common_version(version: u32) -> Error {
    let message = format!("the server speaks version {version}, this client speaks {CLIENT_VERSIONS}");
    Error::server(ErrorCode::UnsupportedVersion, message)
}

fn seconds(time: Duration) -> String {
    format!("{} s", time.as_secs_f32())
}
