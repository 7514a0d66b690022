//! Rules that match nothing or cannot be applied are reported.

use arqon_compare::{About, html, junit, markdown, terminal};

use super::*;

const RESULT: &str = r#"{"n":1,"s":"a b","v":[1,2],"items":[{"id":1},{"id":2}],"audio":"AAAA"}"#;

/// The warnings for a job whose old and new results are identical.
fn warnings(rules: &str, payload: &str) -> Vec<String> {
    let summary = compared(rules, &[(Some(succeeded(payload)), Some(succeeded(payload)), None)]);
    summary.rule_warnings.iter().map(ToString::to_string).collect()
}

#[test]
fn every_kind_of_entry_is_reported_when_it_has_no_effect() {
    for (entries, payload, expected) in [
        ("ignore=['m']", RESULT, r#"ignore "m" in the rule for schema "*" matched nothing"#),
        ("ignore=['(artifacts)']", RESULT, "no result has artifacts"),
        ("ignore=['v[2]']", RESULT, "matched nothing"),
        ("ignore=['**']", RESULT, "accepts everything"),
        ("unordered=['w']", RESULT, "matched nothing"),
        ("unordered=['n']", RESULT, "could not be applied to 1 job: in job 0/0, the value is a number, not an array"),
        ("by_key=[{path='items',key='ID'}]", RESULT, r#"an element has no field "ID""#),
        ("tolerance=[{path='s',absolute=1}]", RESULT, "the value is a string, not a number"),
        ("tolerance=[{path='v',absolute=1}]", RESULT, "append [*]"),
        ("tolerance=[{path='n',relative=2}]", RESULT, "accepts everything"),
        ("tolerance=[{path='**',absolute=1},{path='n',absolute=0}]", RESULT, "takes precedence"),
        ("ignore=['items']\ntolerance=[{path='items[*].id',absolute=0}]", RESULT, "takes precedence"),
        ("cosine=[{path='$',at_least=0.9}]", RESULT, "the value is an object, not an array of numbers"),
        ("cosine=[{path='items',at_least=0.9}]", RESULT, "elements that are not numbers"),
        ("cosine=[{path='$',at_least=0.9}]", "plain text", "the payload is not JSON"),
        ("ignore=['n']", r#"{"n":NaN}"#, "the payload is not JSON: expected value at line 1 column 6"),
        ("bits=[{path='s',at_most=0.1}]", RESULT, "not base64"),
        ("bits=[{path='v',at_most=0.1}]", RESULT, "not a base64 string"),
        ("bits=[{path='$',at_most=0.1}]\nignore=['n']", RESULT, "takes precedence"),
    ] {
        let warnings = warnings(&format!("[[rule]]\nschema='*'\n{entries}"), payload);
        assert!(matches!(&warnings[..], [warning] if warning.contains(expected)), "{entries}: {warnings:?}");
    }
}

#[test]
fn entries_that_apply_are_not_reported() {
    let rules = "[[rule]]\nschema='order.*'\nignore=['s','(schema)']\nby_key=[{path='items',key='id'}]\n\
        tolerance=[{path='**',absolute=1}]\ncosine=[{path='v',at_least=0.9}]\nbits=[{path='audio',at_most=0.1}]";
    assert_eq!(warnings(rules, RESULT), [""; 0]);
    let added =
        compared("[[rule]]\nschema='*'\nignore=['b']", &[(Some(succeeded("{}")), Some(succeeded(r#"{"b":1}"#)), None)]);
    assert_eq!(added.rule_warnings, [], "the field exists only in the new version");
}

#[test]
fn a_rule_for_another_schema_is_reported() {
    let warnings =
        warnings("[[rule]]\nschema='oder.*'\n[[rule]]\nschema='*'\n[[rule]]\nschema='order.v1'\nexact=true", "{}");
    assert_eq!(
        warnings,
        [
            r#"the rule for schema "oder.*" matched nothing: the results have the schema "order.v1""#,
            r#"the rule for schema "order.v1" matched nothing: an earlier rule takes precedence"#,
        ]
    );
}

#[test]
fn every_report_has_the_warnings() {
    let summary =
        compared("[[rule]]\nschema='*'\nignore=['mistyped']", &[(Some(succeeded("{}")), Some(succeeded("{}")), None)]);
    let about = About::default();
    let json = serde_json::to_string(&summary).unwrap();
    for report in
        [terminal(&summary, &about, false), markdown(&summary, &about), junit(&summary, &about), html(&summary, &about)]
    {
        assert!(report.contains("mistyped") && report.contains("matched nothing"), "{report}");
    }
    assert!(json.contains(r#""path":"mistyped","problem":"matched_nothing""#), "{json}");
}
