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
    let stop_other = |_: &String| total.store(0, Ordering::SeqCst);
    std::thread::scope(|scope| {
        let worker = scope
            .spawn(|| copy(servers, work.streams, work.payloads, &total, work.window, timeout).inspect_err(stop_other));
        let submitted = submit(servers, work, &total, timeout).inspect_err(stop_other);
        let copied = worker.join().unwrap_or_else(|_| Err("the worker thread panicked".into()));
        match (submitted, copied) {
            // Either failure may have caused the other.
            (Err(submitter), Err(worker)) => Err(format!("submitter: {submitter}; worker: {worker}")),
            (submitted, copied) => copied.and(submitted),
        }
    })
}

/// Submits jobs until the time is up. Lowers `total` to their number before it sends the last one.
fn submit(servers: &Servers, work: &RoundTrip<'_>, total: &AtomicU64, timeout: Duration) -> Result<(), String> {
    let (jobs, results) = work.streams;
    let mut connection = servers.connect(work.leader, Transport::Tcp)?;
    let after = connection.last_sequence(results)?;
    let (consumer, _) = create_consumer(&mut connection, results, consumer_config("none", 1, after))?;
    let mut pull = Pull::new(&connection, results, &consumer, work.window);
    let stored = format!("{}.s", connection.inbox()).into_bytes();
    let mut received = Verifier::in_any_order(COUNT_MAX);
    let mut sent_at = HashMap::new();
    let mut sent = 0;
    let begin = Instant::now();
    while received.count() < total.load(Ordering::SeqCst) {
        // The connection's own timeout never passes, because the server reports each pull request that expires.
        if begin.elapsed() > timeout {
            return Err(format!("NATS: {} of {sent} results arrived in {} s", received.count(), timeout.as_secs()));
        }
        while sent < total.load(Ordering::SeqCst) && sent - received.count() < work.window {
            let now = Instant::now();
            if now - begin >= work.flow.schedule.time() {
                total.fetch_min(sent + 1, Ordering::SeqCst);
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

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead, BufReader, Write},
        net::{TcpListener, TcpStream},
    };

    use super::*;
    use crate::load::Schedule;

    /// Refuses the worker's consumer, and lets each pull request expire.
    fn serve(mut stream: TcpStream) -> std::io::Result<()> {
        let message = |reply: &str, body: &str| format!("MSG {reply} 1 {}\r\n{body}\r\n", body.len());
        for line in BufReader::new(stream.try_clone()?).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            let response = match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["PING"] => "PONG\r\n".to_owned(),
                ["PUB", subject, reply, _] if subject.starts_with("$JS.API.CONSUMER.CREATE.jobs") => {
                    message(reply, r#"{"error":{"description":"refused"}}"#)
                }
                ["PUB", subject, reply, _] if subject.starts_with("$JS.API.CONSUMER.MSG.NEXT") => {
                    format!("HMSG {reply} 1 16 16\r\nNATS/1.0 408\r\n\r\n\r\n")
                }
                ["PUB", subject, reply, _] if subject.starts_with("$JS.API") => message(reply, "{}"),
                _ => continue,
            };
            stream.write_all(response.as_bytes())?;
        }
        Ok(())
    }

    #[test]
    fn a_failed_worker_ends_the_round_with_its_error() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let servers = Servers::mock(listener.local_addr().unwrap().to_string());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                std::thread::spawn(|| serve(stream));
            }
        });
        let flow = Flow::start(Schedule { warm_up: Duration::ZERO, seconds: 1, rate: None }, None);
        let payloads = Payloads::new(1, 128);
        let work = RoundTrip { streams: ("jobs", "results"), leader: "", payloads: &payloads, window: 4, flow: &flow };
        let error = round_trip(&servers, &work).unwrap_err();
        assert!(error.starts_with("NATS: CONSUMER.CREATE.jobs.") && error.ends_with("refused"), "{error}");
    }
}
