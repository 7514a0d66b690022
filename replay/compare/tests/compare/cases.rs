//! Table-driven tests of equality under each kind of rule.

use arqon_compare::Class;

use super::*;

/// Rules, old payload, new payload, verdict.
const CASES: &[(&str, &str, &str, &str)] = &[
    // Without rules.
    ("", r#"{"a":1,"b":[true,null]}"#, r#" {"b": [true, null], "a": 1.0} "#, "equal"),
    ("", r#"{"a":"\u00e9"}"#, r#"{"a":"é"}"#, "equal"),
    ("", r#"{"a":1,"a":2}"#, r#"{"a":2}"#, "equal"),
    ("", r#"{"a":1}"#, r#"{"a":"1"}"#, "changed: a"),
    ("", r#"{"a":null}"#, "{}", "changed: a"),
    ("", r#"{"a":{"b":1}}"#, r#"{"a":[1]}"#, "changed: a"),
    ("", "[1,2]", "[1,2,3]", "changed: [*]"),
    ("", "[]", "{}", "changed: $"),
    ("", "1", "1.0", "changed: $"),
    ("", "text", "text ", "changed: $"),
    ("", r#"{"a.b":1,"c d":{"$":2}}"#, r#"{"a.b":2,"c d":{"$":3}}"#, r#"changed: "a.b", "c d"."$""#),
    ("", r#"{"a":1e999}"#, r#"{"a":1e998}"#, "changed: a"),
    // Numbers.
    ("tolerance=[{path='a',absolute=0.01}]", r#"{"a":1.10}"#, r#"{"a":1.11}"#, "equal"),
    ("tolerance=[{path='a',absolute=0.01}]", r#"{"a":1.10}"#, r#"{"a":1.1101}"#, "changed: a"),
    ("tolerance=[{path='a',absolute=0.01}]", r#"{"b":1.10}"#, r#"{"b":1.11}"#, "changed: b"),
    ("tolerance=[{path='**',relative=0.01}]", r#"{"a":[{"b":-100}]}"#, r#"{"a":[{"b":-99}]}"#, "equal"),
    ("tolerance=[{path='**',relative=0.01}]", r#"{"a":0}"#, r#"{"a":1e-300}"#, "changed: a"),
    ("tolerance=[{path='a',absolute=0},{path='**',absolute=9}]", r#"{"a":1,"b":1}"#, r#"{"a":2,"b":2}"#, "changed: a"),
    ("tolerance=[{path='**',relative=2}]", r#"{"a":1e999}"#, r#"{"a":1e998}"#, "changed: a"),
    ("tolerance=[{path='$',absolute=1}]", "20.5", "21", "equal"),
    // Ignored paths.
    ("ignore=['a']", r#"{"a":{"b":1}}"#, r#"{"a":{"b":2}}"#, "equal"),
    ("ignore=['a']", r#"{"a":1}"#, "{}", "equal"),
    ("ignore=['a.b']", r#"{"a":{"b":1,"c":1}}"#, r#"{"a":{"b":2,"c":2}}"#, "changed: a.c"),
    ("ignore=['**.t']", r#"{"t":1,"a":[{"t":1}]}"#, r#"{"t":2,"a":[{"t":2}]}"#, "equal"),
    ("ignore=['$']", "anything", "else", "equal"),
    // Unordered arrays.
    ("unordered=['a']", r#"{"a":[1,"x",{"b":1,"c":2}]}"#, r#"{"a":[{"c":2.0,"b":1},"x",1.0]}"#, "equal"),
    ("unordered=['a']", r#"{"a":[1,1,2]}"#, r#"{"a":[1,2,2]}"#, "changed: a[*]"),
    ("unordered=['a']", r#"{"a":[[1,2]]}"#, r#"{"a":[[2,1]]}"#, "changed: a[*]"),
    (
        "unordered=['a']\nignore=['a[*].t']",
        r#"{"a":[{"t":1,"i":1},{"t":2,"i":2}]}"#,
        r#"{"a":[{"t":9,"i":2},{"i":1}]}"#,
        "equal",
    ),
    (
        "unordered=['a']\ntolerance=[{path='a[*]',absolute=0.1}]",
        r#"{"a":[10,2,1,-0.0]}"#,
        r#"{"a":[0,1.05,1.95,10.1]}"#,
        "equal",
    ),
    ("unordered=['a']\ntolerance=[{path='a[*]',absolute=0.1}]", r#"{"a":[1,2]}"#, r#"{"a":[1,1]}"#, "changed: a[*]"),
    (
        "unordered=['**']\ntolerance=[{path='**.p',absolute=0.1}]",
        r#"{"a":[{"i":1,"p":1,"t":[[1,2],[3]]},{"i":2,"p":1}]}"#,
        r#"{"a":[{"i":2,"p":1.1},{"i":1,"p":0.9,"t":[[3],[2,1]]}]}"#,
        "equal",
    ),
    // Arrays matched by key.
    (
        "by_key=[{path='a',key='k.id'}]",
        r#"{"a":[{"k":{"id":1},"v":1},{"k":{"id":2},"v":2}]}"#,
        r#"{"a":[{"k":{"id":2},"v":2},{"k":{"id":1.0},"v":3}]}"#,
        "changed: a[*].v",
    ),
    ("by_key=[{path='a',key='id'}]", r#"{"a":[{"id":1},{"id":2}]}"#, r#"{"a":[{"id":2}]}"#, "changed: a[*]"),
    (
        "by_key=[{path='a',key='id'}]",
        r#"{"a":[{"id":1,"v":1},{"id":1,"v":2},3]}"#,
        r#"{"a":[3,{"id":1,"v":1},{"id":1,"v":2}]}"#,
        "equal",
    ),
    // Vectors.
    ("cosine=[{path='v',at_least=0.99}]", r#"{"v":[1,2]}"#, r#"{"v":[2,4.1]}"#, "equal"),
    ("cosine=[{path='v',at_least=0.99}]", r#"{"v":[1,2],"w":1}"#, r#"{"v":[2,1],"w":2}"#, "changed: v, w"),
    ("cosine=[{path='v',at_least=-1}]", r#"{"v":[1,2]}"#, r#"{"v":[1]}"#, "changed: v"),
    ("cosine=[{path='v',at_least=-1}]", r#"{"v":[1,"2"]}"#, r#"{"v":[1,2]}"#, "changed: v"),
    ("cosine=[{path='$',at_least=0.99}]", "[1,2]", "[1,2.001]", "equal"),
    ("cosine=[{path='**.v',at_least=1}]", r#"[{"v":[0.1,0.7],"w":0}]"#, r#"[{"v":[0.1,0.70],"w":0.0}]"#, "equal"),
    ("cosine=[{path='**',at_least=0.99}]", r#"[{"v":[1,2]},"a"]"#, r#"[{"v":[1,2.001]},"a"]"#, "equal"),
    // Elements by index.
    ("ignore=['$[1]']", "[1,2,3]", "[1,9,3]", "equal"),
    ("tolerance=[{path='a[1]',absolute=1}]", r#"{"a":[1,2]}"#, r#"{"a":[2,2]}"#, "changed: a[*]"),
    // Bit-error rate.
    ("bits=[{path='$',at_most=0.125}]", "a", "c", "equal"),
    ("bits=[{path='$',at_most=0.1}]", "a", "c", "changed: $"),
    ("bits=[{path='$',at_most=0.4}]", "aa", "a", "changed: $"),
    ("bits=[{path='s',at_most=0.1}]", r#"{"s":"AAAA"}"#, r#"{"s":"AAAB"}"#, "equal"),
    ("bits=[{path='s',at_most=0}]", r#"{"s":"_-8="}"#, r#"{"s":"/+8"}"#, "equal"),
    ("bits=[{path='s',at_most=1}]", r#"{"s":"AAAA"}"#, r#"{"s":"not base64"}"#, "changed: s"),
    // Bytes.
    ("exact=true", "[1]", "[1]", "equal"),
    ("exact=true", "[1]", "[1 ]", "changed: $"),
];

#[test]
fn the_rules_decide_what_is_equal() {
    for (rule, old, new, expected) in CASES {
        let rules = if rule.is_empty() { String::new() } else { format!("[[rule]]\nschema='order.*'\n{rule}") };
        assert_eq!(classify(&rules, &succeeded(old), &succeeded(new)), *expected, "{rule}\nold {old}\nnew {new}");
        // The comparison is symmetric.
        assert_eq!(classify(&rules, &succeeded(new), &succeeded(old)), *expected, "{rule}\nold {new}\nnew {old}");
    }
}

#[test]
fn another_schema_is_a_difference_unless_it_is_ignored() {
    let new = Outcome { schema: "order.v2".into(), ..succeeded("{}") };
    assert_eq!(classify("", &succeeded("{}"), &new), "changed: (schema)");
    assert_eq!(classify("[[rule]]\nschema='*'\nignore=['(schema)']", &succeeded("{}"), &new), "equal");
}

#[test]
fn jobs_are_classified_by_their_outcomes() {
    let outcomes = |old: Option<Outcome>, new: Option<Outcome>| (old, new, None);
    let summary = compared(
        "",
        &[
            outcomes(Some(succeeded("1")), Some(succeeded("1"))),
            outcomes(Some(succeeded("1")), Some(succeeded("2"))),
            outcomes(Some(succeeded("1")), Some(failed("out of memory"))),
            outcomes(Some(failed("no such order")), Some(succeeded("1"))),
            outcomes(Some(failed("one reason")), Some(failed("another"))),
            outcomes(Some(succeeded("1")), None),
            outcomes(Some(failed("why")), None),
            outcomes(None, Some(succeeded("1"))),
        ],
    );
    let figures: std::collections::BTreeMap<_, _> = summary.figures().into_iter().collect();
    for (name, expected) in [
        ("jobs", 8.0),
        ("equal", 1.0),
        ("both_succeeded", 2.0),
        ("both_failed", 1.0),
        ("changed", 1.0),
        ("changed_rate", 0.5),
        ("newly_failing_rate", 1.0 / 3.0),
        ("newly_failing", 1.0),
        ("newly_fixed", 1.0),
        ("missing", 2.0),
        ("missing_rate", 2.0 / 7.0),
        ("only_new", 1.0),
        ("changed_paths", 1.0),
    ] {
        assert_eq!(figures[name], expected, "{name}");
    }
    let example = |class| summary.examples_of(class).next().unwrap();
    assert_eq!((example(Class::Changed).job, example(Class::Changed).path.as_deref()), (job(1), Some("$")));
    assert_eq!(example(Class::NewlyFailing).failure.as_deref(), Some("out of memory"));
    assert_eq!(example(Class::NewlyFixed).failure.as_deref(), Some("no such order"));
    assert!(example(Class::BothFailed).failure.is_some());
}

#[test]
fn the_summary_reports_largest_differences_and_examples() {
    let both = |old: &str, new: &str| (Some(succeeded(old)), Some(succeeded(new)), None);
    let summary = compared(
        "",
        &[
            both(r#"{"a":[{"p":1}]}"#, r#"{"a":[{"p":1}]}"#),
            both(r#"{"a":[{"p":100},{"p":3}]}"#, r#"{"a":[{"p":101},{"p":4}]}"#),
            both(r#"{"a":[{"p":10}]}"#, r#"{"a":[{"p":15.5}]}"#),
        ],
    );
    let [path] = &summary.paths[..] else { panic!("one path: {:?}", summary.paths) };
    assert_eq!((&*path.path, path.jobs, path.example.job), ("a[*].p", 2, job(1)));
    assert_eq!((path.extremes.absolute_max, path.extremes.relative_max), (Some(5.5), Some(5.5 / 15.5)));
    assert_eq!((path.example.old.as_deref(), path.example.new.as_deref()), (Some("100"), Some("101")));
}

#[test]
fn deep_binary_and_large_payloads_are_compared() {
    let nested = |middle: &str| "[".repeat(200) + middle + &"]".repeat(200);
    let summary = compared("", &[(Some(succeeded(&nested("1"))), Some(succeeded(&nested("2"))), None)]);
    let note = summary.paths[0].example.note.as_deref().unwrap();
    assert!(note.contains("old payload nests deeper than 128 levels"), "{note}");

    let bytes = |last: u8| Outcome { payload: vec![0xff, 0, last].into(), ..succeeded("") };
    let summary = compared("", &[(Some(bytes(1)), Some(bytes(2)), None)]);
    assert_eq!(summary.paths[0].example.new.as_deref(), Some("02"));
    assert_eq!(summary.paths[0].example.note.as_deref(), Some("in hexadecimal from byte 2"));

    // Nested unordered arrays: no element can be matched until the innermost ones are compared.
    fn tree(depth: u32, leaf: u32) -> String {
        if depth == 0 { leaf.to_string() } else { format!("[{},{}]", tree(depth - 1, leaf), tree(depth - 1, leaf + 1)) }
    }
    let rules = "[[rule]]\nschema='*'\nunordered=['**']\ntolerance=[{path='**',absolute=0.5}]";
    assert_eq!(classify(rules, &succeeded(&tree(16, 1)), &succeeded(&tree(16, 100))), "changed: [*]");
    let chain = |leaf| "[1,".repeat(127) + leaf + &"]".repeat(127);
    assert_eq!(classify(rules, &succeeded(&chain("1")), &succeeded(&chain("2"))), "changed: [*]");

    // 1 MiB each of field names, of a single string, and of small arrays.
    let names = |value: u8| {
        format!("{{{}}}", (0..70_000).map(|name| format!("\"n{name:06}\":{value}")).collect::<Vec<_>>().join(","))
    };
    let summary = compared("", &[(Some(succeeded(&names(1))), Some(succeeded(&names(2))), None)]);
    assert_eq!((summary.counts.changed, summary.paths.len(), summary.paths_are_cut), (1, 100, true));
    assert_eq!(summary.paths[0].path, "n000000");
    let text = |end| format!("{{\"a\":\"{}{end}\"}}", "é".repeat(500_000));
    let summary = compared("", &[(Some(succeeded(&text("1"))), Some(succeeded(&text("2"))), None)]);
    assert!(summary.paths[0].example.new.as_deref().unwrap().ends_with("é2\""));
    let arrays = |last| format!("[{}{last}]", "[0],".repeat(250_000));
    assert_eq!(classify("", &succeeded(&arrays(1)), &succeeded(&arrays(2))), "changed: [*]");
}

#[test]
fn a_comparison_with_only_failed_jobs_is_inconclusive() {
    let mut jobs = vec![(Some(failed("old")), Some(failed("new")), None); 3];
    jobs.push((None, Some(failed("new")), None));
    let counts = compared("", &jobs).counts;
    assert_eq!((counts.equal, counts.both_failed, counts.only_new_failing), (0, 3, 1));
    assert!(counts.inconclusive().unwrap().contains("no job succeeded in both"));
}

#[test]
fn rules_that_leave_nothing_to_compare_are_inconclusive() {
    for (rule, unchecked) in [
        ("ignore=['$']", 1),
        ("ignore=['**']", 1),
        ("ignore=['*']", 1),
        ("ignore=['a','v[*]']", 1),
        ("ignore=['a','v[*]']\nunordered=['v']", 1),
        ("tolerance=[{path='**',relative=2}]", 1),
        ("ignore=['a']\ncosine=[{path='v',at_least=-1}]", 1),
        ("bits=[{path='$',at_most=1}]", 1),
        ("ignore=['v']\ntolerance=[{path='a',absolute=1}]", 0),
        ("ignore=['a']\nunordered=['v']", 0),
    ] {
        let job = (Some(succeeded(r#"{"a":1,"v":[1,2]}"#)), Some(succeeded(r#"{"a":2,"v":[2,1]}"#)), None);
        let counts = compared(&format!("[[rule]]\nschema='*'\n{rule}"), &[job]).counts;
        assert_eq!(
            (counts.equal, counts.unchecked, counts.inconclusive().is_some()),
            (1, unchecked, unchecked == 1),
            "{rule}"
        );
    }
}
