//! A minimal WebSocket client that can send arbitrary bytes to a Shield.

use std::time::Duration;

use arqon_proto::{decode_frame, encode_frame, wire};
use bytes::{Buf, Bytes, BytesMut};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use wire::frame::Body;

use super::{TIMEOUT, text};

pub(super) const TEXT: u8 = 1;
pub(super) const BINARY: u8 = 2;
const CLOSE: u8 = 8;
/// The WebSocket upgrade request, without its last header.
const UPGRADE: &str = "GET /v1/ws HTTP/1.1\r\nhost: edge\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\
    sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nsec-websocket-protocol: arqonbus.v1\r\n";

/// What was received from the Shield.
#[derive(Debug)]
pub(super) enum Received {
    Answer(Box<wire::Frame>),
    /// A close frame with this code.
    Closed(u16),
    /// The connection was closed.
    Gone,
}

pub(super) struct RawSocket {
    pub(super) stream: TcpStream,
    received: BytesMut,
}

/// The complete WebSocket upgrade request.
pub(super) fn upgrade(token: &str) -> String {
    format!("{UPGRADE}authorization: Bearer {token}\r\n\r\n")
}

pub(super) fn frame(request_id: u64, body: Option<Body>) -> Result<Bytes, String> {
    encode_frame(&wire::Frame { request_id, body }, 0).map_err(text)
}

/// Encodes one WebSocket message. The mask that clients must send is all zeroes.
pub(super) fn message(kind: u8, content: &[u8]) -> Vec<u8> {
    let mut out = vec![0x80 | kind];
    match content.len() {
        size @ 0..126 => out.push(0x80 | size as u8),
        size @ 126..65_536 => {
            out.push(0x80 | 126);
            out.extend_from_slice(&(size as u16).to_be_bytes());
        }
        size => {
            out.push(0x80 | 127);
            out.extend_from_slice(&(size as u64).to_be_bytes());
        }
    }
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(content);
    out
}

impl RawSocket {
    pub(super) async fn connect(address: &str) -> Result<Self, String> {
        let stream =
            timeout(TIMEOUT, TcpStream::connect(address)).await.map_err(|_| "timed out connecting to the Shield")?;
        Ok(Self { stream: stream.map_err(text)?, received: BytesMut::new() })
    }

    /// Performs the handshake. Returns the HTTP status if the client is rejected.
    pub(super) async fn open(address: &str, token: &str) -> Result<Result<Self, u16>, String> {
        let mut raw = Self::connect(address).await?;
        raw.write(upgrade(token).as_bytes()).await?;
        let end = loop {
            if let Some(at) = raw.received.windows(4).position(|end| end == b"\r\n\r\n") {
                break at + 4;
            }
            if !raw.read().await? {
                return Err("the Shield closed the connection during the handshake".to_owned());
            }
        };
        let head = raw.received.split_to(end);
        let status = std::str::from_utf8(&head).ok().and_then(|head| head.split(' ').nth(1)?.parse().ok());
        match status.ok_or("the Shield's response is not HTTP")? {
            101 => {
                raw.write(&message(BINARY, &frame(0, Some(Body::Hello(wire::Hello::default())))?)).await?;
                match raw.next().await? {
                    Received::Answer(frame) if matches!(frame.body, Some(Body::Welcome(_))) => Ok(Ok(raw)),
                    other => Err(format!("expected Welcome, got {other:?}")),
                }
            }
            status => Ok(Err(status)),
        }
    }

    /// Ignores write errors: the next read reports a closed connection.
    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        match timeout(TIMEOUT, self.stream.write_all(bytes)).await {
            Ok(_) => Ok(()),
            Err(_) => Err("write timed out: the Shield neither reads nor closes the connection".to_owned()),
        }
    }

    async fn read(&mut self) -> Result<bool, String> {
        let read = timeout(TIMEOUT, self.stream.read_buf(&mut self.received)).await;
        let read = read.map_err(|_| format!("no response within {} s", TIMEOUT.as_secs()))?;
        Ok(read.unwrap_or(0) > 0)
    }

    /// The next response, or how the connection ended.
    pub(super) async fn next(&mut self) -> Result<Received, String> {
        loop {
            if let Some((kind, content)) = self.take() {
                match kind {
                    BINARY => {
                        let (frame, _) = decode_frame(content).map_err(text)?;
                        return Ok(Received::Answer(Box::new(frame)));
                    }
                    CLOSE => return Ok(Received::Closed(content.get(..2).map_or(0, |mut code| code.get_u16()))),
                    _ => continue,
                }
            }
            if !self.read().await? {
                return Ok(Received::Gone);
            }
        }
    }

    /// Takes one complete message from the receive buffer.
    fn take(&mut self) -> Option<(u8, Bytes)> {
        let head = self.received.get(..2)?;
        let kind = head[0] & 0xf;
        let size = usize::from(head[1]);
        let (start, size) = match size {
            126 => (4, usize::from(u16::from_be_bytes(self.received.get(2..4)?.try_into().ok()?))),
            127 => (10, u64::from_be_bytes(self.received.get(2..10)?.try_into().ok()?) as usize),
            size => (2, size),
        };
        if self.received.len() < start + size {
            return None;
        }
        self.received.advance(start);
        Some((kind, self.received.split_to(size).freeze()))
    }

    /// Writes one byte at a time, pausing after each.
    pub(super) async fn write_slowly(&mut self, bytes: &[u8], pause: Duration) -> Result<(), String> {
        for byte in bytes {
            self.write(&[*byte]).await?;
            tokio::time::sleep(pause).await;
        }
        Ok(())
    }
}
