//! Signs tokens and generates signing keys.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jsonwebtoken::{EncodingKey, Header};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde::Serialize;

use super::{
    Claims, TokenError,
    key::{Family, TokenAlgorithm},
};

/// Signs tokens: for `arqon token` and local clusters. Servers only verify.
pub struct TokenSigner {
    header: Header,
    key: EncodingKey,
}

impl TokenSigner {
    /// A signer with a private key in PEM (PKCS #8, or PKCS #1 for RSA).
    ///
    /// # Errors
    /// [`TokenError::Key`]: not a private key of that algorithm.
    pub fn from_pem(
        algorithm: TokenAlgorithm,
        kid: Option<String>,
        private_key_pem: &[u8],
    ) -> Result<Self, TokenError> {
        let key = match algorithm.family() {
            Family::Edwards => EncodingKey::from_ed_pem(private_key_pem),
            Family::Elliptic => EncodingKey::from_ec_pem(private_key_pem),
            Family::Rsa => EncodingKey::from_rsa_pem(private_key_pem),
        }
        .map_err(|_| TokenError::Key(format!("the file is not a private key for {algorithm:?} in PEM")))?;
        Ok(Self { header: Header { kid, ..Header::new(algorithm.jwt()) }, key })
    }

    /// The signed token.
    ///
    /// # Errors
    /// [`TokenError::Key`] when the key cannot sign.
    pub fn mint(&self, claims: &Claims) -> Result<String, TokenError> {
        self.sign(claims)
    }

    /// Like [`Self::mint`], with an `id` by which this token can be revoked.
    ///
    /// # Errors
    /// As [`Self::mint`].
    pub fn mint_with_id(&self, claims: &Claims, id: &str) -> Result<String, TokenError> {
        self.sign(&Identified { claims, jti: id })
    }

    fn sign(&self, claims: &impl Serialize) -> Result<String, TokenError> {
        jsonwebtoken::encode(&self.header, claims, &self.key)
            .map_err(|_| TokenError::Key("the private key cannot sign".into()))
    }
}

#[derive(Serialize)]
struct Identified<'a> {
    #[serde(flatten)]
    claims: &'a Claims,
    jti: &'a str,
}

/// A fresh Ed25519 key pair in PEM.
#[derive(Clone)]
pub struct TokenKeyPair {
    /// PKCS #8, for [`TokenSigner::from_pem`]. Secret.
    pub private_key_pem: String,
    /// SubjectPublicKeyInfo, for [`TokenKey::public_key_pem`].
    pub public_key_pem: String,
}

impl TokenKeyPair {
    /// Generates a key pair from the system's random source.
    ///
    /// # Errors
    /// [`TokenError::Key`] if the random source fails.
    pub fn generate() -> Result<Self, TokenError> {
        // RFC 8410: SubjectPublicKeyInfo of Ed25519 is this prefix and the 32 bytes of the key.
        const PUBLIC_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
        let failed = |_| TokenError::Key("no key could be generated".into());
        let random = ring::rand::SystemRandom::new();
        let private = Ed25519KeyPair::generate_pkcs8(&random).map_err(failed)?;
        let pair = Ed25519KeyPair::from_pkcs8(private.as_ref())
            .map_err(|_| TokenError::Key("the generated key cannot be read back".into()))?;
        let mut public = PUBLIC_PREFIX.to_vec();
        public.extend_from_slice(pair.public_key().as_ref());
        Ok(Self { private_key_pem: pem("PRIVATE KEY", private.as_ref()), public_key_pem: pem("PUBLIC KEY", &public) })
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let mut out = format!("-----BEGIN {label}-----\n");
    for line in text.as_bytes().chunks(64) {
        out.extend(line.iter().map(|&byte| char::from(byte)));
        out.push('\n');
    }
    out.push_str(&format!("-----END {label}-----\n"));
    out
}
