//! New kinds of error among intermittent failures, and unjudged jobs.

use arqon_compare::{Decision, ReasonKind};

use super::*;

/// Each run has `usual` in 2% of jobs, and all runs refuse ten inputs. The new version has `new` in `count` more jobs.
fn flaky(usual: &str, new: &str, count: u64) -> Summary {
    let outcome = |number: u64, run| {
        let word: String = number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect();
        match number % 50 {
            rest if rest == run => failed(&usual.replace('#', &word)),
            5 if number < 500 => failed("ValueError: empty"),
            7 if run == 1 && number < 50 * count => failed(&new.replace('#', &word)),
            _ => succeeded("1"),
        }
    };
    compared("", &(0..800).map(|number| [0, 1, 2].map(|run| Some(outcome(number, run))).into()).collect::<Vec<_>>())
}

#[test]
fn flaky_failures_excuse_only_their_own_kind() {
    use Decision::{Fail, Inconclusive, Pass};
    for (usual, new, count, decision, kind) in [
        ("TimeoutError: #", "UnicodeError: bad #", 8, Fail, Some("UnicodeError")),
        ("TimeoutError: #", "KeyError: '#'", 1, Inconclusive, Some("KeyError")),
        ("TimeoutError: #", "ValueError: empty", 8, Fail, Some("ValueError")),
        ("TimeoutError: #", "TimeoutError: other words", 3, Pass, None),
        ("TimeoutError: #", "ConnectionResetError: by peer", 1, Pass, None),
        ("RuntimeError: busy", "RuntimeError: bad text", 8, Fail, Some("RuntimeError: bad text")),
        ("RuntimeError: busy with #", "", 0, Pass, None),
        ("RuntimeError: busy with #", "KeyError: #", 1, Inconclusive, Some("KeyError")),
        ("the worker answered 503", "the worker answered 500", 8, Fail, Some("the worker answered 500")),
    ] {
        let mut summary = flaky(usual, new, count);
        summary.verdict.cover_with_score(&summary.counts, false);
        assert_eq!(summary.verdict.decision, decision, "{new}: {}", summary.verdict);
        let found = summary.new_errors.first().map(|error| (&*error.kind, error.jobs, error.example));
        assert_eq!(found, kind.map(|kind| (kind, count, job(7))), "{new}");
        assert_eq!(summary.verdict.reasons.iter().any(|one| one.kind == ReasonKind::NewError), decision == Fail);
    }
}

#[test]
fn without_flakiness_a_new_error_is_listed_but_is_no_second_reason() {
    let summary = compared("", &vec![(Some(succeeded("1")), Some(failed("KeyError: 'a'")), None); 20]);
    assert!(summary.figures().contains(&("new_errors", 1.0)));
    assert!(summary.verdict.reasons.iter().all(|reason| reason.kind != ReasonKind::NewError));
}

#[test]
fn unjudged_jobs_prevent_a_pass_even_with_a_score() {
    let mut comparison = Comparison::new(Rules::default()).unwrap();
    for (offset, reason) in [(0, "a"), (1, "b"), (2, "b"), (2, "b")] {
        comparison.put_unjudged(job(offset), reason);
    }
    (0..4).for_each(|offset| comparison.put_new(job(offset), &succeeded("1")).unwrap());
    (0..4).for_each(|offset| _ = comparison.put_old(job(offset), &succeeded("1")).unwrap());
    let mut summary = comparison.finish().unwrap();
    summary.verdict.cover_with_score(&summary.counts, false);
    assert_eq!(summary.verdict.to_string(), "verdict inconclusive: 3 of 4 jobs are unjudged: b (2 jobs); a (1 job)");
    assert!(summary.figures().contains(&("equal_rate", 0.25)));
}
