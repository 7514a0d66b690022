//! Reading from a stream: pull consumers, with and without acknowledgements.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{
    client::{Connection, Transport, status_of},
    publish::Job,
    server::Servers,
    wire::{self, Message},
};
use crate::{
    load::{COUNT_MAX, Flow, Latencies, Measured, Verifier},
    payload::Payloads,
};

/// A pull request is renewed when its outstanding messages fall to 1 / `PULL_PARTS` of the batch.
const PULL_PARTS: u64 = 2;
/// Expiry of a pull request.
const PULL_EXPIRY: Duration = Duration::from_secs(20);
/// A pull request that finds no consumer is repeated after this time, and at most this often.
const RETRY_DELAY: Duration = Duration::from_millis(10);
const RETRY_COUNT_MAX: u32 = 500;
/// A round fails if no message arrives for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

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

/// A consumer of the messages after the sequence number `after`.
pub(super) fn consumer_config(ack: &str, replicas: usize, after: u64) -> Value {
    let name = format!("c{:08x}", rand::random::<u32>());
    json!({
        "name": name, "ack_policy": ack, "deliver_policy": "by_start_sequence", "opt_start_seq": after + 1,
        "replay_policy": "instant", "num_replicas": replicas, "inactive_threshold": 60_000_000_000u64,
    })
}

/// Like [`create_consumer`], but durable, with explicit acknowledgements and at most `window` of them pending.
pub(super) fn create_durable(
    control: &mut Connection,
    stream: &str,
    subject: Option<&str>,
    replicas: usize,
    window: u64,
    after: u64,
) -> Result<(String, String), String> {
    let mut config = consumer_config("explicit", replicas, after);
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
    retry_count: u32,
}

impl Pull {
    pub(super) fn new(connection: &Connection, stream: &str, consumer: &str, batch: u64) -> Self {
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}");
        Self { subject, reply: format!("{}.m", connection.inbox()), batch, outstanding: 0, retry_count: 0 }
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
            // No responders: this server has yet to learn of a new consumer on another one.
            Some("503") if message.subject == self.reply.as_bytes() && self.retry_count < RETRY_COUNT_MAX => {
                self.retry_count += 1;
                self.outstanding = self.outstanding.saturating_sub(self.batch);
                std::thread::sleep(RETRY_DELAY);
            }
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

/// Reads and verifies the messages that `job` publishes after the sequence number `after`, until `flow` has ended.
///
/// # Errors
/// A message is missing, corrupt, duplicated or out of order.
pub fn follow(servers: &Servers, transport: Transport, job: &Job<'_>, after: u64, flow: &Flow) -> Result<(), String> {
    let config = consumer_config("none", 1, after);
    let (consumer, leader) = create_consumer(&mut servers.connect("", Transport::Tcp)?, job.subject, config)?;
    let mut connection = servers.connect(&leader, transport)?;
    let mut pull = Pull::new(&connection, job.subject, &consumer, job.window);
    let mut received = Verifier::new(COUNT_MAX);
    let mut progress = Instant::now();
    while !flow.has_ended() {
        pull.top_up(connection.out());
        connection.flush()?;
        // The load may end while the consumer waits.
        connection.receive_within(Duration::from_millis(100))?;
        let count = received.count();
        connection.take(|message, _| {
            if pull.on_message(&message)? {
                flow.consumed(received.verify_payload(job.payloads, message.payload, 0, || position(message.reply))?);
            }
            Ok(())
        })?;
        if received.count() > count {
            progress = Instant::now();
        } else if progress.elapsed() > IDLE_TIMEOUT {
            return Err(format!("NATS: received {count} messages, then none for {} s", IDLE_TIMEOUT.as_secs()));
        }
    }
    servers
        .connect("", Transport::Tcp)?
        .api(&format!("CONSUMER.DELETE.{}.{consumer}", job.subject), &Value::Null)
        .map(drop)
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
    let (consumer, leader) = create_durable(&mut control, stream, subject, servers.count(), window, 0)?;
    let mut connection = servers.connect(&leader, Transport::Tcp)?;
    let mut pull = Pull::new(&connection, stream, &consumer, window);
    let confirmation = format!("{}.a.", connection.inbox()).into_bytes();
    let mut latencies = Latencies::new();
    let mut received = Verifier::in_any_order(count);
    let mut acked_at: Vec<Option<Instant>> = vec![None; count as usize];
    let mut sent = 0u64;
    let mut confirmed = 0u64;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pull_request_without_responders_is_repeated_a_limited_number_of_times() {
        let mut pull = Pull {
            subject: "next".into(),
            reply: "m".into(),
            batch: 8,
            outstanding: 8,
            retry_count: RETRY_COUNT_MAX - 1,
        };
        let parsed = wire::parse(b"HMSG m 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\n").unwrap();
        let Some((wire::Op::Message(status), _)) = parsed else { panic!("not a message") };
        assert_eq!(pull.on_message(&status), Ok(false));
        let mut out = Vec::new();
        pull.top_up(&mut out);
        assert!(out.starts_with(b"PUB next m "));
        assert!(pull.on_message(&status).is_err());
    }

    #[test]
    fn the_stream_sequence_is_parsed_from_the_reply_subject() {
        assert_eq!(stream_sequence(b"$JS.ACK.bench.c1.1.77.5.1790000000000000000.9"), Some(77));
        assert_eq!(stream_sequence(b"_INBOX.a"), None);
    }
}
