//! Baseline noise: differences between two runs of the old version.

use super::*;

#[test]
fn paths_that_vary_in_the_baseline_are_ignored() {
    let order = |total: u64, at: u64| Some(succeeded(&format!(r#"{{"total":{total},"at":{at}}}"#)));
    let summary = compared(
        "",
        &[
            // The baseline is a sample, so the noise is first seen after the first job was compared.
            (order(1, 10), order(1, 11), None),
            (order(2, 20), order(3, 21), None),
            (order(4, 40), order(4, 55), order(4, 42)),
            (order(5, 50), order(5, 50), order(5, 50)),
        ],
    );
    assert_eq!((summary.counts.equal, summary.counts.changed), (3, 1));
    assert_eq!(summary.paths.iter().map(|path| &*path.path).collect::<Vec<_>>(), ["total"]);
    assert_eq!(summary.examples.changed[0].job, job(1));
    assert_eq!(summary.examples.changed[0].paths, ["total"]);
    let noise = &summary.noise;
    assert_eq!((noise.jobs, noise.jobs_excused, noise.paths.len()), (2, 2, 1));
    // The report shows the deviations of both the baseline and the new version.
    let path = &noise.paths[0];
    assert_eq!((&*path.noise.path, path.noise.jobs, path.noise.extremes.absolute_max), ("at", 1, Some(2.0)));
    assert_eq!((path.new_jobs, path.new_extremes.absolute_max), (3, Some(15.0)));
}

#[test]
fn noise_applies_only_to_its_own_schema() {
    let outcome = |schema: &str, at: u64| Some(Outcome { schema: schema.into(), ..succeeded(&format!("[{at}]")) });
    let summary = compared(
        "",
        &[(outcome("a", 1), outcome("a", 2), outcome("a", 3)), (outcome("b", 1), outcome("b", 2), outcome("b", 1))],
    );
    assert_eq!((summary.counts.equal, summary.counts.changed), (1, 1));
    assert_eq!(summary.paths[0].schema, "b");
}

#[test]
fn intermittent_failures_are_counted_but_not_ignored() {
    let summary = compared(
        "",
        &[
            (Some(succeeded("1")), Some(failed("timeout")), Some(failed("timeout"))),
            (Some(failed("timeout")), Some(failed("timeout")), Some(failed("timeout"))),
        ],
    );
    assert_eq!((summary.counts.newly_failing, summary.noise.failing_once, summary.noise.jobs), (1, 1, 2));
}

#[test]
fn noise_explains_only_differences_of_similar_kind_and_size() {
    // Old result, baseline, new result; whether the job is changed, and whether it is unchecked.
    for (old, baseline, new, expected) in [
        ("[0.5]", "[0.5001]", "[0.5005]", (0, 0)),
        ("[0.5]", "[0.5001]", "[-3]", (1, 0)),
        ("[0.5]", "[0.5001]", "[null]", (1, 0)),
        ("[0.5]", "[0.5001]", "[]", (1, 0)),
        (r#"{"id":"a","n":1}"#, r#"{"id":"b","n":1}"#, r#"{"id":"c","n":1}"#, (0, 0)),
        (r#"{"id":"a","n":1}"#, r#"{"id":"b","n":1}"#, r#"{"id":"","n":1}"#, (1, 0)),
        (r#"{"id":"a","n":1}"#, r#"{"id":"b","n":1}"#, r#"{"n":1}"#, (1, 0)),
        (r#"{"id":"a"}"#, r#"{"id":"b"}"#, r#"{"id":"c"}"#, (0, 1)),
        ("one text", "another", "garbage", (0, 1)),
        ("one text", "another", "", (1, 0)),
    ] {
        let summary = compared("", &[(Some(succeeded(old)), Some(succeeded(new)), Some(succeeded(baseline)))]);
        assert_eq!((summary.counts.changed, summary.counts.unchecked), expected, "{old}, {baseline}, {new}");
        assert_eq!(summary.paths.len() as u64, summary.counts.changed, "{old}, {baseline}, {new}");
    }
}

#[test]
fn a_larger_baseline_allows_a_smaller_deviation() {
    let job = |new: &str| (Some(succeeded("[0.9]")), Some(succeeded(new)), Some(succeeded("[0.8]")));
    assert_eq!(compared("", &vec![job("[0.1]"); 20]).counts.changed, 20);
    assert_eq!(compared("", &vec![job("[0.7]"); 20]).counts.changed, 0);
}

#[test]
fn an_explicit_limit_takes_precedence_over_noise() {
    const TOLERANCE: &str = "tolerance=[{path='a',absolute=0.1}]";
    const COSINE: &str = "cosine=[{path='a',at_least=0.99}]";
    // The rule, the value of `a` in the old, baseline and new result, and whether the job is changed.
    for (rule, values, is_changed) in [
        (TOLERANCE, ["1", "1.5", "1.2"], true),
        (TOLERANCE, ["1", "1.5", "1.05"], false),
        ("tolerance=[{path='b',absolute=0.1}]", ["1", "1.5", "1.2"], false),
        (COSINE, ["[1,0]", "[1,1]", "[1,0.5]"], true),
        (COSINE, ["[1,0]", "[1,1]", "[1,0.01]"], false),
        ("bits=[{path='a',at_most=0.01}]", [r#""AAAA""#, r#""AAAH""#, r#""AAAB""#], true),
        ("bits=[{path='$',at_most=0}]", ["0", "7", "1"], true),
        ("unordered=['a']\ntolerance=[{path='a[*]',absolute=0.1}]", ["[1,5]", "[5,1.5]", "[5,1.2]"], true),
        ("unordered=['a']\ntolerance=[{path='b',absolute=0.1}]", ["[1,5]", "[5,1.5]", "[5,1.2]"], false),
    ] {
        let [old, baseline, new] = values.map(|value| Some(succeeded(&format!(r#"{{"a":{value}}}"#))));
        let summary = compared(&format!("[[rule]]\nschema='*'\n{rule}"), &[(old, new, baseline)]);
        assert_eq!(summary.counts.changed, u64::from(is_changed), "{rule}: {values:?}");
        let note = summary.paths.first().and_then(|path| path.example.note.as_deref());
        assert_eq!(note.is_some_and(|note| note.contains("takes precedence")), is_changed, "{rule}: {note:?}");
    }
}
