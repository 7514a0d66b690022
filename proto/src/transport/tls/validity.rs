//! Certificate validity periods.

use std::time::Duration;

use rustls::{
    CertificateError, Error, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    pki_types::{CertificateDer, UnixTime},
    server::ParsedCertificate,
};

use super::certificates;

const DAY_SECONDS: u64 = 24 * 3_600;
/// Warn at most this long before expiry, in case renewal was forgotten.
const EXPIRY_WARNING_SECONDS_MAX: u64 = 30 * DAY_SECONDS;

/// The period in which all certificates of a chain are valid, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TlsValidity {
    /// The latest `notBefore` in the chain.
    pub begins: u64,
    /// The earliest `notAfter` in the chain.
    pub ends: u64,
}

impl TlsValidity {
    /// The validity of the certificates in `pem`; `None` if one cannot be parsed.
    #[must_use]
    pub fn of(pem: &[u8]) -> Option<Self> {
        let periods: Option<Vec<Self>> =
            certificates("certificate", pem).ok()?.iter().map(Self::of_certificate).collect();
        periods?
            .into_iter()
            .reduce(|one, other| Self { begins: one.begins.max(other.begins), ends: one.ends.min(other.ends) })
    }

    // rustls checks the time first, and its error holds the start or end of the period. This avoids an X.509 parser.
    fn of_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        let parsed = ParsedCertificate::try_from(certificate).ok()?;
        let error_at = |at: Duration| {
            let roots = RootCertStore::empty();
            let at = UnixTime::since_unix_epoch(at);
            match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], at, &[]) {
                Err(Error::InvalidCertificate(reason)) => Some(reason),
                _ => None,
            }
        };
        let begins = match error_at(Duration::ZERO) {
            Some(CertificateError::NotValidYetContext { not_before, .. }) => not_before.as_secs(),
            _ => 0,
        };
        match error_at(Duration::MAX)? {
            CertificateError::ExpiredContext { not_after, .. } => Some(Self { begins, ends: not_after.as_secs() }),
            _ => None,
        }
    }

    /// Why the certificates are invalid at `now`, if they are.
    #[must_use]
    pub fn refusal(self, now: u64) -> Option<&'static str> {
        match now {
            now if now > self.ends => Some("it has expired"),
            now if now < self.begins => Some("it is not valid yet"),
            _ => None,
        }
    }

    /// A warning if the certificates are invalid at `now`, or in the last fifth of their lifetime (at most 30 days).
    #[must_use]
    pub fn warning(self, now: u64) -> Option<String> {
        if let Some(refusal) = self.refusal(now) {
            return Some(refusal.to_owned());
        }
        let left = self.ends - now;
        let is_soon = left <= (self.ends.saturating_sub(self.begins) / 5).min(EXPIRY_WARNING_SECONDS_MAX);
        is_soon.then(|| match (left / DAY_SECONDS, left / 3_600) {
            (0, 0) => "it expires within the hour".to_owned(),
            (0, hours) => format!("it expires in {hours} hours"),
            (days, _) => format!("it expires in {days} days"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_warning_starts_earlier_for_long_lived_certificates() {
        let year = TlsValidity { begins: 1_000, ends: 1_000 + 365 * DAY_SECONDS };
        assert_eq!(year.warning(year.ends - 31 * DAY_SECONDS), None);
        assert_eq!(year.warning(year.ends - 9 * DAY_SECONDS).unwrap(), "it expires in 9 days");
        assert_eq!(year.warning(year.ends + 1).unwrap(), "it has expired");
        assert_eq!((year.refusal(999), year.refusal(1_000)), (Some("it is not valid yet"), None));
        let day = TlsValidity { begins: 0, ends: DAY_SECONDS };
        assert_eq!(day.warning(DAY_SECONDS / 2), None);
        assert_eq!(day.warning(day.ends - 4 * 3_600).unwrap(), "it expires in 4 hours");
    }
}
