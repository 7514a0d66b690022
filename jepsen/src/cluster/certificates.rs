//! Certificates for the nodes, and a second set from a CA that they do not trust.

use std::{fs, io::Write, os::unix::fs::OpenOptionsExt, path::Path};

use toml::{Table, Value};

use super::Error;

/// File name prefix of the trusted certificates.
const OWN: &str = "node";
/// File name prefix of the untrusted certificates.
const FOREIGN: &str = "foreign";

/// Writes both sets, valid for all `hosts`, to `dir`. Returns the trusted CA certificate in PEM.
pub(super) fn write(dir: &Path, hosts: &[String]) -> Result<Vec<u8>, Error> {
    issue(dir, FOREIGN, hosts)?;
    issue(dir, OWN, hosts)
}

fn issue(dir: &Path, name: &str, hosts: &[String]) -> Result<Vec<u8>, Error> {
    let to_error = |error: rcgen::Error| Error::new(format!("cannot generate certificates: {error}"));
    let mut params = rcgen::CertificateParams::new(Vec::new()).map_err(to_error)?;
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    // OpenSSL takes a certificate with the name of its issuer for a self-signed one.
    params.distinguished_name.push(rcgen::DnType::CommonName, "arqon-jepsen CA");
    let ca_key = rcgen::KeyPair::generate().map_err(to_error)?;
    let ca = params.self_signed(&ca_key).map_err(to_error)?.pem();
    let issuer = rcgen::Issuer::new(params, ca_key);
    let key = rcgen::KeyPair::generate().map_err(to_error)?;
    let params = rcgen::CertificateParams::new(hosts).map_err(to_error)?;
    let certificate = params.signed_by(&key, &issuer).map_err(to_error)?.pem();
    for (file, text) in files(name).into_iter().zip([&certificate, &key.serialize_pem(), &ca]) {
        let path = dir.join(file);
        // Nodes complain about a world-readable key.
        let file = fs::OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|error| Error::new(format!("cannot write {}: {error}", path.display())))?;
    }
    Ok(ca.into_bytes())
}

fn files(name: &str) -> [String; 3] {
    ["certificate", "key", "ca"].map(|part| format!("{name}-{part}.pem"))
}

/// Makes a Shield's configuration trust the nodes.
pub(super) fn trust(config: &mut Table) {
    let [_, _, ca] = files(OWN);
    config.insert("tls".to_owned(), Value::Table(Table::from_iter([("ca_file".to_owned(), Value::String(ca))])));
}

/// Points a node's configuration at the trusted or the untrusted certificates.
pub(super) fn configure(config: &mut Table, is_foreign: bool) {
    let keys = ["certificate_file", "key_file", "ca_file"].map(str::to_owned);
    let files = files(if is_foreign { FOREIGN } else { OWN }).map(Value::String);
    config.insert("tls".to_owned(), Value::Table(keys.into_iter().zip(files).collect()));
}
