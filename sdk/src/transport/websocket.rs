//! Frames on WebSocket: one binary message each, to and from a Shield.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use antidote::Mutex;
use arqon_proto::{limits, wire::ErrorCode};
use bytes::{Bytes, BytesMut};
use futures_util::{
    SinkExt, StreamExt,
    stream::{SplitSink, SplitStream},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Instant,
};
use tokio_tungstenite::{
    WebSocketStream, client_async_with_config,
    tungstenite::{self, Message, client::IntoClientRequest, http::HeaderValue, protocol::WebSocketConfig},
};

use super::{
    socket::{Stream, open as open_stream},
    tls::TlsConnector,
};
use crate::error::Error;

const SUBPROTOCOL: &str = "arqonbus.v1";
const CODE_HEADER: &str = "arqonbus-code";
const PORT_ADVICE: &str =
    "check the address: a Shield is at ws://HOST:7710/v1/ws by default, and a node needs HOST:PORT";

type Socket = WebSocketStream<TimedStream>;

/// Records when bytes last arrived. A heartbeat, or part of a large frame, shows that the Shield is running.
struct TimedStream {
    stream: Box<dyn Stream>,
    last_read: Arc<Mutex<Instant>>,
}

impl AsyncRead for TimedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        *self.last_read.lock() = Instant::now();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TimedStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// The receiving half.
pub(crate) struct Reader(SplitStream<Socket>, Arc<Mutex<Instant>>);

/// The sending half, with its unwritten messages.
pub(crate) struct Writer(SplitSink<Socket, Message>, VecDeque<Message>);

impl Reader {
    /// When bytes last arrived.
    pub(crate) fn last_read(&self) -> Arc<Mutex<Instant>> {
        self.1.clone()
    }

    /// The next frame, or the reason why the connection ended.
    pub(crate) async fn next(&mut self) -> Result<Bytes, String> {
        loop {
            match self.0.next().await {
                Some(Ok(Message::Binary(frame))) => return Ok(frame),
                Some(Ok(Message::Close(Some(close)))) => {
                    return Err(format!("closed with code {}: {}", u16::from(close.code), close.reason));
                }
                Some(Ok(Message::Text(_))) => return Err("the server sent a text message, expected binary".to_owned()),
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(error.to_string()),
                None => return Err("closed by the server".to_owned()),
            }
        }
    }
}

impl Writer {
    pub(crate) fn push(&mut self, frame: Vec<Bytes>) {
        self.1.push_back(Message::Binary(join(frame)));
    }

    pub(crate) fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<Result<(), String>> {
        self.poll_messages(context).map_err(|error| error.to_string())
    }

    fn poll_messages(&mut self, context: &mut Context<'_>) -> Poll<Result<(), tungstenite::Error>> {
        let Self(sink, messages) = self;
        while !messages.is_empty() {
            ready!(sink.poll_ready_unpin(context))?;
            if let Some(message) = messages.pop_front() {
                sink.start_send_unpin(message)?;
            }
        }
        sink.poll_flush_unpin(context)
    }

    pub(crate) async fn close(&mut self) -> Result<(), String> {
        self.0.close().await.map_err(|error| error.to_string())
    }
}

fn join(mut pieces: Vec<Bytes>) -> Bytes {
    if pieces.len() == 1 {
        return pieces.remove(0);
    }
    let mut out = BytesMut::with_capacity(pieces.iter().map(Bytes::len).sum());
    for piece in &pieces {
        out.extend_from_slice(piece);
    }
    out.freeze()
}

/// Parses the error code from the header of a Shield's HTTP rejection.
fn exact_code(name: &str) -> Option<ErrorCode> {
    ErrorCode::from_str_name(&format!("ERROR_CODE_{name}"))
}

/// Connects to the Shield at `url` and authenticates with `token`.
///
/// # Errors
/// `Error::Server` if it rejects the client, else `Error::Unreachable`.
pub(crate) async fn open(url: &str, token: &str, tls: Option<&TlsConnector>) -> Result<(Reader, Writer), Error> {
    let unreachable = |reason: String| Error::Unreachable { servers: url.to_owned(), reason };
    let mut request = url.into_client_request().map_err(|error| Error::invalid("servers", error.to_string()))?;
    let bearer = HeaderValue::from_str(&format!("Bearer {token}"))
        .map_err(|_| Error::invalid("token", "contains invalid characters"))?;
    request.headers_mut().insert("authorization", bearer);
    request.headers_mut().insert("sec-websocket-protocol", HeaderValue::from_static(SUBPROTOCOL));
    let config = WebSocketConfig::default()
        .max_message_size(Some(limits::FRAME_SIZE_MAX))
        .max_frame_size(Some(limits::FRAME_SIZE_MAX));
    let tls = tls.filter(|_| request.uri().scheme_str() == Some("wss"));
    let is_secure = tls.is_some();
    let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
    let stream = open_stream(&host, tls).await.map_err(unreachable)?;
    let last_read = Arc::new(Mutex::new(Instant::now()));
    let stream = TimedStream { stream, last_read: last_read.clone() };
    match client_async_with_config(request, stream, Some(config)).await {
        Ok((socket, _)) => {
            let (sink, stream) = socket.split();
            Ok((Reader(stream, last_read), Writer(sink, VecDeque::new())))
        }
        Err(tungstenite::Error::Http(response)) => {
            let status = response.status();
            let text = response.body().as_deref().map(|body| String::from_utf8_lossy(body).trim().to_owned());
            let reason = text.filter(|text| !text.is_empty()).unwrap_or_else(|| status.to_string());
            let exact = response.headers().get(CODE_HEADER).and_then(|name| exact_code(name.to_str().ok()?));
            match status.as_u16() {
                401 => Err(Error::rejected_token(exact.unwrap_or_default(), reason)),
                403 => Err(Error::server(ErrorCode::AuthorizationDenied, reason)),
                200 | 404 => Err(unreachable(format!("no WebSocket at this path (HTTP {status}); {PORT_ADVICE}"))),
                _ => Err(unreachable(format!("rejected with HTTP {status}: {reason}"))),
            }
        }
        // A server that expects TLS answers with bytes that are not HTTP.
        Err(tungstenite::Error::Protocol(_) | tungstenite::Error::HttpFormat(_)) if !is_secure => Err(unreachable(
            format!("the response is not HTTP; the server may expect a TLS handshake (wss://), or else {PORT_ADVICE}"),
        )),
        Err(error) => Err(unreachable(format!("{error} during the handshake; if this persists, {PORT_ADVICE}"))),
    }
}
