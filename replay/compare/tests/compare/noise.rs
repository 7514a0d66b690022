//! Baseline noise: differences between two runs of the old version.

use arqon_compare::{Decision, PathStatus, ReasonKind};

use super::*;

const OLD: u64 = 0;
const NEW: u64 = 1;
const BASELINE: u64 = 2;

/// Compares the outcomes that `outcome` returns for each job number and run.
fn replayed(job_count: u64, outcome: impl Fn(u64, u64) -> Outcome) -> Summary {
    let jobs = (0..job_count).map(|number| [OLD, NEW, BASELINE].map(|run| Some(outcome(number, run))).into());
    compared("", &jobs.collect::<Vec<_>>())
}

fn result(value: impl std::fmt::Debug) -> Outcome {
    succeeded(&format!(r#"{{"same":1,"a":{value:?}}}"#))
}

fn random(number: u64, run: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), run) % 1_000_000
}

fn kinds(summary: &Summary) -> Vec<ReasonKind> {
    summary.verdict.reasons.iter().map(|reason| reason.kind).collect()
}

#[test]
fn one_noisy_label_does_not_excuse_an_inverted_classifier() {
    let summary =
        replayed(200, |number, run| result((number % 2 == 0) ^ (run == NEW || (number, run) == (0, BASELINE))));
    assert_eq!((summary.verdict.decision, summary.counts.changed, summary.counts.undecided), (Decision::Fail, 200, 0));
    assert_eq!(summary.verdict.paths[0].message, "changes in 200 jobs, against 1 in the baseline");
}

#[test]
fn noise_makes_jobs_equal_only_if_there_are_enough() {
    let [few, many] = [30, 400].map(|count| replayed(count, |number, run| result(random(number, run))));
    assert_eq!((kinds(&few), few.counts.equal, few.counts.undecided), (vec![ReasonKind::TooFewJobs], 0, 30));
    assert_eq!((kinds(&many), many.counts.equal, many.noise.jobs_excused), (vec![], 400, 400));
    let rare = replayed(400, |number, run| if number < 12 { result(random(number, run)) } else { succeeded("{}") });
    assert_eq!(kinds(&rare), [ReasonKind::TooFewJobs]);
    let missed = replayed(400, |_, _| result(1)).verdict.could_have_missed;
    assert_eq!(missed.unwrap(), "This sample could have missed a change in under 1.2% of jobs.");
}

#[test]
fn noise_in_a_number_explains_no_other_kind_of_change() {
    for wrong in ["[null]", "[NaN]", r#"[""]"#, r#"["5"]"#, "[]", "[5,5]", "[5", ""] {
        let summary = replayed(400, |number, run| match (number, run) {
            (7, NEW) => succeeded(wrong),
            _ => succeeded(&format!("[{}]", random(number, run))),
        });
        assert_eq!((kinds(&summary), summary.counts.changed), (vec![ReasonKind::Changed], 1), "{wrong}");
    }
}

#[test]
fn noise_applies_only_to_its_own_schema() {
    let summary = replayed(400, |number, run| match number {
        0 => Outcome { schema: "b".into(), ..result(u64::from(run == NEW)) },
        _ => result(random(number, run)),
    });
    assert_eq!((summary.counts.changed, &*summary.paths[0].schema), (1, "b"));
}

#[test]
fn free_text_needs_a_rule_or_a_score() {
    let outcomes: [fn(u64, String) -> Outcome; 7] = [
        |_, text| result(std::collections::BTreeMap::from([(text, 1)])),
        |_, text| {
            let payload = text.repeat(1 + text[5..].parse::<usize>().unwrap() % 30);
            let layout = arqon_compare::Layout { dtype: "|u1".into(), shape: payload.len().to_string() };
            Outcome { layout: Some(layout), ..succeeded(&payload) }
        },
        |_, text| succeeded(&text),
        |_, text| result(text),
        |_, text| result(["a title", "a footer", &text]),
        |number, text| result(if number % 10 == 0 { &text } else { "nothing to say" }),
        |number, text| if number < 4 { result(text) } else { succeeded("{}") },
    ];
    for (index, outcome) in outcomes.into_iter().enumerate() {
        let mut summary = replayed(200, |number, run| outcome(number, format!("text {}", random(number, run))));
        assert_eq!(kinds(&summary).first(), Some(&ReasonKind::Unjudgeable), "{index}");
        summary.verdict.cover_with_score(&summary.counts, false);
        assert_eq!((summary.verdict.decision, summary.verdict.paths[0].status), (Decision::Pass, PathStatus::Scored));
    }
}

#[test]
fn timestamps_and_uuids_are_ignored_while_they_stay_valid() {
    let outcomes: [fn(u64, u64) -> Outcome; 5] = [
        |number, run| result(1.75e9 + (number + 100 * run) as f64 / 7.0),
        |number, run| result(1_750_000_000_000 + number + 100 * run),
        |number, run| result(format!("2026-01-05T1{run}:00:{number:02}+01:00")),
        |number, run| result(format!("req-00000000-0000-4000-8000-{:012x}", random(number, run))),
        |number, run| result(format!("00000000000040008000{:012x}", random(number, run))),
    ];
    for outcome in outcomes {
        let verdict = replayed(20, outcome).verdict;
        assert_eq!((verdict.decision, verdict.paths[0].status), (Decision::Pass, PathStatus::Ignored));
        for wrong in [result("garbage"), result(0), result("1970-01-01T00:00:00Z"), outcome(0, NEW)] {
            let summary = replayed(20, |number, run| if run == NEW { wrong.clone() } else { outcome(number, run) });
            assert_eq!((summary.verdict.decision, summary.counts.changed), (Decision::Fail, 20), "{wrong:?}");
        }
    }
    let coarse = replayed(20, |number, run| result(1_750_000_000 + [number / 10, 2, 1][run as usize]));
    assert_eq!(coarse.verdict.decision, Decision::Pass);
}

#[test]
fn uuids_that_the_baseline_repeats_are_answers() {
    fn product(number: u64, choice: u64) -> String {
        format!("{number:08x}-0000-4000-8000-{choice:012x}")
    }
    let outcomes: [fn(u64, u64) -> Outcome; 4] = [
        |number, run| result(product(number, if (number, run) == (7, BASELINE) { OLD } else { run })),
        |number, run| succeeded(&product(number, if (number, run) == (7, BASELINE) { OLD } else { run })),
        |number, run| result([[0, 1], [8, 9], [1, 0]][run as usize].map(|choice| product(number, choice))),
        |number, run| result([product(number, run), product(number + 1, [5, 6, OLD][run as usize])]),
    ];
    for (index, outcome) in outcomes.into_iter().enumerate() {
        assert_ne!(replayed(200, outcome).verdict.decision, Decision::Pass, "{index}");
    }
    let beside_an_answer = replayed(200, |number, run| {
        succeeded(&format!(r#"{{"product":{:?},"request":{:?}}}"#, product(number, 9), product(number, run)))
    });
    assert_eq!(beside_an_answer.verdict.decision, Decision::Pass);
}

#[test]
fn times_are_compared_by_their_offset_from_the_run() {
    // Seconds from the append time in the old, new and baseline result. Each replay began 2,000 seconds earlier.
    for (offsets, passes) in [
        ([0, -40, -10], true),
        ([-900, -1900, -5], true),
        ([2, 4, -250], true),
        ([60, 58, 60], true),
        ([32_400, 32_380, 32_400], true),
        ([3600, 7200, 7200], true),
        ([0, 32_400, 0], false),
        ([0, -3600, 0], false),
        ([900, 1000, 900], false),
        ([60, 240, 60], false),
        ([30, 0, 30], false),
        ([0, 30, 0], false),
        ([86_400, 0, 86_400], false),
    ] {
        for job_count in [1, 10, 200] {
            let summary = replayed(job_count, |number, run| {
                let appended_ms = 1_750_000_000_000 + 100_000 * run + 7 * number;
                let time = appended_ms.saturating_add_signed(1000 * offsets[run as usize]) - random(number, run) % 50;
                Outcome { appended_ms, replay_created_ms: appended_ms - 2_000_000, ..result(time) }
            });
            assert_eq!(summary.verdict.decision == Decision::Pass, passes, "{offsets:?}: {:?}", summary.verdict);
        }
    }
}

#[test]
fn intermittent_failures_are_counted_and_tested() {
    let flaky = |job_count, extra| {
        replayed(job_count, |number, run| {
            if number % 100 == run || (run == NEW && number < extra) { failed("timeout") } else { result(1) }
        })
    };
    let same = flaky(400, 0);
    assert_eq!((kinds(&same), same.counts.newly_failing, same.noise.failing_once), (vec![], 4, 8));
    for (mut summary, expected) in [(flaky(400, 40), Decision::Fail), (flaky(20, 0), Decision::Inconclusive)] {
        assert_eq!(summary.verdict.decision, expected);
        summary.verdict.cover_with_score(&summary.counts, false);
        assert_eq!(summary.verdict.decision, expected, "a score does not cover failures");
    }
}

#[test]
fn paths_beyond_the_limit_prevent_a_pass() {
    let summary = replayed(2, |_, run| {
        let fields = (0..1100).map(|index| (format!("f{index}"), 1_750_000_000 + run));
        result(fields.collect::<std::collections::BTreeMap<_, _>>())
    });
    assert_eq!((kinds(&summary), summary.counts.equal), (vec![ReasonKind::TooManyPaths], 0));
}

#[test]
fn skipped_and_unreadable_jobs_are_never_equal() {
    let mut comparison = Comparison::new(Rules::default()).unwrap();
    (0..2).for_each(|offset| comparison.put_new(job(offset), &result(1)).unwrap());
    comparison.put_unreadable(job(0));
    comparison.add_skipped(2);
    (0..2).for_each(|offset| _ = comparison.put_old(job(offset), &result(1)).unwrap());
    let summary = comparison.finish().unwrap();
    assert_eq!(kinds(&summary), [ReasonKind::Skipped, ReasonKind::Unreadable]);
    assert!(summary.figures().contains(&("equal_rate", 0.25)));
}

#[test]
fn an_explicit_limit_takes_precedence_over_noise() {
    const TOLERANCE: &str = "tolerance=[{path='a',absolute=0.1}]";
    const COSINE: &str = "cosine=[{path='a',at_least=0.99}]";
    // The rule, the value of `a` in the old, baseline and new result, and whether the job breaks the rule.
    for (rule, values, is_changed) in [
        (TOLERANCE, ["1", "1.5", "1.2"], true),
        (TOLERANCE, ["1", "1.5", "1.05"], false),
        ("tolerance=[{path='b',absolute=0.1}]", ["1", "1.5", "1.2"], false),
        ("exact=true", ["1", "1.5", "1.2"], true),
        (COSINE, ["[1,0]", "[1,1]", "[1,0.5]"], true),
        (COSINE, ["[1,0]", "[1,1]", "[1,0.01]"], false),
        ("bits=[{path='a',at_most=0.01}]", [r#""AAAA""#, r#""AAAH""#, r#""AAAB""#], true),
        ("bits=[{path='$',at_most=0}]", ["0", "7", "1"], true),
        ("unordered=['a']\ntolerance=[{path='a[*]',absolute=0.1}]", ["[1,5]", "[5,1.5]", "[5,1.2]"], true),
        ("unordered=['a']\ntolerance=[{path='b',absolute=0.1}]", ["[1,5]", "[5,1.5]", "[5,1.2]"], false),
    ] {
        let [old, baseline, new] = values.map(|value| Some(succeeded(&format!(r#"{{"a":{value}}}"#))));
        let summary = compared(&format!("[[rule]]\nschema='*'\n{rule}"), &[(old, new, baseline)]);
        assert_eq!(summary.counts.over_limit, u64::from(is_changed), "{rule}: {values:?}");
        assert_eq!(summary.verdict.decision == Decision::Fail, is_changed, "{rule}: {values:?}");
        let note = summary.paths.first().and_then(|path| path.example.note.as_deref());
        assert_eq!(note.is_some_and(|note| note.contains("takes precedence")), is_changed, "{rule}: {note:?}");
    }
}
