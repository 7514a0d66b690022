//! The list of changes, rankings, and reruns of the old version.

use arqon_compare::{Call, Calls, Class, Decision, ReasonKind, Subject};
use serde_json::json;

use super::*;

fn reasons(summary: &Summary) -> Vec<ReasonKind> {
    summary.verdict.reasons.iter().map(|reason| reason.kind).collect()
}

fn calling(result: &str, target: &str, arguments: &str) -> Outcome {
    let call =
        Call { target: target.into(), digest: arguments.into(), arguments: succeeded(arguments), ..Call::default() };
    Outcome { calls: Calls { made: vec![call], ..Calls::default() }, ..succeeded(result) }
}

#[test]
fn every_changed_path_is_listed_and_a_changed_call_has_all_its_arguments() {
    let result = |value: u32| json!(serde_json::Map::from_iter((0..150).map(|it| (format!("f{it}"), json!(value)))));
    let old = calling(&result(1).to_string(), "pay", r#"{"amount":9,"approved":true}"#);
    let new = calling(&result(2).to_string(), "pay", r#"{"amount":9,"approved":false}"#);
    let summary = compared("", &[(Some(old), Some(new), None)]);
    assert_eq!((summary.paths.len(), summary.changes.len()), (100, 151));
    assert_eq!(summary.changes[150].subject, Subject::Argument { target: "pay".into(), path: "approved".into() });
    let arguments = json!([
        { "name": "amount", "old": "9", "new": "9", "is_changed": false },
        { "name": "approved", "old": "true", "new": "false", "is_changed": true },
    ]);
    assert_eq!(json!(summary.worst[0].calls), json!([{ "target": "pay", "kind": "changed", "arguments": arguments }]));
}

#[test]
fn a_ranking_with_constant_keys_must_keep_its_order_but_a_record_need_not() {
    for (old, new, is_lost) in [
        (r#"{"a":10,"b":20,"c":30}"#, r#"{"c":30,"b":20,"a":10}"#, true),
        (r#"{"yes":1.9,"no":0.1}"#, r#"{"no":0.1,"yes":1.9}"#, true),
        (r#"{"min":1,"max":7}"#, r#"{"max":7,"min":1}"#, false),
        (r#"{"net":10,"total":12,"tax":2}"#, r#"{"net":10,"tax":2,"total":12}"#, false),
    ] {
        let summary = compared("", &vec![(Some(succeeded(old)), Some(succeeded(new)), None); 20]);
        assert_eq!(reasons(&summary) == [ReasonKind::Reordered], is_lost, "{old}");
        assert_eq!(summary.changes.first().map(|change| change.jobs), is_lost.then_some(20));
    }
}

#[test]
fn a_lost_ranking_says_how_it_was_sorted() {
    let [ascending, descending] = [r#"{"a":1,"b":2,"c":3}"#, r#"{"c":3,"b":2,"a":1}"#];
    for (old, new, direction) in [(ascending, descending, "ascending"), (descending, ascending, "descending")] {
        let summary = compared("", &vec![(Some(succeeded(old)), Some(succeeded(new)), None); 20]);
        let message = summary.changes[0].subject.to_string();
        assert!(message.ends_with(&format!("they were sorted by {direction} value")), "{message}");
    }
}

#[test]
fn a_rerun_is_the_reference_unless_only_it_fails_or_the_new_version_repeats_the_record() {
    use ReasonKind::{BaselineNeeded, Changed, NewlyFailing, NothingCompared};
    let outcome = |text: &str| if text.is_empty() { failed("down") } else { succeeded(text) };
    for (recorded, rerun, new, expected) in [
        ("[1]", "[2]", "[2]", &[][..]),
        ("[1]", "[2]", "[ 1]", &[]),
        ("[1]", "[1]", "[2]", &[Changed]),
        ("[1]", "[2]", "[3]", &[BaselineNeeded]),
        (r#"{"a":1,"b":1}"#, r#"{"a":2,"b":1}"#, r#"{"a":2,"b":2}"#, &[Changed]),
        ("[1]", "", "[2]", &[Changed]),
        ("[1]", "[1]", "", &[NewlyFailing, NothingCompared]),
        ("[1]", "", "", &[NothingCompared]),
    ] {
        let mut comparison = Comparison::new(Rules::default()).unwrap();
        comparison.put_new(job(0), &outcome(new)).unwrap();
        comparison.put_rerun(job(0), &outcome(rerun), &outcome(recorded)).unwrap();
        assert_eq!(reasons(&comparison.finish().unwrap()), expected, "{recorded} {rerun} {new}");
    }
}

#[test]
fn a_partial_job_is_changed_or_unjudged_but_never_equal() {
    for (arguments, class, decision) in
        [("[1]", None, Decision::Inconclusive), ("[2]", Some(Class::Changed), Decision::Fail)]
    {
        let mut comparison = Comparison::new(Rules::default()).unwrap();
        let [old, new] = ["[1]", arguments].map(|arguments| calling("", "pay", arguments));
        assert_eq!(comparison.put_partial(job(0), [&old, &new], "it stopped").unwrap(), class);
        assert_eq!(comparison.finish().unwrap().verdict.decision, decision);
    }
}
