//! Authentication, at the start of a connection and again when a client renews its token (KIP-368).

use std::net::IpAddr;

use arqon_kafka::{
    Code, Mechanism, Refusal, Request, RequestHeader,
    messages::{SaslAuthenticateResponse, SaslHandshakeResponse},
};
use arqon_proto::{Session, TOKEN_SIZE_MAX};
use bytes::Bytes;

use super::{
    KafkaPort,
    connection::{Reply, Responses},
    frames::{End, Frames},
};

/// Maximum size of a frame before authentication, in bytes.
pub(super) const FRAME_SIZE_MAX: usize = TOKEN_SIZE_MAX + (4 << 10);
/// Longer lifetimes overflow the timers of some clients.
const LIFETIME_SECONDS_MAX: u64 = 7 * 24 * 3_600;
pub(super) const REJECTED: End = "rejected";

/// One exchange with a client.
pub(super) struct Authentication<'a> {
    pub port: &'a KafkaPort,
    pub address: IpAddr,
    /// The session so far, if the client has authenticated before.
    pub previous: Option<&'a Session>,
}

impl Authentication<'_> {
    /// Answers the SaslHandshake with this `header`, and the message that follows it.
    pub(super) async fn run(
        &self,
        header: &RequestHeader,
        mechanism: &str,
        frames: &mut Frames,
        responses: &Responses,
    ) -> Result<Session, End> {
        let mechanism = Mechanism::ALL.into_iter().find(|known| known.name() == mechanism);
        let code = if mechanism.is_some() { Code::None } else { Code::UnsupportedSaslMechanism };
        let mechanisms = Mechanism::ALL.map(|known| known.name().to_owned()).into();
        responses.send(Reply::new(header, &SaslHandshakeResponse { code, mechanisms })).await?;
        let mechanism = mechanism.ok_or(REJECTED)?;
        let (frame, _) = frames.next(FRAME_SIZE_MAX).await?;
        if header.version == 0 {
            // The messages of this version have no headers, and no way to report an error.
            let session = self.verify(mechanism.token(&frame)).await.or(Err(REJECTED))?;
            responses.send(Reply { pieces: vec![Bytes::from_static(&[0; 4])], ..Reply::default() }).await?;
            return Ok(session);
        }
        let Ok((header, Request::SaslAuthenticate(request))) = Request::decode(&frame) else { return Err(REJECTED) };
        let verified = self.verify(mechanism.token(&request.message)).await;
        let mut response = SaslAuthenticateResponse::default();
        match &verified {
            Ok(session) => {
                // Rounded down, so that the client renews in time.
                let seconds = session.expires_at.saturating_sub(self.port.clients.health.clock.now_seconds() + 1);
                response.lifetime_ms = seconds.clamp(1, LIFETIME_SECONDS_MAX) as i64 * 1_000;
            }
            Err(refusal) => response.error = refusal.clone(),
        }
        responses.send(Reply::new(&header, &response)).await?;
        verified.or(Err(REJECTED))
    }

    /// Verifies a token, and logs a rejection.
    pub(super) async fn verify(&self, token: Option<&str>) -> Result<Session, Refusal> {
        let clients = &self.port.clients;
        let verified = async {
            let token =
                token.ok_or("there is no token; use SASL PLAIN with the token as the password, or OAUTHBEARER")?;
            let session = clients.identity.authenticate(token).await.map_err(|cause| cause.to_string())?;
            self.previous.map_or(Ok(()), |previous| previous.check_next(&session)).map_err(|cause| cause.message)?;
            Ok(session)
        };
        verified.await.map_err(|reason: String| {
            clients.metrics.refused_handshakes.inc();
            tracing::warn!(client = %self.address, reason, "Kafka client rejected");
            Code::SaslAuthenticationFailed.because(reason)
        })
    }
}
