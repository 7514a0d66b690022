//! The validity check for replaced certificates, which Python's `ssl` module does not offer.

use arqon_proto::TlsValidity;
use pyo3::prelude::*;

/// Why the certificates in `pem` are invalid at `now`, in Unix seconds, if they are.
#[pyfunction]
pub(crate) fn certificate_refusal(pem: &[u8], now: u64) -> Option<&'static str> {
    TlsValidity::of(pem)?.refusal(now)
}
