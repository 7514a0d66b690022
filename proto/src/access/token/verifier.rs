//! Token verification, shared by nodes and Shields.

use std::{collections::HashSet, fmt, sync::Arc};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::errors::ErrorKind;
use prost::Message;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    ADMIN_ROLE, Issuer, Permission, Session, TOKEN_SIZE_MAX, TokenAlgorithm, TokenError, TokenKey,
    key::{CheckingKey, read_keys},
    revoked::Revoked,
    shape, tenant_of,
};
use crate::{
    limits::{ISSUER_KEYS_MS_MAX, TOKEN_LEEWAY_SECONDS},
    planted::{self, Bug},
    wire,
};

/// Checks tokens against the configured keys, and those of identity providers against theirs.
#[derive(Clone)]
pub struct Verifier {
    audience: String,
    configured: Arc<[TokenKey]>,
    keys: Arc<[CheckingKey]>,
    fingerprints: Arc<[u64]>,
    issuers: Arc<[KnownIssuer]>,
    revocations: Arc<[wire::Revocation]>,
    revoked: Revoked,
}

/// An identity provider and the keys fetched from it so far.
struct KnownIssuer {
    issuer: Arc<Issuer>,
    audience: String,
    fetched: Option<wire::IssuerKeys>,
    keys: Vec<CheckingKey>,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Verifier({} keys, {} issuers)", self.keys.len(), self.issuers.len())
    }
}

impl Verifier {
    /// A verifier of tokens for `audience` that are signed with one of `keys`.
    ///
    /// # Errors
    /// [`TokenError::Key`]: no key at all, two with the same id, or one that is not a public
    /// key of its algorithm.
    pub fn from_keys(keys: &[TokenKey], audience: &str) -> Result<Self, TokenError> {
        Self::new(keys, audience, Vec::new())
    }

    /// Like [`Self::from_keys`], and also verifies tokens from `issuers` once their keys are known. `keys` may be
    /// empty if there is an issuer.
    ///
    /// # Errors
    /// As [`Self::from_keys`].
    pub fn new(keys: &[TokenKey], audience: &str, issuers: Vec<Issuer>) -> Result<Self, TokenError> {
        if keys.is_empty() && issuers.is_empty() {
            return Err(TokenError::Key("no token keys are configured".into()));
        }
        if audience.is_empty() {
            return Err(TokenError::Key("the token audience is empty".into()));
        }
        let mut seen = HashSet::new();
        let mut checking = Vec::with_capacity(keys.len());
        for (index, key) in keys.iter().enumerate() {
            if key.kid.as_ref().is_some_and(|kid| !seen.insert(kid)) {
                return Err(TokenError::Key(format!("token key {index} has the same kid as another")));
            }
            let read = CheckingKey::from_pem(key, audience);
            checking.push(read.map_err(|rule| TokenError::Key(format!("token key {index} {rule}")))?);
        }
        let fingerprints = keys.iter().map(|key| key_fingerprint(key, audience));
        Ok(Self {
            audience: audience.to_owned(),
            configured: keys.into(),
            keys: checking.into(),
            fingerprints: fingerprints
                .chain(issuers.iter().map(|issuer| issuer_fingerprint(issuer, audience)))
                .collect(),
            issuers: issuers.into_iter().map(|issuer| KnownIssuer::new(Arc::new(issuer), None, audience)).collect(),
            revocations: Arc::default(),
            revoked: Revoked::default(),
        })
    }

    /// This verifier, extended with the cluster's runtime state.
    #[must_use]
    pub fn learn(&self, keys: &[wire::IssuerKeys], revocations: &[wire::Revocation]) -> Self {
        let fetched = |issuer: &Issuer| keys.iter().find(|keys| keys.issuer == issuer.issuer).cloned();
        let issuers = self.issuers.iter().map(|known| &known.issuer);
        Self {
            issuers: issuers.map(|issuer| KnownIssuer::new(issuer.clone(), fetched(issuer), &self.audience)).collect(),
            revocations: revocations.into(),
            revoked: Revoked::new(revocations),
            ..self.clone()
        }
    }

    /// A fingerprint of each key and issuer, for checking that configurations match.
    #[must_use]
    pub fn fingerprints(&self) -> &[u64] {
        &self.fingerprints
    }

    /// The identity providers.
    pub fn issuers(&self) -> impl Iterator<Item = &Arc<Issuer>> {
        self.issuers.iter().map(|known| &known.issuer)
    }

    /// Checks `token` at `now` (seconds since 1970).
    ///
    /// # Errors
    /// [`TokenError`].
    pub fn verify(&self, token: &str, now: u64) -> Result<Session, TokenError> {
        if token.is_empty() {
            return Err(TokenError::Missing);
        }
        if token.len() > TOKEN_SIZE_MAX {
            return Err(TokenError::Malformed(format!("it is longer than {TOKEN_SIZE_MAX} bytes")));
        }
        let header = jsonwebtoken::decode_header(token).map_err(token_error)?;
        if part::<Map<String, Value>>(token, 0).is_none_or(|header| header.contains_key("crit")) {
            return Err(TokenError::Kind("its header has unsupported critical extensions"));
        }
        if !header.typ.as_deref().is_none_or(is_access_type) {
            return Err(TokenError::Kind("its header names another type"));
        }
        let session = match self.issuer_of(token) {
            Some(known) => known.verify(token, header.kid.as_deref(), now)?,
            None => {
                let is_candidate =
                    |key: &&CheckingKey| header.kid.is_none() || key.kid.is_none() || key.kid == header.kid;
                session(decode(token, self.keys.iter().filter(is_candidate))?, now)?
            }
        };
        self.check(&session, now)?;
        Ok(session)
    }

    /// Checks that a previously verified token is still valid at `now`.
    ///
    /// # Errors
    /// It has expired, or was revoked.
    pub fn check(&self, session: &Session, now: u64) -> Result<(), TokenError> {
        if session.expires_at <= now && !planted::has(Bug::ExpiryIgnored) {
            return Err(TokenError::Expired);
        }
        if self.revoked.has(session, now) { Err(TokenError::Revoked) } else { Ok(()) }
    }

    /// The issuer whose keys should be refetched, given that `token` was rejected with `failure`.
    #[must_use]
    pub fn issuer_to_refresh(&self, token: &str, failure: &TokenError) -> Option<&str> {
        // A token without a key id fails the signature check of the old keys instead.
        let has_no_key_id = || jsonwebtoken::decode_header(token).is_ok_and(|header| header.kid.is_none());
        let is_key_error = match failure {
            TokenError::UnknownKey | TokenError::IssuerKeysStale(_) => true,
            TokenError::Signature => has_no_key_id(),
            _ => false,
        };
        Some(&*self.issuer_of(token).filter(|_| is_key_error)?.issuer.issuer)
    }

    /// Whether `token` is rejected only for a missing key that its issuer may have published since.
    #[must_use]
    pub fn lacks_key(&self, token: &str, now: u64) -> bool {
        self.verify(token, now).is_err_and(|failure| self.issuer_to_refresh(token, &failure).is_some())
    }

    // The token is still unverified: its issuer only selects the keys to verify it with.
    fn issuer_of(&self, token: &str) -> Option<&KnownIssuer> {
        #[derive(Deserialize)]
        struct Unverified {
            iss: String,
        }
        if self.issuers.is_empty() {
            return None;
        }
        let Unverified { iss } = part(token, 1)?;
        self.issuers.iter().find(|known| known.issuer.issuer == iss)
    }

    /// The verifier's full state, to send to a Shield.
    #[must_use]
    pub fn identity(&self) -> wire::Identity {
        let key = |key: &TokenKey| wire::TokenKeyState {
            kid: key.kid.clone().unwrap_or_default(),
            algorithm: key.algorithm.to_string(),
            public_key: key.public_key_pem.clone().into(),
        };
        let issuer = |known: &KnownIssuer| wire::IssuerState {
            settings: settings_of(&known.issuer),
            keys: known.fetched.clone(),
        };
        let mut identity = wire::Identity {
            version: 0,
            audience: self.audience.clone(),
            keys: self.configured.iter().map(key).collect(),
            issuers: self.issuers.iter().map(issuer).collect(),
            revocations: self.revocations.to_vec(),
        };
        identity.version = xxh3_64(&identity.encode_to_vec()).max(1);
        identity
    }

    /// Builds a verifier from the state that a node sent, plus the locally configured keys.
    ///
    /// # Errors
    /// [`TokenError::Key`], as [`Self::new`].
    pub fn from_identity(identity: wire::Identity, local_keys: &[TokenKey]) -> Result<Self, TokenError> {
        let mut keys = Vec::new();
        for key in identity.keys {
            let algorithm = TokenAlgorithm::from_name(&key.algorithm).ok_or_else(|| {
                TokenError::Key(format!("the algorithm {:?} is not supported by this version", key.algorithm))
            })?;
            let kid = Some(key.kid).filter(|kid| !kid.is_empty());
            keys.push(TokenKey { kid, algorithm, public_key_pem: key.public_key.into() });
        }
        for key in local_keys {
            if !keys.iter().any(|known| known == key || known.kid.is_some() && known.kid == key.kid) {
                keys.push(key.clone());
            }
        }
        // Skip an issuer with unknown settings. No other key verifies its tokens.
        let issuers = identity.issuers.iter().filter_map(|issuer| serde_json::from_str(&issuer.settings).ok());
        let fetched: Vec<_> = identity.issuers.iter().filter_map(|issuer| issuer.keys.clone()).collect();
        let settings = Self::new(&keys, &identity.audience, issuers.collect())?;
        Ok(settings.learn(&fetched, &identity.revocations))
    }
}

impl KnownIssuer {
    fn new(issuer: Arc<Issuer>, fetched: Option<wire::IssuerKeys>, audience: &str) -> Self {
        let audience = issuer.audience.as_deref().unwrap_or(audience).to_owned();
        let keys = fetched.as_ref().map(|fetched| read_keys(&fetched.keys)).unwrap_or_default();
        Self { issuer, audience, fetched, keys }
    }

    fn verify(&self, token: &str, kid: Option<&str>, now: u64) -> Result<Session, TokenError> {
        let is_current = |fetched: &wire::IssuerKeys| {
            now.saturating_mul(1_000) <= fetched.heard_ms.saturating_add(ISSUER_KEYS_MS_MAX)
        };
        if !self.fetched.as_ref().is_some_and(is_current) {
            return Err(TokenError::IssuerKeysStale(self.issuer.issuer.clone()));
        }
        let is_candidate = |key: &&CheckingKey| kid.is_none() || key.kid.as_deref() == kid;
        let claims: Map<String, Value> = decode(token, self.keys.iter().filter(is_candidate))?;
        shape::check_audience(&claims, &self.audience)?;
        if shape::is_refresh_token(&claims) {
            return Err(TokenError::Kind("it is a refresh token"));
        }
        if !self.issuer.accept_id_tokens && shape::is_id_token(&claims) {
            return Err(TokenError::Kind(
                "it is an ID token; send an access token, or for Dex set accept_id_tokens = true in auth.issuers",
            ));
        }
        let claims = Value::Object(claims);
        let times = Times::deserialize(&claims).map_err(|error| missing_or_malformed(&error.to_string()))?;
        let Value::Object(claims) = claims else { return Err(TokenError::Malformed("it has no claims".into())) };
        let (expires_at, issued_at) = times.check(now)?;
        let issued_at = issued_at.saturating_add(self.issuer.iat_backdated_seconds);
        Ok(Session { expires_at, issued_at, ..self.issuer.session(&claims)? })
    }
}

/// Part `index` of a JWT.
fn part<T: DeserializeOwned>(token: &str, index: usize) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(index)?).ok()?).ok()
}

/// Whether this type may be an access token: `JWT`, or `at+jwt` (RFC 9068). Other `x+jwt` types have other purposes.
fn is_access_type(typ: &str) -> bool {
    let typ = typ.to_ascii_lowercase();
    let typ = typ.strip_prefix("application/").unwrap_or(&typ);
    typ == "at+jwt" || !typ.contains('+')
}

/// The claims of `token`, if one of `keys` has signed it.
fn decode<'a, T: DeserializeOwned>(token: &str, keys: impl Iterator<Item = &'a CheckingKey>) -> Result<T, TokenError> {
    let mut failure = TokenError::UnknownKey;
    for key in keys {
        match jsonwebtoken::decode::<T>(token, &key.key, &key.validation) {
            Ok(data) => return Ok(data.claims),
            Err(error) => {
                let error = token_error(error);
                // With several keys, keep the most specific error: a wrong signature under the right algorithm says
                // more than a wrong algorithm.
                if failure == TokenError::UnknownKey
                    || matches!(failure, TokenError::Algorithm | TokenError::Signature)
                        && error != TokenError::Algorithm
                {
                    failure = error;
                }
            }
        }
    }
    Err(failure)
}

fn key_fingerprint(key: &TokenKey, audience: &str) -> u64 {
    let pem: Vec<u8> = key.public_key_pem.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    let of = format!("{audience}\n{:?}\n{:?}\n{}", key.kid, key.algorithm, String::from_utf8_lossy(&pem));
    xxh3_64(of.as_bytes())
}

/// The settings that nodes and Shields must agree on. How each reaches the provider may differ.
fn settings_of(issuer: &Issuer) -> String {
    let issuer = Issuer { jwks_url: None, ca_file: None, ..issuer.clone() };
    serde_json::to_string(&issuer).unwrap_or_default()
}

fn issuer_fingerprint(issuer: &Issuer, audience: &str) -> u64 {
    xxh3_64(format!("{audience}\n{}", settings_of(issuer)).as_bytes())
}

// The claims that are read. The audience may be a string or a list, and is checked by the library. The times are
// checked here, against the caller's clock.
#[derive(Deserialize)]
struct ReadClaims {
    sub: String,
    tenant_id: String,
    exp: f64,
    iat: f64,
    #[serde(default)]
    nbf: Option<f64>,
    #[serde(default)]
    role: String,
    #[serde(default)]
    permissions: Vec<String>,
    #[serde(default)]
    jti: Value,
}

#[derive(Deserialize)]
struct Times {
    exp: f64,
    // A token without it was not issued for this bus.
    iat: f64,
    #[serde(default)]
    nbf: Option<f64>,
}

impl Times {
    /// Returns the expiry and issue times. Some clock skew is tolerated, but not for expiry.
    fn check(&self, now: u64) -> Result<(u64, u64), TokenError> {
        let now = now as f64;
        if !self.exp.is_finite() || self.exp < 0.0 {
            return Err(TokenError::Claim { claim: "exp".to_owned(), rule: "it is not a time".to_owned() });
        }
        if self.exp <= now && !planted::has(Bug::ExpiryIgnored) {
            return Err(TokenError::Expired);
        }
        if self.nbf.into_iter().chain([self.iat]).any(|time| time > now + TOKEN_LEEWAY_SECONDS as f64) {
            return Err(TokenError::NotYetValid);
        }
        Ok((self.exp as u64, self.iat as u64))
    }
}

fn session(claims: ReadClaims, now: u64) -> Result<Session, TokenError> {
    let (expires_at, issued_at) = Times { exp: claims.exp, iat: claims.iat, nbf: claims.nbf }.check(now)?;
    if claims.sub.is_empty() {
        return Err(TokenError::Claim { claim: "sub".to_owned(), rule: "it is empty".to_owned() });
    }
    Ok(Session {
        tenant: tenant_of("tenant_id", claims.tenant_id)?,
        subject: claims.sub,
        expires_at,
        issued_at,
        id: claims.jti.as_str().unwrap_or_default().to_owned(),
        aliases: Vec::new(),
        has_unmapped_permission: false,
        admin: claims.role == ADMIN_ROLE,
        permissions: claims.permissions.iter().filter_map(|text| Permission::parse(text)).collect(),
    })
}

fn token_error(error: jsonwebtoken::errors::Error) -> TokenError {
    match error.into_kind() {
        ErrorKind::InvalidSignature | ErrorKind::Crypto(_) => TokenError::Signature,
        ErrorKind::InvalidAlgorithm | ErrorKind::InvalidAlgorithmName | ErrorKind::MissingAlgorithm => {
            TokenError::Algorithm
        }
        ErrorKind::InvalidAudience => TokenError::Audience,
        ErrorKind::MissingRequiredClaim(claim) => TokenError::MissingClaim(claim),
        ErrorKind::Json(error) if error.is_data() => missing_or_malformed(&error.to_string()),
        _ => TokenError::Malformed("it is not a JWT".into()),
    }
}

// Use the JSON parser's message only to identify a claim or an algorithm, since it may otherwise quote the token.
fn missing_or_malformed(message: &str) -> TokenError {
    if message.starts_with("unknown variant") {
        return TokenError::Algorithm;
    }
    match message.strip_prefix("missing field `").and_then(|rest| rest.split('`').next()) {
        Some(claim) => TokenError::MissingClaim(claim.to_owned()),
        None => TokenError::Malformed("a claim has the wrong type".into()),
    }
}
