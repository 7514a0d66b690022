//! Token verification keys: PEM keys from the configuration, and JWKS keys from identity providers.

use std::fmt;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{
    Algorithm, DecodingKey, Validation,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk},
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::limits::ISSUER_KEY_COUNT_MAX;

/// The signature algorithms that are accepted. All are asymmetric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenAlgorithm {
    /// Ed25519.
    EdDSA,
    /// RSA PKCS #1 v1.5 with SHA-256.
    RS256,
    /// RSA PKCS #1 v1.5 with SHA-384.
    RS384,
    /// RSA PKCS #1 v1.5 with SHA-512.
    RS512,
    /// RSA PSS with SHA-256.
    PS256,
    /// RSA PSS with SHA-384.
    PS384,
    /// RSA PSS with SHA-512.
    PS512,
    /// ECDSA on P-256.
    ES256,
    /// ECDSA on P-384.
    ES384,
}

/// The key type of an algorithm.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    Edwards,
    Elliptic,
    Rsa,
}

impl TokenAlgorithm {
    const ALL: [Self; 9] = [
        Self::EdDSA,
        Self::RS256,
        Self::RS384,
        Self::RS512,
        Self::PS256,
        Self::PS384,
        Self::PS512,
        Self::ES256,
        Self::ES384,
    ];

    /// The algorithm that tokens call `name`.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|algorithm| algorithm.to_string() == name)
    }

    pub(super) fn family(self) -> Family {
        match self {
            Self::EdDSA => Family::Edwards,
            Self::ES256 | Self::ES384 => Family::Elliptic,
            Self::RS256 | Self::RS384 | Self::RS512 | Self::PS256 | Self::PS384 | Self::PS512 => Family::Rsa,
        }
    }

    pub(super) fn jwt(self) -> Algorithm {
        match self {
            Self::EdDSA => Algorithm::EdDSA,
            Self::RS256 => Algorithm::RS256,
            Self::RS384 => Algorithm::RS384,
            Self::RS512 => Algorithm::RS512,
            Self::PS256 => Algorithm::PS256,
            Self::PS384 => Algorithm::PS384,
            Self::PS512 => Algorithm::PS512,
            Self::ES256 => Algorithm::ES256,
            Self::ES384 => Algorithm::ES384,
        }
    }
}

impl fmt::Display for TokenAlgorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// A public key that tokens may be signed with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenKey {
    /// Key id. A token that names a key id is checked with that key only.
    pub kid: Option<String>,
    /// The one algorithm for which the key may be used.
    pub algorithm: TokenAlgorithm,
    /// The public key, PEM (`BEGIN PUBLIC KEY`).
    pub public_key_pem: Vec<u8>,
}

/// A key, and what it may be used for.
pub(super) struct CheckingKey {
    pub(super) kid: Option<String>,
    pub(super) key: DecodingKey,
    pub(super) validation: Validation,
}

impl CheckingKey {
    /// # Errors
    /// The problem with the key, phrased to follow its name.
    pub(super) fn from_pem(key: &TokenKey, audience: &str) -> Result<Self, String> {
        // A private key would verify nothing, and must not end up on a server by mistake.
        if key.public_key_pem.windows(11).any(|text| text == b"PRIVATE KEY") {
            return Err("is a private key; configure the public key instead".into());
        }
        let read = match key.algorithm.family() {
            Family::Edwards => DecodingKey::from_ed_pem(&key.public_key_pem),
            Family::Elliptic => DecodingKey::from_ec_pem(&key.public_key_pem),
            Family::Rsa => DecodingKey::from_rsa_pem(&key.public_key_pem),
        };
        let read = read.map_err(|_| format!("is not a public key for {} in PEM", key.algorithm))?;
        let mut validation = validation(vec![key.algorithm]);
        validation.validate_aud = true;
        validation.set_audience(&[audience]);
        validation.set_required_spec_claims(&["exp", "aud"]);
        Ok(Self { kid: key.kid.clone(), key: read, validation })
    }

    /// `None` for a key that cannot verify tokens: it has another use, is secret, or is of an unsupported type.
    /// The caller checks the audience.
    fn from_set(key: &Map<String, Value>) -> Option<Self> {
        use TokenAlgorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let jwk = Jwk::deserialize(&Value::Object(key.clone())).ok()?;
        let mut algorithms = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => vec![RS256, RS384, RS512, PS256, PS384, PS512],
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => vec![ES256],
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => vec![ES384],
            AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => vec![EdDSA],
            _ => return None,
        };
        if let Some(only) = jwk.common.key_algorithm {
            algorithms.retain(|algorithm| algorithm.to_string() == only.to_string());
        }
        if algorithms.is_empty() {
            return None;
        }
        let read = DecodingKey::from_jwk(&jwk).ok()?;
        Some(Self { kid: jwk.common.key_id, key: read, validation: validation(algorithms) })
    }
}

fn validation(algorithms: Vec<TokenAlgorithm>) -> Validation {
    let mut validation = Validation::new(algorithms[0].jwt());
    validation.algorithms = algorithms.into_iter().map(TokenAlgorithm::jwt).collect();
    validation.validate_aud = false;
    validation.validate_exp = false;
    validation
}

/// A JSON Web Key Set. Its keys are read one by one, so that a malformed one does not spoil the others.
#[derive(Serialize, Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

/// The shortest RSA modulus that signatures are verified with, in bytes.
const MODULUS_SIZE_MIN: usize = 256;

/// The key fields that verification needs. Providers add certificates, which are many times larger.
const FIELDS: [&str; 8] = ["kty", "kid", "alg", "crv", "x", "y", "n", "e"];

/// Filters a JSON Web Key Set down to the keys that can verify tokens.
///
/// # Errors
/// The input is not a key set, or has no usable key, or too many.
pub fn usable_keys(set: &[u8]) -> Result<Vec<u8>, String> {
    let KeySet { keys } = serde_json::from_slice(set).map_err(|_| "it is not a JSON Web Key Set".to_owned())?;
    let keys = keys.into_iter().filter_map(normalized).filter(|key| CheckingKey::from_set(key).is_some());
    let mut keys: Vec<_> = keys.map(Value::Object).collect();
    // The same keys give the same bytes, in whichever order the provider lists them.
    keys.sort_by_cached_key(Value::to_string);
    match keys.len() {
        0 => Err("it has no key that can verify tokens".to_owned()),
        1..=ISSUER_KEY_COUNT_MAX => serde_json::to_vec(&KeySet { keys }).map_err(|error| error.to_string()),
        count => Err(format!("it has {count} keys, the limit is {ISSUER_KEY_COUNT_MAX}")),
    }
}

/// The keys of a set that [`usable_keys`] gave, perhaps in an older version that did not normalize them.
pub(super) fn read_keys(set: &[u8]) -> Vec<CheckingKey> {
    let keys = serde_json::from_slice(set).map_or_else(|_| Vec::new(), |KeySet { keys }| keys);
    keys.into_iter().filter_map(normalized).filter_map(|key| CheckingKey::from_set(&key)).collect()
}

/// A signing key with only [`FIELDS`], and its numbers encoded as RFC 7518 asks. Some providers put a sign byte before
/// them, drop leading zeros of a coordinate, or use padded base64.
fn normalized(key: Value) -> Option<Map<String, Value>> {
    let Value::Object(mut key) = key else { return None };
    if key.get("use").is_some_and(|used| used != "sig") {
        return None;
    }
    key.retain(|field, _| FIELDS.contains(&field.as_str()));
    let coordinate_size = if key.get("crv").is_some_and(|curve| curve == "P-384") { 48 } else { 32 };
    for (field, value) in &mut key {
        let size_min: usize = match field.as_str() {
            "n" | "e" => 0,
            "x" | "y" => coordinate_size,
            _ => continue,
        };
        let text = value.as_str()?.trim_end_matches('=').replace('+', "-").replace('/', "_");
        let digits: Vec<u8> = URL_SAFE_NO_PAD.decode(text).ok()?.into_iter().skip_while(|byte| *byte == 0).collect();
        if field == "n" && digits.len() < MODULUS_SIZE_MIN {
            return None;
        }
        *value = URL_SAFE_NO_PAD.encode([vec![0; size_min.saturating_sub(digits.len())], digits].concat()).into();
    }
    Some(key)
}
