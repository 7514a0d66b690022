//! Reading from a stream: pull consumers, with and without acknowledgements.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::{
    client::{Connection, Transport, status_of},
    server::Servers,
    wire::{self, Message},
};
use crate::{
    load::{Latencies, Measured, STALL_THRESHOLD, Verifier},
    payload::Payloads,
};

/// A pull request is renewed when its outstanding messages fall to 1 / `PULL_PARTS` of the batch.
const PULL_PARTS: u64 = 2;
/// Expiry of a pull request.
const PULL_EXPIRY: Duration = Duration::from_secs(20);
/// A round fails if no message arrives for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the sender in `consume` checks for due messages.
const SEND_INTERVAL: Duration = Duration::from_millis(1);

/// Creates a consumer and returns its name and leader.
pub(super) fn create_consumer(
    control: &mut Connection,
    stream: &str,
    config: Value,
) -> Result<(String, String), String> {
    let name = config["name"].as_str().unwrap_or_default().to_owned();
    let body = json!({ "stream_name": stream, "action": "create", "config": config });
    let mut response = control.api(&format!("CONSUMER.CREATE.{stream}.{name}"), &body)?;
    let begin = Instant::now();
    while response.get("cluster").is_some()
        && response["cluster"]["leader"].as_str().is_none_or(str::is_empty)
        && begin.elapsed() < IDLE_TIMEOUT
    {
        std::thread::sleep(Duration::from_millis(20));
        response = control.api(&format!("CONSUMER.INFO.{stream}.{name}"), &Value::Null)?;
    }
    Ok((name, response["cluster"]["leader"].as_str().unwrap_or_default().to_owned()))
}

pub(super) fn consumer_config(ack: &str, replicas: usize) -> Value {
    let name = format!("c{:08x}", rand::random::<u32>());
    json!({
        "name": name, "ack_policy": ack, "deliver_policy": "all", "replay_policy": "instant",
        "num_replicas": replicas, "inactive_threshold": 60_000_000_000u64,
    })
}

/// Like [`create_consumer`], but durable, with explicit acknowledgements and at most `window` of them pending.
pub(super) fn create_durable(
    control: &mut Connection,
    stream: &str,
    subject: Option<&str>,
    replicas: usize,
    window: u64,
) -> Result<(String, String), String> {
    let mut config = consumer_config("explicit", replicas);
    if let Some(subject) = subject {
        config["filter_subject"] = json!(subject);
    }
    config["max_ack_pending"] = json!(window);
    config["ack_wait"] = json!(30_000_000_000u64);
    config["durable_name"] = config["name"].clone();
    create_consumer(control, stream, config)
}

/// Pull requests, renewed before they run out.
pub(super) struct Pull {
    subject: String,
    reply: String,
    batch: u64,
    /// Messages requested but not yet received.
    outstanding: u64,
}

impl Pull {
    pub(super) fn new(connection: &Connection, stream: &str, consumer: &str, batch: u64) -> Self {
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}");
        Self { subject, reply: format!("{}.m", connection.inbox()), batch, outstanding: 0 }
    }

    /// Requests more messages if few are outstanding.
    pub(super) fn top_up(&mut self, out: &mut Vec<u8>) {
        while self.outstanding <= self.batch / PULL_PARTS {
            let body = format!("{{\"batch\":{},\"expires\":{}}}", self.batch, PULL_EXPIRY.as_nanos());
            wire::push_publish(out, self.subject.as_bytes(), self.reply.as_bytes(), body.len());
            out.extend_from_slice(body.as_bytes());
            out.extend_from_slice(b"\r\n");
            self.outstanding += self.batch;
        }
    }

    /// Accounts for a received message and returns whether it is a stream message. A status message ends its pull
    /// request.
    pub(super) fn on_message(&mut self, message: &Message<'_>) -> Result<bool, String> {
        if message.reply.starts_with(b"$JS.ACK.") {
            self.outstanding = self.outstanding.saturating_sub(1);
            return Ok(true);
        }
        if message.headers.is_empty() {
            return Ok(false);
        }
        let status = status_of(message.headers);
        match status.get(..3) {
            Some("100") => {}
            // The request expired, so its remaining messages will not arrive.
            Some("408") => self.outstanding = 0,
            _ => return Err(format!("NATS ended a pull request: {status}")),
        }
        Ok(false)
    }
}

/// The stream sequence in `$JS.ACK.STREAM.CONSUMER.DELIVERED.SEQUENCE...`.
fn stream_sequence(reply: &[u8]) -> Option<u64> {
    wire::decimal(reply.split(|byte| *byte == b'.').nth(5)?)
}

pub(super) fn position(reply: &[u8]) -> String {
    format!("stream sequence {}", stream_sequence(reply).unwrap_or_default())
}

/// Reads and verifies the `count` messages of a stream from the start, repeating until `time` is up. Each pass uses a
/// new consumer without acknowledgements.
///
/// # Errors
/// A message is missing, corrupt, duplicated or out of order.
pub fn fetch(
    servers: &Servers,
    stream: &str,
    payloads: &Payloads,
    count: u64,
    batch: u64,
    time: Duration,
) -> Result<Measured, String> {
    let begin = Instant::now();
    let (mut messages, mut seconds) = (0, 0.0);
    let mut control = servers.connect("", Transport::Tcp)?;
    while messages == 0 || begin.elapsed() < time {
        let mut received = Verifier::new(count);
        let pass = Instant::now();
        let (consumer, leader) = create_consumer(&mut control, stream, consumer_config("none", 1))?;
        let mut connection = servers.connect(&leader, Transport::Tcp)?;
        let mut pull = Pull::new(&connection, stream, &consumer, batch);
        while received.count() < count {
            pull.top_up(connection.out());
            connection.flush()?;
            connection.receive()?;
            connection.take(|message, out| {
                if pull.on_message(&message)? {
                    received.verify_payload(payloads, message.payload, 0, || position(message.reply))?;
                    pull.top_up(out);
                }
                Ok(())
            })?;
        }
        seconds += pass.elapsed().as_secs_f64();
        messages += count;
        control.api(&format!("CONSUMER.DELETE.{stream}.{consumer}"), &Value::Null)?;
    }
    Ok(Measured { messages, seconds, ..Measured::default() })
}

/// Consumes for at most `time` and acknowledges each message. Only confirmed acknowledgements count, and the latency is
/// that of the confirmation. `subject` optionally filters the stream.
///
/// # Errors
/// A payload is corrupt, or an acknowledgement is not confirmed.
pub fn queue(
    servers: &Servers,
    stream: &str,
    subject: Option<&str>,
    payloads: &Payloads,
    count: u64,
    window: u64,
    time: Duration,
) -> Result<Measured, String> {
    let mut control = servers.connect("", Transport::Tcp)?;
    let (consumer, leader) = create_durable(&mut control, stream, subject, servers.count(), window)?;
    let mut connection = servers.connect(&leader, Transport::Tcp)?;
    let mut pull = Pull::new(&connection, stream, &consumer, window);
    let confirmation = format!("{}.a.", connection.inbox()).into_bytes();
    let mut latencies = Latencies::new();
    let mut received = Verifier::in_any_order(count);
    let mut acked_at: Vec<Option<Instant>> = vec![None; count as usize];
    let (mut sent, mut confirmed) = (0u64, 0u64);
    let begin = Instant::now();
    loop {
        let is_over = begin.elapsed() >= time || received.count() >= count;
        if is_over && sent == confirmed {
            break;
        }
        if !is_over {
            pull.top_up(connection.out());
        }
        connection.flush()?;
        connection.receive()?;
        connection.take(|message, out| {
            if message.subject.starts_with(&confirmation) {
                let index = wire::last_number(message.subject).and_then(|index| acked_at.get_mut(index as usize));
                let at = index.and_then(Option::take).ok_or("NATS confirmed an acknowledgement that was not sent")?;
                if !message.headers.is_empty() {
                    return Err(format!("NATS did not confirm an acknowledgement: {}", status_of(message.headers)));
                }
                latencies.record(at.elapsed());
                confirmed += 1;
            } else if pull.on_message(&message)? && begin.elapsed() < time {
                let index = received.verify_payload(payloads, message.payload, 0, || position(message.reply))?;
                let mut reply = confirmation.clone();
                wire::push_decimal(&mut reply, index);
                wire::push_publish(out, message.reply, &reply, 4);
                out.extend_from_slice(b"+ACK\r\n");
                acked_at[index as usize] = Some(Instant::now());
                sent += 1;
            }
            Ok(())
        })?;
    }
    let seconds = begin.elapsed().as_secs_f64();
    control.api(&format!("CONSUMER.DELETE.{stream}.{consumer}"), &Value::Null)?;
    Ok(latencies.measured(confirmed, seconds))
}

/// Parameters of a publish-to-consume latency round.
pub struct Consume<'a> {
    /// Stream and subject.
    pub stream: &'a str,
    /// The stream's leader, where the sender connects.
    pub leader: &'a str,
    /// Payload generator.
    pub payloads: &'a Payloads,
    /// Messages per second.
    pub rate: u32,
    /// Duration of the round.
    pub time: Duration,
}

/// Sends at a fixed rate to a waiting consumer.
///
/// # Errors
/// A message is missing, corrupt or unacknowledged.
pub fn consume(servers: &Servers, work: &Consume<'_>) -> Result<Measured, String> {
    let count = (work.time.as_secs_f64() * f64::from(work.rate)) as u64;
    let sent_at: Arc<Vec<AtomicU64>> = Arc::new((0..count).map(|_| AtomicU64::new(0)).collect());
    let mut control = servers.connect("", Transport::Tcp)?;
    let (consumer, leader) = create_consumer(&mut control, work.stream, consumer_config("none", 1))?;
    let mut connection = servers.connect(&leader, Transport::Tcp)?;
    let mut pull = Pull::new(&connection, work.stream, &consumer, 1_000);
    pull.top_up(connection.out());
    connection.flush()?;
    // Make sure that the pull request arrives before the first message.
    connection.ping()?;
    let mut sender = servers.connect(work.leader, Transport::Tcp)?;
    let mut received = Verifier::new(count);
    let mut latencies = Latencies::new();
    let begin = Instant::now();
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| send_at_rate(&mut sender, work, &sent_at, begin));
        while received.count() < count {
            connection.receive()?;
            let now = begin.elapsed();
            connection.take(|message, out| {
                if !pull.on_message(&message)? {
                    return Ok(());
                }
                let index = received.verify_payload(work.payloads, message.payload, 0, || position(message.reply))?;
                let sent_at = Duration::from_nanos(sent_at[index as usize].load(Ordering::Acquire));
                latencies.record(now.saturating_sub(sent_at));
                pull.top_up(out);
                Ok(())
            })?;
            connection.flush()?;
        }
        sending.join().unwrap_or_else(|_| Err("the sender thread panicked".into()))
    })?;
    Ok(latencies.measured(count, begin.elapsed().as_secs_f64()))
}

/// Every millisecond, sends the messages that are due and records their send times. All must be acknowledged.
fn send_at_rate(
    connection: &mut Connection,
    work: &Consume<'_>,
    sent_at: &[AtomicU64],
    begin: Instant,
) -> Result<(), String> {
    let reply = format!("{}.s", connection.inbox()).into_bytes();
    let (mut index, mut acked) = (0, 0);
    while acked < sent_at.len() {
        let due = ((begin.elapsed().as_secs_f64() * f64::from(work.rate)) as usize).min(sent_at.len());
        while index < due {
            let planned = Duration::from_secs_f64(index as f64 / f64::from(work.rate));
            let now = begin.elapsed();
            // Avoid coordinated omission: after a stall, latency counts from the scheduled time.
            let from = if now > planned + STALL_THRESHOLD { planned } else { now };
            sent_at[index].store(from.as_nanos() as u64, Ordering::Release);
            let out = connection.out();
            wire::push_publish(out, work.stream.as_bytes(), &reply, work.payloads.size());
            work.payloads.append(index as u64, out);
            out.extend_from_slice(b"\r\n");
            index += 1;
        }
        connection.flush()?;
        let wait = if index == sent_at.len() { IDLE_TIMEOUT } else { SEND_INTERVAL };
        let tick = Instant::now();
        if connection.receive_within(wait)? {
            connection.take(|message, _| {
                if !message.payload.starts_with(b"{\"stream\"") {
                    return Err(format!("NATS rejected a message: {}", String::from_utf8_lossy(message.payload)));
                }
                acked += 1;
                Ok(())
            })?;
            if index < sent_at.len() {
                std::thread::sleep(SEND_INTERVAL.saturating_sub(tick.elapsed()));
            }
        } else if index == sent_at.len() {
            return Err(format!("NATS acknowledged {acked} of {index} messages"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stream_sequence_is_parsed_from_the_reply_subject() {
        assert_eq!(stream_sequence(b"$JS.ACK.bench.c1.1.77.5.1790000000000000000.9"), Some(77));
        assert_eq!(stream_sequence(b"_INBOX.a"), None);
    }
}
