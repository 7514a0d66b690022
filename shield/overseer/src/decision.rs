//! Maps an OPA policy's result to a verdict. Policies are written for many hosts, so the common forms are supported:
//!
//! | result | verdict |
//! |---|---|
//! | `true`; an empty set or array | ALLOW |
//! | `false`; a non-empty set or array | BLOCK, with the members as reasons |
//! | `"ALLOW"`, `"BLOCK"`, `"QUARANTINE"` | as named |
//! | `{"verdict": ..., "reason": ..., "payload": ...}` | as named |
//! | `{"allow": true}`, with no member that denies | ALLOW |
//! | undefined, or anything else | BLOCK |
//!
//! For a deny-style rule, such as `deny` or `violation`, `true` and `false` are inverted. An object with only an empty
//! `deny` blocks, because it may be a package whose `allow` is undefined.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{Evaluation, Verdict};

/// Prefixes that mark a rule name as deny-style.
const DENY_PREFIXES: [&str; 5] = ["deny", "denied", "violation", "block", "reject"];
/// Object members that hold reasons.
const REASON_KEYS: [&str; 7] = ["reason", "reasons", "msg", "message", "messages", "error", "errors"];
const EXCERPT_SIZE_MAX: usize = 200;

type Object<'a> = BTreeMap<String, &'a RawValue>;

#[derive(Deserialize)]
struct ResultEntry<'a> {
    #[serde(borrow)]
    result: &'a RawValue,
}

/// The verdict in a result set of `rule`.
pub(crate) fn read(results: &[u8], rule: &str) -> Evaluation {
    match serde_json::from_slice::<Vec<ResultEntry<'_>>>(results) {
        Ok(entries) => match entries.as_slice() {
            [] => Evaluation::block(format!("{rule} is undefined for this event")),
            [entry] => value(entry.result, denies(rule), rule),
            _ => Evaluation::block(format!("{rule} has more than one result")),
        },
        Err(_) => Evaluation::block(format!("the result of {rule} is not valid JSON")),
    }
}

fn denies(rule: &str) -> bool {
    let name = rule.rsplit('/').next().unwrap_or_default();
    DENY_PREFIXES.iter().any(|prefix| name.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix)))
}

fn value(result: &RawValue, denies: bool, rule: &str) -> Evaluation {
    let text = result.get();
    if let Ok(flag) = text.parse::<bool>() {
        let verdict = if flag == denies { Verdict::Block } else { Verdict::Allow };
        let details = if verdict == Verdict::Block { vec![format!("{rule} is {flag}")] } else { Vec::new() };
        return Evaluation::new(verdict, details);
    }
    if let Ok(members) = serde_json::from_str::<Vec<&RawValue>>(text) {
        let verdict = if members.is_empty() { Verdict::Allow } else { Verdict::Block };
        // Sets are unordered.
        let mut reasons: Vec<_> = members.into_iter().map(reason).collect();
        reasons.sort();
        return Evaluation::new(verdict, reasons);
    }
    if let Ok(object) = serde_json::from_str::<Object<'_>>(text) {
        return decision(&object).unwrap_or_else(|| unrecognized(text, rule));
    }
    match serde_json::from_str::<String>(text).ok().and_then(|name| parse_verdict(&name, None)) {
        Some(verdict) => Evaluation::new(verdict, Vec::new()),
        None => unrecognized(text, rule),
    }
}

fn unrecognized(text: &str, rule: &str) -> Evaluation {
    let excerpt = &text[..text.floor_char_boundary(EXCERPT_SIZE_MAX)];
    Evaluation::block(format!("{rule} returned {excerpt}, which is not a verdict"))
}

/// Reads a decision object, or a package that contains decision rules.
fn decision(object: &Object<'_>) -> Option<Evaluation> {
    let mut reasons: Vec<String> =
        REASON_KEYS.iter().filter_map(|name| object.get(*name)).flat_map(|it| all(it)).collect();
    let mut denied = false;
    for (name, value) in object.iter().filter(|(name, _)| denies(name)) {
        let details = all(value);
        if value.get() != "false" && !matches!(value.get(), "null" | "[]" | "{}") {
            denied = true;
            reasons.extend(if value.get() == "true" { vec![format!("{name} is true")] } else { details });
        }
    }
    if denied {
        return Some(Evaluation::new(Verdict::Block, reasons));
    }
    let payload = object.get("payload").copied();
    if let Some(verdict) = object.get("verdict") {
        let name: String = serde_json::from_str(verdict.get()).ok()?;
        return Some(match parse_verdict(&name, payload) {
            Some(verdict) => Evaluation::new(verdict, reasons),
            None if name.eq_ignore_ascii_case("ALLOW_WITH_REDACTION") => {
                Evaluation::block("ALLOW_WITH_REDACTION requires a payload")
            }
            None => return None,
        });
    }
    let allow = object.get("allow").or_else(|| object.get("allowed"))?;
    match (allow.get(), payload) {
        ("true", None) => Some(Evaluation::new(Verdict::Allow, reasons)),
        ("false", _) => {
            if reasons.is_empty() {
                reasons.push("allow is false".to_owned());
            }
            Some(Evaluation::new(Verdict::Block, reasons))
        }
        _ => None,
    }
}

/// Parses a verdict name. An allow verdict with a payload is a redaction.
fn parse_verdict(name: &str, payload: Option<&RawValue>) -> Option<Verdict> {
    match (name.to_uppercase().as_str(), payload) {
        ("ALLOW" | "ALLOW_WITH_REDACTION", Some(payload)) => Some(Verdict::Redact(payload.get().as_bytes().to_vec())),
        ("ALLOW", None) => Some(Verdict::Allow),
        ("BLOCK", _) => Some(Verdict::Block),
        ("QUARANTINE", _) => Some(Verdict::Quarantine),
        _ => None,
    }
}

/// One reason, or those of a list.
fn all(value: &RawValue) -> Vec<String> {
    match serde_json::from_str::<Vec<&RawValue>>(value.get()) {
        Ok(members) => members.into_iter().map(reason).collect(),
        Err(_) => vec![reason(value)],
    }
}

/// A human-readable reason: a string, or the message member of an object.
fn reason(value: &RawValue) -> String {
    if let Ok(text) = serde_json::from_str(value.get()) {
        return text;
    }
    let object: Object<'_> = serde_json::from_str(value.get()).unwrap_or_default();
    let flag = REASON_KEYS.iter().find_map(|name| serde_json::from_str(object.get(*name)?.get()).ok());
    flag.unwrap_or_else(|| value.get().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluate(rule: &str, result: &str) -> (Verdict, String) {
        let Evaluation { verdict, reasons, .. } = read(format!(r#"[{{"result":{result}}}]"#).as_bytes(), rule);
        (verdict, reasons.join("; "))
    }

    #[test]
    fn common_result_forms_map_to_verdicts() {
        let redact = |payload: &str| Verdict::Redact(payload.into());
        for (rule, result, verdict, reasons) in [
            ("a/allow", "true", Verdict::Allow, ""),
            ("a/allow", "false", Verdict::Block, "a/allow is false"),
            ("a/deny", "true", Verdict::Block, "a/deny is true"),
            ("a/deny", "false", Verdict::Allow, ""),
            ("a/deny", "[]", Verdict::Allow, ""),
            ("a/violation", r#"[{"msg":"late","details":{}},"big"]"#, Verdict::Block, "big; late"),
            ("a/decision", r#""QUARANTINE""#, Verdict::Quarantine, ""),
            ("a/decision", r#"{"verdict":"block","reason":"late"}"#, Verdict::Block, "late"),
            ("a/decision", r#"{"verdict":"QUARANTINE","reasons":["a","b"]}"#, Verdict::Quarantine, "a; b"),
            ("a/decision", r#"{"verdict":"ALLOW_WITH_REDACTION","payload":{"n":1e400}}"#, redact(r#"{"n":1e400}"#), ""),
            ("a", r#"{"allow":true,"deny":[],"limits":{"volts":2}}"#, Verdict::Allow, ""),
            ("a", r#"{"allow":true,"deny":["late"]}"#, Verdict::Block, "late"),
            ("a", r#"{"allow":false}"#, Verdict::Block, "allow is false"),
        ] {
            assert_eq!(evaluate(rule, result), (verdict, reasons.to_owned()), "{rule} {result}");
        }
    }

    /// Each of these may be a bug in the policy.
    #[test]
    fn undefined_or_unrecognized_results_block() {
        assert_eq!(read(b"[]", "a/allow").verdict, Verdict::Block);
        for result in [
            "null",
            "1",
            "{}",
            r#""yes""#,
            r#"{"deny":[]}"#,
            r#"{"allow":"true"}"#,
            r#"{"verdict":"MAYBE"}"#,
            r#"{"verdict":"ALLOW_WITH_REDACTION"}"#,
            r#"{"verdict":"ALLOW","deny":["late"]}"#,
        ] {
            let (verdict, reasons) = evaluate("a", result);
            assert!(verdict == Verdict::Block && !reasons.is_empty(), "{result}: {reasons}");
        }
    }
}
