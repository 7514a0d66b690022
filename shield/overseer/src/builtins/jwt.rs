//! `io.jwt.*`: decodes, verifies and signs JWTs.

use std::collections::BTreeMap;

use super::encoding::{decode_base64url, encode_url_safe};
use super::keys::{PublicKey, VerifyingKey, is_algorithm, signing_key, verifying_keys};
use super::operand::object;
use super::{Number, Value, json};

/// Maximum depth of nested tokens.
const DEPTH_MAX: usize = 16;

struct Token<'a> {
    /// The signing input: the encoded header and payload.
    signed: &'a str,
    header: BTreeMap<Value, Value>,
    payload: &'a str,
    signature: &'a str,
}

impl<'a> Token<'a> {
    fn parse(text: &'a str) -> Option<Token<'a>> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.').filter(|(_, payload)| !payload.contains('.'))?;
        let header = members(&decode_base64url(header)?)?;
        // Encrypted tokens (JWE) are not supported.
        (!header.contains_key(&Value::from("enc"))).then_some(Token { signed, header, payload, signature })
    }

    /// A string in the header: empty if absent, `None` if it has another type.
    fn text(&self, name: &str) -> Option<&str> {
        self.header.get(&Value::from(name)).map_or(Some(""), Value::text)
    }

    fn signature(&self) -> Option<Vec<u8>> {
        decode_base64url(self.signature)
    }

    /// Whether any key verifies the signature. If a key has the token's `kid`, only that key is tried.
    fn is_signed(&self, algorithm: &str, keys: &[VerifyingKey], verifies: impl Fn(&VerifyingKey) -> bool) -> bool {
        let id = self.text("kid").filter(|id| !id.is_empty());
        if let Some(key) = keys.iter().find(|key| id.is_some() && key.id.as_deref() == id) {
            return verifies(key);
        }
        keys.iter().any(|key| key.algorithm.as_deref().is_none_or(|named| named == algorithm) && verifies(key))
    }
}

fn members(text: &[u8]) -> Option<BTreeMap<Value, Value>> {
    match json::parse(std::str::from_utf8(text).ok()?)? {
        Value::Object(members) => Some(members),
        _ => None,
    }
}

pub(super) fn decode(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    let mut text = text.clone();
    for _ in 0..DEPTH_MAX {
        let token = Token::parse(&text)?;
        let payload = decode_base64url(token.payload)?;
        if token.text("cty")? != "JWT" {
            let signature = hex::encode(&token.signature()?);
            let payload = Value::Object(members(&payload)?);
            return Some(Value::Array(vec![Value::Object(token.header), payload, signature.into()]));
        }
        text = String::from_utf8(payload).ok()?.trim_matches(['"', '\'']).to_owned();
    }
    None
}

macro_rules! verifiers {
    ($($name:ident $algorithm:literal,)*) => {
        $(pub(super) fn $name(operands: &[Value]) -> Option<Value> {
            verify(operands, $algorithm)
        })*
    };
}

verifiers! {
    verify_eddsa "EdDSA",
    verify_es256 "ES256",
    verify_es384 "ES384",
    verify_es512 "ES512",
    verify_hs256 "HS256",
    verify_hs384 "HS384",
    verify_hs512 "HS512",
    verify_ps256 "PS256",
    verify_ps384 "PS384",
    verify_ps512 "PS512",
    verify_rs256 "RS256",
    verify_rs384 "RS384",
    verify_rs512 "RS512",
}

/// Verifies only the signature, with the builtin's algorithm regardless of the token's `alg`.
fn verify(operands: &[Value], algorithm: &str) -> Option<Value> {
    let [Value::String(text), Value::String(key)] = operands else { return None };
    if algorithm.starts_with("HS") {
        let (signed, signature) = text.rsplit_once('.').filter(|(signed, _)| signed.matches('.').count() == 1)?;
        let signature = decode_base64url(signature)?;
        let key = PublicKey::Secret(key.as_bytes().to_vec());
        return Some(key.verifies(algorithm, signed.as_bytes(), &signature).into());
    }
    let token = Token::parse(text)?;
    let keys = verifying_keys(key)?;
    let signature = token.signature()?;
    let named = token.text("alg")?;
    check_header(&token)?;
    let verifies =
        |key: &VerifyingKey| !key.is_private && key.key.verifies(algorithm, token.signed.as_bytes(), &signature);
    Some(token.is_signed(named, &keys, verifies).into())
}

/// Checks the types of the standard header parameters.
fn check_header(token: &Token<'_>) -> Option<()> {
    ["alg", "kid", "typ", "cty"].into_iter().try_for_each(|name| token.text(name).map(drop))?;
    match token.header.get(&Value::from("crit")) {
        Some(names) => names.array().filter(|names| names.first().is_some_and(|name| name.text().is_some())).map(drop),
        None => Some(()),
    }
}

/// The constraints passed to `io.jwt.decode_verify`.
#[derive(Default)]
struct Constraints<'a> {
    keys: Option<Vec<VerifyingKey>>,
    secret: &'a str,
    algorithm: &'a str,
    issuer: &'a str,
    audience: &'a str,
    /// Unix nanoseconds. Policies have no clock, so without this any token with `exp` or `nbf` is invalid.
    time: Option<f64>,
}

impl<'a> Constraints<'a> {
    fn parse(constraints: &'a BTreeMap<Value, Value>) -> Option<Self> {
        let mut parsed = Constraints::default();
        for (name, value) in constraints {
            match name.text()? {
                "cert" => parsed.keys = Some(verifying_keys(value.text()?)?),
                "secret" => parsed.secret = value.text()?,
                "alg" => parsed.algorithm = value.text()?,
                "iss" => parsed.issuer = value.text()?,
                "aud" => parsed.audience = value.text()?,
                "time" => parsed.time = Some(value.number()?.float().filter(|time| *time >= 0.0)?),
                _ => return None,
            }
        }
        (parsed.keys.is_some() == parsed.secret.is_empty()).then_some(parsed)
    }

    fn is_signed(&self, token: &Token<'_>, algorithm: &str) -> Option<bool> {
        let signed = token.signed.as_bytes();
        let signature = token.signature()?;
        Some(match &self.keys {
            Some(keys) => token.is_signed(algorithm, keys, |key| key.key.verifies(algorithm, signed, &signature)),
            None => PublicKey::Secret(self.secret.as_bytes().to_vec()).verifies(algorithm, signed, &signature),
        })
    }

    /// `None` if a claim has the wrong type.
    fn accept(&self, claims: &BTreeMap<Value, Value>) -> Option<bool> {
        let claim = |name: &str| claims.get(&Value::from(name));
        if !self.issuer.is_empty() && claim("iss").map_or(Some(""), Value::text)? != self.issuer {
            return Some(false);
        }
        let is_audience = match claim("aud") {
            Some(Value::Array(names)) => names.iter().any(|name| name.text() == Some(self.audience)),
            Some(name) => name.text() == Some(self.audience),
            None => self.audience.is_empty(),
        };
        if !is_audience {
            return Some(false);
        }
        let now = self.time.and_then(|time| Number::parse(&(time / 1e9).to_string()));
        if let Some(expiry) = claim("exp") {
            let expiry = expiry.number()?;
            if now.as_ref().is_none_or(|now| now >= expiry) {
                return Some(false);
            }
        }
        let Some(start) = claim("nbf") else { return Some(true) };
        let start = start.number()?;
        Some(now.is_some_and(|now| now >= *start))
    }
}

pub(super) fn decode_verify(operands: &[Value]) -> Option<Value> {
    let [Value::String(text), Value::Object(constraints)] = operands else { return None };
    let constraints = Constraints::parse(constraints)?;
    let invalid = Some(Value::Array(vec![false.into(), object([]), object([])]));
    let mut text = text.clone();
    for _ in 0..DEPTH_MAX {
        let token = Token::parse(&text)?;
        check_header(&token)?;
        let algorithm = token.text("alg")?;
        let known = ["alg", "kid", "typ", "cty", "crit"];
        let critical = token.header.get(&Value::from("crit")).and_then(Value::array).unwrap_or_default();
        let is_unknown =
            |name: &Value| name.text().is_some_and(|text| !known.contains(&text)) && token.header.contains_key(name);
        let is_other = !constraints.algorithm.is_empty() && constraints.algorithm != algorithm;
        if algorithm.is_empty() || critical.iter().any(is_unknown) || is_other {
            return invalid;
        }
        if !constraints.is_signed(&token, algorithm)? {
            return invalid;
        }
        let payload = decode_base64url(token.payload)?;
        if !token.text("cty")?.eq_ignore_ascii_case("JWT") {
            let claims = members(&payload)?;
            if !constraints.accept(&claims)? {
                return invalid;
            }
            return Some(Value::Array(vec![true.into(), Value::Object(token.header), Value::Object(claims)]));
        }
        text = String::from_utf8(payload).ok()?;
    }
    None
}

pub(super) fn encode_sign(operands: &[Value]) -> Option<Value> {
    let [header, payload, key] = operands else { return None };
    let text = |value| json::marshal(&json::plain(value));
    sign(&text(header), &text(payload), &text(key))
}

pub(super) fn encode_sign_raw(operands: &[Value]) -> Option<Value> {
    let [Value::String(header), Value::String(payload), Value::String(key)] = operands else { return None };
    sign(header, payload, key)
}

fn sign(header: &str, payload: &str, key: &str) -> Option<Value> {
    let key = signing_key(key)?;
    let members = members(header.as_bytes())?;
    let algorithm = members.get(&Value::from("alg"))?.text().filter(|name| is_algorithm(name))?;
    let kind = members.get(&Value::from("typ")).and_then(Value::text);
    if kind.is_none_or(|kind| kind == "JWT") && json::parse(payload).is_none() {
        return None;
    }
    let signed = format!("{}.{}", encode_url_safe(header.as_bytes()), encode_url_safe(payload.as_bytes()));
    let signature = encode_url_safe(&key.sign(algorithm, signed.as_bytes())?);
    Some(format!("{signed}.{signature}").into())
}
