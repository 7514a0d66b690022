//! Submit and await on JetStream: a worker copies each job to a results stream, which the submitter reads.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use super::{
    client::Transport,
    read::{Pull, consumer_config, create_consumer, position},
    relay::copy,
    server::Servers,
    wire,
};
use crate::{
    load::{COUNT_MAX, Flow, Verifier},
    payload::Payloads,
};

/// Parameters of a submit-and-await round.
pub struct RoundTrip<'a> {
    /// The streams of jobs and of results.
    pub streams: (&'a str, &'a str),
    /// The leader of the jobs stream, where the submitter connects.
    pub leader: &'a str,
    /// Payload generator.
    pub payloads: &'a Payloads,
    /// Maximum number of jobs without a result.
    pub window: u64,
    /// Sets the duration, and records the results.
    pub flow: &'a Flow,
}

/// Runs a submitter and a worker, and measures the time from a job's submission to its result.
///
/// # Errors
/// A job or result is missing, corrupt, duplicated or unacknowledged.
pub fn round_trip(servers: &Servers, work: &RoundTrip<'_>) -> Result<(), String> {
    let total = AtomicU64::new(COUNT_MAX);
    let timeout = work.flow.schedule.time() + Duration::from_secs(60);
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| copy(servers, work.streams, work.payloads, &total, work.window, timeout));
        let submitted = submit(servers, work, &total).inspect_err(|_| total.store(0, Ordering::SeqCst));
        let copied = worker.join().unwrap_or_else(|_| Err("the worker thread panicked".into()));
        match (submitted, copied) {
            // Either failure may have caused the other.
            (Err(submitter), Err(worker)) => Err(format!("submitter: {submitter}; worker: {worker}")),
            (submitted, copied) => copied.and(submitted),
        }
    })
}

/// Submits jobs until the time is up. Lowers `total` to their number before it sends the last one.
fn submit(servers: &Servers, work: &RoundTrip<'_>, total: &AtomicU64) -> Result<(), String> {
    let (jobs, results) = work.streams;
    let mut connection = servers.connect(work.leader, Transport::Tcp)?;
    let after = connection.last_sequence(results)?;
    let (consumer, _) = create_consumer(&mut connection, results, consumer_config("none", 1, after))?;
    let mut pull = Pull::new(&connection, results, &consumer, work.window);
    let stored = format!("{}.s", connection.inbox()).into_bytes();
    let mut received = Verifier::in_any_order(COUNT_MAX);
    let (mut sent_at, mut sent) = (HashMap::new(), 0);
    let begin = Instant::now();
    while received.count() < total.load(Ordering::SeqCst) {
        while sent < total.load(Ordering::SeqCst) && sent - received.count() < work.window {
            let now = Instant::now();
            if now - begin >= work.flow.schedule.time() {
                total.store(sent + 1, Ordering::SeqCst);
            }
            let out = connection.out();
            wire::push_publish(out, jobs.as_bytes(), &stored, work.payloads.size());
            work.payloads.append(sent, out);
            out.extend_from_slice(b"\r\n");
            sent_at.insert(sent, now);
            sent += 1;
        }
        pull.top_up(connection.out());
        connection.flush()?;
        connection.receive()?;
        connection.take(|message, _| {
            if message.subject == stored {
                if !message.payload.starts_with(b"{\"stream\"") {
                    return Err(format!("NATS rejected a job: {}", String::from_utf8_lossy(message.payload)));
                }
            } else if pull.on_message(&message)? {
                let index = received.verify_payload(work.payloads, message.payload, 0, || position(message.reply))?;
                work.flow
                    .acknowledged(sent_at.remove(&index).ok_or("NATS sent the result of an unknown job")?.elapsed());
            }
            Ok(())
        })?;
    }
    Ok(())
}
