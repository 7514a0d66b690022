//! The HTML report: a self-contained page without scripts or external resources.

use std::fmt::{Result, Write};

use crate::{
    About, Class, Counts, Distribution, Example, JobDifference, Measure, PathDifference, Summary, Verdict,
    display::{change, count, counted, distance, distribution_label, header, number, path_label, printable, sides},
    excerpt::parts,
    markup::{Markup::Html, escaped},
    sections::{self, style},
    worst::selection,
};

/// Maximum number of paths shown with an example.
const EXAMPLE_COUNT_MAX: usize = 30;
const WORST_COUNT_MAX: usize = 8;
const DISTRIBUTION_COUNT_MAX: usize = 12;

/// Renders the summary as a responsive page that supports light and dark themes.
pub fn html(summary: &Summary, about: &About) -> String {
    let mut out = String::new();
    write_page(&mut out, summary, about).expect("writing to a String cannot fail");
    out
}

fn write_page(out: &mut String, summary: &Summary, about: &About) -> Result {
    let title = format!("Verdict: {}", summary.verdict.decision.label());
    let policy = "default-src 'none'; style-src 'unsafe-inline'";
    write!(
        out,
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{policy}\">\n\
         <title>{title}</title>\n<style>\n{}</style>\n</head>\n<body>\n<main>\n<h1>{title}</h1>\n",
        include_str!("html.css")
    )?;
    write_list(out, header(about))?;
    write_verdict(out, &summary.verdict)?;
    out.push_str(&sections::notes(Html, summary, about));
    write_bar(out, &summary.counts)?;
    out.push_str(&sections::figures(Html, summary, about));
    writeln!(out, "<div class=\"worst\">{}</div>", worst(summary))?;
    write_distributions(out, &summary.distributions)?;
    write_paths(out, summary)?;
    write_jobs(out, "Newly fixed, with their old errors", summary, Class::NewlyFixed)?;
    write_jobs(out, "Failed in both versions", summary, Class::BothFailed)?;
    writeln!(out, "</main>\n</body>\n</html>")
}

fn write_verdict(out: &mut String, verdict: &Verdict) -> Result {
    writeln!(out, "<article class=\"verdict {}\">", verdict.decision.label())?;
    for reason in &verdict.reasons {
        writeln!(out, "<p>{}</p>", escaped(&reason.message))?;
    }
    if let Some(missed) = &verdict.could_have_missed {
        writeln!(out, "<p class=\"soft\">{}</p>", escaped(missed))?;
    }
    writeln!(out, "</article>")
}

fn write_bar(out: &mut String, counts: &Counts) -> Result {
    let present = || Class::ALL.into_iter().filter(|class| counts.of(*class) > 0);
    let label: Vec<_> = present().map(|class| format!("{} {}", count(counts.of(class)), class.label())).collect();
    write!(out, "<div class=\"bar\" role=\"img\" aria-label=\"{}\">", label.join(", "))?;
    for class in present() {
        write!(out, "<span class=\"{}\" style=\"flex:{}\"></span>", style(class), counts.of(class))?;
    }
    writeln!(out, "</div>")
}

fn soft(content: &str) -> String {
    format!("<div class=\"soft\">{content}</div>")
}

fn labelled(label: &str, text: &str) -> String {
    format!("<div class=\"side\"><span class=\"soft\">{label}</span>{}</div>", Html.code(text))
}

fn worst(summary: &Summary) -> String {
    let rows = selection(&summary.worst, WORST_COUNT_MAX).into_iter().map(|job| {
        let mut change = Html.keyed(&style(job.kind), &change(job));
        if let Some(path) = job.path.as_ref().filter(|path| *path != "$" || job.changed_paths > 1) {
            let more =
                (job.changed_paths > 1).then(|| format!(" and {}", counted(job.changed_paths - 1, "other path")));
            change += &soft(&format!("at {}{}", Html.code(path), more.unwrap_or_default()));
        }
        change.extend(job.diverged_at.iter().map(|step| soft(&format!("diverged at {}", Html.code(step)))));
        let name = format!("{}{}", job.job, soft(&escaped(job.id.as_deref().unwrap_or_default())));
        let result = ["old", "new"].into_iter().zip(sides(job)).filter_map(|(side, text)| Some(labelled(side, &text?)));
        [name, change, Html.code(job.input.as_deref().unwrap_or_default()), result.collect()]
    });
    Html.table(Some("Worst changes"), ["job", "change", "input", "result"], 0..0, rows)
}

fn write_distributions(out: &mut String, all: &[Distribution]) -> Result {
    if all.is_empty() {
        return Ok(());
    }
    writeln!(
        out,
        "<h2>Distribution of the differences</h2>\n<p class=\"soft\">Each job's largest difference at a path, on a \
         logarithmic scale: <span class=\"name\"><span class=\"key changed\"></span>changed</span> or <span \
         class=\"name\"><span class=\"key equal\"></span>allowed by a rule or noise.</span> Identical values are not \
         counted.</p>\n<div class=\"charts\">"
    )?;
    for one in all.iter().take(DISTRIBUTION_COUNT_MAX) {
        write_distribution(out, one, &distribution_label(one, all))?;
    }
    writeln!(out, "</div>{}", Html.more(all.len().saturating_sub(DISTRIBUTION_COUNT_MAX) as u64, "other path"))
}

fn write_distribution(out: &mut String, one: &Distribution, path: &str) -> Result {
    let path = escaped(path);
    let measure = one.measure.label();
    let jobs = counted(one.jobs, "job");
    let hint = if one.measure == Measure::CosineDistance { " (1 − similarity)" } else { "" };
    writeln!(out, "<article>\n<h3><code>{path}</code> <span class=\"soft\">{measure}{hint}</span></h3>")?;
    let highest = one.histogram.iter().map(|bin| bin.jobs).fold(1, u64::max);
    write!(
        out,
        "<p class=\"soft\">{jobs}, {} changed; the highest bar has {}</p>",
        count(one.changed),
        counted(highest, "job")
    )?;
    write!(out, "<div class=\"histogram\" role=\"img\" aria-label=\"histogram of {jobs}\">")?;
    for bin in &one.histogram {
        let from = number(bin.from);
        let to = number(bin.to);
        let jobs = counted(bin.jobs, "job");
        write!(out, "<div title=\"{from} to {to}: {jobs}, {} changed\">", count(bin.changed))?;
        for (class, jobs) in [(Class::Changed, bin.changed), (Class::Equal, bin.jobs - bin.changed)] {
            if jobs > 0 {
                let height = 100.0 * jobs as f64 / highest as f64;
                write!(out, "<span class=\"{}\" style=\"height:{height:.1}%\"></span>", style(class))?;
            }
        }
        write!(out, "</div>")?;
    }
    write!(out, "</div>\n<div class=\"axis soft\"><span>{}</span>", number(one.min))?;
    // The middle of the chart is the edge between two bins, or the centre of one.
    if let bins @ [_, _, ..] = &one.histogram[..] {
        let middle = bins[bins.len() / 2];
        let value = if bins.len() % 2 == 0 { middle.from } else { middle.from.sqrt() * middle.to.sqrt() };
        write!(out, "<span>{}</span><span>{}</span>", number(value), number(one.max))?;
    }
    writeln!(out, "</div>")?;
    write_list(out, ["p50", "p90", "p99", "max"].into_iter().zip([one.p50, one.p90, one.p99, one.max].map(number)))?;
    writeln!(out, "</article>")
}

fn write_list(out: &mut String, entries: impl IntoIterator<Item = (&'static str, String)>) -> Result {
    let entry = |(name, value): (&str, String)| format!("<div><dt>{name}</dt><dd>{}</dd></div>", escaped(&value));
    writeln!(out, "<dl>{}</dl>", String::from_iter(entries.into_iter().map(entry)))
}

fn write_jobs(out: &mut String, title: &str, summary: &Summary, class: Class) -> Result {
    if summary.counts.of(class) == 0 {
        return Ok(());
    }
    writeln!(out, "<h2>{title}</h2>\n<ul>")?;
    for JobDifference { job, failure, .. } in summary.examples_of(class) {
        let failure = escaped(failure.as_deref().unwrap_or_default());
        writeln!(out, "<li><span class=\"soft\">{job}</span> {failure}</li>")?;
    }
    writeln!(out, "</ul>")
}

fn write_paths(out: &mut String, summary: &Summary) -> Result {
    let Summary { paths, paths_left_out, paths_are_cut, .. } = summary;
    if paths.is_empty() {
        return Ok(());
    }
    let rows = paths.iter().enumerate().map(|(index, path)| {
        let name = Html.code(&path_label(path, paths));
        let name = if index < EXAMPLE_COUNT_MAX { format!("<a href=\"#path-{index}\">{name}</a>") } else { name };
        [name, count(path.jobs), escaped(&distance(&path.extremes))]
    });
    out.push_str(&Html.table(Some("Where results differ"), ["path", "jobs", "max difference"], 1..2, rows));
    if *paths_left_out > 0 {
        let qualifier = if *paths_are_cut { "at least " } else { "" };
        writeln!(out, "<p class=\"soft\">And {qualifier}{}.</p>", counted(*paths_left_out, "other path"))?;
    }
    writeln!(out, "<h2>Worst change at each path</h2>")?;
    for (index, path) in paths.iter().take(EXAMPLE_COUNT_MAX).enumerate() {
        write_example(out, index, path, paths)?;
    }
    Ok(())
}

fn write_example(out: &mut String, index: usize, path: &PathDifference, all: &[PathDifference]) -> Result {
    let Example { job, old, new, note } = &path.worst_example();
    let name = escaped(&path_label(path, all));
    writeln!(
        out,
        "<article id=\"path-{index}\">\n<h3><code>{name}</code> <span class=\"soft\">in job {job}</span></h3>"
    )?;
    out.extend(path.worst.iter().flat_map(|worst| &worst.input).map(|input| labelled("input", input)));
    out.extend(note.iter().map(|note| soft(&escaped(note))));
    let [old_text, new_text] = [old, new].map(|text| printable(text.as_deref().unwrap_or_default()));
    let [old_parts, new_parts] = parts(&old_text, &new_text);
    write!(out, "<div class=\"pair\">")?;
    for (side, text, [start, differing, end]) in [("old", old, old_parts), ("new", new, new_parts)] {
        write!(out, "<div class=\"{side}\"><span class=\"soft\">{side}</span>")?;
        match text {
            None => write!(out, "<pre class=\"soft\">(none)</pre></div>")?,
            Some(_) => {
                let [start, differing, end] = [start, differing, end].map(escaped);
                let differing = if differing.is_empty() { differing } else { format!("<mark>{differing}</mark>") };
                write!(out, "<pre>{start}{differing}{end}</pre></div>")?;
            }
        }
    }
    writeln!(out, "</div>\n</article>")
}
