//! The HTML report: a self-contained page without scripts or external resources.

use crate::{
    About, Class, Counts, Distribution, Measure, Summary,
    display::{count, counted, distribution_label, header, number},
    markup::{Markup::Html, escaped},
    sections::{self, style},
};

const DISTRIBUTION_COUNT_MAX: usize = 12;

/// Renders the summary as a responsive page that supports light and dark themes.
pub fn html(summary @ Summary { verdict, .. }: &Summary, about: &About) -> String {
    let decision = verdict.decision;
    let reasons = String::from_iter(verdict.reasons.iter().map(|reason| Html.paragraph(&escaped(&reason.message))));
    let missed = String::from_iter(verdict.could_have_missed.iter().map(|missed| Html.remark(&escaped(missed))));
    let body = [
        list(header(about)),
        format!("<article class=\"verdict {decision}\">\n{reasons}{missed}</article>\n"),
        sections::notes(Html, summary, about),
        bar(&summary.counts),
        sections::figures(Html, summary, about),
        format!("<div class=\"worst\">{}</div>\n", sections::worst(Html, summary)),
        distributions(&summary.distributions),
        format!("<div class=\"paths\">{}</div>\n", sections::paths(Html, summary)),
    ];
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <title>Verdict: {decision}</title>\n<style>\n{}</style>\n</head>\n\
         <body>\n<main>\n<h1>Verdict: {decision}</h1>\n{}</main>\n</body>\n</html>\n",
        include_str!("html.css"),
        body.concat()
    )
}

fn list(entries: impl IntoIterator<Item = (&'static str, String)>) -> String {
    let entry = |(name, value): (&str, String)| format!("<div><dt>{name}</dt><dd>{}</dd></div>", escaped(&value));
    format!("<dl>{}</dl>\n", String::from_iter(entries.into_iter().map(entry)))
}

fn bar(counts: &Counts) -> String {
    let present = || Class::ALL.into_iter().filter(|class| counts.of(*class) > 0);
    let label: Vec<_> = present().map(|class| format!("{} {class}", count(counts.of(class)))).collect();
    let parts = present().map(|it| format!("<span class=\"{}\" style=\"flex:{}\"></span>", style(it), counts.of(it)));
    format!("<div class=\"bar\" role=\"img\" aria-label=\"{}\">{}</div>\n", label.join(", "), String::from_iter(parts))
}

fn distributions(all: &[Distribution]) -> String {
    if all.is_empty() {
        return String::new();
    }
    let charts = all.iter().take(DISTRIBUTION_COUNT_MAX).map(|one| chart(one, &distribution_label(one, all)));
    format!(
        "<h2>Distribution of the differences</h2>\n<p class=\"soft\">Each job's largest difference at a path, on a \
         logarithmic scale: {} or {} Identical values are not counted.</p>\n<div class=\"charts\">\n{}</div>{}\n",
        Html.keyed("changed", "changed"),
        Html.keyed("equal", "allowed by a rule or noise."),
        String::from_iter(charts),
        Html.more(all.len().saturating_sub(DISTRIBUTION_COUNT_MAX) as u64, "other path")
    )
}

fn chart(one: &Distribution, path: &str) -> String {
    let hint = if one.measure == Measure::CosineDistance { " (1 − similarity)" } else { "" };
    let title = format!("{} <span class=\"soft\">{}{hint}</span>", Html.code(path), one.measure);
    let highest = one.histogram.iter().map(|bin| bin.jobs).fold(1, u64::max);
    let [jobs, highest_jobs] = [one.jobs, highest].map(|jobs| counted(jobs, "job"));
    let part = |(class, jobs): (Class, u64)| {
        let height = 100.0 * jobs as f64 / highest as f64;
        (jobs > 0).then(|| format!("<span class=\"{}\" style=\"height:{height:.1}%\"></span>", style(class)))
    };
    let bars = String::from_iter(one.histogram.iter().map(|bin| {
        let [from, to] = [bin.from, bin.to].map(number);
        let parts =
            [(Class::Changed, bin.changed), (Class::Equal, bin.jobs - bin.changed)].into_iter().filter_map(part);
        let title = format!("{from} to {to}: {}, {} changed", counted(bin.jobs, "job"), count(bin.changed));
        format!("<div title=\"{title}\">{}</div>", String::from_iter(parts))
    }));
    let mut ticks = vec![one.min];
    // The middle of the chart is the edge between two bins, or the centre of one.
    if let bins @ [_, _, ..] = &one.histogram[..] {
        let middle = bins[bins.len() / 2];
        ticks.extend([if bins.len() % 2 == 0 { middle.from } else { middle.from.sqrt() * middle.to.sqrt() }, one.max]);
    }
    format!(
        "<article>\n<h3>{title}</h3>\n<p class=\"soft\">{jobs}, {} changed; the highest bar has {highest_jobs}</p>\
         <div class=\"histogram\" role=\"img\" aria-label=\"histogram of {jobs}\">{bars}</div>\n\
         <div class=\"axis soft\">{}</div>\n{}</article>\n",
        count(one.changed),
        String::from_iter(ticks.into_iter().map(|tick| format!("<span>{}</span>", number(tick)))),
        list(["p50", "p90", "p99", "max"].into_iter().zip([one.p50, one.p90, one.p99, one.max].map(number)))
    )
}
