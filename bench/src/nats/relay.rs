//! A client that copies one stream to another exactly once: the NATS equivalent of a circuit. Each copy has a message
//! id, so that the server deduplicates it. Once the copy is stored, the client acknowledges the source message and
//! waits for the confirmation.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::{Duration, Instant},
};

use super::{
    client::{Transport, status_of},
    publish,
    read::{Pull, create_durable, position},
    server::Servers,
    wire,
};
use crate::{
    load::{Measured, Verifier},
    payload::Payloads,
};

/// Timeout for all messages.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of unacknowledged messages while filling a stream.
const FILL_WINDOW: u64 = 4_096;

/// Publishes `count` messages to a stream.
///
/// # Errors
/// A message was not acknowledged.
pub fn fill(servers: &Servers, leader: &str, subject: &str, payloads: &Payloads, count: u64) -> Result<(), String> {
    let mut connection = servers.connect(leader, Transport::Tcp)?;
    let job = publish::Job { subject, payloads, window: FILL_WINDOW, time: TIMEOUT, count_max: count, flow: None };
    let written = publish::publish(&mut connection, "windowed", &job)?.messages;
    if written == count { Ok(()) } else { Err(format!("NATS accepted only {written} of {count} messages")) }
}

/// Copies the `count` messages of stream `from` to stream `to`, with at most `window` in flight.
///
/// # Errors
/// A message is missing, corrupt or dropped as a duplicate, or an acknowledgement is not confirmed.
pub fn relay(
    servers: &Servers,
    streams: (&str, &str),
    payloads: &Payloads,
    count: u64,
    window: u64,
) -> Result<Measured, String> {
    copy(servers, streams, payloads, &AtomicU64::new(count), window, TIMEOUT)
}

/// Like [`relay`], for `total` messages after those that `to` has. Another thread may lower that number until it sends
/// the last message.
pub(super) fn copy(
    servers: &Servers,
    (from, to): (&str, &str),
    payloads: &Payloads,
    total: &AtomicU64,
    window: u64,
    timeout: Duration,
) -> Result<Measured, String> {
    let mut control = servers.connect("", Transport::Tcp)?;
    let after = control.last_sequence(to)?;
    let (consumer, leader) = create_durable(&mut control, from, None, servers.count(), window, after)?;
    let mut connection = servers.connect(&leader, Transport::Tcp)?;
    let mut pull = Pull::new(&connection, from, &consumer, window);
    let taken = format!("{}.t.", connection.inbox()).into_bytes();
    let confirmation = format!("{}.a.", connection.inbox()).into_bytes();
    let mut received = Verifier::in_any_order(total.load(SeqCst));
    // The source's ack subject for each copy in flight.
    let mut in_flight: HashMap<u64, Vec<u8>> = HashMap::new();
    let mut confirmed = 0;
    let begin = Instant::now();
    while confirmed < total.load(SeqCst) {
        let count = total.load(SeqCst);
        if begin.elapsed() > timeout {
            return Err(format!("NATS: the copy timed out after {confirmed} messages and {} s", timeout.as_secs()));
        }
        if received.count() < count {
            pull.top_up(connection.out());
        }
        connection.flush()?;
        connection.receive()?;
        connection.take(|message, out| {
            if message.subject.starts_with(&confirmation) {
                if !message.headers.is_empty() {
                    return Err(format!("NATS did not confirm an acknowledgement: {}", status_of(message.headers)));
                }
                confirmed += 1;
            } else if message.subject.starts_with(&taken) {
                let text = || String::from_utf8_lossy(message.payload).into_owned();
                if !message.payload.starts_with(b"{\"stream\"") || text().contains("\"duplicate\"") {
                    return Err(format!("NATS rejected a message: {}", text()));
                }
                let index = wire::last_number(message.subject).unwrap_or(u64::MAX);
                let ack = in_flight.remove(&index).ok_or("NATS acknowledged a message that was not sent")?;
                let mut reply = confirmation.clone();
                wire::push_decimal(&mut reply, index);
                wire::push_publish(out, &ack, &reply, 4);
                out.extend_from_slice(b"+ACK\r\n");
            } else if pull.on_message(&message)? {
                let index = received.verify_payload(payloads, message.payload, 0, || position(message.reply))?;
                in_flight.insert(index, message.reply.to_vec());
                let mut reply = taken.clone();
                wire::push_decimal(&mut reply, index);
                let headers = format!("NATS/1.0\r\nNats-Msg-Id: {}\r\n\r\n", after + index);
                wire::push_publish_headers(out, to.as_bytes(), &reply, headers.as_bytes(), message.payload.len());
                out.extend_from_slice(message.payload);
                out.extend_from_slice(b"\r\n");
            }
            Ok(())
        })?;
    }
    let count = confirmed;
    let seconds = begin.elapsed().as_secs_f64();
    // The server closes a connection that has not answered its pings.
    let mut control = servers.connect("", Transport::Tcp)?;
    control.api(&format!("CONSUMER.DELETE.{from}.{consumer}"), &serde_json::Value::Null)?;
    let stored = control.last_sequence(to)? - after;
    if stored != count {
        return Err(format!("NATS has {stored} of {count} messages in {to}"));
    }
    Ok(Measured { messages: count, seconds, ..Measured::default() })
}
