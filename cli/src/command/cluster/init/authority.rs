//! The long-lived keys and secrets of a cluster, and the certificates and tokens that they sign.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use arqon_proto::{AUDIENCE_DEFAULT, Claims, TokenAlgorithm, TokenKeyPair, TokenSigner};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose};
use uuid::Uuid;

use super::ca::{Ca, Stage, Validity, damaged, params};
use super::tree::{Tree, read};
use crate::Failure;
use crate::time::{format_duration, format_time};

/// The tenant of the administrator's and the Shields' tokens. It is their own, because a tenant's administrators can
/// revoke all its tokens.
const TENANT: &str = "ops";
const TTL_MIN: Duration = Duration::from_secs(60);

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
    pub ca: Ca,
    token_key: TokenKeyPair,
    signer: TokenSigner,
    audience: String,
    cluster_secret: String,
    metrics_token: String,
}

impl Authority {
    /// Generates new keys and secrets.
    pub fn generate(cluster: &str, now: u64) -> Result<Self, Failure> {
        let token_key = TokenKeyPair::generate().map_err(Failure::failed)?;
        let secret = || URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        Ok(Self {
            ca: Ca::generate(cluster, now)?,
            signer: signer(&token_key)?,
            audience: AUDIENCE_DEFAULT.to_owned(),
            token_key,
            cluster_secret: secret(),
            metrics_token: secret(),
        })
    }

    /// Reads what [`Authority::save`] wrote to `directory`. Its tokens are for `audience`, or the default one.
    pub fn load(directory: &Path, cluster: &str, audience: Option<&str>) -> Result<Self, Failure> {
        let ca = Ca::load(directory, cluster)?;
        let token_key = TokenKeyPair {
            private_key_pem: read(directory, "token.pem")?,
            public_key_pem: read(directory, "token.pub.pem")?,
        };
        Ok(Self {
            ca,
            signer: signer(&token_key).map_err(|error| damaged(directory, "token.pem", &error.to_string()))?,
            audience: audience.unwrap_or(AUDIENCE_DEFAULT).to_owned(),
            token_key,
            cluster_secret: read(directory, "cluster.secret")?,
            metrics_token: read(directory, "metrics.token")?,
        })
    }

    /// Adds all keys and secrets to the top of `tree`.
    pub fn save(&self, tree: &mut Tree) {
        self.ca.save(tree);
        tree.public("token.pub.pem", &self.token_key.public_key_pem);
        tree.private("token.pem", &self.token_key.private_key_pem);
        tree.private("cluster.secret", &self.cluster_secret);
        tree.private("metrics.token", &self.metrics_token);
    }

    /// Adds what every host needs to its `directory`. That excludes the signing keys.
    pub fn share(&self, tree: &mut Tree, directory: &Path) {
        tree.public(directory.join("ca.pem"), self.ca.bundle());
        tree.public(directory.join("token.pub.pem"), &self.token_key.public_key_pem);
        tree.private(directory.join("node/cluster.secret"), &self.cluster_secret);
        tree.private(directory.join("metrics.token"), &self.metrics_token);
    }

    /// The period of `ttl` from `now`, which must end before the CA expires. It is shortened if that CA is about to be
    /// replaced.
    pub fn validity(&self, now: u64, ttl: Duration) -> Result<Validity, Failure> {
        let end = now.saturating_add(ttl.as_secs());
        let text = format_duration(ttl);
        if ttl < TTL_MIN {
            return Err(Failure::usage(format!("--ttl is {text}, the minimum is 1m; use a time such as 365d")));
        }
        if self.ca.pending_stage() == Some(Stage::Switch) {
            return Ok(now..end.min(self.ca.expires()).max(now + TTL_MIN.as_secs()));
        }
        if end > self.ca.expires() {
            let expires = format_time(self.ca.expires() * 1_000);
            return Err(Failure::usage(format!(
                "--ttl is {text}, but the CA expires at {expires}; use a shorter time, or replace an old CA with --new-ca"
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
        Ok((params.signed_by(&key, self.ca.issuer()).map_err(Failure::failed)?.pem(), key.serialize_pem()))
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
