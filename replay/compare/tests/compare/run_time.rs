//! Run times in figures and reports.

use arqon_compare::{About, Decision, html, junit, markdown, terminal};

use super::*;

#[test]
fn every_report_has_the_run_time_and_only_a_known_one_has_figures() {
    for (times_us, text, figures) in [
        ([Some(1000), Some(12_000), None], "median 1 → 12 ms (12.00×)", &[12.0; 3][..]),
        ([None, Some(12_000), Some(2000)], "median 2 → 12 ms (6.00×)", &[6.0, 6.0, 12.0]),
        ([None, Some(12_000), None], "median unknown → 12 ms", &[12.0]),
        ([Some(0), Some(0), None], "(1.00×)", &[1.0, 1.0, 0.001]),
        ([Some(1000), None, None], "Run time: unknown", &[]),
    ] {
        let summary = compared("", &[times_us.map(|run_us| Some(Outcome { run_us, ..succeeded("1") })).into()]);
        assert_eq!(summary.verdict.decision, Decision::Pass);
        let found = summary.figures().into_iter().filter(|(name, _)| name.starts_with("run_time"));
        assert_eq!(found.map(|(_, figure)| figure).collect::<Vec<_>>(), figures);
        let about = About::default();
        let pages = [html, junit, markdown].map(|render| render(&summary, &about));
        assert!(pages.iter().chain([&terminal(&summary, &about, false)]).all(|page| page.contains(text)), "{text}");
    }
}
