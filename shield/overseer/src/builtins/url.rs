//! `uri.*` and `urlquery.*`, matching Go's `net/url`.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use super::Value;
use super::json::plain;
use super::operand::object;

/// Go's limit on query parameters.
const PARAMETER_COUNT_MAX: usize = 10_000;

/// The URL component, which determines what must be escaped.
#[derive(Clone, Copy, PartialEq)]
enum Component {
    Host,
    Path,
    Query,
    Fragment,
    User,
}

fn must_escape(byte: u8, component: Component) -> bool {
    match byte {
        b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'-' | b'_' | b'.' | b'~' => false,
        b'!' | b'\'' | b'(' | b')' | b'*' => !matches!(component, Component::Host | Component::Fragment),
        b'$' | b'&' | b'+' | b',' | b'/' | b':' | b';' | b'=' | b'?' | b'@' => match component {
            Component::Path => byte == b'?',
            Component::Host => matches!(byte, b'/' | b'?' | b'@'),
            Component::Fragment => false,
            Component::Query | Component::User => true,
        },
        b'[' | b']' | b'<' | b'>' | b'"' => component != Component::Host,
        _ => true,
    }
}

/// Go's `url.QueryEscape`.
pub(super) fn escape_query(text: &str) -> String {
    escape(text, Component::Query)
}

fn escape(text: &str, component: Component) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b' ' if component == Component::Query => out.push('+'),
            _ if must_escape(byte, component) => out.push_str(&format!("%{byte:02X}")),
            _ => out.push(char::from(byte)),
        }
    }
    out
}

/// `None` if the result is not valid UTF-8, because it cannot be passed to the module.
fn unescape(text: &str, component: Component) -> Option<String> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [byte, tail @ ..] = rest {
        rest = tail;
        match byte {
            b'%' => {
                let byte = hex::decode(tail.get(..2)?).ok()?[0];
                if component == Component::Host && byte < 0x80 && &tail[..2] != b"25" {
                    return None;
                }
                out.push(byte);
                rest = &tail[2..];
            }
            b'+' if component == Component::Query => out.push(b' '),
            _ if component == Component::Host && byte.is_ascii() && must_escape(*byte, component) => return None,
            _ => out.push(*byte),
        }
    }
    String::from_utf8(out).ok()
}

/// A parsed URL. Missing components are empty.
#[derive(Default)]
pub(super) struct Url {
    scheme: String,
    /// The part after the scheme if it does not start with a slash, as in `mailto:`.
    opaque: String,
    has_user: bool,
    pub(super) host: String,
    path: String,
    /// The original path, if it differs from Go's default encoding.
    raw_path: String,
    pub(super) query: String,
    fragment: String,
}

impl Url {
    pub(super) fn parse(text: &str) -> Option<Url> {
        let (address, fragment) = text.split_once('#').unwrap_or((text, ""));
        let mut url = Url { fragment: unescape(fragment, Component::Fragment)?, ..Url::default() };
        if address.bytes().any(|byte| byte.is_ascii_control()) {
            return None;
        }
        if address == "*" {
            url.path = "*".to_owned();
            return Some(url);
        }
        let (scheme, rest) = scheme(address)?;
        url.scheme = scheme.to_ascii_lowercase();
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        url.query = query.to_owned();
        if !rest.starts_with('/') {
            if !scheme.is_empty() {
                url.opaque = rest.to_owned();
                return Some(url);
            }
            if rest.split('/').next().is_some_and(|first| first.contains(':')) {
                return None;
            }
        }
        let mut path = rest;
        if let Some(authority) = rest.strip_prefix("//").filter(|_| !scheme.is_empty() || !rest.starts_with("///")) {
            let end = authority.find('/').unwrap_or(authority.len());
            path = &authority[end..];
            url.host = host(&url.scheme, &authority[..end])?;
            url.has_user = authority[..end].contains('@');
        }
        url.path = unescape(path, Component::Path)?;
        if escape(&url.path, Component::Path) != path {
            url.raw_path = path.to_owned();
        }
        Some(url)
    }

    pub(super) fn has_scheme(&self) -> bool {
        !self.scheme.is_empty()
    }

    /// The JSON form of Go's `url.URL`.
    pub(super) fn value(&self) -> Value {
        object([
            ("Scheme", self.scheme.as_str().into()),
            ("Opaque", self.opaque.as_str().into()),
            ("User", if self.has_user { object([]) } else { Value::Null }),
            ("Host", self.host.as_str().into()),
            ("Path", self.path.as_str().into()),
            ("RawPath", self.raw_path.as_str().into()),
            ("RawQuery", self.query.as_str().into()),
            ("Fragment", self.fragment.as_str().into()),
            ("RawFragment", "".into()),
            ("ForceQuery", false.into()),
            ("OmitHost", (self.host.is_empty() && !self.scheme.is_empty() && self.path.starts_with('/')).into()),
        ])
    }

    /// The percent-encoded path.
    pub(super) fn escaped_path(&self) -> String {
        let is_allowed = |byte: u8| b"!$&'()*+,;=:@[]%".contains(&byte) || !must_escape(byte, Component::Path);
        if !self.raw_path.is_empty() && self.raw_path.bytes().all(is_allowed) {
            return self.raw_path.clone();
        }
        if self.path == "*" { self.path.clone() } else { escape(&self.path, Component::Path) }
    }

    fn host_and_port(&self) -> (&str, &str) {
        let (host, port) = match self.host.rfind(':') {
            Some(colon) if is_port(&self.host[colon..]) => (&self.host[..colon], &self.host[colon + 1..]),
            _ => (self.host.as_str(), ""),
        };
        (host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host), port)
    }
}

/// Splits off the scheme. `None` if the URL starts with a colon.
fn scheme(address: &str) -> Option<(&str, &str)> {
    let end = address.find(|it: char| !it.is_ascii_alphanumeric() && !matches!(it, '+' | '-' | '.'));
    match end {
        Some(0) if address.starts_with(':') => None,
        Some(end) if address[end..].starts_with(':') && address.as_bytes()[0].is_ascii_alphabetic() => {
            Some((&address[..end], &address[end + 1..]))
        }
        _ => Some(("", address)),
    }
}

fn host(scheme: &str, authority: &str) -> Option<String> {
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:~!$&'()*+,;=%@".contains(&byte);
    if !user.bytes().all(is_allowed) || unescape(user, Component::User).is_none() {
        return None;
    }
    match host.rfind('[') {
        Some(0) => {}
        Some(_) => return None,
        None => {
            let strict = matches!(scheme, "http" | "https");
            let colon = if strict { host.find(':') } else { host.rfind(':') };
            let is_host_valid = colon.is_none_or(|colon| is_port(&host[colon..]));
            return if is_host_valid { unescape(host, Component::Host) } else { None };
        }
    }
    let end = host.rfind(']')?;
    let address = &host[1..end];
    let port = &host[end + 1..];
    // `%25` starts the IPv6 zone, which allows more escapes.
    let (address, zone) = address.split_at(address.find("%25").unwrap_or(address.len()));
    let address = unescape(address, Component::Host)?;
    let zone = unescape(zone, Component::User)?;
    let is_host_valid = address.parse::<Ipv6Addr>().is_ok() && is_port(port) && zone != "%";
    is_host_valid.then(|| format!("[{address}{zone}]{port}"))
}

fn is_port(text: &str) -> bool {
    text.is_empty() || text.strip_prefix(':').is_some_and(|port| port.bytes().all(|byte| byte.is_ascii_digit()))
}

pub(super) fn parse(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    let url = Url::parse(text)?;
    let (host, port) = url.host_and_port();
    let raw_path = if url.raw_path.is_empty() { &url.path } else { &url.raw_path };
    let parts = [
        ("scheme", url.scheme.as_str()),
        ("hostname", host),
        ("port", port),
        ("path", &url.path),
        ("raw_path", if url.path.is_empty() { "" } else { raw_path }),
        ("raw_query", &url.query),
        ("fragment", &url.fragment),
    ];
    let Value::Object(mut parts) = object(parts.map(|(name, component)| (name, component.into()))) else { return None };
    parts.retain(|_, component| component.text() != Some(""));
    Some(Value::Object(parts))
}

pub(super) fn is_valid(operands: &[Value]) -> Option<Value> {
    let [text] = operands else { return None };
    Some(text.text().is_some_and(|text| !text.is_empty() && Url::parse(text).is_some()).into())
}

pub(super) fn encode(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    Some(escape(text, Component::Query).into())
}

pub(super) fn decode(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    unescape(text, Component::Query).map(Value::from)
}

pub(super) fn encode_object(operands: &[Value]) -> Option<Value> {
    let Value::Object(members) = plain(operands.first()?) else { return None };
    let mut parameters = Vec::new();
    for (name, value) in &members {
        let name = escape(name.text()?, Component::Query);
        for value in value.text().map(|text| vec![text]).or_else(|| value.texts())? {
            parameters.push(format!("{name}={}", escape(value, Component::Query)));
        }
    }
    Some(parameters.join("&").into())
}

pub(super) fn decode_object(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    let mut parameters: BTreeMap<Value, Value> = BTreeMap::new();
    for (index, parameter) in text.split('&').enumerate() {
        if index >= PARAMETER_COUNT_MAX || parameter.contains(';') {
            return None;
        }
        if parameter.is_empty() {
            continue;
        }
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let name = unescape(name, Component::Query)?;
        let value = unescape(value, Component::Query)?;
        if let Value::Array(values) = parameters.entry(name.into()).or_insert_with(|| Value::Array(Vec::new())) {
            values.push(value.into());
        }
    }
    Some(Value::Object(parameters))
}
