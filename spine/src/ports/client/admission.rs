//! Accepts client connections within the node's limits, for the native and the Kafka listener.

use std::{io, net::IpAddr, sync::Arc};

use arqon_proto::Session;
use arqon_spine_core::{capacity::gate::Permit, config::certificates::Certificates, error::Error};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{Instant, timeout_at},
};
use tokio_rustls::TlsAcceptor;

use super::{ClientPort, HANDSHAKE_TIMEOUT, reader::Reader, requests::overloaded, slots::Slot, writer::Writer};

/// A connection that has not authenticated yet.
pub(crate) struct Accepted {
    pub permit: Permit,
    pub slot: Slot,
    pub client: IpAddr,
    /// For the rest of the handshake.
    pub deadline: Instant,
    pub reader: Reader,
    pub writer: Writer,
}

/// Runs each connection in a task until the node stops, then waits for them. `run` returns why its session ended.
pub(crate) async fn accept<F: Future<Output = &'static str> + Send>(
    port: &Arc<ClientPort>,
    listener: TcpListener,
    certificates: Option<Arc<Certificates>>,
    run: impl Fn(Accepted) -> F + Clone + Send + 'static,
) {
    let mut stopping = port.stopping.clone();
    let gate = &port.capacity.clients;
    let mut sessions = JoinSet::new();
    loop {
        let (stream, from) = tokio::select! {
            accepted = gate.accept(&listener) => accepted,
            Some(_) = sessions.join_next() => continue,
            _ = stopping.wait_for(|stopping| *stopping) => break,
        };
        let Some((permit, slot)) = gate.enter().await.and_then(|permit| Some((permit, port.slots.enter()?))) else {
            port.metrics.refused_connections.inc();
            // Close without an error frame: sending one would use the resources that have run out.
            continue;
        };
        let metrics = port.metrics.clone();
        let run = run.clone();
        let tls = certificates.as_ref().map(|certificates| certificates.client());
        sessions.spawn(async move {
            metrics.connections.inc();
            let client = from.ip();
            let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
            let end = match handshake_step(deadline, &permit, halves(stream, tls.as_ref())).await {
                Some(Ok((reader, writer))) => run(Accepted { permit, slot, client, deadline, reader, writer }).await,
                Some(Err(error)) => {
                    metrics.refused_handshakes.inc();
                    match error.kind() {
                        io::ErrorKind::InvalidData => {
                            tracing::warn!(%client, %error, "TLS handshake with a client failed")
                        }
                        // Probably just a port probe.
                        _ => tracing::debug!(%client, %error, "TLS handshake with a client failed"),
                    }
                    "no TLS handshake"
                }
                None => "handshake timed out",
            };
            metrics.connections.dec();
            tracing::debug!(%from, end, "client session ended");
        });
    }
    drop(listener);
    while sessions.join_next().await.is_some() {}
}

/// Counts an authenticated connection against the node's limits, and returns its slot.
///
/// # Errors
/// OVERLOADED.
pub(crate) fn admit(port: &ClientPort, permit: &mut Permit, slot: Slot, session: &Session) -> Result<Slot, Error> {
    let is_shield = session.is_shield();
    let is_admitted = permit.authenticate(&session.tenant, !is_shield && port.capacity.is_short_of_files());
    port.slots.reassign(slot, is_shield).filter(|_| is_admitted).ok_or_else(|| {
        port.metrics.refused_connections.inc();
        match is_admitted {
            true => overloaded("this node has reached its connection limit"),
            false => overloaded(format!(
                "this node is close to its limit of {} connections and keeps the rest for other tenants; close some \
                 connections, or have its open-file limit raised",
                port.capacity.clients.count_max()
            )),
        }
    })
}

/// One step of a handshake, unless `deadline` passes or a newer connection needs the permit first.
pub(crate) async fn handshake_step<T>(deadline: Instant, permit: &Permit, step: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        done = timeout_at(deadline, step) => done.ok(),
        () = permit.displaced() => None,
    }
}

async fn halves(stream: TcpStream, tls: Option<&TlsAcceptor>) -> io::Result<(Reader, Writer)> {
    stream.set_nodelay(true)?;
    let Some(tls) = tls else {
        let (reader, writer) = stream.into_split();
        return Ok((Box::new(reader), Box::new(writer)));
    };
    let (reader, writer) = tokio::io::split(tls.accept(stream).await?);
    Ok((Box::new(reader), Box::new(writer)))
}
