//! Peer handshake: mutual authentication with the cluster secret, and version negotiation.
//!
//! ```text
//!   dialler                                                       acceptor
//!   hello(versions, cluster, node, target, nonce a, bulk)  ──►
//!                 ◄── challenge(versions, nonce b, HMAC("accept" | transcript))
//!   proof(HMAC("dial" | transcript)) ──►
//!                 ◄── ready
//! ```
//! The highest common version is used. The transcript is the cluster name, both node ids, both nonces, both version ranges
//! and the connection type. So a proof is bound to one connection, and a man in the middle cannot force a lower version.

use std::io;

use arqon_proto::{NodeId, PEER_VERSIONS, VersionRange, wire, wire::peer_frame::Body as Message};
use rand::Rng;
use ring::hmac;
use tokio::io::{AsyncRead, AsyncWrite};

use super::framed::{Body, FrameReader, FrameWriter};

const NONCE_SIZE: usize = 32;

/// The shared cluster secret.
#[derive(Clone)]
pub(crate) struct Secret {
    key: hmac::Key,
    /// Accepted from peers, and never used for this node's proofs.
    alternate: Option<hmac::Key>,
    cluster: String,
    versions: VersionRange,
}

/// The authenticated dialler.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dialler {
    pub node: NodeId,
    /// The version that is used.
    pub version: u32,
}

struct Transcript<'a> {
    dialler: u64,
    acceptor: u64,
    dial_nonce: &'a [u8],
    accept_nonce: &'a [u8],
    dial_versions: VersionRange,
    accept_versions: VersionRange,
    bulk: bool,
}

impl Secret {
    pub(crate) fn new(cluster: &str, secret: &[u8]) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        Self { key, alternate: None, cluster: cluster.to_owned(), versions: PEER_VERSIONS }
    }

    /// Also accepts peers that have the `alternate` secret.
    pub(crate) fn or(self, alternate: Option<&[u8]>) -> Self {
        Self { alternate: alternate.map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret)), ..self }
    }

    fn message(&self, side: &str, transcript: &Transcript<'_>) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        for part in [side.as_bytes(), self.cluster.as_bytes(), transcript.dial_nonce, transcript.accept_nonce] {
            out.extend_from_slice(&(part.len() as u64).to_le_bytes());
            out.extend_from_slice(part);
        }
        out.extend_from_slice(&transcript.dialler.to_le_bytes());
        out.extend_from_slice(&transcript.acceptor.to_le_bytes());
        for versions in [transcript.dial_versions, transcript.accept_versions] {
            out.extend_from_slice(&versions.min().to_le_bytes());
            out.extend_from_slice(&versions.max().to_le_bytes());
        }
        out.push(transcript.bulk.into());
        out
    }

    fn prove(&self, side: &str, transcript: &Transcript<'_>) -> Vec<u8> {
        hmac::sign(&self.key, &self.message(side, transcript)).as_ref().to_vec()
    }

    fn check(&self, side: &str, transcript: &Transcript<'_>, proof: &[u8]) -> io::Result<()> {
        let verify = |key: &hmac::Key| hmac::verify(key, &self.message(side, transcript), proof);
        verify(&self.key)
            .or_else(|mismatch| self.alternate.as_ref().map_or(Err(mismatch), verify))
            .map_err(|_| reject(format!("the {side} side does not have this cluster's secret")))
    }

    /// The version that both ends use.
    fn negotiate(&self, node: NodeId, other: NodeId, theirs: VersionRange) -> io::Result<u32> {
        let ours = self.versions;
        ours.common(theirs).ok_or_else(|| {
            reject(format!("no common peer protocol: node {node} speaks {ours}, node {other} speaks {theirs}; upgrade the older one"))
        })
    }

    /// Runs the dialler's side on a new connection and returns the negotiated version.
    pub(crate) async fn dial<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
        &self,
        reader: &mut FrameReader<R>,
        writer: &mut FrameWriter<W>,
        node: NodeId,
        target: NodeId,
        bulk: bool,
    ) -> io::Result<u32> {
        let mut nonce = [0u8; NONCE_SIZE];
        #[expect(clippy::disallowed_methods, reason = "a nonce must be unpredictable and unique")]
        rand::rng().fill_bytes(&mut nonce);
        let hello = wire::PeerHello {
            version: self.versions.min(),
            version_max: self.versions.max(),
            cluster: self.cluster.clone(),
            node: node.0,
            target_node: target.0,
            nonce: nonce.to_vec().into(),
            bulk,
        };
        send(writer, Message::Hello(hello)).await?;
        let Message::Challenge(challenge) = receive(reader).await? else {
            return Err(reject("expected a challenge".into()));
        };
        let theirs = VersionRange::announced(challenge.version_min, challenge.version_max);
        let version = self.negotiate(node, target, theirs)?;
        let transcript = Transcript {
            dialler: node.0,
            acceptor: target.0,
            dial_nonce: &nonce,
            accept_nonce: &challenge.nonce,
            dial_versions: self.versions,
            accept_versions: theirs,
            bulk,
        };
        self.check("accept", &transcript, &challenge.proof)?;
        send(writer, Message::Proof(wire::PeerProof { proof: self.prove("dial", &transcript).into() })).await?;
        match receive(reader).await? {
            Message::Ready(_) => Ok(version),
            _ => Err(reject("expected a ready message".into())),
        }
    }

    /// Runs the acceptor's side. A rejection is sent to the dialler before it is returned.
    pub(crate) async fn accept<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
        &self,
        reader: &mut FrameReader<R>,
        writer: &mut FrameWriter<W>,
        node: NodeId,
    ) -> io::Result<Dialler> {
        let result = self.accept_inner(reader, writer, node).await;
        if let Err(error) = &result
            && error.kind() == io::ErrorKind::PermissionDenied
        {
            let rejection =
                wire::PeerError { code: wire::peer_error::Code::Refused.into(), message: error.to_string() };
            // The dialler may have disconnected; the handshake fails either way.
            send(writer, Message::Error(rejection)).await.ok();
        }
        result
    }

    async fn accept_inner<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
        &self,
        reader: &mut FrameReader<R>,
        writer: &mut FrameWriter<W>,
        node: NodeId,
    ) -> io::Result<Dialler> {
        let Message::Hello(hello) = receive(reader).await? else {
            return Err(reject("expected hello".into()));
        };
        if hello.cluster != self.cluster {
            return Err(reject(format!("this is cluster {:?}, not {:?}", self.cluster, hello.cluster)));
        }
        if hello.target_node != node.0 {
            return Err(reject(format!("this is node {node}, not {}", hello.target_node)));
        }
        if hello.nonce.len() != NONCE_SIZE {
            return Err(reject("nonce must have 32 bytes".into()));
        }
        let theirs = VersionRange::announced(hello.version, hello.version_max);
        let version = self.negotiate(node, NodeId(hello.node), theirs)?;
        let mut nonce = [0u8; NONCE_SIZE];
        #[expect(clippy::disallowed_methods, reason = "a nonce must be unpredictable and unique")]
        rand::rng().fill_bytes(&mut nonce);
        let transcript = Transcript {
            dialler: hello.node,
            acceptor: node.0,
            dial_nonce: &hello.nonce,
            accept_nonce: &nonce,
            dial_versions: theirs,
            accept_versions: self.versions,
            bulk: hello.bulk,
        };
        let challenge = wire::PeerChallenge {
            nonce: nonce.to_vec().into(),
            proof: self.prove("accept", &transcript).into(),
            version_min: self.versions.min(),
            version_max: self.versions.max(),
        };
        send(writer, Message::Challenge(challenge)).await?;
        let Message::Proof(proof) = receive(reader).await? else {
            return Err(reject("expected a proof".into()));
        };
        self.check("dial", &transcript, &proof.proof)?;
        send(writer, Message::Ready(wire::PeerReady {})).await?;
        Ok(Dialler { node: NodeId(hello.node), version })
    }
}

fn reject(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}

async fn send<W: AsyncWrite + Unpin>(writer: &mut FrameWriter<W>, message: Message) -> io::Result<()> {
    writer.push(&wire::PeerFrame { body: Some(message), ..Default::default() }, &Body::EMPTY)?;
    writer.flush().await
}

async fn receive<R: AsyncRead + Unpin>(reader: &mut FrameReader<R>) -> io::Result<Message> {
    let (frame, _) = reader.next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    match frame.body {
        Some(Message::Error(error)) => Err(reject(error.message)),
        Some(message) => Ok(message),
        None => Err(reject("empty frame".into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The handshake result on each side.
    struct Outcome {
        dialled: io::Result<u32>,
        accepted: io::Result<Dialler>,
    }

    fn secret_with_versions(secret: &[u8], versions: VersionRange) -> Secret {
        Secret { versions, ..Secret::new("lab", secret) }
    }

    /// Node 1 dials node `target` and node 2 accepts. `tamper` may alter messages in transit.
    async fn handshake_through(
        dialler: &Secret,
        acceptor: &Secret,
        target: u64,
        tamper: impl Fn(Message) -> Message,
    ) -> Outcome {
        let (a, from_a) = tokio::io::duplex(64 << 10);
        let (b, from_b) = tokio::io::duplex(64 << 10);
        let pair = |stream| {
            let (read, write) = tokio::io::split(stream);
            (FrameReader::new(read), FrameWriter::new(write))
        };
        let (mut a_read, mut a_write) = pair(a);
        let (mut b_read, mut b_write) = pair(b);
        let (mut left_read, mut left_write) = pair(from_a);
        let (mut right_read, mut right_write) = pair(from_b);
        // The relay owns its streams, so a disconnect on one side reaches the other.
        let relay = async move {
            loop {
                let (message, writer) = tokio::select! {
                    frame = left_read.next() => (frame, &mut right_write),
                    frame = right_read.next() => (frame, &mut left_write),
                };
                let Ok(Some((frame, _))) = message else { return };
                let Some(message) = frame.body else { return };
                if send(writer, tamper(message)).await.is_err() {
                    return;
                }
            }
        };
        let (dialled, accepted, ()) = tokio::join!(
            async {
                let result = dialler.dial(&mut a_read, &mut a_write, NodeId(1), NodeId(target), true).await;
                // Each side disconnects when it is done.
                drop((a_read, a_write));
                result
            },
            async {
                let result = acceptor.accept(&mut b_read, &mut b_write, NodeId(2)).await;
                drop((b_read, b_write));
                result
            },
            relay,
        );
        Outcome { dialled, accepted }
    }

    async fn handshake(dialler: &Secret, acceptor: &Secret, target: u64) -> Outcome {
        handshake_through(dialler, acceptor, target, |message| message).await
    }

    #[tokio::test]
    async fn handshake_requires_the_cluster_secret() {
        let ours = Secret::new("lab", &[7; 32]);
        let outcome = handshake(&ours, &ours, 2).await;
        assert_eq!(outcome.dialled.unwrap(), PEER_VERSIONS.max());
        let dialler = outcome.accepted.unwrap();
        assert_eq!((dialler.node, dialler.version), (NodeId(1), PEER_VERSIONS.max()));

        let outcome = handshake(&Secret::new("lab", &[8; 32]), &ours, 2).await;
        assert!(outcome.dialled.unwrap_err().to_string().contains("secret"));
        assert!(outcome.accepted.is_err());
    }

    #[tokio::test]
    async fn error_names_the_wrong_cluster_or_node() {
        let ours = Secret::new("lab", &[7; 32]);
        let error = handshake(&Secret::new("other", &[7; 32]), &ours, 2).await.dialled.unwrap_err();
        assert!(error.to_string().contains("this is cluster \"lab\", not \"other\""));
        let error = handshake(&ours, &ours, 3).await.dialled.unwrap_err();
        assert!(error.to_string().contains("this is node 2, not 3"));
    }

    #[tokio::test]
    async fn highest_common_version_is_used_in_both_directions() {
        let cases = [((1, 2), (1, 1), 1), ((1, 1), (1, 2), 1), ((1, 3), (2, 4), 3), ((2, 2), (1, 2), 2)];
        for (dialler, acceptor, version) in cases {
            let secret = |(min, max)| secret_with_versions(&[7; 32], VersionRange::new(min, max));
            let outcome = handshake(&secret(dialler), &secret(acceptor), 2).await;
            assert_eq!(outcome.dialled.unwrap(), version, "{dialler:?} dials {acceptor:?}");
            assert_eq!(outcome.accepted.unwrap().version, version, "{dialler:?} dials {acceptor:?}");
        }
    }

    #[tokio::test]
    async fn without_a_common_version_both_ends_name_both_ranges() {
        let old = VersionRange::new(1, 2);
        let new = VersionRange::new(3, 4);
        let outcome = handshake(&secret_with_versions(&[7; 32], new), &secret_with_versions(&[7; 32], old), 2).await;
        let dialled = outcome.dialled.unwrap_err();
        let accepted = outcome.accepted.unwrap_err();
        for error in [dialled, accepted] {
            let text = "node 2 speaks versions 1 to 2, node 1 speaks versions 3 to 4";
            assert!(error.to_string().contains(text), "{error}");
        }
    }

    // A man in the middle lowers the highest version of either side, or of both.
    #[tokio::test]
    async fn downgrade_in_transit_is_detected() {
        let both = secret_with_versions(&[7; 32], VersionRange::new(2, 3));
        let strip_hello = |message| match message {
            Message::Hello(hello) => Message::Hello(wire::PeerHello { version_max: 2, ..hello }),
            other => other,
        };
        let strip_challenge = |message| match message {
            Message::Challenge(challenge) => Message::Challenge(wire::PeerChallenge { version_max: 2, ..challenge }),
            other => other,
        };
        let strip_both = |message| strip_challenge(strip_hello(message));
        for strip in [&strip_hello as &dyn Fn(Message) -> Message, &strip_challenge, &strip_both] {
            let changed = handshake_through(&both, &both, 2, strip).await;
            assert!(changed.dialled.is_err() && changed.accepted.is_err());
        }
    }

    // The connection type decides how much it may send at once.
    #[tokio::test]
    async fn proof_covers_the_connection_type() {
        let both = Secret::new("lab", &[7; 32]);
        let flip_bulk = |message| match message {
            Message::Hello(hello) => Message::Hello(wire::PeerHello { bulk: !hello.bulk, ..hello }),
            other => other,
        };
        let changed = handshake_through(&both, &both, 2, flip_bulk).await;
        assert!(changed.dialled.is_err() && changed.accepted.is_err());
    }
}
