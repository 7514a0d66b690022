//! OPA-compiled policies return the same verdicts as `opa`.

use std::sync::LazyLock;

use arqon_overseer::{Evaluation, Event, Input, Policy, Settings, Verdict};

static PULSE_LIMITS: LazyLock<Policy> = LazyLock::new(|| {
    let settings = Settings { input: Input::Payload, ..Settings::default() };
    Policy::new(include_bytes!("../policies/pulse_limits.wasm"), &settings).unwrap()
});
static PROMPTS: LazyLock<Policy> =
    LazyLock::new(|| Policy::new(include_bytes!("../policies/prompts.wasm"), &Settings::default()).unwrap());

fn evaluate(policy: &Policy, payload: &str) -> Evaluation {
    policy.evaluate("acme", &Event { topic: "jobs", payload: payload.as_bytes(), ..Event::default() })
}

#[test]
fn a_deny_rule_blocks_with_its_reasons() {
    let allowed = evaluate(&PULSE_LIMITS, r#"{"device":"speaker","volts":1,"amperes":0.1,"seconds":1}"#);
    assert_eq!((allowed.verdict, allowed.reasons.len()), (Verdict::Allow, 0));
    let too_strong = evaluate(&PULSE_LIMITS, r#"{"device":"laser","volts":6,"amperes":0.01,"seconds":0.2}"#);
    assert_eq!(too_strong.verdict, Verdict::Block);
    assert_eq!(too_strong.reasons, ["0.012 J is more than the 0.002 J that a laser may get", "6 V at the laser"]);
    let empty = evaluate(&PULSE_LIMITS, "{}");
    assert_eq!((empty.verdict, empty.reasons), (Verdict::Block, vec!["a pulse names its device".to_owned()]));
}

#[test]
fn redaction_keeps_number_precision() {
    let payload = r#"{"prompt":"my card 4111 1111 1111 1111 please","size":3,"seed":123456789012345678901234567890}"#;
    let Evaluation { verdict: Verdict::Redact(payload), .. } = evaluate(&PROMPTS, payload) else {
        panic!("not redacted")
    };
    let payload = String::from_utf8(payload).unwrap();
    let mut members: Vec<_> = payload.trim_matches(['{', '}']).split(',').collect();
    members.sort_unstable();
    let expected = [r#""prompt":"my card [card] please""#, r#""seed":123456789012345678901234567890"#, r#""size":3"#];
    assert_eq!(members, expected);
    assert_eq!(evaluate(&PROMPTS, r#"{"prompt":"a cat"}"#).verdict, Verdict::Allow);
    let blocked = evaluate(&PROMPTS, r#"{"prompt":"a Passport"}"#);
    assert_eq!((blocked.verdict, blocked.reasons), (Verdict::Block, vec!["documents are not drawn here".to_owned()]));
    assert_eq!(evaluate(&PROMPTS, r#"{"size":3}"#).verdict, Verdict::Quarantine);
}

#[test]
fn policy_reads_the_data_in_its_bundle() {
    let settings = Settings { input: Input::Payload, ..Settings::default() };
    let policy = Policy::new(include_bytes!("../policies/storage.tar.gz"), &settings).unwrap();
    assert_eq!(evaluate(&policy, r#"{"bucket":"notes","size":10}"#).verdict, Verdict::Allow);
    let large = evaluate(&policy, r#"{"bucket":"notes","size":11}"#);
    assert_eq!((large.verdict, large.reasons), (Verdict::Block, vec!["notes may hold 10 bytes".to_owned()]));
}

#[test]
fn a_tombstone_is_evaluated_with_a_null_payload() {
    let tombstone = Event { key: b"ada", is_tombstone: true, ..Event::default() };
    assert_eq!(PULSE_LIMITS.evaluate("acme", &tombstone).reasons, ["a pulse names its device"]);
    assert_eq!(PROMPTS.evaluate("acme", &tombstone).verdict, Verdict::Quarantine);
}

#[test]
fn invalid_json_is_blocked() {
    for payload in ["", "{\"prompt\":\"a cat\"", "{\"prompt\":\"a cat\"} x", "{'prompt':1}", "\u{feff}{}"] {
        let evaluation = evaluate(&PULSE_LIMITS, payload);
        assert_eq!(evaluation.verdict, Verdict::Block);
        assert!(evaluation.reasons[0].contains("JSON"), "{payload}: {:?}", evaluation.reasons);
    }
}

#[test]
fn unknown_entrypoint_error_lists_the_available_ones() {
    let settings = Settings { entrypoint: Some("rig/pulse/allow".to_owned()), ..Settings::default() };
    let error = Policy::new(include_bytes!("../policies/pulse_limits.wasm"), &settings).unwrap_err().to_string();
    assert!(error.contains("rig/pulse/allow") && error.contains("rig/pulse/deny"), "{error}");
}
