//! Who may read what.
//!
//! | address | TLS | token file | `/healthz`, `/readyz` | other paths |
//! |---|---|---|---|---|
//! | loopback, or dev mode | any | none | open | open |
//! | loopback, or dev mode | any | set | open | need the token |
//! | other | on | set | open | need the token |
//! | other | otherwise | | open | refused |
//!
//! With TLS on, plain HTTP still reaches the health paths, so that probes need no certificate settings. Health bodies may
//! name tenants' topics and peers, so callers that are not trusted get only the status.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
};

use axum::{
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};

use crate::{
    certificate::Certificate,
    settings::{FileError, Settings},
    token::{is_accepted, read_tokens},
};

const LOCALHOST: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
const HEALTH_ONLY: &str = "this address serves only /healthz and /readyz; configure TLS and a token file for the admin \
                           port (docs/operating/monitoring.md)\n";

/// The access rules of an admin port, with its certificate.
pub struct Access {
    token_file: Option<PathBuf>,
    pub(crate) certificate: Option<Certificate>,
    /// Loopback, or development mode.
    is_private: bool,
}

/// The other end of a connection.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) ip: IpAddr,
    pub(crate) is_encrypted: bool,
}

impl Access {
    /// Reads and validates the files.
    ///
    /// # Errors
    /// The first file that is unreadable or invalid.
    pub fn open(settings: Settings) -> Result<Self, FileError> {
        let uses_tls = settings.uses_tls();
        let Settings { address, token_file, identity, dev, .. } = settings;
        token_file.as_deref().map(read_tokens).transpose()?;
        let certificate = identity.filter(|_| uses_tls).map(Certificate::open).transpose()?;
        Ok(Self { token_file, certificate, is_private: dev || address.ip().is_loopback() })
    }

    /// Logs what an administrator may not have intended.
    pub fn warn(&self) {
        if self.is_health_only() {
            tracing::warn!("the admin port serves only /healthz and /readyz; metrics need both TLS and a token file");
        }
        if let Some(file) = &self.token_file
            && fs::metadata(file).is_ok_and(|file| file.permissions().mode() & 0o004 != 0)
        {
            tracing::warn!(file = %file.display(), "every user of this machine can read this secret; restrict it with chmod 600");
        }
    }

    fn is_health_only(&self) -> bool {
        !self.is_private && (self.certificate.is_none() || self.token_file.is_none())
    }

    /// The response that refuses a request for a protected path, if it is refused.
    pub(crate) fn refusal(&self, caller: Caller, headers: &HeaderMap) -> Option<Response> {
        if self.is_health_only() {
            return Some((StatusCode::FORBIDDEN, HEALTH_ONLY).into_response());
        }
        if self.certificate.is_some() && !caller.is_encrypted {
            return Some((StatusCode::FORBIDDEN, "this path requires TLS; use https://\n").into_response());
        }
        match self.is_authorized(headers) {
            Ok(true) => None,
            Ok(false) => {
                let text = "the token is missing or wrong; send the admin token as `Authorization: Bearer TOKEN`\n";
                Some((StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], text).into_response())
            }
            Err(FileError { problem, .. }) => {
                tracing::warn!(problem, "the admin port refuses requests until its token file is fixed");
                let text = "the server cannot use its admin token file; see its log\n";
                Some((StatusCode::SERVICE_UNAVAILABLE, text).into_response())
            }
        }
    }

    /// Whether the caller may read the body of a health response.
    pub(crate) fn shows_details(&self, caller: Caller, headers: &HeaderMap) -> bool {
        match self.token_file {
            Some(_) => self.is_authorized(headers) == Ok(true),
            // Not all of 127.0.0.0/8: sidecar proxies forward remote requests from other addresses in it.
            None => self.is_private || LOCALHOST.contains(&caller.ip.to_canonical()),
        }
    }

    /// Whether the request has the token, if one is configured.
    fn is_authorized(&self, headers: &HeaderMap) -> Result<bool, FileError> {
        let Some(file) = &self.token_file else { return Ok(true) };
        match headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' ')) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => is_accepted(file, token.trim()),
            _ => Ok(false),
        }
    }
}
