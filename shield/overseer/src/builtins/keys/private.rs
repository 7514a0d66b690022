//! Private keys: parses PEM keys for `crypto.*`, and signs JWTs with JWKs.

use der::Tag;
use num_bigint::{BigInt, BigUint};
use ring::rand::SystemRandom;
use ring::rsa::{KeyPairComponents, PublicKeyComponents};
use ring::signature::{self, Ed25519KeyPair, KeyPair as _, RsaEncoding, RsaKeyPair};
use ring::{hmac, rsa};
use sec1::EcPrivateKey;

use super::super::encoding::{decode_base64, encode_standard, encode_url_safe};
use super::super::operand::object;
use super::super::{Value, json};
use super::certificate::Certificate;
use super::der::Der;
use super::pem::{self, BEGIN};
use super::public::{self, Curve, PublicKey};

pub(crate) enum PrivateKey {
    Rsa(Box<RsaComponents>),
    Ec { curve: Curve, point: Vec<u8>, secret: Vec<u8> },
    Ed25519 { seed: Vec<u8>, public: Vec<u8> },
    Secret(Vec<u8>),
}

pub(crate) struct RsaComponents {
    modulus: BigUint,
    exponent: BigUint,
    secret: BigUint,
    primes: [BigUint; 2],
    /// The CRT values: the private exponent modulo `p - 1` and `q - 1`, and the inverse of `q` modulo `p`.
    exponents: [BigUint; 2],
    coefficient: BigUint,
}

impl RsaComponents {
    fn new(modulus: BigUint, exponent: BigUint, secret: BigUint, primes: [BigUint; 2]) -> Option<Self> {
        let [first, second] = &primes;
        if first * second != modulus || *first <= BigUint::from(2u8) || *second <= BigUint::from(2u8) {
            return None;
        }
        let exponents = [&secret % (first - 1u8), &secret % (second - 1u8)];
        let coefficient = second.modinv(first)?;
        Some(RsaComponents { modulus, exponent, secret, primes, exponents, coefficient })
    }
}

impl PrivateKey {
    fn from_pkcs1(bytes: &[u8]) -> Option<PrivateKey> {
        let mut numbers = Der(bytes).sequence()?;
        let mut next = || numbers.unsigned();
        // Skip the version.
        next()?;
        let modulus = next()?;
        let exponent = next()?;
        let secret = next()?;
        RsaComponents::new(modulus, exponent, secret, [next()?, next()?]).map(|key| PrivateKey::Rsa(Box::new(key)))
    }

    fn from_sec1(bytes: &[u8], curve: Option<Curve>) -> Option<PrivateKey> {
        let key = EcPrivateKey::try_from(bytes).ok()?;
        let named = || Curve::from_id(&key.parameters?.named_curve()?.arcs().map(u64::from).collect::<Vec<_>>());
        let curve = curve.or_else(named)?;
        let secret = key.private_key.to_vec();
        match PublicKey::from_point(curve, key.public_key?)? {
            PublicKey::Ec { point, .. } => Some(PrivateKey::Ec { curve, point, secret }),
            _ => None,
        }
    }

    fn from_pkcs8(bytes: &[u8]) -> Option<PrivateKey> {
        let mut parts = Der(bytes).sequence()?;
        parts.unsigned()?;
        let mut algorithm = parts.sequence()?;
        let key = parts.take(Tag::OctetString)?.content;
        match algorithm.oid()?.as_slice() {
            public::RSA => PrivateKey::from_pkcs1(key),
            public::EC => PrivateKey::from_sec1(key, Curve::from_id(&algorithm.oid()?)),
            public::ED25519 => {
                let seed = Der(key).take(Tag::OctetString)?.content.to_vec();
                let pair = Ed25519KeyPair::from_seed_unchecked(&seed).ok()?;
                Some(PrivateKey::Ed25519 { seed, public: pair.public_key().as_ref().to_vec() })
            }
            _ => None,
        }
    }

    pub(crate) fn from_jwk(key: &Value) -> Option<PrivateKey> {
        let bytes = |name| public::bytes(key, name);
        let number = |name| bytes(name).map(|bytes| BigUint::from_bytes_be(&bytes));
        match (public::from_jwk(key)?, bytes("d")) {
            (PublicKey::Secret(secret), _) => Some(PrivateKey::Secret(secret)),
            (PublicKey::Rsa { modulus, exponent }, Some(secret)) => {
                let secret = BigUint::from_bytes_be(&secret);
                let key = RsaComponents::new(modulus, exponent, secret, [number("p")?, number("q")?])?;
                Some(PrivateKey::Rsa(Box::new(key)))
            }
            (PublicKey::Ec { curve, point }, Some(secret)) => Some(PrivateKey::Ec { curve, point, secret }),
            (PublicKey::Ed25519(public), Some(seed)) => Some(PrivateKey::Ed25519 { seed, public }),
            _ => None,
        }
    }

    /// Signs with a JWT algorithm. Randomized algorithms, such as `ES256` and `PS256`, are rejected, because evaluation
    /// must be deterministic.
    pub(crate) fn sign(&self, algorithm: &str, text: &[u8]) -> Option<Vec<u8>> {
        match self {
            PrivateKey::Secret(secret) => {
                let algorithm = match algorithm {
                    "HS256" => hmac::HMAC_SHA256,
                    "HS384" => hmac::HMAC_SHA384,
                    "HS512" => hmac::HMAC_SHA512,
                    _ => return None,
                };
                Some(hmac::sign(&hmac::Key::new(algorithm, secret), text).as_ref().to_vec())
            }
            PrivateKey::Rsa(key) => {
                let padding: &dyn RsaEncoding = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_SHA256,
                    "RS384" => &signature::RSA_PKCS1_SHA384,
                    "RS512" => &signature::RSA_PKCS1_SHA512,
                    _ => return None,
                };
                let pair = key.pair()?;
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(padding, &SystemRandom::new(), text, &mut signature).ok()?;
                Some(signature)
            }
            PrivateKey::Ed25519 { seed, public } if algorithm == "EdDSA" => {
                let pair = Ed25519KeyPair::from_seed_and_public_key(seed, public).ok()?;
                Some(pair.sign(text).as_ref().to_vec())
            }
            _ => None,
        }
    }

    /// The JSON form of Go's key struct.
    fn value(&self) -> Value {
        let number = |number: &BigUint| Value::from(BigInt::from(number.clone()));
        match self {
            PrivateKey::Rsa(key) => object([
                ("N", number(&key.modulus)),
                ("E", number(&key.exponent)),
                ("D", number(&key.secret)),
                ("Primes", key.primes.iter().map(number).collect()),
                (
                    "Precomputed",
                    object([
                        ("Dp", number(&key.exponents[0])),
                        ("Dq", number(&key.exponents[1])),
                        ("Qinv", number(&key.coefficient)),
                        ("CRTValues", Value::Array(Vec::new())),
                    ]),
                ),
            ]),
            PrivateKey::Ec { curve, point, secret } => {
                let public = PublicKey::Ec { curve: *curve, point: point.clone() }.value();
                let mut members = public.object().cloned().unwrap_or_default();
                members.insert("D".into(), number(&BigUint::from_bytes_be(secret)));
                Value::Object(members)
            }
            PrivateKey::Ed25519 { seed, public } => encode_standard(&[seed.as_slice(), public].concat()).into(),
            PrivateKey::Secret(secret) => encode_standard(secret).into(),
        }
    }

    /// The key as a JWK.
    fn jwk(&self) -> Value {
        let text = |bytes: &[u8]| Value::from(encode_url_safe(bytes));
        let number = |number: &BigUint| text(&number.to_bytes_be());
        match self {
            PrivateKey::Rsa(key) => object([
                ("kty", "RSA".into()),
                ("n", number(&key.modulus)),
                ("e", number(&key.exponent)),
                ("d", number(&key.secret)),
                ("p", number(&key.primes[0])),
                ("q", number(&key.primes[1])),
                ("dp", number(&key.exponents[0])),
                ("dq", number(&key.exponents[1])),
                ("qi", number(&key.coefficient)),
            ]),
            PrivateKey::Ec { curve, point, secret } => {
                let (x, y) = point.split_at(curve.size());
                let name = curve.name().into();
                object([("kty", "EC".into()), ("crv", name), ("x", text(x)), ("y", text(y)), ("d", text(secret))])
            }
            PrivateKey::Ed25519 { seed, public } => {
                let x = text(public);
                let d = text(seed);
                object([("kty", "OKP".into()), ("crv", "Ed25519".into()), ("x", x), ("d", d)])
            }
            PrivateKey::Secret(secret) => object([("kty", "oct".into()), ("k", text(secret))]),
        }
    }

    fn matches(&self, public: &PublicKey) -> bool {
        match (self, public) {
            (PrivateKey::Rsa(key), PublicKey::Rsa { modulus, .. }) => key.modulus == *modulus,
            (PrivateKey::Ec { point, .. }, PublicKey::Ec { point: other, .. }) => point == other,
            (PrivateKey::Ed25519 { public, .. }, PublicKey::Ed25519(other)) => public == other,
            _ => false,
        }
    }
}

impl RsaComponents {
    fn pair(&self) -> Option<RsaKeyPair> {
        let bytes = BigUint::to_bytes_be;
        let components = KeyPairComponents {
            public_key: PublicKeyComponents { n: bytes(&self.modulus), e: bytes(&self.exponent) },
            d: bytes(&self.secret),
            p: bytes(&self.primes[0]),
            q: bytes(&self.primes[1]),
            dP: bytes(&self.exponents[0]),
            dQ: bytes(&self.exponents[1]),
            qInv: bytes(&self.coefficient),
        };
        rsa::KeyPair::from_components(&components).ok()
    }
}

/// All private keys in the PEM text; `None` if one is malformed.
fn read(text: &[u8]) -> Option<Vec<PrivateKey>> {
    let mut keys = Vec::new();
    for (block, _) in pem::blocks(text) {
        match block.tag() {
            "RSA PRIVATE KEY" => keys.push(PrivateKey::from_pkcs1(block.contents())?),
            "PRIVATE KEY" => keys.push(PrivateKey::from_pkcs8(block.contents())?),
            "EC PRIVATE KEY" => keys.push(PrivateKey::from_sec1(block.contents(), None)?),
            _ => {}
        }
    }
    Some(keys)
}

pub(crate) fn parse_private_keys(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    if text.is_empty() {
        return Some(Value::Null);
    }
    let decoded = decode_base64(text);
    let keys = read(decoded.as_deref().unwrap_or(text.as_bytes()))?;
    Some(keys.iter().map(PrivateKey::value).collect())
}

pub(crate) fn parse_jwk(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    let keys = match text.as_str() {
        "" => return None,
        _ if text.starts_with("-----BEGIN") => read(text.as_bytes())?,
        _ => read(&decode_base64(text)?)?,
    };
    Some(keys.first().map_or(Value::Null, PrivateKey::jwk))
}

/// Parses a certificate chain and the private key of its leaf.
pub(crate) fn parse_key_pair(operands: &[Value]) -> Option<Value> {
    let [Value::String(certificates), Value::String(key)] = operands else { return None };
    let decoded = |text: &str| {
        if text.as_bytes().starts_with(BEGIN) { Some(text.as_bytes().to_vec()) } else { decode_base64(text) }
    };
    let certificates = decoded(certificates)?;
    let key = decoded(key)?;
    let chain = if certificates.starts_with(BEGIN) {
        let blocks = pem::blocks(&certificates).filter(|(block, _)| block.tag() == "CERTIFICATE");
        blocks.map(|(block, _)| block.into_contents()).collect()
    } else {
        vec![certificates]
    };
    let key = if key.starts_with(BEGIN) {
        let is_key = |kind: &str| kind == "PRIVATE KEY" || kind.ends_with(" PRIVATE KEY");
        pem::blocks(&key).find(|(block, _)| is_key(block.tag()))?.0.into_contents()
    } else {
        key
    };
    let key = PrivateKey::from_pkcs1(&key)
        .or_else(|| PrivateKey::from_pkcs8(&key))
        .or_else(|| PrivateKey::from_sec1(&key, None))?;
    let leaf = Certificate::parse(chain.first()?)?;
    if !key.matches(leaf.key.as_ref()?) {
        return None;
    }
    Some(object([
        ("Certificate", chain.iter().map(|certificate| encode_standard(certificate)).collect()),
        ("PrivateKey", key.value()),
        ("SupportedSignatureAlgorithms", Value::Null),
        ("OCSPStaple", Value::Null),
        ("SignedCertificateTimestamps", Value::Null),
        ("Leaf", leaf.value),
    ]))
}

/// Parses a JWK, or the first key of a JWK set.
pub(crate) fn signing_key(text: &str) -> Option<PrivateKey> {
    let value = json::parse(text)?;
    match value.member("keys") {
        Some(keys) => PrivateKey::from_jwk(keys.array()?.first()?),
        None => PrivateKey::from_jwk(&value),
    }
}
