//! `semver.compare` and `semver.is_valid`.

use semver::{Prerelease, Version};

use super::Value;

/// OPA allows a leading `v`, and stores numbers as `i64`.
fn parse(text: &str) -> Option<Version> {
    let mut version = Version::parse(text.strip_prefix('v').unwrap_or(text)).ok()?;
    i64::try_from(version.major.max(version.minor).max(version.patch)).ok()?;
    // A larger number in a pre-release identifier is valid, and compares as `i64::MAX`.
    let clamp = |identifier: &str| {
        let is_number = !identifier.is_empty() && identifier.bytes().all(|byte| byte.is_ascii_digit());
        if is_number { identifier.parse().unwrap_or(i64::MAX).to_string() } else { identifier.to_owned() }
    };
    version.pre = Prerelease::new(&version.pre.split('.').map(clamp).collect::<Vec<_>>().join(".")).ok()?;
    Some(version)
}

pub(super) fn compare(operands: &[Value]) -> Option<Value> {
    let [Value::String(left), Value::String(right)] = operands else { return None };
    Some((parse(left)?.cmp_precedence(&parse(right)?) as i64).into())
}

pub(super) fn is_valid(operands: &[Value]) -> Option<Value> {
    let [text] = operands else { return None };
    Some(text.text().and_then(parse).is_some().into())
}
