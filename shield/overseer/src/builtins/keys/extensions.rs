//! Maps X.509 extensions (RFC 5280, section 4.2) to the fields of Go's `x509.Certificate`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use x509_parser::asn1_rs::{Any, FromDer, Oid};
use x509_parser::extensions::{DistributionPointName, GeneralName, NameConstraints, ParsedExtension, X509Extension};

use super::super::Value;
use super::super::operand::object;
use super::super::url::Url;
use super::der::{Der, arcs};
use super::members::{Members, base64, oid_text, oid_value, push};

/// Adds the fields of each extension to `members`. `None` if one is malformed.
pub(super) fn add(members: &mut Members, extensions: &[X509Extension<'_>]) -> Option<()> {
    for extension in extensions {
        let id = arcs(extension.oid.as_bytes())?;
        let critical = extension.critical;
        let value = [("Id", oid_value(&id)), ("Critical", critical.into()), ("Value", base64(extension.value))];
        push(members, "Extensions", object(value));
        let is_known = match id.as_slice() {
            // The extensions that Go reads. Any other may be malformed.
            [2, 5, 29, 14 | 15 | 17 | 19 | 30..=33 | 35..=37 | 54] | [1, 3, 6, 1, 5, 5, 7, 1, 1] => {
                add_fields(members, extension)?
            }
            _ => false,
        };
        if critical && !is_known {
            push(members, "UnhandledCriticalExtensions", oid_value(&id));
        }
    }
    Some(())
}

/// Checks the tags and lengths at every level. `x509-parser` skips a malformed optional part without an error, which
/// would drop a name constraint, for example.
pub(super) fn check_encoding(bytes: &[u8]) -> Option<()> {
    let mut pending = vec![bytes];
    while let Some(mut rest) = pending.pop() {
        while !rest.is_empty() {
            let (next, element) = Any::from_der(rest).ok()?;
            pending.extend(element.header.is_constructed().then_some(element.data));
            rest = next;
        }
    }
    Some(())
}

/// Checks that `x509-parser` has read every part of an extension. It stops without an error at an unexpected tag.
fn check_complete(extension: &X509Extension<'_>) -> Option<()> {
    let count = |parts: &[bool]| parts.iter().filter(|is_present| **is_present).count();
    let parts = || Der(extension.value).sequence();
    let parsed_count = match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.len(),
        ParsedExtension::CertificatePolicies(policies) => policies.len(),
        ParsedExtension::PolicyMappings(mappings) => mappings.mappings.len(),
        ParsedExtension::AuthorityInfoAccess(accesses) => accesses.accessdescs.len(),
        ParsedExtension::BasicConstraints(basic) => {
            count(&[parts()?.take(der::Tag::Boolean).is_some(), basic.path_len_constraint.is_some()])
        }
        ParsedExtension::PolicyConstraints(counts) => {
            count(&[counts.require_explicit_policy.is_some(), counts.inhibit_policy_mapping.is_some()])
        }
        ParsedExtension::AuthorityKeyIdentifier(key) => count(&[
            key.key_identifier.is_some(),
            key.authority_cert_issuer.is_some(),
            key.authority_cert_serial.is_some(),
        ]),
        ParsedExtension::NameConstraints(names) => {
            let lists: Vec<_> = [&names.permitted_subtrees, &names.excluded_subtrees].into_iter().flatten().collect();
            for (list, encoded) in lists.iter().zip(parts()?.elements()) {
                (encoded.children()?.elements().count() == list.len()).then_some(())?;
            }
            lists.len()
        }
        ParsedExtension::CRLDistributionPoints(points) => {
            for (point, encoded) in points.iter().zip(parts()?.elements()) {
                let present = [point.distribution_point.is_some(), point.reasons.is_some(), point.crl_issuer.is_some()];
                (encoded.children()?.elements().count() == count(&present)).then_some(())?;
            }
            points.len()
        }
        _ => return Some(()),
    };
    (parts()?.elements().count() == parsed_count).then_some(())
}

fn ascii(text: &str) -> Option<Value> {
    text.is_ascii().then(|| text.into())
}

/// Sets a count and the flag with which Go tells an explicit 0 from an absent count.
fn set_count(members: &mut Members, name: &'static str, zero: &'static str, count: Option<u32>) {
    if let Some(count) = count {
        members.extend([(name, i64::from(count).into()), (zero, (count == 0).into())]);
    }
}

/// Adds the fields of one extension. Returns whether Go considers it handled.
fn add_fields(members: &mut Members, extension: &X509Extension<'_>) -> Option<bool> {
    check_encoding(extension.value)?;
    check_complete(extension)?;
    match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => drop(members.insert("SubjectKeyId", base64(id.0))),
        ParsedExtension::KeyUsage(usage) => drop(members.insert("KeyUsage", i64::from(usage.flags & 0x1ff).into())),
        ParsedExtension::SubjectAlternativeName(names) => return alternative_names(members, &names.general_names),
        ParsedExtension::BasicConstraints(basic) => {
            members.extend([("BasicConstraintsValid", true.into()), ("IsCA", basic.ca.into())]);
            members.insert("MaxPathLen", (-1i64).into());
            set_count(members, "MaxPathLen", "MaxPathLenZero", basic.path_len_constraint);
        }
        ParsedExtension::NameConstraints(names) => constraints(members, extension.critical, names)?,
        ParsedExtension::CRLDistributionPoints(points) => {
            for point in points.iter() {
                let Some(DistributionPointName::FullName(names)) = &point.distribution_point else { continue };
                for name in names {
                    if let GeneralName::URI(uri) = name {
                        push(members, "CRLDistributionPoints", ascii(uri)?);
                    }
                }
            }
        }
        ParsedExtension::CertificatePolicies(policies) => {
            for policy in policies {
                let id = arcs(policy.policy_id.as_bytes())?;
                push(members, "PolicyIdentifiers", oid_value(&id));
                push(members, "Policies", oid_text(&id));
            }
        }
        ParsedExtension::PolicyMappings(mappings) => {
            for mapping in &mappings.mappings {
                let issuer = oid_text(&arcs(mapping.issuer_domain_policy.as_bytes())?);
                let subject = oid_text(&arcs(mapping.subject_domain_policy.as_bytes())?);
                let value = object([("IssuerDomainPolicy", issuer), ("SubjectDomainPolicy", subject)]);
                push(members, "PolicyMappings", value);
            }
        }
        ParsedExtension::AuthorityKeyIdentifier(authority) => {
            members.extend(authority.key_identifier.as_ref().map(|id| ("AuthorityKeyId", base64(id.0))));
        }
        ParsedExtension::PolicyConstraints(counts) => {
            set_count(members, "RequireExplicitPolicy", "RequireExplicitPolicyZero", counts.require_explicit_policy);
            set_count(members, "InhibitPolicyMapping", "InhibitPolicyMappingZero", counts.inhibit_policy_mapping);
        }
        // The parsed form does not keep the order of the usages.
        ParsedExtension::ExtendedKeyUsage(_) => {
            for usage in Vec::<Oid<'_>>::from_der(extension.value).ok()?.1 {
                let usage = arcs(usage.as_bytes())?;
                match extended_usage(&usage) {
                    Some(number) => push(members, "ExtKeyUsage", number.into()),
                    None => push(members, "UnknownExtKeyUsage", oid_value(&usage)),
                }
            }
        }
        ParsedExtension::InhibitAnyPolicy(inhibit) => {
            set_count(members, "InhibitAnyPolicy", "InhibitAnyPolicyZero", Some(inhibit.skip_certs));
        }
        ParsedExtension::AuthorityInfoAccess(accesses) => {
            for access in &accesses.accessdescs {
                let list = match arcs(access.access_method.as_bytes())?.as_slice() {
                    [1, 3, 6, 1, 5, 5, 7, 48, 1] => "OCSPServer",
                    [1, 3, 6, 1, 5, 5, 7, 48, 2] => "IssuingCertificateURL",
                    _ => continue,
                };
                if let GeneralName::URI(uri) = access.access_location {
                    push(members, list, ascii(uri)?);
                }
            }
        }
        _ => return None,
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

fn alternative_names(members: &mut Members, names: &[GeneralName<'_>]) -> Option<bool> {
    let mut is_known = false;
    for name in names {
        let (list, value) = match name {
            GeneralName::RFC822Name(email) => ("EmailAddresses", ascii(email)?),
            GeneralName::DNSName(domain) => ("DNSNames", ascii(domain)?),
            GeneralName::URI(uri) => {
                push(members, "URIStrings", ascii(uri)?);
                ("URIs", Url::parse(uri)?.value())
            }
            GeneralName::IPAddress(bytes) => ("IPAddresses", address(bytes)?.to_string().into()),
            GeneralName::Invalid(..) => return None,
            _ => continue,
        };
        is_known = true;
        push(members, list, value);
    }
    Some(is_known)
}

/// Adds the names for which a CA may and may not issue certificates.
fn constraints(members: &mut Members, critical: bool, names: &NameConstraints<'_>) -> Option<()> {
    let lists = [
        ["PermittedEmailAddresses", "PermittedDNSDomains", "PermittedURIDomains", "PermittedIPRanges"],
        ["ExcludedEmailAddresses", "ExcludedDNSDomains", "ExcludedURIDomains", "ExcludedIPRanges"],
    ];
    let trees = [&names.permitted_subtrees, &names.excluded_subtrees];
    for (trees, [emails, domains, uris, ranges]) in trees.into_iter().zip(lists) {
        for tree in trees.iter().flatten() {
            match tree.base {
                GeneralName::RFC822Name(email) => push(members, emails, ascii(email)?),
                GeneralName::DNSName(domain) => push(members, domains, ascii(domain)?),
                GeneralName::URI(uri) => push(members, uris, ascii(uri)?),
                GeneralName::IPAddress(bytes) => {
                    let (first, mask) = bytes.split_at(bytes.len() / 2);
                    let range = [("IP", address(first)?.to_string().into()), ("Mask", base64(mask))];
                    push(members, ranges, object(range));
                }
                GeneralName::Invalid(..) => return None,
                _ => {}
            }
        }
    }
    members.insert("PermittedDNSDomainsCritical", critical.into());
    Some(())
}
