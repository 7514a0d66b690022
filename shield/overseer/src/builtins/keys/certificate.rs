//! Converts certificates and requests, as parsed by `x509-parser`, to the JSON form of Go's `x509` structs.

use num_bigint::BigInt;
use time::format_description::well_known::Rfc3339;
use x509_parser::asn1_rs::{Any, FromDer, Tag};
use x509_parser::certificate::X509Certificate;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::time::ASN1Time;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo, X509Name};

use super::super::Value;
use super::super::encoding::decode_base64;
use super::super::operand::object;
use super::der::{Der, arcs};
use super::extensions;
use super::members::{Members, base64, into_object, oid_value, push};
use super::pem;
use super::public::PublicKey;

pub(super) struct Certificate {
    /// `None` if the key type is unsupported.
    pub(super) key: Option<PublicKey>,
    pub(super) value: Value,
    /// The URIs as strings. OPA includes them only in the result of `parse_certificates`.
    uri_strings: Value,
}

/// With `FLAGS` and `NUMBERS`, the fields that are null, false or 0 unless an extension sets them.
const LISTS: [&str; 24] = [
    "AuthorityKeyId",
    "CRLDistributionPoints",
    "DNSNames",
    "EmailAddresses",
    "ExcludedDNSDomains",
    "ExcludedEmailAddresses",
    "ExcludedIPRanges",
    "ExcludedURIDomains",
    "ExtKeyUsage",
    "Extensions",
    "ExtraExtensions",
    "IPAddresses",
    "IssuingCertificateURL",
    "OCSPServer",
    "PermittedDNSDomains",
    "PermittedEmailAddresses",
    "PermittedIPRanges",
    "PermittedURIDomains",
    "Policies",
    "PolicyIdentifiers",
    "PolicyMappings",
    "SubjectKeyId",
    "URIs",
    "UnhandledCriticalExtensions",
];
const FLAGS: [&str; 7] = [
    "BasicConstraintsValid",
    "InhibitAnyPolicyZero",
    "InhibitPolicyMappingZero",
    "IsCA",
    "MaxPathLenZero",
    "PermittedDNSDomainsCritical",
    "RequireExplicitPolicyZero",
];
const NUMBERS: [&str; 5] =
    ["InhibitAnyPolicy", "InhibitPolicyMapping", "KeyUsage", "MaxPathLen", "RequireExplicitPolicy"];

impl Certificate {
    pub(super) fn parse(bytes: &[u8]) -> Option<Certificate> {
        let (rest, certificate) = X509Certificate::from_der(bytes).ok()?;
        Certificate::convert(&certificate).filter(|_| rest.is_empty())
    }

    fn convert(certificate: &X509Certificate<'_>) -> Option<Certificate> {
        extensions::check_encoding(certificate.as_raw())?;
        check_extension_count(certificate)?;
        let mut members: Members = LISTS.into_iter().map(|name| (name, Value::Null)).collect();
        members.insert("UnknownExtKeyUsage", Value::Null);
        members.extend(FLAGS.into_iter().map(|name| (name, false.into())));
        members.extend(NUMBERS.into_iter().map(|name| (name, 0i64.into())));

        extensions::add(&mut members, certificate.extensions())?;
        let key = PublicKey::from_spki(certificate.public_key().raw);
        members.extend(subject_fields(certificate.subject(), certificate.public_key(), key.as_ref())?);
        members.extend([
            ("Raw", base64(certificate.as_raw())),
            ("RawTBSCertificate", base64(certificate.tbs_certificate.as_ref())),
            ("RawIssuer", base64(certificate.issuer().as_raw())),
            ("Signature", base64(&certificate.signature_value.data)),
            ("SignatureAlgorithm", signature_algorithm(&certificate.signature_algorithm)?.into()),
            ("Version", (i64::from(certificate.version().0) + 1).into()),
            ("SerialNumber", BigInt::from_signed_bytes_be(certificate.raw_serial()).into()),
            ("Issuer", name(certificate.issuer())?),
            ("NotBefore", time(certificate.validity().not_before)?),
            ("NotAfter", time(certificate.validity().not_after)?),
        ]);
        let uri_strings = members.remove("URIStrings").unwrap_or(Value::Null);
        Some(Certificate { key, value: into_object(members), uri_strings })
    }
}

/// Checks that `x509-parser` has read all extensions. It stops without an error at an unexpected tag.
fn check_extension_count(certificate: &X509Certificate<'_>) -> Option<()> {
    let fields = Der(certificate.tbs_certificate.as_ref()).sequence()?.elements();
    // Only the two unique ids and the extensions may follow the key.
    let mut optional = fields.skip_while(|field| field.raw != certificate.public_key().raw).skip(1);
    let id_count = certificate.issuer_uid.iter().chain(&certificate.subject_uid).count();
    let count = match optional.nth(id_count) {
        Some(extensions) => extensions.children()?.sequence()?.sequences()?.len(),
        None => 0,
    };
    (count == certificate.extensions().len()).then_some(())
}

/// The fields that certificates and requests have for the subject and its key.
fn subject_fields(subject: &X509Name<'_>, info: &SubjectPublicKeyInfo<'_>, key: Option<&PublicKey>) -> Option<Members> {
    Some(Members::from([
        ("RawSubject", base64(subject.as_raw())),
        ("Subject", name(subject)?),
        ("RawSubjectPublicKeyInfo", base64(info.raw)),
        ("PublicKeyAlgorithm", key.map_or(0, PublicKey::algorithm).into()),
        ("PublicKey", key.map_or(Value::Null, PublicKey::value)),
    ]))
}

/// The value of Go's `x509.SignatureAlgorithm`.
fn signature_algorithm(algorithm: &AlgorithmIdentifier<'_>) -> Option<i64> {
    Some(match arcs(algorithm.algorithm.as_bytes())?.as_slice() {
        [1, 2, 840, 113549, 1, 1, 2] => 1,
        [1, 2, 840, 113549, 1, 1, 4] => 2,
        [1, 2, 840, 113549, 1, 1, 5] | [1, 3, 14, 3, 2, 29] => 3,
        [1, 2, 840, 113549, 1, 1, number @ 11..=13] => *number as i64 - 7,
        [1, 2, 840, 10040, 4, 3] => 7,
        [2, 16, 840, 1, 101, 3, 4, 3, 2] => 8,
        [1, 2, 840, 10045, 4, 1] => 9,
        [1, 2, 840, 10045, 4, 3, number @ 2..=4] => *number as i64 + 8,
        [1, 3, 101, 112] => 16,
        // For RSASSA-PSS, the hash is in the parameters.
        [1, 2, 840, 113549, 1, 1, 10] => {
            let parameters = RsaSsaPssParams::try_from(algorithm.parameters.as_ref()?).ok()?;
            match arcs(parameters.hash_algorithm_oid().as_bytes())?.as_slice() {
                [2, 16, 840, 1, 101, 3, 4, 2, number @ 1..=3] => *number as i64 + 12,
                _ => 0,
            }
        }
        _ => 0,
    })
}

fn text(element: &Any<'_>) -> Option<String> {
    match element.tag() {
        // UTF-16.
        Tag::BmpString => {
            let (units, rest) = element.data.as_chunks::<2>();
            let units: Vec<u16> = units.iter().map(|unit| u16::from_be_bytes(*unit)).collect();
            rest.is_empty().then(|| String::from_utf16(&units).ok())?
        }
        Tag::Utf8String | Tag::NumericString | Tag::PrintableString | Tag::TeletexString | Tag::Ia5String => {
            String::from_utf8(element.data.to_vec()).ok()
        }
        _ => None,
    }
}

fn name(name: &X509Name<'_>) -> Option<Value> {
    // `x509-parser` stops at a malformed attribute without an error, which would cut the name short.
    let mut sets = Der(name.as_raw()).sequence()?;
    let mut attribute_count = 0;
    while let Some(set) = sets.next() {
        attribute_count += set.children()?.sequences()?.len();
    }
    if attribute_count != name.iter_attributes().count() {
        return None;
    }
    let lists =
        ["Country", "Organization", "OrganizationalUnit", "Locality", "Province", "StreetAddress", "PostalCode"];
    let mut members: Members = lists.into_iter().map(|name| (name, Value::Null)).collect();
    members.extend([("Names", Value::Null), ("ExtraNames", Value::Null)]);
    members.extend([("CommonName", "".into()), ("SerialNumber", "".into())]);
    for attribute in name.iter_attributes() {
        let id = arcs(attribute.attr_type().as_bytes())?;
        let value = Value::from(text(attribute.attr_value())?);
        push(&mut members, "Names", object([("Type", oid_value(&id)), ("Value", value.clone())]));
        match id.as_slice() {
            [2, 5, 4, 3] => drop(members.insert("CommonName", value)),
            [2, 5, 4, 5] => drop(members.insert("SerialNumber", value)),
            [2, 5, 4, 6] => push(&mut members, "Country", value),
            [2, 5, 4, 7] => push(&mut members, "Locality", value),
            [2, 5, 4, 8] => push(&mut members, "Province", value),
            [2, 5, 4, 9] => push(&mut members, "StreetAddress", value),
            [2, 5, 4, 10] => push(&mut members, "Organization", value),
            [2, 5, 4, 11] => push(&mut members, "OrganizationalUnit", value),
            [2, 5, 4, 17] => push(&mut members, "PostalCode", value),
            _ => {}
        }
    }
    Some(into_object(members))
}

fn time(time: ASN1Time) -> Option<Value> {
    Some(time.to_datetime().format(&Rfc3339).ok()?.into())
}

/// Decodes PEM, or base64 of PEM or DER, to concatenated DER certificates.
fn decode_chain(text: &str) -> Option<Vec<u8>> {
    let from_pem = |text: &[u8]| {
        let chain = pem::blocks(text).map(|(block, _)| (block.tag() == "CERTIFICATE").then(|| block.into_contents()));
        Some(chain.collect::<Option<Vec<_>>>()?.concat())
    };
    if text.starts_with("-----BEGIN") {
        return from_pem(text.as_bytes());
    }
    let bytes = decode_base64(text)?;
    if bytes.starts_with(b"-----BEGIN") { from_pem(&bytes) } else { Some(bytes) }
}

pub(crate) fn parse_certificates(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    let bytes = decode_chain(text)?;
    let mut certificates = Vec::new();
    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        let (next, certificate) = X509Certificate::from_der(rest).ok()?;
        let certificate = Certificate::convert(&certificate)?;
        rest = next;
        let Value::Object(mut members) = certificate.value else { return None };
        members.insert("URIStrings".into(), certificate.uri_strings);
        certificates.push(Value::Object(members));
    }
    Some(Value::Array(certificates))
}

pub(crate) fn parse_request(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    let bytes = if text.starts_with("-----BEGIN CERTIFICATE REQUEST-----") {
        text.as_bytes().to_vec()
    } else {
        decode_base64(text)?
    };
    let block = pem::blocks(&bytes).next().map(|(block, _)| block);
    let bytes = match block {
        Some(block) if block.tag() == "CERTIFICATE REQUEST" => block.into_contents(),
        Some(_) => return None,
        None => bytes,
    };
    let (_, request) = X509CertificationRequest::from_der(&bytes).ok()?;
    extensions::check_encoding(request.as_raw())?;
    let info = &request.certification_request_info;
    let lists = ["Attributes", "DNSNames", "EmailAddresses", "Extensions", "ExtraExtensions", "IPAddresses", "URIs"];
    let mut members: Members = lists.into_iter().map(|name| (name, Value::Null)).collect();
    for attribute in info.attributes() {
        let ParsedCriAttribute::ExtensionRequest(requested) = attribute.parsed_attribute() else { continue };
        let mut found = Members::new();
        extensions::add(&mut found, &requested.extensions)?;
        found.retain(|name, _| lists.contains(name));
        members.extend(found);
        // Go also lists the raw extensions as attributes, unless one is critical.
        if requested.extensions.iter().all(|extension| !extension.critical) {
            let typed = |id: &[u8], value| Some(object([("Type", oid_value(&arcs(id)?)), ("Value", value)]));
            let values = requested.extensions.iter().map(|it| typed(it.oid.as_bytes(), base64(it.value)));
            let values = Value::Array(vec![Value::Array(values.collect::<Option<_>>()?)]);
            push(&mut members, "Attributes", typed(attribute.oid.as_bytes(), values)?);
        }
    }
    let key = PublicKey::from_spki(info.subject_pki.raw);
    members.extend(subject_fields(&info.subject, &info.subject_pki, key.as_ref())?);
    members.extend([
        ("Raw", base64(request.as_raw())),
        ("RawTBSCertificateRequest", base64(info.raw)),
        ("Version", i64::from(info.version.0).into()),
        ("Signature", base64(&request.signature_value.data)),
        ("SignatureAlgorithm", signature_algorithm(&request.signature_algorithm)?.into()),
    ]);
    Some(into_object(members))
}
