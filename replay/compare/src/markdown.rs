//! The Markdown report, for pull request comments and wiki pages.

use crate::{
    About, Distribution, Summary,
    display::{change, count, distance, distribution_label, header, number, path_label, sides, sparkline, value},
    markup::{Markup::Markdown, inline_code},
    sections,
    worst::selection,
};

const WORST_COUNT_MAX: usize = 10;
const DISTRIBUTION_COUNT_MAX: usize = 10;
const EXCERPT_LENGTH_MAX: usize = 100;

/// Renders GitHub-flavoured tables. User data is formatted as code, so it is never interpreted as Markdown.
pub fn markdown(summary: &Summary, about: &About) -> String {
    let verdict = &summary.verdict;
    let header = Vec::from_iter(header(about).iter().map(|(name, value)| format!("{name} {}", Markdown.code(value))));
    let mut paragraphs = vec![format!("## Verdict: {}", verdict.decision.label())];
    paragraphs.extend((!header.is_empty()).then(|| header.join(", ")));
    paragraphs.extend(verdict.reasons.iter().map(|reason| format!("- {}", Markdown.sentence(&reason.message))));
    paragraphs.extend(verdict.could_have_missed.clone());
    let parts = [
        paragraphs.iter().map(|text| Markdown.paragraph(text)).collect(),
        sections::notes(Markdown, summary, about),
        sections::figures(Markdown, summary, about),
        worst(summary),
        distributions(&summary.distributions),
        paths(summary),
    ];
    format!("{}\n", parts.concat().trim_end())
}

fn worst(summary: &Summary) -> String {
    let cell = |text: Option<&str>| inline_code(text.unwrap_or_default(), EXCERPT_LENGTH_MAX);
    let rows = selection(&summary.worst, WORST_COUNT_MAX).into_iter().map(|job| {
        let mut change = change(job);
        change.extend(job.path.iter().map(|path| format!(" at {}", cell(Some(path)))));
        change.extend(job.diverged_at.iter().map(|step| format!(", diverged at {}", Markdown.code(step))));
        let [old, new] = sides(job).map(|text| cell(text.as_deref()));
        [cell(Some(&job.name())), change, cell(job.input.as_deref()), old, new]
    });
    Markdown.table(Some("Worst changes"), ["worst job", "change", "input", "old", "new"], 0..0, rows)
}

fn distributions(all: &[Distribution]) -> String {
    let rows = all.iter().take(DISTRIBUTION_COUNT_MAX).map(|one| {
        let path = Markdown.code(&distribution_label(one, all));
        let [min, p50, p90, p99, max] = [one.min, one.p50, one.p90, one.p99, one.max].map(number);
        let histogram = format!("`{}`", sparkline(one));
        [path, one.measure.label().to_owned(), count(one.jobs), count(one.changed), min, p50, p90, p99, max, histogram]
    });
    let header = ["path", "measure", "jobs", "changed", "min", "p50", "p90", "p99", "max", "histogram (log scale)"];
    let more = all.len().saturating_sub(DISTRIBUTION_COUNT_MAX) as u64;
    Markdown.table(Some("Distribution of the differences"), header, 2..9, rows) + &Markdown.more(more, "other path")
}

fn paths(Summary { paths, paths_left_out, .. }: &Summary) -> String {
    let rows = paths.iter().take(Markdown.row_count_max()).map(|path| {
        let example = path.worst_example();
        let [old, new] = [&example.old, &example.new].map(|text| Markdown.code(&value(text.as_deref())));
        let name = Markdown.code(&path_label(path, paths));
        [name, count(path.jobs), distance(&path.extremes), old, new, example.job.to_string()]
    });
    let header = ["changed path", "jobs", "max difference", "old", "new", "worst job"];
    let more = paths.len().saturating_sub(Markdown.row_count_max()) as u64 + paths_left_out;
    Markdown.table(Some("Where results differ"), header, 1..2, rows) + &Markdown.more(more, "other path")
}
