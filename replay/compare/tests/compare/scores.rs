//! Scores, their confidence interval, and their effect on the verdict.

use arqon_compare::{
    About, Decision, Score, ScoreCheck, ScoreSettings, ScoredJob, Scores, html, junit, markdown, terminal,
};

use crate::{compared, failed, job, succeeded};

const MARKUP: &str = "<b>|\u{1b}";

/// Each kind of job is a count, with the old and the new score.
fn scored(not_worse_by: Option<f64>, lower_is_better: bool, kinds: &[(usize, [f64; 2])]) -> Score {
    let settings = ScoreSettings {
        scorer: MARKUP.into(),
        by: Some(MARKUP.into()),
        not_worse_by,
        lower_is_better,
        covers_calls: false,
    };
    let mut all = Scores::new(settings, None);
    let results = &[MARKUP; 2].map(succeeded);
    for (scores, offset) in kinds.iter().flat_map(|(count, scores)| vec![*scores; *count]).zip(0..) {
        all.add(ScoredJob {
            job: job(offset),
            id: Some(MARKUP),
            input: &results[0],
            group: Some(MARKUP),
            results,
            scores,
        });
    }
    all.finish()
}

fn check(margin: f64, kinds: &[(usize, [f64; 2])]) -> ScoreCheck {
    scored(Some(margin), false, kinds).check().unwrap().0
}

#[test]
fn a_requirement_is_met_only_if_the_interval_shows_it() {
    let same = [1.0, 1.0];
    let lost = [1.0, 0.0];
    let won = [0.0, 1.0];
    for (kinds, expected) in [
        (&[(381, same)][..], ScoreCheck::Met),
        (&[(380, same)], ScoreCheck::Unproven),
        (&[(399, same), (1, lost)], ScoreCheck::Unproven),
        (&[(380, same), (20, lost)], ScoreCheck::Worse),
        (&[(50, same), (20, won), (2, lost)], ScoreCheck::Met),
        (&[(29, won)], ScoreCheck::Unproven),
        (&[(400, [0.0, 0.0])], ScoreCheck::Unproven),
        (&[(400, won), (1, [1.0, f64::NAN])], ScoreCheck::Unproven),
        (&[(400, lost), (1, [1.0, f64::INFINITY])], ScoreCheck::Worse),
        (&[], ScoreCheck::Unproven),
    ] {
        assert_eq!(check(0.01, kinds), expected, "{kinds:?}");
    }
    let costs = scored(Some(0.01), true, &[(40, won), (1, [0.0, 3.0])]);
    assert_eq!((costs.check().unwrap().0, costs.worst[0].job), (ScoreCheck::Worse, job(40)));
}

/// Sums the multinomial probabilities of all samples that pass.
#[test]
fn a_version_at_the_limit_passes_at_most_one_time_in_forty() {
    let log_factorial = |count: usize| (1..=count).map(|factor| (factor as f64).ln()).sum::<f64>();
    for (count, win_rate, margin) in
        [(30, 1e-9, 0.12), (30, 0.3, 0.1), (100, 0.05, 0.0), (400, 1e-9, 0.01), (400, 0.01, 0.02)]
    {
        let mut pass_rate = 0.0;
        for (won, lost) in (0..40).flat_map(|won| (0..40).map(move |lost| (won, lost))) {
            let Some(same) = usize::checked_sub(count, won + lost) else { continue };
            let terms = [(won, win_rate), (lost, win_rate + margin), (same, 1.0 - 2.0 * win_rate - margin)];
            let terms = terms.map(|(jobs, rate)| jobs as f64 * f64::ln(rate) - log_factorial(jobs));
            let chance = (log_factorial(count) + terms.iter().sum::<f64>()).exp();
            let kinds = [(won, [0.0, 1.0]), (lost, [1.0, 0.0]), (same, [1.0, 1.0])];
            if chance < 1e-6 || check(margin, &kinds) == ScoreCheck::Met {
                pass_rate += chance;
            }
        }
        assert!((0.002..=0.025).contains(&pass_rate), "{count} jobs, margin {margin}: {pass_rate}");
    }
}

#[test]
fn a_met_requirement_accepts_changes_but_not_failures_or_broken_rules() {
    let tolerance = "[[rule]]\nschema = '*'\ntolerance = [{ path = '**', absolute = 0.1 }]";
    for (rules, new, margin, expected) in [
        ("", succeeded("[2]"), Some(0.0), Decision::Pass),
        ("", succeeded("[2]"), None, Decision::Fail),
        ("", failed("no"), Some(0.0), Decision::Fail),
        (tolerance, succeeded("[2]"), Some(0.0), Decision::Fail),
    ] {
        let mut summary = compared(rules, &[(Some(succeeded("[1]")), Some(new), None)]);
        summary.set_score(scored(margin, false, &[(40, [0.0, 1.0])]));
        assert_eq!(summary.verdict.decision, expected, "{rules} {margin:?}");
        assert_eq!(junit(&summary, &About::default()).contains("<failure"), expected == Decision::Fail);
    }
}

#[test]
fn every_report_shows_the_score_and_escapes_job_data() {
    let mut summary = compared("", &[]);
    let about = About::default();
    summary.set_score(scored(None, false, &[(30, [1.0, 1.0]), (10, [1.0, 0.0])]));
    let pages = [markdown, html, junit].map(|render| render(&summary, &about));
    assert!(pages.iter().all(|page| !page.contains("<b>|")));
    for page in pages.into_iter().chain([terminal(&summary, &about, false)]) {
        assert!(
            ["0.75", "-0.25", "1 → 0"].iter().all(|part| page.contains(part)) && !page.contains('\u{1b}'),
            "{page}"
        );
    }
}

#[test]
fn a_job_with_an_assumed_result_counts_as_the_largest_loss() {
    for (assumed, expected) in [(10, ScoreCheck::Met), (100, ScoreCheck::Unproven)] {
        let mut score = scored(Some(0.1), false, &[(400, [1.0, 1.0])]);
        score.assumed = assumed;
        assert_eq!(score.check().unwrap().0, expected);
    }
}
