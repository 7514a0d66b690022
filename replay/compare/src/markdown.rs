//! The Markdown report, for pull request comments and wiki pages.

use crate::{
    About, Distribution, Summary,
    display::{count, distribution_label, header, number, sparkline},
    markup::Markup::Markdown,
    sections,
};

const DISTRIBUTION_COUNT_MAX: usize = 10;

/// Renders GitHub-flavoured tables. User data is formatted as code, so it is never interpreted as Markdown.
pub fn markdown(summary: &Summary, about: &About) -> String {
    let verdict = &summary.verdict;
    let header = Vec::from_iter(header(about).iter().map(|(name, value)| format!("{name} {}", Markdown.code(value))));
    let mut paragraphs = vec![format!("## Verdict: {}", verdict.decision)];
    paragraphs.extend((!header.is_empty()).then(|| header.join(", ")));
    paragraphs.extend(verdict.reasons.iter().map(|reason| format!("- {}", Markdown.sentence(&reason.message))));
    paragraphs.extend(verdict.could_have_missed.clone());
    let parts = [
        paragraphs.iter().map(|text| Markdown.paragraph(text)).collect(),
        sections::notes(Markdown, summary, about),
        sections::figures(Markdown, summary, about),
        sections::worst(Markdown, summary),
        distributions(&summary.distributions),
        sections::paths(Markdown, summary),
    ];
    format!("{}\n", parts.concat().trim_end())
}

fn distributions(all: &[Distribution]) -> String {
    let rows = all.iter().take(DISTRIBUTION_COUNT_MAX).map(|one| {
        let path = Markdown.code(&distribution_label(one, all));
        let [min, p50, p90, p99, max] = [one.min, one.p50, one.p90, one.p99, one.max].map(number);
        let histogram = format!("`{}`", sparkline(one));
        [path, one.measure.to_string(), count(one.jobs), count(one.changed), min, p50, p90, p99, max, histogram]
    });
    let header = ["path", "measure", "jobs", "changed", "min", "p50", "p90", "p99", "max", "histogram (log scale)"];
    let more = all.len().saturating_sub(DISTRIBUTION_COUNT_MAX) as u64;
    Markdown.table(Some("Distribution of the differences"), header, 2..9, rows) + &Markdown.more(more, "other path")
}
