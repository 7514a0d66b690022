//! JetStream scheduled messages: the server stores each under its own subject and republishes it when it is due.

use std::time::{Duration, SystemTime};

use super::{client::Transport, read, server::Servers, wire};
use crate::payload::Payloads;

/// Maximum number of unacknowledged messages while publishing.
const WINDOW: u64 = 4_096;
/// Timeout for consuming all messages, from the end of publishing.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Publishes `count` messages to the new stream `name`, all due at `due`, then consumes and acknowledges them. Returns
/// the seconds from `due` to the last confirmation.
///
/// # Errors
/// Publishing ends after `due`, or a message is missing, corrupt, duplicated or early.
pub fn run_scheduled(
    servers: &Servers,
    name: &str,
    payloads: &Payloads,
    count: u64,
    window: u64,
    due: SystemTime,
) -> Result<f64, String> {
    let mut control = servers.connect("", Transport::Tcp)?;
    let leader = control.create_stream(name, servers.count(), "schedules")?;
    publish(servers, &leader, name, payloads, count, due)?;
    if SystemTime::now() >= due {
        return Err(format!("NATS: publishing {count} messages ran past their due time; lower --count"));
    }
    let done = read::queue(servers, name, Some(name), payloads, count, window, TIMEOUT)?.messages;
    let seconds = due.elapsed().map_err(|_| "NATS: messages arrived before their due time")?.as_secs_f64();
    if done < count {
        return Err(format!("NATS: received only {done} of {count} messages in {} s", TIMEOUT.as_secs()));
    }
    control.delete_stream(name)?;
    Ok(seconds)
}

fn publish(
    servers: &Servers,
    leader: &str,
    name: &str,
    payloads: &Payloads,
    count: u64,
    due: SystemTime,
) -> Result<(), String> {
    let mut connection = servers.connect(leader, Transport::Tcp)?;
    let reply = format!("{}.s", connection.inbox()).into_bytes();
    let due = humantime::format_rfc3339_seconds(due);
    let headers = format!("NATS/1.0\r\nNats-Schedule: @at {due}\r\nNats-Schedule-Target: {name}\r\n\r\n");
    let mut sent = 0;
    let mut acknowledged = 0;
    while acknowledged < count {
        let out = connection.out();
        while sent < count && sent - acknowledged < WINDOW {
            let subject = format!("{name}.wait.{sent}");
            wire::push_publish_headers(out, subject.as_bytes(), &reply, headers.as_bytes(), payloads.size());
            payloads.append(sent, out);
            out.extend_from_slice(b"\r\n");
            sent += 1;
        }
        connection.flush()?;
        connection.receive()?;
        connection.take(|message, _| {
            if !message.payload.starts_with(b"{\"stream\"") {
                return Err(format!("NATS rejected a message: {}", String::from_utf8_lossy(message.payload)));
            }
            acknowledged += 1;
            Ok(())
        })?;
    }
    Ok(())
}
