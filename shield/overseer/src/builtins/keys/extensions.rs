//! Maps X.509 extensions (RFC 5280, section 4.2) to the fields of Go's `x509.Certificate`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use der::Tag;
use num_bigint::BigInt;

use super::super::Value;
use super::super::operand::object;
use super::super::url::Url;
use super::der::{Der, Element, context};
use super::members::{Members, base64, oid_text, oid_value, push};

// The last arc of each extension's OID, under 2.5.29.
const SUBJECT_KEY_ID: u64 = 14;
const KEY_USAGE: u64 = 15;
const SUBJECT_ALT_NAME: u64 = 17;
const BASIC_CONSTRAINTS: u64 = 19;
const NAME_CONSTRAINTS: u64 = 30;
const CRL_DISTRIBUTION_POINTS: u64 = 31;
const CERTIFICATE_POLICIES: u64 = 32;
const POLICY_MAPPINGS: u64 = 33;
const AUTHORITY_KEY_ID: u64 = 35;
const POLICY_CONSTRAINTS: u64 = 36;
const EXTENDED_KEY_USAGE: u64 = 37;
const INHIBIT_ANY_POLICY: u64 = 54;

// The tag numbers of `GeneralName`.
const EMAIL: u32 = 1;
const DNS_NAME: u32 = 2;
const URI: u32 = 6;
const IP_ADDRESS: u32 = 7;

/// Adds the fields of each extension to `members`. `None` if one is malformed.
pub(super) fn add(members: &mut Members, extensions: Der<'_>) -> Option<()> {
    for mut extension in extensions.sequences()? {
        let id = extension.oid()?;
        let critical = extension.flag();
        let content = extension.take(Tag::OctetString)?.content;
        let value = [("Id", oid_value(&id)), ("Critical", critical.into()), ("Value", base64(content))];
        push(members, "Extensions", object(value));
        let is_known = match id.as_slice() {
            [2, 5, 29, last] => add_standard(members, *last, critical, content)?,
            [1, 3, 6, 1, 5, 5, 7, 1, 1] => {
                for mut access in Der(content).sequence()?.sequences()? {
                    let (id, location) = (access.oid()?, access.next()?);
                    let list = match id.as_slice() {
                        [1, 3, 6, 1, 5, 5, 7, 48, 1] => "OCSPServer",
                        [1, 3, 6, 1, 5, 5, 7, 48, 2] => "IssuingCertificateURL",
                        _ => continue,
                    };
                    if location.tag == context(URI, false) {
                        push(members, list, ascii(location)?);
                    }
                }
                true
            }
            _ => false,
        };
        if critical && !is_known {
            push(members, "UnhandledCriticalExtensions", oid_value(&id));
        }
    }
    Some(())
}

fn ascii(element: Element<'_>) -> Option<Value> {
    let text = std::str::from_utf8(element.content).ok().filter(|text| text.is_ascii())?;
    Some(text.into())
}

/// Adds the fields of an extension under 2.5.29. Returns whether the extension is supported.
fn add_standard(members: &mut Members, id: u64, critical: bool, content: &[u8]) -> Option<bool> {
    let mut parts = Der(content);
    match id {
        SUBJECT_KEY_ID => drop(members.insert("SubjectKeyId", base64(parts.take(Tag::OctetString)?.content))),
        KEY_USAGE => {
            let bits = parts.bits()?;
            let is_set = |bit: &usize| bits.get(bit / 8).is_some_and(|byte| byte & (0x80 >> (bit % 8)) != 0);
            let usage: i64 = (0..9usize).filter(is_set).map(|bit| 1 << bit).sum();
            members.insert("KeyUsage", usage.into());
        }
        SUBJECT_ALT_NAME => return alternative_names(members, parts.sequence()?),
        BASIC_CONSTRAINTS => {
            let mut parts = parts.sequence()?;
            let is_ca = parts.flag();
            let path_length = match parts.unsigned() {
                Some(path_length) => i64::try_from(path_length).ok()?,
                None => -1,
            };
            members.extend([("BasicConstraintsValid", true.into()), ("IsCA", is_ca.into())]);
            members.extend([("MaxPathLen", path_length.into()), ("MaxPathLenZero", (path_length == 0).into())]);
        }
        NAME_CONSTRAINTS => constraints(members, critical, parts.sequence()?)?,
        CRL_DISTRIBUTION_POINTS => {
            for mut point in parts.sequence()?.sequences()? {
                let mut names = point.optional(0)?.optional(0)?;
                while let Some(name) = names.next() {
                    if name.tag == context(URI, false) {
                        push(members, "CRLDistributionPoints", ascii(name)?);
                    }
                }
            }
        }
        CERTIFICATE_POLICIES => {
            for mut policy in parts.sequence()?.sequences()? {
                let id = policy.oid()?;
                push(members, "PolicyIdentifiers", oid_value(&id));
                push(members, "Policies", oid_text(&id));
            }
        }
        POLICY_MAPPINGS => {
            for mut mapping in parts.sequence()?.sequences()? {
                let (issuer, subject) = (oid_text(&mapping.oid()?), oid_text(&mapping.oid()?));
                let value = object([("IssuerDomainPolicy", issuer), ("SubjectDomainPolicy", subject)]);
                push(members, "PolicyMappings", value);
            }
        }
        AUTHORITY_KEY_ID => {
            if let Some(id) = parts.sequence()?.take(context(0, false)) {
                members.insert("AuthorityKeyId", base64(id.content));
            }
        }
        POLICY_CONSTRAINTS => {
            let mut parts = parts.sequence()?;
            let names = [
                ("RequireExplicitPolicy", "RequireExplicitPolicyZero"),
                ("InhibitPolicyMapping", "InhibitPolicyMappingZero"),
            ];
            for (number, (name, zero)) in names.into_iter().enumerate() {
                if let Some(count) = parts.take(context(number as u32, false)) {
                    let count = i64::try_from(BigInt::from_signed_bytes_be(count.content)).ok()?;
                    members.extend([(name, count.into()), (zero, (count == 0).into())]);
                }
            }
        }
        EXTENDED_KEY_USAGE => {
            let mut usages = parts.sequence()?;
            while let Some(usage) = usages.next() {
                let usage = usage.oid()?;
                match extended_usage(&usage) {
                    Some(number) => push(members, "ExtKeyUsage", number.into()),
                    None => push(members, "UnknownExtKeyUsage", oid_value(&usage)),
                }
            }
        }
        INHIBIT_ANY_POLICY => {
            let count = i64::try_from(parts.unsigned()?).ok()?;
            members.extend([("InhibitAnyPolicy", count.into()), ("InhibitAnyPolicyZero", (count == 0).into())]);
        }
        _ => return Some(false),
    }
    Some(true)
}

fn extended_usage(id: &[u64]) -> Option<i64> {
    match id {
        [2, 5, 29, 37, 0] => Some(0),
        [1, 3, 6, 1, 5, 5, 7, 3, number @ 1..=9] => Some(*number as i64),
        [1, 3, 6, 1, 4, 1, 311, 10, 3, 3] => Some(10),
        [2, 16, 840, 1, 113730, 4, 1] => Some(11),
        [1, 3, 6, 1, 4, 1, 311, 2, 1, 22] => Some(12),
        [1, 3, 6, 1, 4, 1, 311, 61, 1, 1] => Some(13),
        _ => None,
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(|bytes| Ipv4Addr::from(bytes).into()),
        16 => <[u8; 16]>::try_from(bytes).ok().map(|bytes| Ipv6Addr::from(bytes).into()),
        _ => None,
    }
}

fn alternative_names(members: &mut Members, mut names: Der<'_>) -> Option<bool> {
    let mut is_known = false;
    while let Some(name) = names.next() {
        let (list, value) = match name.tag.number().value() {
            EMAIL => ("EmailAddresses", ascii(name)?),
            DNS_NAME => ("DNSNames", ascii(name)?),
            URI => {
                let text = ascii(name)?;
                let url = Url::parse(text.text()?)?.value();
                push(members, "URIStrings", text);
                ("URIs", url)
            }
            IP_ADDRESS => ("IPAddresses", address(name.content)?.to_string().into()),
            _ => continue,
        };
        is_known = true;
        push(members, list, value);
    }
    Some(is_known)
}

/// Adds the names for which a CA may and may not issue certificates.
fn constraints(members: &mut Members, critical: bool, mut parts: Der<'_>) -> Option<()> {
    let lists = [
        ["PermittedEmailAddresses", "PermittedDNSDomains", "PermittedURIDomains", "PermittedIPRanges"],
        ["ExcludedEmailAddresses", "ExcludedDNSDomains", "ExcludedURIDomains", "ExcludedIPRanges"],
    ];
    for (number, [emails, domains, uris, ranges]) in lists.into_iter().enumerate() {
        for mut tree in parts.optional(number as u32)?.sequences()? {
            let name = tree.next()?;
            match name.tag.number().value() {
                EMAIL => push(members, emails, ascii(name)?),
                DNS_NAME => push(members, domains, ascii(name)?),
                URI => push(members, uris, ascii(name)?),
                IP_ADDRESS => {
                    let (first, mask) = name.content.split_at(name.content.len() / 2);
                    let range = [("IP", address(first)?.to_string().into()), ("Mask", base64(mask))];
                    push(members, ranges, object(range));
                }
                _ => {}
            }
        }
    }
    members.insert("PermittedDNSDomainsCritical", critical.into());
    Some(())
}
