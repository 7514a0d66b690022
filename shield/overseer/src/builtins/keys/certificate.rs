//! Converts certificates and certificate requests to the JSON form of Go's `x509` structs.

use der::Tag;
use num_bigint::BigInt;

use super::super::Value;
use super::super::encoding::decode_base64;
use super::super::operand::object;
use super::der::{Der, Element, context};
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
        let mut outer = Der(bytes);
        let certificate = Certificate::next(&mut outer)?;
        outer.0.is_empty().then_some(certificate)
    }

    fn next(outer: &mut Der<'_>) -> Option<Certificate> {
        let signed = outer.take(Tag::Sequence)?;
        let mut parts = signed.children()?;
        let body = parts.take(Tag::Sequence)?;
        let algorithm = signature_algorithm(parts.take(Tag::Sequence)?)?;
        let signature = parts.bits()?;
        let mut members: Members = LISTS.into_iter().map(|name| (name, Value::Null)).collect();
        members.insert("UnknownExtKeyUsage", Value::Null);
        members.extend(FLAGS.into_iter().map(|name| (name, false.into())));
        members.extend(NUMBERS.into_iter().map(|name| (name, 0i64.into())));

        let mut fields = body.children()?;
        let version = match fields.take(context(0, true)) {
            Some(version) => i64::try_from(version.children()?.unsigned()?).ok()? + 1,
            None => 1,
        };
        let serial = BigInt::from_signed_bytes_be(fields.take(Tag::Integer)?.content);
        fields.take(Tag::Sequence)?;
        let issuer = fields.take(Tag::Sequence)?;
        let mut times = fields.sequence()?;
        let subject = fields.take(Tag::Sequence)?;
        let info = fields.take(Tag::Sequence)?;
        let key = PublicKey::from_spki(info.raw);
        fields.take(context(1, false));
        fields.take(context(2, false));
        if let Some(extensions) = fields.take(context(3, true)) {
            extensions::add(&mut members, extensions.children()?.sequence()?)?;
        }
        members.extend([
            ("Raw", base64(signed.raw)),
            ("RawTBSCertificate", base64(body.raw)),
            ("RawSubjectPublicKeyInfo", base64(info.raw)),
            ("RawSubject", base64(subject.raw)),
            ("RawIssuer", base64(issuer.raw)),
            ("Signature", base64(signature)),
            ("SignatureAlgorithm", algorithm.into()),
            ("PublicKeyAlgorithm", key.as_ref().map_or(0, PublicKey::algorithm).into()),
            ("PublicKey", key.as_ref().map_or(Value::Null, PublicKey::value)),
            ("Version", version.into()),
            ("SerialNumber", serial.into()),
            ("Issuer", name(issuer)?),
            ("Subject", name(subject)?),
            ("NotBefore", time(times.next()?)?),
            ("NotAfter", time(times.next()?)?),
        ]);
        let uri_strings = members.remove("URIStrings").unwrap_or(Value::Null);
        Some(Certificate { key, value: into_object(members), uri_strings })
    }
}

/// The value of Go's `x509.SignatureAlgorithm`.
fn signature_algorithm(algorithm: Element<'_>) -> Option<i64> {
    let mut parts = algorithm.children()?;
    Some(match parts.oid()?.as_slice() {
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
            let hash = parts.sequence()?.optional(0)?.sequence()?.oid()?;
            match hash.as_slice() {
                [2, 16, 840, 1, 101, 3, 4, 2, number @ 1..=3] => *number as i64 + 12,
                _ => 0,
            }
        }
        _ => 0,
    })
}

fn text(element: Element<'_>) -> Option<String> {
    match element.tag {
        // UTF-16.
        Tag::BmpString => {
            let (units, rest) = element.content.as_chunks::<2>();
            let units: Vec<u16> = units.iter().map(|unit| u16::from_be_bytes(*unit)).collect();
            rest.is_empty().then(|| String::from_utf16(&units).ok())?
        }
        Tag::Utf8String | Tag::NumericString | Tag::PrintableString | Tag::TeletexString | Tag::Ia5String => {
            String::from_utf8(element.content.to_vec()).ok()
        }
        _ => None,
    }
}

fn name(element: Element<'_>) -> Option<Value> {
    let lists =
        ["Country", "Organization", "OrganizationalUnit", "Locality", "Province", "StreetAddress", "PostalCode"];
    let mut members: Members = lists.into_iter().map(|name| (name, Value::Null)).collect();
    members.extend([("Names", Value::Null), ("ExtraNames", Value::Null)]);
    members.extend([("CommonName", "".into()), ("SerialNumber", "".into())]);
    let mut parts = element.children()?;
    while let Some(set) = parts.take(Tag::Set) {
        for mut attribute in set.children()?.sequences()? {
            let (id, value) = (attribute.oid()?, Value::from(text(attribute.next()?)?));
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
    }
    Some(into_object(members))
}

fn time(element: Element<'_>) -> Option<Value> {
    let digits = std::str::from_utf8(element.content).ok()?.strip_suffix('Z')?;
    let digits = match element.tag {
        Tag::UtcTime if digits >= "5" => format!("19{digits}"),
        Tag::UtcTime => format!("20{digits}"),
        Tag::GeneralizedTime => digits.to_owned(),
        _ => return None,
    };
    let part = |at: usize| digits.get(at..at + 2);
    let (year, month, day) = (digits.get(..4)?, part(4)?, part(6)?);
    Some(format!("{year}-{month}-{day}T{}:{}:{}Z", part(8)?, part(10)?, part(12).unwrap_or("00")).into())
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
    let (bytes, mut certificates) = (decode_chain(text)?, Vec::new());
    let mut rest = Der(&bytes);
    while !rest.0.is_empty() {
        let certificate = Certificate::next(&mut rest)?;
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
    let signed = Der(&bytes).take(Tag::Sequence)?;
    let mut parts = signed.children()?;
    let body = parts.take(Tag::Sequence)?;
    let algorithm = signature_algorithm(parts.take(Tag::Sequence)?)?;
    let signature = parts.bits()?;
    let mut fields = body.children()?;
    let version = i64::try_from(fields.unsigned()?).ok()?;
    let (subject, info) = (fields.take(Tag::Sequence)?, fields.take(Tag::Sequence)?);
    let key = PublicKey::from_spki(info.raw);
    let lists = ["Attributes", "DNSNames", "EmailAddresses", "Extensions", "ExtraExtensions", "IPAddresses", "URIs"];
    let mut members: Members = lists.into_iter().map(|name| (name, Value::Null)).collect();
    for mut attribute in fields.optional(0)?.sequences()? {
        let id = attribute.oid()?;
        let Some(extensions) = attribute.take(Tag::Set).and_then(|set| Der(set.content).sequence()) else {
            continue;
        };
        if id == [1, 2, 840, 113549, 1, 9, 14] {
            let mut found = Members::new();
            extensions::add(&mut found, extensions)?;
            found.retain(|name, _| lists.contains(name));
            members.extend(found);
            // Go also lists the raw extensions as attributes, unless one is critical.
            let mut values = Vec::new();
            for mut extension in extensions.sequences()? {
                let (id, content) = (extension.oid()?, extension.take(Tag::OctetString));
                values.push(content.map(|it| object([("Type", oid_value(&id)), ("Value", base64(it.content))])));
            }
            if let Some(values) = values.into_iter().collect::<Option<Vec<_>>>() {
                let value = Value::Array(vec![Value::Array(values)]);
                push(&mut members, "Attributes", object([("Type", oid_value(&id)), ("Value", value)]));
            }
        }
    }
    members.extend([
        ("Raw", base64(signed.raw)),
        ("RawTBSCertificateRequest", base64(body.raw)),
        ("RawSubjectPublicKeyInfo", base64(info.raw)),
        ("RawSubject", base64(subject.raw)),
        ("Version", version.into()),
        ("Signature", base64(signature)),
        ("SignatureAlgorithm", algorithm.into()),
        ("PublicKeyAlgorithm", key.as_ref().map_or(0, PublicKey::algorithm).into()),
        ("PublicKey", key.as_ref().map_or(Value::Null, PublicKey::value)),
        ("Subject", name(subject)?),
    ]);
    Some(into_object(members))
}
