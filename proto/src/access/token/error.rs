//! Token verification errors.

use crate::wire::{self, ErrorCode};

/// Why a token is rejected. Never includes the token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// No token was given.
    #[error("the token is missing")]
    Missing,
    /// Not a JWT, or its claims are not what they should be.
    #[error("the token is malformed: {0}")]
    Malformed(String),
    /// The token names an algorithm other than that of the key.
    #[error("the token is signed with an algorithm that is not accepted")]
    Algorithm,
    /// The token names a key id that is not configured.
    #[error("the token is signed with an unknown key")]
    UnknownKey,
    /// No configured key made the signature.
    #[error("the token has a wrong signature")]
    Signature,
    /// `exp` is in the past.
    #[error("the token has expired")]
    Expired,
    /// `nbf` or `iat` is in the future.
    #[error("the token is not valid yet")]
    NotYetValid,
    /// The token was revoked.
    #[error("the token was revoked")]
    Revoked,
    /// Not an access token: it has another type, or conditions that are not supported.
    #[error("the token is not an access token: {0}")]
    Kind(&'static str),
    /// The keys of its identity provider have not been fetched for too long.
    #[error("the token cannot be verified: no keys of its issuer {0} were fetched in the last 24 hours")]
    IssuerKeysStale(String),
    /// The Shield has not yet received its authentication settings from a node. This is transient.
    #[error("authentication settings have not been received from a node yet; retry shortly")]
    SettingsNotReceived,
    /// `aud` is not that of this cluster.
    #[error("the token is for another audience")]
    Audience,
    /// A required claim is missing.
    #[error("the token has no claim {0:?}")]
    MissingClaim(String),
    /// A claim is invalid, for example one that names the system tenant.
    #[error("the token has an invalid claim {claim:?}: {rule}")]
    Claim {
        /// The claim.
        claim: String,
        /// The rule it breaks.
        rule: String,
    },
    /// A configured key that cannot be used; only when keys are loaded or tokens minted.
    #[error("{0}")]
    Key(String),
}

impl TokenError {
    /// The detail sent with `AUTHENTICATION_FAILED`; `Unspecified` if there is none.
    #[must_use]
    pub fn exact_code(&self) -> ErrorCode {
        match self {
            Self::Missing => ErrorCode::TokenMissing,
            Self::Expired => ErrorCode::TokenExpired,
            Self::NotYetValid => ErrorCode::TokenNotYetValid,
            Self::Revoked => ErrorCode::TokenRevoked,
            Self::Malformed(_) | Self::MissingClaim(_) | Self::Claim { .. } => ErrorCode::TokenMalformed,
            Self::Algorithm
            | Self::UnknownKey
            | Self::Signature
            | Self::Kind(_)
            | Self::SettingsNotReceived
            | Self::IssuerKeysStale(_)
            | Self::Audience
            | Self::Key(_) => ErrorCode::Unspecified,
        }
    }
}

impl From<TokenError> for wire::Error {
    fn from(error: TokenError) -> Self {
        Self {
            code: ErrorCode::AuthenticationFailed.into(),
            exact: error.exact_code().into(),
            message: error.to_string(),
            ..Self::default()
        }
    }
}
