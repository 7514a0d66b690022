//! The `format` keyword. A format that OPA does not know matches any string.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::super::regex::Pattern;
use super::super::time::matches_layout;
use super::super::url::Url;

const HOST_SIZE_MAX: usize = 255;

pub(super) fn matches(format: &str, text: &str) -> bool {
    let is_time = |layouts: &[&str]| layouts.iter().any(|layout| matches_layout(layout, text));
    let matches = |pattern: &str| Pattern::compile(pattern).and_then(|it| it.is_match(text)).unwrap_or(false);
    match format {
        "date" => is_time(&["2006-01-02"]),
        "time" => is_time(&["15:04:05Z07:00", "15:04:05"]),
        "date-time" => is_time(&["15:04:05", "15:04:05Z07:00", "2006-01-02", "2006-01-02T15:04:05Z07:00"]),
        "email" | "idn-email" => is_email(text),
        "hostname" => text.len() <= HOST_SIZE_MAX && text.split('.').all(is_label),
        "ipv4" => text.parse::<Ipv4Addr>().is_ok() || (text.contains('.') && text.parse::<Ipv6Addr>().is_ok()),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "uri" | "iri" => !text.contains('\\') && Url::parse(text).is_some_and(|url| url.has_scheme()),
        "uri-reference" | "iri-reference" => !text.contains('\\') && Url::parse(text).is_some(),
        "uri-template" => !text.contains('\\') && Url::parse(text).is_some() && matches(r"^([^{]*(\{[^}]*\})?)*$"),
        "uuid" => matches("^(?i)[a-f0-9]{8}-[a-f0-9]{4}-[a-f0-9]{4}-[a-f0-9]{4}-[a-f0-9]{12}$"),
        "regex" => Pattern::compile(text).is_some(),
        "json-pointer" => matches("^(?:/(?:[^~/]|~0|~1)*)*$"),
        "relative-json-pointer" => matches("^(?:0|[1-9][0-9]*)(?:#|(?:/(?:[^~/]|~0|~1)*)*)$"),
        _ => true,
    }
}

fn is_label(label: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    (1..=63).contains(&label.len()) && label.bytes().all(is_part) && !label.starts_with('-') && !label.ends_with('-')
}

/// Accepts `name@host` and `Display Name <name@host>`.
fn is_email(text: &str) -> bool {
    let text = text.trim();
    let address = match text.strip_suffix('>').and_then(|text| text.split_once('<')) {
        Some((_, address)) => address,
        None => text,
    };
    let is_atom = |atom: &str| {
        !atom.is_empty()
            && atom.chars().all(|it| it.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~".contains(it) || !it.is_ascii())
    };
    let is_quoted = |text: &str| text.len() > 2 && text.starts_with('"') && text.ends_with('"');
    address.rsplit_once('@').is_some_and(|(name, host)| {
        let is_literal = host.starts_with('[') && host.ends_with(']');
        (is_quoted(name) || name.split('.').all(is_atom)) && (is_literal || host.split('.').all(is_atom))
    })
}
