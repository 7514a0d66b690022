//! Public keys and HMAC secrets, for verifying JWTs.

use num_bigint::BigUint;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{Signature as Signature521, VerifyingKey as VerifyingKey521};
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use ring::{digest, hmac};

use super::super::Value;
use super::super::encoding::{decode_base64url, encode_standard};
use super::super::json;
use super::super::operand::object;
use super::certificate::Certificate;
use super::der::Der;
use super::pem;

pub(super) const RSA: &[u64] = &[1, 2, 840, 113549, 1, 1, 1];
pub(super) const EC: &[u64] = &[1, 2, 840, 10045, 2, 1];
pub(super) const ED25519: &[u64] = &[1, 3, 101, 112];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Curve {
    P256,
    P384,
    P521,
}

impl Curve {
    pub(super) fn from_id(id: &[u64]) -> Option<Curve> {
        match id {
            [1, 2, 840, 10045, 3, 1, 7] => Some(Curve::P256),
            [1, 3, 132, 0, 34] => Some(Curve::P384),
            [1, 3, 132, 0, 35] => Some(Curve::P521),
            _ => None,
        }
    }

    pub(super) fn from_name(name: &str) -> Option<Curve> {
        [Curve::P256, Curve::P384, Curve::P521].into_iter().find(|curve| curve.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Curve::P256 => "P-256",
            Curve::P384 => "P-384",
            Curve::P521 => "P-521",
        }
    }

    /// Size of one coordinate, in bytes.
    pub(super) fn size(self) -> usize {
        match self {
            Curve::P256 => 32,
            Curve::P384 => 48,
            Curve::P521 => 66,
        }
    }
}

#[derive(Clone)]
pub(crate) enum PublicKey {
    Rsa {
        modulus: BigUint,
        exponent: BigUint,
    },
    /// `point` is the concatenation of x and y.
    Ec {
        curve: Curve,
        point: Vec<u8>,
    },
    Ed25519(Vec<u8>),
    Secret(Vec<u8>),
}

impl PublicKey {
    /// Reads a `SubjectPublicKeyInfo`.
    pub(super) fn from_spki(info: &[u8]) -> Option<PublicKey> {
        let mut info = Der(info).sequence()?;
        let mut algorithm = info.sequence()?;
        let key = info.bits()?;
        match algorithm.oid()?.as_slice() {
            RSA => {
                let mut numbers = Der(key).sequence()?;
                Some(PublicKey::Rsa { modulus: numbers.unsigned()?, exponent: numbers.unsigned()? })
            }
            EC => PublicKey::from_point(Curve::from_id(&algorithm.oid()?)?, key),
            ED25519 => Some(PublicKey::Ed25519(key.to_vec())),
            _ => None,
        }
    }

    pub(super) fn from_point(curve: Curve, point: &[u8]) -> Option<PublicKey> {
        let point = point.strip_prefix(&[4]).filter(|point| point.len() == 2 * curve.size())?;
        Some(PublicKey::Ec { curve, point: point.to_vec() })
    }

    /// The value of Go's `x509.PublicKeyAlgorithm`.
    pub(super) fn algorithm(&self) -> i64 {
        match self {
            PublicKey::Rsa { .. } => 1,
            PublicKey::Ec { .. } => 3,
            PublicKey::Ed25519(_) => 4,
            PublicKey::Secret(_) => 0,
        }
    }

    /// The JSON form of Go's key struct.
    pub(super) fn value(&self) -> Value {
        let number = |bytes: &[u8]| Value::from(num_bigint::BigInt::from(BigUint::from_bytes_be(bytes)));
        match self {
            PublicKey::Rsa { modulus, exponent } => {
                let number = |number: &BigUint| Value::from(num_bigint::BigInt::from(number.clone()));
                object([("N", number(modulus)), ("E", number(exponent))])
            }
            PublicKey::Ec { curve, point } => {
                let (x, y) = point.split_at(curve.size());
                object([("Curve", object([])), ("X", number(x)), ("Y", number(y))])
            }
            PublicKey::Ed25519(key) | PublicKey::Secret(key) => encode_standard(key).into(),
        }
    }

    /// Verifies a signature with a JWT algorithm, such as `RS256`.
    pub(crate) fn verifies(&self, algorithm: &str, text: &[u8], signature: &[u8]) -> bool {
        let (family, size) = algorithm.split_at_checked(2).unwrap_or((algorithm, ""));
        match self {
            PublicKey::Secret(secret) => {
                let algorithm = match algorithm {
                    "HS256" => hmac::HMAC_SHA256,
                    "HS384" => hmac::HMAC_SHA384,
                    "HS512" => hmac::HMAC_SHA512,
                    _ => return false,
                };
                hmac::verify(&hmac::Key::new(algorithm, secret), text, signature).is_ok()
            }
            PublicKey::Rsa { modulus, exponent } => {
                let is_short = modulus.bits() < 2_048;
                let parameters: &RsaParameters = match (family, size) {
                    ("RS", "256") if is_short => &signature::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY,
                    ("RS", "512") if is_short => &signature::RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY,
                    ("RS", "256") => &signature::RSA_PKCS1_2048_8192_SHA256,
                    ("RS", "384") => &signature::RSA_PKCS1_2048_8192_SHA384,
                    ("RS", "512") => &signature::RSA_PKCS1_2048_8192_SHA512,
                    ("PS", "256") => &signature::RSA_PSS_2048_8192_SHA256,
                    ("PS", "384") => &signature::RSA_PSS_2048_8192_SHA384,
                    ("PS", "512") => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return false,
                };
                let key = RsaPublicKeyComponents { n: modulus.to_bytes_be(), e: exponent.to_bytes_be() };
                key.verify(parameters, text, signature).is_ok()
            }
            PublicKey::Ec { curve, point } => {
                let algorithm: &dyn VerificationAlgorithm = match (curve, algorithm) {
                    (Curve::P256, "ES256") => &signature::ECDSA_P256_SHA256_FIXED,
                    (Curve::P384, "ES384") => &signature::ECDSA_P384_SHA384_FIXED,
                    (Curve::P521, "ES512") => {
                        let key = VerifyingKey521::from_sec1_bytes(&[&[4], point.as_slice()].concat());
                        let hash = digest::digest(&digest::SHA512, text);
                        let (Ok(key), Ok(signature)) = (key, Signature521::from_slice(signature)) else { return false };
                        return key.verify_prehash(hash.as_ref(), &signature).is_ok();
                    }
                    _ => return false,
                };
                UnparsedPublicKey::new(algorithm, [&[4], point.as_slice()].concat()).verify(text, signature).is_ok()
            }
            PublicKey::Ed25519(key) => {
                algorithm == "EdDSA" && UnparsedPublicKey::new(&signature::ED25519, key).verify(text, signature).is_ok()
            }
        }
    }
}

/// A key with its JWK metadata.
pub(crate) struct VerifyingKey {
    pub(crate) key: PublicKey,
    pub(crate) algorithm: Option<String>,
    pub(crate) id: Option<String>,
    /// Whether the JWK also contains the private key.
    pub(crate) is_private: bool,
}

const ALGORITHMS: [&str; 13] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "HS256", "HS384", "HS512", "EdDSA",
];

pub(crate) fn is_algorithm(name: &str) -> bool {
    ALGORITHMS.contains(&name)
}

/// Parses a PEM certificate, a PEM public key, a JWK or a JWK set.
pub(crate) fn verifying_keys(text: &str) -> Option<Vec<VerifyingKey>> {
    if let Some((block, rest)) = pem::blocks(text.as_bytes()).next() {
        let key = match block.tag() {
            "CERTIFICATE" => Certificate::parse(block.contents())?.key?,
            "PUBLIC KEY" => PublicKey::from_spki(block.contents())?,
            _ => return None,
        };
        return rest.is_empty().then(|| vec![VerifyingKey { key, algorithm: None, id: None, is_private: false }]);
    }
    let value = json::parse(text)?;
    let keys = match value.member("keys") {
        Some(keys) => keys.array()?,
        None => std::slice::from_ref(&value),
    };
    let mut found = Vec::new();
    for key in keys {
        let text_of = |name: &str| key.member(name).map(|value| value.text().map(ToOwned::to_owned));
        let algorithm = text_of("alg").unwrap_or(Some(String::new()))?;
        let is_private = key.member("d").is_some();
        let id = text_of("kid").unwrap_or(Some(String::new()))?;
        let key = from_jwk(key)?;
        if algorithm.is_empty() || is_algorithm(&algorithm) {
            let algorithm = Some(algorithm);
            let id = Some(id);
            let named = |name: &String| !name.is_empty();
            found.push(VerifyingKey { key, algorithm: algorithm.filter(named), id: id.filter(named), is_private });
        }
    }
    Some(found)
}

/// Decodes a base64url member of a JWK.
pub(super) fn bytes(key: &Value, name: &str) -> Option<Vec<u8>> {
    decode_base64url(key.member(name)?.text()?).filter(|bytes| !bytes.is_empty())
}

pub(super) fn from_jwk(key: &Value) -> Option<PublicKey> {
    let number = |name| bytes(key, name).map(|bytes| BigUint::from_bytes_be(&bytes));
    match key.member("kty")?.text()? {
        "RSA" => Some(PublicKey::Rsa { modulus: number("n")?, exponent: number("e")? }),
        "EC" => {
            let curve = Curve::from_name(key.member("crv")?.text()?)?;
            let coordinate = |name| padded(&number(name)?, curve.size());
            Some(PublicKey::Ec { curve, point: [coordinate("x")?, coordinate("y")?].concat() })
        }
        "OKP" if key.member("crv")?.text()? == "Ed25519" => bytes(key, "x").map(PublicKey::Ed25519),
        "oct" => bytes(key, "k").map(PublicKey::Secret),
        _ => None,
    }
}

/// Big-endian bytes, zero-padded to `size`.
pub(super) fn padded(number: &BigUint, size: usize) -> Option<Vec<u8>> {
    let digits = number.to_bytes_be();
    let mut bytes = vec![0; size.checked_sub(digits.len())?];
    bytes.extend(digits);
    Some(bytes)
}
