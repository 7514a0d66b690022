//! The long-lived keys and secrets of a cluster, and the certificates and tokens that they sign.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use arqon_proto::{AUDIENCE_DEFAULT, Claims, TokenAlgorithm, TokenKeyPair, TokenSigner};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData,
};
use uuid::Uuid;
use x509_parser::pem::Pem;

use super::tree::{Tree, read};
use crate::Failure;
use crate::time::{format_duration, format_time};

/// The tenant of the administrator's and the Shields' tokens. It is their own, because a tenant's administrators can
/// revoke all its tokens.
const TENANT: &str = "ops";
const CA_LIFETIME_SECONDS: u64 = 3_653 * 24 * 3_600;
/// Certificates are valid from this long ago, for hosts whose clock is behind.
const BACKDATE_SECONDS: u64 = 3_600;
const TTL_MIN: Duration = Duration::from_secs(60);

/// From when to when a certificate or token is valid, in Unix seconds.
pub type Validity = Range<u64>;

/// What a certificate authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// A node, which also presents it as a client of other nodes.
    Peer,
    /// A server only. Nodes do not accept it as a peer's.
    Server,
}

/// The CA, the token signing key and the shared secrets.
pub struct Authority {
    ca: Issuer<'static, KeyPair>,
    ca_pem: String,
    ca_expires: u64,
    token_key: TokenKeyPair,
    signer: TokenSigner,
    audience: String,
    cluster_secret: String,
    metrics_token: String,
}

impl Authority {
    /// Generates new keys and secrets.
    pub fn generate(cluster: &str, now: u64) -> Result<Self, Failure> {
        let key = KeyPair::generate().map_err(Failure::failed)?;
        let validity = now..now + CA_LIFETIME_SECONDS;
        let params = ca_params(cluster, &validity);
        let token_key = TokenKeyPair::generate().map_err(Failure::failed)?;
        let secret = || URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        Ok(Self {
            ca_pem: params.self_signed(&key).map_err(Failure::failed)?.pem(),
            ca: Issuer::new(params, key),
            ca_expires: validity.end,
            signer: signer(&token_key)?,
            audience: AUDIENCE_DEFAULT.to_owned(),
            token_key,
            cluster_secret: secret(),
            metrics_token: secret(),
        })
    }

    /// Reads what [`Authority::save`] wrote to `directory`. Its tokens are for `audience`, or the default one.
    pub fn load(directory: &Path, cluster: &str, audience: Option<&str>) -> Result<Self, Failure> {
        let invalid = |name: &str, problem: String| {
            Failure::failed(format!("{problem}; restore the directory from a backup"))
                .at(directory.join(name).display())
        };
        let key = KeyPair::from_pem(&read(directory, "ca.key.pem")?);
        let key = key.map_err(|_| invalid("ca.key.pem", "not a PKCS #8 private key".to_owned()))?;
        let ca_pem = read(directory, "ca.pem")?;
        let name = ca_name(cluster);
        let ca_expires = expiry(&ca_pem, &name, &key)
            .ok_or_else(|| invalid("ca.pem", format!("no certificate is named {name:?} and matches ca.key.pem")))?;
        let token_key = TokenKeyPair {
            private_key_pem: read(directory, "token.pem")?,
            public_key_pem: read(directory, "token.pub.pem")?,
        };
        Ok(Self {
            // An issuer's own validity is not used when it signs.
            ca: Issuer::new(ca_params(cluster, &(0..0)), key),
            ca_pem,
            ca_expires,
            signer: signer(&token_key).map_err(|error| invalid("token.pem", error.to_string()))?,
            audience: audience.unwrap_or(AUDIENCE_DEFAULT).to_owned(),
            token_key,
            cluster_secret: read(directory, "cluster.secret")?,
            metrics_token: read(directory, "metrics.token")?,
        })
    }

    /// Adds all keys and secrets to the top of `tree`.
    pub fn save(&self, tree: &mut Tree) {
        tree.public("ca.pem", &self.ca_pem);
        tree.private("ca.key.pem", self.ca.key().serialize_pem());
        tree.public("token.pub.pem", &self.token_key.public_key_pem);
        tree.private("token.pem", &self.token_key.private_key_pem);
        tree.private("cluster.secret", &self.cluster_secret);
        tree.private("metrics.token", &self.metrics_token);
    }

    /// Adds what every host needs to its `directory`. That excludes the signing keys.
    pub fn share(&self, tree: &mut Tree, directory: &Path) {
        tree.public(directory.join("ca.pem"), &self.ca_pem);
        tree.public(directory.join("token.pub.pem"), &self.token_key.public_key_pem);
        tree.private(directory.join("node/cluster.secret"), &self.cluster_secret);
        tree.private(directory.join("metrics.token"), &self.metrics_token);
    }

    /// The period of `ttl` from `now`, which must end before the CA expires.
    pub fn validity(&self, now: u64, ttl: Duration) -> Result<Validity, Failure> {
        let (end, text) = (now.saturating_add(ttl.as_secs()), format_duration(ttl));
        if ttl < TTL_MIN {
            return Err(Failure::usage(format!("--ttl is {text}, the minimum is 1m; use a time such as 365d")));
        }
        if end > self.ca_expires {
            let expires = format_time(self.ca_expires * 1_000);
            return Err(Failure::usage(format!(
                "--ttl is {text}, but the CA expires at {expires}; use a shorter time"
            )));
        }
        Ok(now..end)
    }

    /// Issues a certificate and its private key, as PEM. It also covers the loopback addresses, for local checks.
    pub fn certificate(
        &self,
        host: &str,
        other_names: &[&str],
        usage: Usage,
        validity: &Validity,
    ) -> Result<(String, String), Failure> {
        let names: BTreeSet<&str> =
            [host, "localhost", "127.0.0.1", "::1"].iter().chain(other_names).copied().collect();
        let names: Vec<String> = names.into_iter().map(str::to_owned).collect();
        let mut params = params(host, validity);
        params.subject_alt_names = CertificateParams::new(names).map_err(Failure::failed)?.subject_alt_names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        if usage == Usage::Peer {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        let key = KeyPair::generate().map_err(Failure::failed)?;
        Ok((params.signed_by(&key, &self.ca).map_err(Failure::failed)?.pem(), key.serialize_pem()))
    }

    /// Issues an access token.
    pub fn token(&self, subject: &str, role: &str, permission: &str, validity: &Validity) -> Result<String, Failure> {
        let claims = Claims {
            sub: subject.to_owned(),
            tenant_id: TENANT.to_owned(),
            aud: self.audience.clone(),
            exp: validity.end,
            iat: validity.start,
            role: role.to_owned(),
            permissions: vec![permission.to_owned()],
        };
        self.signer.mint_with_id(&claims, &Uuid::now_v7().to_string()).map_err(Failure::failed)
    }
}

fn signer(key: &TokenKeyPair) -> Result<TokenSigner, Failure> {
    TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, key.private_key_pem.as_bytes()).map_err(Failure::failed)
}

fn params(name: &str, validity: &Validity) -> CertificateParams {
    let time = |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = time(validity.start.saturating_sub(BACKDATE_SECONDS));
    params.not_after = time(validity.end);
    params
}

fn ca_name(cluster: &str) -> String {
    format!("{cluster} CA")
}

fn ca_params(cluster: &str, validity: &Validity) -> CertificateParams {
    let mut params = params(&ca_name(cluster), validity);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// When the certificate in `bundle` that has this `name` and `key` expires.
fn expiry(bundle: &str, name: &str, key: &KeyPair) -> Option<u64> {
    Pem::iter_from_buffer(bundle.as_bytes()).map_while(Result::ok).find_map(|pem| {
        let certificate = pem.parse_x509().ok()?;
        let is_match = certificate.subject().to_string() == format!("CN={name}")
            && certificate.public_key().raw == key.subject_public_key_info();
        u64::try_from(certificate.validity().not_after.timestamp()).ok().filter(|_| is_match)
    })
}
