//! Thousands of concurrent connections that send bad input.
//!
//! | share | behaviour | expected response |
//! |---|---|---|
//! | 80% | flood bad frames, then send an invalid message | an error per frame, then the right close code |
//! | 10% | send a valid frame byte by byte | a response |
//! | 10% | stop halfway through the handshake | the connection is closed |

use std::{collections::BTreeMap, fmt::Write, sync::Arc, time::Duration};

use arqon_proto::{encode_frame, wire};
use tokio::{sync::Semaphore, task::JoinSet, time::Instant};
use wire::frame::Body;

use super::{
    Passed,
    cluster::EdgeCluster,
    text,
    websocket::{BINARY, RawSocket, Received, TEXT, frame, message, upgrade},
};

/// Maximum concurrent handshakes.
const HANDSHAKE_COUNT_MAX: usize = 100;
/// Bad frames to write before reading their responses.
const BURST_COUNT: u64 = 50;
const BYTE_PAUSE: Duration = Duration::from_millis(20);

/// The behaviour of a connection.
#[derive(Clone, Copy)]
enum Part {
    Flood,
    ByteByByte,
    HalfHandshake,
}

/// Opens all `connections`, then sends `count` bad frames over them. Returns a summary.
pub(super) async fn send(cluster: &EdgeCluster, connections: u64, count: u64) -> Result<Passed, String> {
    let begin = Instant::now();
    let mut opening = JoinSet::new();
    let handshakes = Arc::new(Semaphore::new(HANDSHAKE_COUNT_MAX));
    for index in 0..connections {
        // Open the stalled handshakes last: they time out soon, and all connections should be open at once.
        let part = match index * 10 / connections {
            0..8 => Part::Flood,
            8 => Part::ByteByByte,
            _ => Part::HalfHandshake,
        };
        let shield = cluster.shield().to_owned();
        let token = cluster.addresses.token.clone();
        let handshakes = handshakes.clone();
        opening.spawn(async move {
            let _permit = handshakes.acquire_owned().await.map_err(text)?;
            Ok::<_, String>((part, index, open(part, &shield, &token).await?))
        });
    }
    let mut opened = Vec::new();
    while let Some(connection) = opening.join_next().await {
        opened.push(connection.map_err(text)??);
    }
    let opened_after = begin.elapsed();
    let (memory, _) = cluster.shield_memory()?;
    let each = (count * 10).div_ceil(connections * 8);
    let mut running = JoinSet::new();
    for (part, index, raw) in opened {
        running.spawn(misbehave(part, index, raw, each));
    }
    let mut ends = BTreeMap::new();
    let mut answered = 0;
    while let Some(ended) = running.join_next().await {
        let (end, errors) = ended.map_err(text)??;
        *ends.entry(end).or_insert(0) += 1;
        answered += errors;
    }
    let (_, memory_max) = cluster.shield_memory()?;
    let mut out = format!(
        "frames: {connections} connections opened in {:.1} s, {answered} bad frames rejected in {:.1} s; Shield \
         memory was {memory} MiB before the frames and peaked at {memory_max} MiB",
        opened_after.as_secs_f64(),
        (begin.elapsed() - opened_after).as_secs_f64()
    );
    for (end, count) in ends {
        let _ = write!(out, "; {count} {end}");
    }
    Ok(Passed { refused: answered, summary: out })
}

async fn open(part: Part, shield: &str, token: &str) -> Result<RawSocket, String> {
    if let Part::HalfHandshake = part {
        let mut raw = RawSocket::connect(shield).await?;
        let request = upgrade(token);
        raw.write(&request.as_bytes()[..request.len() / 2]).await?;
        return Ok(raw);
    }
    RawSocket::open(shield, token)
        .await?
        .map_err(|status| format!("a valid client was rejected with HTTP status {status}"))
}

/// Returns how the connection ended and how many errors it received.
async fn misbehave(part: Part, index: u64, mut raw: RawSocket, count: u64) -> Result<(String, u64), String> {
    match part {
        Part::HalfHandshake => match raw.next().await? {
            Received::Gone => Ok(("closed during the handshake".to_owned(), 0)),
            other => Err(format!("expected a stalled handshake to be closed, got {other:?}")),
        },
        Part::ByteByByte => {
            raw.write_slowly(&message(BINARY, &frame(1, Some(Body::Ping(wire::Ping {})))?), BYTE_PAUSE).await?;
            match raw.next().await? {
                Received::Answer(_) => Ok(("got a response to a frame sent byte by byte".to_owned(), 0)),
                other => Err(format!("expected a response to a frame sent byte by byte, got {other:?}")),
            }
        }
        Part::Flood => {
            for first in (1..=count).step_by(BURST_COUNT as usize) {
                let burst = first..(first + BURST_COUNT).min(count + 1);
                let bytes: Result<Vec<_>, String> =
                    burst.clone().map(|id| Ok(message(BINARY, &bad_frame(id)?))).collect();
                raw.write(&bytes?.concat()).await?;
                for _ in burst {
                    match raw.next().await? {
                        Received::Answer(frame) if matches!(frame.body, Some(Body::Error(_))) => {}
                        other => return Err(format!("expected an error for a bad frame, got {other:?}")),
                    }
                }
            }
            let (bytes, expected) = closing_message(index);
            raw.write(&bytes).await?;
            match raw.next().await? {
                Received::Closed(code) if code == expected => Ok((format!("closed with {code}"), count)),
                other => Err(format!("expected close code {expected}, got {other:?}")),
            }
        }
    }
}

/// A frame that the Shield must reject with an error.
fn bad_frame(id: u64) -> Result<Vec<u8>, String> {
    let topic = "edge.nowhere".to_owned();
    let body = match id % 4 {
        0 => None,
        1 => Some(Body::Welcome(wire::Welcome::default())),
        2 => Some(Body::DescribeTopic(wire::DescribeTopic { topic: "\0".to_owned() })),
        _ => {
            let produce = Body::Produce(wire::Produce { topic, ..Default::default() });
            let head = encode_frame(&wire::Frame { request_id: id, body: Some(produce) }, 4).map_err(text)?;
            return Ok([&head[..], b"junk"].concat());
        }
    };
    frame(id, body).map(|frame| frame.to_vec())
}

/// A message that must close the session, and the expected close code.
fn closing_message(index: u64) -> (Vec<u8>, u16) {
    match index % 5 {
        0 => (message(TEXT, b"hello"), 1003),
        1 => (message(BINARY, b"no frame"), 1002),
        2 => (message(BINARY, &[6, 0, 0, 0, 2, 0, 0, 0, 0xff, 0xff]), 1007),
        3 => {
            let mut oversized = vec![0x82, 0xff];
            oversized.extend_from_slice(&(1_u64 << 30).to_be_bytes());
            oversized.extend_from_slice(&[0; 4]);
            (oversized, 1009)
        }
        _ => (message(3, b"a message with a reserved opcode"), 1002),
    }
}
