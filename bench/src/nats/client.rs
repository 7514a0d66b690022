//! A minimal single-threaded NATS client on a blocking socket. It coalesces writes and avoids per-message work, which
//! makes it faster than the general-purpose clients.

use std::{
    io::{ErrorKind, Read, Write},
    net::TcpStream,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::wire::{self, FRAME_HEADER_SIZE_MAX, FrameDecoder, Message, Op};

/// A round fails if the server sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a publish waits for its acknowledgement during a failover before it is repeated.
const RESEND_INTERVAL: Duration = Duration::from_millis(20);
/// Size of the read buffer.
const READ_SIZE: usize = 256 << 10;
/// Callers should `flush` once this many bytes are queued.
pub const WRITE_SIZE: usize = 256 << 10;
/// Subscription id of the reply inbox.
const INBOX_SID: u32 = 1;

/// Transport to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Plain TCP.
    Tcp,
    /// WebSocket.
    WebSocket,
}

/// What `take` found in the received bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Parsed {
    /// Messages handed to the closure.
    pub messages: usize,
    /// Whether a PONG arrived.
    pub pong: bool,
}

/// One connection.
pub struct Connection {
    stream: TcpStream,
    received: ReadBuffer,
    /// Write buffer, preceded by space for a WebSocket frame header.
    out: Vec<u8>,
    decoder: Option<FrameDecoder>,
    raw: Vec<u8>,
    inbox: String,
    request_count: u64,
}

/// Received bytes that are not parsed yet.
#[derive(Default)]
struct ReadBuffer {
    bytes: Vec<u8>,
    begin: usize,
}

impl ReadBuffer {
    fn compact(&mut self) {
        if self.begin == self.bytes.len() {
            self.bytes.clear();
            self.begin = 0;
        } else if self.begin >= READ_SIZE {
            self.bytes.drain(..self.begin);
            self.begin = 0;
        }
    }
}

fn failed(what: &str) -> impl Fn(std::io::Error) -> String + '_ {
    move |error| format!("NATS: cannot {what}: {error}")
}

impl Connection {
    /// Connects to `address` and subscribes to a unique inbox.
    ///
    /// # Errors
    /// The connection fails, or the peer is not a NATS server.
    pub fn open(address: &str, transport: Transport) -> Result<Self, String> {
        let stream = TcpStream::connect(address).map_err(failed(&format!("connect to {address}")))?;
        stream.set_nodelay(true).map_err(failed("set TCP_NODELAY"))?;
        let timeout = stream.set_read_timeout(Some(IDLE_TIMEOUT)).and(stream.set_write_timeout(Some(IDLE_TIMEOUT)));
        timeout.map_err(failed("set timeouts"))?;
        let mut connection = Self {
            stream,
            received: ReadBuffer::default(),
            out: vec![0; FRAME_HEADER_SIZE_MAX],
            decoder: None,
            raw: vec![0; READ_SIZE],
            inbox: format!("_INBOX.{:08x}", rand::random::<u32>()),
            request_count: 0,
        };
        if transport == Transport::WebSocket {
            connection.upgrade(address)?;
        }
        let hello = format!(
            "CONNECT {{\"verbose\":false,\"pedantic\":false,\"lang\":\"rust\",\"version\":\"0\",\"protocol\":1,\
             \"echo\":false,\"headers\":true,\"no_responders\":true}}\r\nSUB {}.> {INBOX_SID}\r\n",
            connection.inbox
        );
        connection.out.extend_from_slice(hello.as_bytes());
        connection.ping()?;
        Ok(connection)
    }

    fn upgrade(&mut self, address: &str) -> Result<(), String> {
        // A fixed key is enough, because the benchmark started this server itself.
        let request = format!(
            "GET / HTTP/1.1\r\nHost: {address}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: YXJxb24tYmVuY2gtbmF0cw==\r\nSec-WebSocket-Version: 13\r\n\r\n"
        );
        self.stream.write_all(request.as_bytes()).map_err(failed("write"))?;
        let mut response = Vec::new();
        let end = loop {
            if let Some(end) = response.windows(4).position(|part| part == b"\r\n\r\n") {
                break end + 4;
            }
            let size = self.stream.read(&mut self.raw).map_err(failed("read"))?;
            if size == 0 || response.len() > READ_SIZE {
                return Err(format!("NATS: {address} rejected the WebSocket upgrade"));
            }
            response.extend_from_slice(&self.raw[..size]);
        };
        if !response.starts_with(b"HTTP/1.1 101") {
            return Err(format!("NATS: {address} rejected the WebSocket upgrade"));
        }
        let mut decoder = FrameDecoder::default();
        decoder.push(&response[end..], &mut self.received.bytes)?;
        self.decoder = Some(decoder);
        Ok(())
    }

    /// Subject prefix for replies.
    pub fn inbox(&self) -> &str {
        &self.inbox
    }

    /// The write buffer, sent by the next [`Connection::flush`].
    pub fn out(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    /// Bytes in [`Connection::out`].
    pub fn queued(&self) -> usize {
        self.out.len() - FRAME_HEADER_SIZE_MAX
    }

    /// Sends what is queued.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn flush(&mut self) -> Result<(), String> {
        let size = self.queued();
        if size == 0 {
            return Ok(());
        }
        let begin = match self.decoder {
            None => FRAME_HEADER_SIZE_MAX,
            Some(_) => {
                let (head, head_size) = wire::frame_header(size);
                let begin = FRAME_HEADER_SIZE_MAX - head_size;
                self.out[begin..FRAME_HEADER_SIZE_MAX].copy_from_slice(&head[..head_size]);
                begin
            }
        };
        self.stream.write_all(&self.out[begin..]).map_err(failed("write"))?;
        self.out.truncate(FRAME_HEADER_SIZE_MAX);
        Ok(())
    }

    /// Waits up to `wait` for data and returns whether any arrived.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn receive_within(&mut self, wait: Duration) -> Result<bool, String> {
        let wait = wait.max(Duration::from_micros(1));
        self.stream.set_read_timeout(Some(wait)).map_err(failed("set a timeout"))?;
        let received = self.read();
        self.stream.set_read_timeout(Some(IDLE_TIMEOUT)).map_err(failed("set a timeout"))?;
        received
    }

    /// Reads available data without blocking and returns whether there was any.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn receive_now(&mut self) -> Result<bool, String> {
        self.stream.set_nonblocking(true).map_err(failed("set non-blocking"))?;
        let received = self.read();
        self.stream.set_nonblocking(false).map_err(failed("set blocking"))?;
        received
    }

    /// Waits for bytes.
    ///
    /// # Errors
    /// The connection is lost, or is silent for 30 s.
    pub fn receive(&mut self) -> Result<(), String> {
        if self.read()? {
            return Ok(());
        }
        Err(format!("NATS: no data received for {} s", IDLE_TIMEOUT.as_secs()))
    }

    fn read(&mut self) -> Result<bool, String> {
        self.received.compact();
        let size = match self.stream.read(&mut self.raw) {
            Ok(0) => return Err("NATS: the server closed the connection".into()),
            Ok(size) => size,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return Ok(false),
            Err(error) => return Err(failed("read")(error)),
        };
        match &mut self.decoder {
            None => self.received.bytes.extend_from_slice(&self.raw[..size]),
            Some(decoder) => decoder.push(&self.raw[..size], &mut self.received.bytes)?,
        }
        Ok(true)
    }

    /// Passes each complete message to `act`, which may append to the write buffer.
    ///
    /// # Errors
    /// `act` fails, or the server sends `-ERR`.
    pub fn take(
        &mut self,
        mut act: impl FnMut(Message<'_>, &mut Vec<u8>) -> Result<(), String>,
    ) -> Result<Parsed, String> {
        let mut parsed = Parsed::default();
        let ReadBuffer { bytes, begin } = &mut self.received;
        while let Some((op, size)) = wire::parse(&bytes[*begin..])? {
            match op {
                Op::Message(message) => {
                    parsed.messages += 1;
                    act(message, &mut self.out)?;
                }
                Op::Ping => self.out.extend_from_slice(b"PONG\r\n"),
                Op::Pong => parsed.pong = true,
                Op::Info(_) | Op::Ok => {}
                Op::Error(reason) => return Err(format!("NATS error: {}", String::from_utf8_lossy(reason))),
            }
            *begin += size;
        }
        Ok(parsed)
    }

    /// Flushes the write buffer and waits until the server has processed it.
    ///
    /// # Errors
    /// As [`Connection::take`].
    pub fn ping(&mut self) -> Result<(), String> {
        self.out.extend_from_slice(b"PING\r\n");
        self.flush()?;
        loop {
            self.receive()?;
            if self.take(|_, _| Ok(()))?.pong {
                return Ok(());
            }
        }
    }

    /// Sends a request to `subject` and waits for the reply.
    ///
    /// # Errors
    /// The request times out, or the reply is not JSON.
    pub fn request(&mut self, subject: &str, body: &Value) -> Result<Value, String> {
        self.request_count += 1;
        let reply = format!("{}.r{}", self.inbox, self.request_count);
        let body = if body.is_null() { String::new() } else { body.to_string() };
        wire::push_publish(&mut self.out, subject.as_bytes(), reply.as_bytes(), body.len());
        self.out.extend_from_slice(body.as_bytes());
        self.out.extend_from_slice(b"\r\n");
        self.flush()?;
        let begin = Instant::now();
        let mut response = None;
        while response.is_none() {
            if begin.elapsed() > IDLE_TIMEOUT {
                return Err(format!("NATS: no reply to {subject}"));
            }
            self.receive()?;
            self.take(|message, _| {
                if message.subject == reply.as_bytes() {
                    response = Some(match message.headers.is_empty() {
                        true => serde_json::from_slice(message.payload).map_err(|error| error.to_string()),
                        false => Err(status_of(message.headers).to_owned()),
                    });
                }
                Ok(())
            })?;
            self.flush()?;
        }
        response.unwrap_or(Ok(Value::Null)).map_err(|error| format!("NATS: {subject}: {error}"))
    }

    /// Publishes an empty message repeatedly, until the stream acknowledges one of the copies.
    ///
    /// # Errors
    /// The connection is lost, or nothing is acknowledged for 30 s.
    pub fn publish_until_stored(&mut self, subject: &str) -> Result<(), String> {
        self.request_count += 1;
        let reply = format!("{}.r{}", self.inbox, self.request_count);
        let begin = Instant::now();
        let mut is_stored = false;
        while !is_stored {
            if begin.elapsed() > IDLE_TIMEOUT {
                return Err(format!("NATS: no acknowledgement from {subject}"));
            }
            wire::push_publish(&mut self.out, subject.as_bytes(), reply.as_bytes(), 0);
            self.out.extend_from_slice(b"\r\n");
            self.flush()?;
            while !is_stored && self.receive_within(RESEND_INTERVAL)? {
                self.take(|message, _| {
                    let ack: Value = serde_json::from_slice(message.payload).unwrap_or_default();
                    is_stored |= message.subject == reply.as_bytes() && ack["seq"].as_u64() > Some(0);
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// Calls the JetStream API.
    ///
    /// # Errors
    /// As [`Connection::request`], or the error in the answer.
    pub fn api(&mut self, subject: &str, body: &Value) -> Result<Value, String> {
        let response = self.request(&format!("$JS.API.{subject}"), body)?;
        match response["error"]["description"].as_str() {
            Some(description) => Err(format!("NATS: {subject}: {description}")),
            None => Ok(response),
        }
    }

    /// Creates an uncompressed file-backed stream for the subject `name` and returns its leader.
    ///
    /// # Errors
    /// As [`Connection::api`].
    pub fn create_stream(&mut self, name: &str, replicas: usize, method: &str) -> Result<String, String> {
        // Scheduled messages are stored under a subject below their target subject.
        let subjects = match method {
            "schedules" => vec![name.to_owned(), format!("{name}.wait.>")],
            _ => vec![name.to_owned()],
        };
        let settings = json!({ "subjects": subjects, "allow_msg_schedules": method == "schedules" });
        self.create_stream_with(name, replicas, &settings)
    }

    /// Like [`Connection::create_stream`], with the fields of `settings` in the stream's configuration.
    pub fn create_stream_with(&mut self, name: &str, replicas: usize, settings: &Value) -> Result<String, String> {
        let mut config = json!({
            "name": name, "subjects": [name], "retention": "limits", "storage": "file", "discard": "old",
            "num_replicas": replicas, "compression": "none", "max_msgs": -1, "max_bytes": -1, "max_age": 0,
        });
        for (field, value) in settings.as_object().into_iter().flatten() {
            config[field] = value.clone();
        }
        let begin = Instant::now();
        // A newly formed cluster may not be able to place a stream yet.
        let mut response = self.api(&format!("STREAM.CREATE.{name}"), &config);
        while response.is_err() && begin.elapsed() < Duration::from_secs(10) {
            std::thread::sleep(Duration::from_millis(200));
            response = self.api(&format!("STREAM.CREATE.{name}"), &config);
        }
        let mut response = response?;
        while replicas > 1 && response["cluster"]["leader"].as_str().is_none_or(str::is_empty) {
            if begin.elapsed() > IDLE_TIMEOUT {
                return Err(format!("NATS: stream {name} has no leader"));
            }
            std::thread::sleep(Duration::from_millis(50));
            response = self.api(&format!("STREAM.INFO.{name}"), &Value::Null)?;
        }
        Ok(response["cluster"]["leader"].as_str().unwrap_or_default().to_owned())
    }

    /// Deletes a stream and its data.
    ///
    /// # Errors
    /// As [`Connection::api`].
    pub fn delete_stream(&mut self, name: &str) -> Result<(), String> {
        self.api(&format!("STREAM.DELETE.{name}"), &Value::Null).map(|_| ())
    }

    /// Returns the number of messages that a stream has ever stored.
    ///
    /// # Errors
    /// As [`Connection::api`].
    pub fn last_sequence(&mut self, name: &str) -> Result<u64, String> {
        let response = self.api(&format!("STREAM.INFO.{name}"), &Value::Null)?;
        Ok(response["state"]["last_seq"].as_u64().unwrap_or_default())
    }
}

/// The status line of a header block, without its version.
pub fn status_of(headers: &[u8]) -> &str {
    let line = headers.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let line = std::str::from_utf8(line).unwrap_or_default();
    line.strip_prefix("NATS/1.0").unwrap_or(line).trim()
}
