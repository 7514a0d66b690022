//! Access tokens: a client's identity, tenant and permissions.
//!
//! ```text
//!   JWT header   {"alg": "EdDSA" | "RS256" | ..., "kid": "..."}     kid is optional
//!   JWT claims   {"sub": "ada", "tenant_id": "acme", "aud": "arqonbus", "iat": .., "exp": ..,
//!                 "role": "admin", "permissions": ["publish:nvm.jobs", "subscribe:nvm.*", "execute:nvm"],
//!                 "jti": "..."}                              jti is optional
//! ```
//!
//! A permission is `verb:pattern`; the pattern is an exact name, or a prefix that ends in `*`. The verbs `read`,
//! `publish`, `subscribe` and `admin` take topics, and `execute` takes operator types, optionally with a version, as in
//! `execute:nvm@2`. `subscribe` and `admin` can be
//! narrowed to a group, as in `subscribe:nvm.jobs/workers`. A malformed permission grants nothing. The role `admin`
//! grants every verb on every topic of its tenant. Topics under `system.` belong to no tenant. Of those, clients may
//! publish only to [`OPERATOR_TOPIC`], and only with `execute` on some operator type.
//!
//! Tokens from identity providers have different claims, which the configuration maps (`issuer.rs`).
//!
//! The Spine and the Shield verify the same token with the same code. The configured key determines the algorithm, and
//! the token must match it.

mod error;
mod issuer;
mod key;
mod revoked;
mod session;
mod shape;
mod signer;
#[cfg(test)]
mod tests;
mod verifier;

use serde::{Deserialize, Serialize};

use crate::check_tenant;

pub use self::{
    error::TokenError,
    issuer::{Issuer, check_provider_url},
    key::{TokenAlgorithm, TokenKey, usable_keys},
    session::{Permission, Session, Verb},
    signer::{TokenKeyPair, TokenSigner},
    verifier::Verifier,
};
pub use crate::{jobs::operator::OPERATOR_TOPIC, limits::TOKEN_SIZE_MAX};

/// The default token audience.
pub const AUDIENCE_DEFAULT: &str = "arqonbus";
/// The tenant of the bus itself; no token may claim it.
pub const SYSTEM_TENANT: &str = "system";
/// The topic whose partitions coordinate consumer groups.
pub const CONSUMER_TOPIC: &str = "system.groups";
/// The topic that records who changed what.
pub const AUDIT_TOPIC: &str = "system.audit";

const ADMIN_ROLE: &str = "admin";
pub(crate) const SYSTEM_PREFIX: &str = "system.";

/// The claims of a token, as signed by [`TokenSigner::mint`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// The subject.
    pub sub: String,
    /// The tenant.
    pub tenant_id: String,
    /// The audience.
    pub aud: String,
    /// End of validity, seconds since 1970.
    pub exp: u64,
    /// Time of issue, seconds since 1970.
    pub iat: u64,
    /// `admin`, or anything else for none.
    pub role: String,
    /// `verb:pattern`.
    pub permissions: Vec<String>,
}

/// Validates the tenant `name` taken from the claim `claim`.
fn tenant_of(claim: &str, name: String) -> Result<String, TokenError> {
    let reject = |rule: &str| Err(TokenError::Claim { claim: claim.to_owned(), rule: rule.to_owned() });
    match check_tenant("tenant", &name) {
        Err(error) => reject(error.rule),
        Ok(()) if name == SYSTEM_TENANT => reject("this tenant is reserved for the bus itself"),
        Ok(()) => Ok(name),
    }
}
