//! Redpanda transforms, whose output determines the verdict.

use std::sync::LazyLock;

use arqon_overseer::{Evaluation, Event, Policy, Settings, Verdict};

static MASK: LazyLock<Policy> =
    LazyLock::new(|| Policy::new(include_bytes!("../policies/mask.wasm"), &Settings::default()).unwrap());

fn evaluate(payload: &str) -> Evaluation {
    let headers = vec![("traceparent", "00-1"), ("empty", "")];
    let event = Event { topic: "prompts", key: b"ada", headers, payload: payload.as_bytes(), ..Event::default() };
    MASK.evaluate("acme", &event)
}

#[test]
fn transform_output_determines_the_verdict() {
    assert_eq!(evaluate("3 cats").verdict, Verdict::Allow);
    assert_eq!(evaluate("card 4111 1111, 3 cats").verdict, Verdict::Redact(b"card # #, 3 cats".to_vec()));
    assert_eq!(evaluate("").verdict, Verdict::Quarantine);
    let blocked = evaluate("my passport");
    assert_eq!((blocked.verdict, blocked.reasons), (Verdict::Block, vec!["documents are not drawn here".to_owned()]));
}

#[test]
fn panicking_transform_blocks_and_reports_its_stderr() {
    let event = Event { topic: "prompts", payload: b"\xff", ..Event::default() };
    let evaluation = MASK.evaluate("acme", &event);
    assert_eq!(evaluation.verdict, Verdict::Block);
    assert!(evaluation.reasons.iter().any(|reason| reason.contains("mask.rs")), "{:?}", evaluation.reasons);
}

#[test]
fn a_transform_has_no_entrypoint() {
    let settings = Settings { entrypoint: Some("a/b".to_owned()), ..Settings::default() };
    let error = Policy::new(include_bytes!("../policies/mask.wasm"), &settings).unwrap_err().to_string();
    assert!(error.contains("transform") && error.contains("a/b"), "{error}");
}
