//! Regressions in one group of jobs.

use arqon_compare::{About, Decision, ReasonKind, ScoreSettings, ScoredJob, Scores, html, junit, markdown, terminal};

use super::*;

const JOB_COUNT: u64 = 1000;

fn is_member(number: u64) -> bool {
    number % 50 == 7
}

fn language(number: u64) -> String {
    format!(r#"{{"n":{number},"lang":"{}"}}"#, if is_member(number) { "<ja>" } else { "en" })
}

/// Each run returns `wrong` for 4% of the jobs, and the new version also for the group.
fn replayed(numbers: &[u64], input: impl Fn(u64) -> String, wrong: &Outcome, has_baseline: fn(u64) -> bool) -> Summary {
    let right = succeeded("[true]");
    let result = |number, run| if number % 25 == run || (run == 1 && is_member(number)) { wrong } else { &right };
    let mut comparison = Comparison::new(Rules::default()).unwrap();
    for &number in numbers {
        let input = input(number);
        let named = input.is_empty().then_some(("expected.topic", if is_member(number) { "tax" } else { "other" }));
        comparison.put_input(job(number), &succeeded(&input), named);
        comparison.put_new(job(number), result(number, 1)).unwrap();
        if has_baseline(number) {
            comparison.put_baseline(job(number), result(number, 2)).unwrap();
        }
    }
    numbers.iter().for_each(|&number| _ = comparison.put_old(job(number), result(number, 0)).unwrap());
    comparison.finish().unwrap()
}

fn all() -> Vec<u64> {
    (0..JOB_COUNT).collect()
}

fn mislabelled(input: impl Fn(u64) -> String) -> Summary {
    replayed(&all(), input, &succeeded("[false]"), |_| true)
}

fn with_score(mut summary: Summary, margin: f64, scores: impl Fn(u64) -> [f64; 2]) -> Summary {
    let mut all = Scores::new(ScoreSettings { not_worse_by: Some(margin), ..ScoreSettings::default() }, None);
    for number in 0..JOB_COUNT {
        let input = &succeeded(&language(number));
        let results = &Default::default();
        all.add(ScoredJob { job: job(number), id: None, input, group: None, results, scores: scores(number) });
    }
    summary.set_score(all.finish());
    summary
}

fn fails_by_group(summary: &Summary) -> bool {
    summary.verdict.reasons.iter().any(|one| (one.kind, one.decision) == (ReasonKind::Subgroup, Decision::Fail))
}

#[test]
fn the_worst_group_is_named_whatever_defines_it() {
    for (usual, member, expected) in [
        ("", "", "expected.topic = tax"),
        (r#"{"a":{"b":false}}"#, r#"{"a":{"b":true}}"#, "a.b = true"),
        (r#"{"a":#}"#, r#"{"a":null}"#, "a = null"),
        (r#"{"a":"x#"}"#, "{}", "a = (missing)"),
        (r#"{"a":#}"#, r#"{"a":-#}"#, "a = -957 to -7"),
        (r#"{"tags":["a","b"]}"#, r#"{"tags":["a","c"]}"#, "tags[*] = c"),
        ("text #", "teя #", "characters in input = Cyrillic"),
        ("[10000,#]", "[#,1,10000]", "length of input = 3"),
    ] {
        let summary = mislabelled(|n| if is_member(n) { member } else { usual }.replace('#', &n.to_string()));
        assert!(fails_by_group(&summary), "{expected}: {}", summary.verdict);
        let group = summary.worst_group.unwrap();
        assert_eq!((format!("{} = {}", group.field, group.value), group.jobs), (expected.to_owned(), 20));
    }
}

#[test]
fn groups_do_not_depend_on_the_order_of_jobs_even_beyond_the_limits() {
    let input = |n: u64| format!(r#"{{"z{}":"a","ids":["a{n}","b{n}"],"x":{},"a":{}}}"#, n % 90, n % 7, is_member(n));
    let reversed: Vec<_> = (0..JOB_COUNT).rev().collect();
    let summary = mislabelled(input);
    assert!(fails_by_group(&summary));
    assert_eq!(summary, replayed(&reversed, input, &succeeded("[false]"), |_| true));
}

#[test]
fn a_wrong_group_outside_the_baseline_prevents_a_pass() {
    let has_baseline = |number| !is_member(number) && number < 700;
    let summary = replayed(&all(), language, &succeeded("[false]"), has_baseline);
    assert_eq!((summary.verdict.decision, &*summary.worst_group.unwrap().value), (Decision::Inconclusive, "<ja>"));
}

#[test]
fn a_score_covers_a_group_that_improved_but_not_one_that_fails() {
    let better = |number| [f64::from(!is_member(number)), 1.0];
    let improved = with_score(mislabelled(language), 0.05, better);
    assert_eq!((improved.verdict.decision, improved.worst_group), (Decision::Pass, None));
    assert!(fails_by_group(&with_score(replayed(&all(), language, &failed("timeout"), |_| true), 0.05, better)));
}

#[test]
fn the_limit_of_a_score_applies_to_each_group() {
    let summary = mislabelled(language);
    for (loss, end, expected) in
        [(1.0, JOB_COUNT, Decision::Fail), (1.0, 300, Decision::Inconclusive), (0.05, JOB_COUNT, Decision::Pass)]
    {
        let scored = with_score(summary.clone(), 0.05, |n| [1.0, 1.0 - loss * f64::from(is_member(n) && n < end)]);
        assert_eq!(scored.verdict.decision, expected, "{}", scored.verdict);
        assert_eq!(scored.failed_groups.is_empty(), expected == Decision::Pass);
    }
    let evenly_worse = with_score(summary, 0.1, |number| [1.0, f64::from(number % 13 > 0)]);
    assert_eq!(evenly_worse.verdict.decision, Decision::Pass);
}

#[test]
fn reports_show_the_value_of_a_group_and_a_stored_verdict_does_not() {
    let summary = mislabelled(language);
    let about = About::default();
    assert!([html, junit].iter().all(|render| render(&summary, &about).contains("lang = &lt;ja&gt;")));
    assert!([markdown(&summary, &about), terminal(&summary, &about, false)].iter().all(|page| page.contains("<ja>")));
    assert!(!format!("{:?}", summary.verdict.without_jobs()).contains("<ja>"));
}
