//! Producers that send each value once over a raw connection, without retries. If the broker reports that a value was
//! not written, it must never be read. The SDK retries such errors, so its callers rarely see them.

use std::{io, net::SocketAddr, time::Duration};

use arqon_proto::{
    BatchBuilder, CLIENT_VERSIONS, Compression, EventType, FrameBuffer, ProducerStamp, RecordParts, decode_frame,
    encode_frame, limits,
    wire::{self, ErrorCode, frame::Body},
};
use bytes::{Bytes, BytesMut};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{LoadLevel, Stop, pause};
use crate::{
    cluster::Access,
    history::{Fact, History, TopicPartition, encode},
    random::Random,
};

/// Percentage of batches with an unknown producer id and a non-zero sequence. The broker must reject them.
const UNKNOWN_PRODUCER_PERCENT: u64 = 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a produce request.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Sends values to one partition until `stop` is set.
pub async fn produce(
    access: Access,
    history: History,
    stop: Stop,
    (client, topic_partition): (u64, TopicPartition),
    load: LoadLevel,
    mut random: Random,
) {
    let gap_ms = load.gap_ms(&mut random);
    let mut next = 1;
    let mut leader = None;
    while !stop.is_set() {
        let address = leader.take().unwrap_or_else(|| access.server(random.next()).to_owned());
        let Some(mut connection) = Connection::open(&address, access.token()).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        while !stop.is_set() {
            let value = client << 32 | next;
            next += 1;
            history.record(client, &topic_partition, value, Fact::Sent);
            let (fact, is_usable) = connection.send(&topic_partition, &batch(value, &mut random), &mut leader).await;
            history.record(client, &topic_partition, value, fact);
            if !is_usable {
                break;
            }
            pause(&mut random, 1..2 * gap_ms).await;
        }
        pause(&mut random, 1..2 * gap_ms).await;
    }
}

/// Builds a batch with one value, usually without a producer id.
fn batch(value: u64, random: &mut Random) -> Bytes {
    let mut id = [0; 16];
    random.fill(&mut id);
    let payload = encode(value, random.range(16..300) as usize);
    let mut builder = BatchBuilder::new();
    // A small record always fits in the batch.
    let _fits = builder.append(&RecordParts {
        id,
        event_type: EventType::Event as u8,
        schema: "",
        key: &[],
        headers: &[],
        extension: &[],
        payload: &payload,
    });
    let is_unknown_producer = random.percent(UNKNOWN_PRODUCER_PERCENT);
    let stamp = is_unknown_producer.then(|| ProducerStamp { id, epoch: 0, base_sequence: random.range(1..100) });
    let mut out = BytesMut::new();
    builder.build(Compression::None, stamp).encode_into(&mut out);
    out.freeze()
}

/// Whether this error guarantees that the request was not and will not be written.
fn is_definite_rejection(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotLeader
            | ErrorCode::Overloaded
            | ErrorCode::RateLimitExceeded
            | ErrorCode::TopicFull
            | ErrorCode::StorageFull
            | ErrorCode::TargetNotFound
            | ErrorCode::ValidationError
            | ErrorCode::AuthenticationFailed
            | ErrorCode::AuthorizationDenied
            | ErrorCode::OutOfOrder
            | ErrorCode::UnknownProducer
            | ErrorCode::ProducerFenced
    )
}

/// A connection with one request at a time.
struct Connection {
    stream: TcpStream,
    received: FrameBuffer,
    next_request: u64,
}

impl Connection {
    /// Returns `None` if the connection or the handshake fails.
    async fn open(address: &str, token: &str) -> Option<Self> {
        let address: SocketAddr = address.parse().ok()?;
        let hello = wire::Hello {
            version: CLIENT_VERSIONS.min(),
            version_max: CLIENT_VERSIONS.max(),
            token: token.to_owned(),
            client: "once".to_owned(),
            ..Default::default()
        };
        let greeted = async {
            let stream = TcpStream::connect(address).await.ok()?;
            let mut connection = Self { stream, received: FrameBuffer::default(), next_request: 0 };
            let response = connection.exchange(Body::Hello(hello), &[]).await.ok()?;
            matches!(response, Body::Welcome(_)).then_some(connection)
        };
        timeout(CONNECT_TIMEOUT, greeted).await.ok().flatten()
    }

    /// Sends a batch. Returns its outcome and whether the connection is still usable. Sets `leader` to the address in
    /// an error's leader hint.
    async fn send(
        &mut self,
        topic_partition: &TopicPartition,
        batch: &Bytes,
        leader: &mut Option<String>,
    ) -> (Fact, bool) {
        let produce = wire::Produce {
            topic: topic_partition.topic.clone(),
            partition: topic_partition.partition,
            ..Default::default()
        };
        let unknown = |reason: &str| (Fact::Unknown(reason.to_owned()), false);
        match timeout(TIMEOUT, self.exchange(Body::Produce(produce), batch)).await {
            Ok(Ok(Body::Produced(produced))) => (Fact::Acked(produced.base_offset), true),
            Ok(Ok(Body::Error(error))) => {
                let code = error.code();
                let text = format!("{:?}: {}", error.code(), error.message);
                *leader = Some(error.leader_address).filter(|address| !address.is_empty());
                let fact = if is_definite_rejection(code) { Fact::Rejected(text) } else { Fact::Unknown(text) };
                (fact, code != ErrorCode::NotLeader)
            }
            Ok(Ok(_)) => unknown("unexpected response to a produce request"),
            Ok(Err(error)) => unknown(&error.to_string()),
            Err(_) => unknown("timed out"),
        }
    }

    /// Sends one request and waits for its response.
    async fn exchange(&mut self, body: Body, payload: &[u8]) -> io::Result<Body> {
        let request_id = self.next_request;
        self.next_request += 1;
        let frame = wire::Frame { request_id, body: Some(body) };
        let mut bytes = encode_frame(&frame, payload.len()).map_err(io::Error::other)?.to_vec();
        bytes.extend_from_slice(payload);
        self.stream.write_all(&bytes).await?;
        loop {
            if let Some(frame) = self.received.next(limits::FRAME_SIZE_MAX).map_err(io::Error::other)? {
                let (frame, _) = decode_frame::<wire::Frame>(frame).map_err(io::Error::other)?;
                // A frame with another request id ends the session, and leaves this request's outcome unknown.
                let response = frame.body.filter(|_| frame.request_id == request_id);
                return response.ok_or_else(|| io::ErrorKind::ConnectionAborted.into());
            }
            if self.stream.read_buf(&mut self.received.room()).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
