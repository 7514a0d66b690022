//! The cluster's certificate authority, and its replacement.
//!
//! | after    | `ca.pem` | `ca.key.pem` | `ca.next.key.pem` |
//! |----------|----------|--------------|-------------------|
//! | `trust`  | old, new | old          | new               |
//! | `switch` | old, new | new          |                   |
//! | `retire` | new      | new          |                   |
//!
//! Hosts in neighbouring stages accept each other's certificates. The CAs are numbered in their names, so `ca.pem` and
//! the key show the stage. Other certificates in `ca.pem` are the administrator's, and stay.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData};
use x509_parser::pem::Pem;

use super::tree::{Tree, read};
use crate::Failure;

const LIFETIME_SECONDS: u64 = 3_653 * 24 * 3_600;
/// Certificates are valid from this long ago, for hosts whose clock is behind.
const BACKDATE_SECONDS: u64 = 3_600;
const KEY_FILE: &str = "ca.key.pem";
const NEXT_KEY_FILE: &str = "ca.next.key.pem";
const PEM_END: &str = "-----END CERTIFICATE-----";

/// From when to when a certificate or token is valid, in Unix seconds.
pub type Validity = Range<u64>;

/// A stage in the replacement of the CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Stage {
    /// Create a new CA, and trust it beside the old one
    Trust,
    /// Issue the hosts' certificates from the new CA
    Switch,
    /// Stop trusting the old CA
    Retire,
}

impl Stage {
    /// Its value for `--new-ca`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Trust => "trust",
            Self::Switch => "switch",
            Self::Retire => "retire",
        }
    }
}

/// The certificate of one of the cluster's CAs.
struct Root {
    /// Counts from 1.
    number: u64,
    public_key: Vec<u8>,
    expires: u64,
}

impl Root {
    /// `None` for any other text.
    fn parse(text: &str, cluster: &str) -> Option<Self> {
        let pem = Pem::iter_from_buffer(text.as_bytes()).next()?.ok()?;
        let certificate = pem.parse_x509().ok()?;
        let subject = certificate.subject().to_string();
        let number = subject.rsplit(' ').next()?.parse::<u32>().map_or(1, u64::from);
        let public_key = certificate.public_key().raw.to_vec();
        let expires = u64::try_from(certificate.validity().not_after.timestamp()).ok()?;
        (subject == format!("CN={}", name(cluster, number))).then_some(Self { number, public_key, expires })
    }

    fn all(bundle: &str, cluster: &str) -> Vec<Self> {
        bundle.split_inclusive(PEM_END).filter_map(|text| Self::parse(text, cluster)).collect()
    }
}

/// A CA with its private key.
struct Signer {
    root: Root,
    issuer: Issuer<'static, KeyPair>,
}

impl Signer {
    /// Also returns its certificate, as PEM.
    fn generate(cluster: &str, number: u64, now: u64) -> Result<(Self, String), Failure> {
        let key = KeyPair::generate().map_err(Failure::failed)?;
        let root = Root { number, public_key: key.subject_public_key_info(), expires: now + LIFETIME_SECONDS };
        let params = ca_params(cluster, number, &(now..root.expires));
        let certificate = params.self_signed(&key).map_err(Failure::failed)?.pem();
        Ok((Self { root, issuer: Issuer::new(params, key) }, certificate))
    }

    fn load(directory: &Path, key_file: &str, bundle: &str, cluster: &str) -> Result<Self, Failure> {
        let key = KeyPair::from_pem(&read(directory, key_file)?);
        let key = key.map_err(|_| damaged(directory, key_file, "not a PKCS #8 private key"))?;
        let root = Root::all(bundle, cluster).into_iter().find(|root| root.public_key == key.subject_public_key_info());
        let Some(root) = root else {
            let problem = format!("no certificate is named {:?} and matches {key_file}", name(cluster, 1));
            return Err(damaged(directory, "ca.pem", &problem));
        };
        // An issuer's own validity is not used when it signs.
        Ok(Self { issuer: Issuer::new(ca_params(cluster, root.number, &(0..0)), key), root })
    }
}

/// The CA that signs, and the certificates that hosts and clients trust.
pub struct Ca {
    cluster: String,
    bundle: String,
    current: Signer,
    next: Option<Signer>,
}

impl Ca {
    /// Generates the first CA of a cluster.
    pub fn generate(cluster: &str, now: u64) -> Result<Self, Failure> {
        let (current, bundle) = Signer::generate(cluster, 1, now)?;
        Ok(Self { cluster: cluster.to_owned(), bundle, current, next: None })
    }

    /// Reads what [`Ca::save`] wrote to `directory`.
    pub fn load(directory: &Path, cluster: &str) -> Result<Self, Failure> {
        let bundle = read(directory, "ca.pem")?;
        let current = Signer::load(directory, KEY_FILE, &bundle, cluster)?;
        let has_next = Root::all(&bundle, cluster).iter().any(|root| root.number > current.root.number);
        let next = has_next.then(|| Signer::load(directory, NEXT_KEY_FILE, &bundle, cluster)).transpose()?;
        Ok(Self { cluster: cluster.to_owned(), bundle, current, next })
    }

    /// Adds the certificates and keys to the top of `tree`.
    pub fn save(&self, tree: &mut Tree) {
        tree.public("ca.pem", &self.bundle);
        tree.private(KEY_FILE, self.current.issuer.key().serialize_pem());
        if let Some(next) = &self.next {
            tree.private(NEXT_KEY_FILE, next.issuer.key().serialize_pem());
            // Java's keytool imports only the first certificate of a file.
            let is_next =
                |text: &&str| Root::parse(text, &self.cluster).is_some_and(|it| it.number == next.root.number);
            let certificate = self.bundle.split_inclusive(PEM_END).find(is_next).unwrap_or_default();
            tree.public("ca.next.pem", format!("{}\n", certificate.trim()));
        }
    }

    /// The text of `ca.pem`.
    pub fn bundle(&self) -> &str {
        &self.bundle
    }

    /// Signs the hosts' certificates.
    pub fn issuer(&self) -> &Issuer<'static, KeyPair> {
        &self.current.issuer
    }

    /// When the issuer expires, in Unix seconds.
    pub fn expires(&self) -> u64 {
        self.current.root.expires
    }

    /// The next stage, if a replacement has begun.
    pub fn pending_stage(&self) -> Option<Stage> {
        if self.next.is_some() {
            return Some(Stage::Switch);
        }
        self.bundle.split_inclusive(PEM_END).any(|text| self.is_replaced(text)).then_some(Stage::Retire)
    }

    fn is_replaced(&self, certificate: &str) -> bool {
        Root::parse(certificate, &self.cluster).is_some_and(|root| root.number < self.current.root.number)
    }

    /// Enters `stage`, which must be the next one.
    pub fn advance(&mut self, stage: Stage, now: u64) -> Result<(), Failure> {
        let expected = self.pending_stage().unwrap_or(Stage::Trust);
        if stage != expected {
            return Err(Failure::usage(format!(
                "--new-ca is {}, but the next stage of the --from directory is {}; run trust, switch and retire in \
                 this order, each from the --out directory of the one before",
                stage.name(),
                expected.name()
            )));
        }
        match stage {
            Stage::Trust => {
                let (next, certificate) = Signer::generate(&self.cluster, self.current.root.number + 1, now)?;
                self.bundle = format!("{}\n{certificate}", self.bundle.trim_end());
                self.next = Some(next);
            }
            Stage::Switch => self.current = self.next.take().expect("this stage is pending only with a next CA"),
            Stage::Retire => {
                let kept: String = self.bundle.split_inclusive(PEM_END).filter(|it| !self.is_replaced(it)).collect();
                self.bundle = kept.trim_start().to_owned();
            }
        }
        Ok(())
    }
}

/// The failure for an unusable `file` of an earlier run.
pub fn damaged(directory: &Path, file: &str, problem: &str) -> Failure {
    Failure::failed(format!("{problem}; restore the directory from a backup")).at(directory.join(file).display())
}

/// The parameters that all certificates have.
pub fn params(name: &str, validity: &Validity) -> CertificateParams {
    let time = |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = time(validity.start.saturating_sub(BACKDATE_SECONDS));
    params.not_after = time(validity.end);
    params
}

fn name(cluster: &str, number: u64) -> String {
    if number == 1 { format!("{cluster} CA") } else { format!("{cluster} CA {number}") }
}

fn ca_params(cluster: &str, number: u64, validity: &Validity) -> CertificateParams {
    let mut params = params(&name(cluster, number), validity);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}
