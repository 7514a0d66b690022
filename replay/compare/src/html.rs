//! The HTML report: a self-contained page without scripts or external resources.

use std::fmt::{Result, Write};

use crate::{
    About, Class, Distribution, Example, JobDifference, Measure, PathDifference, Summary, Verdict,
    display::{
        baseline, change, count, counted, distance, distribution_label, header, noisy_path_changes, noisy_path_label,
        not_compared, notes, number, path_label, printable, remark, share, sides, warnings,
    },
    excerpt::parts,
    markup::escaped,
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
    write!(out, "<dl>")?;
    for (name, value) in header(about) {
        write!(out, "<div><dt>{name}</dt><dd>{}</dd></div>", escaped(&value))?;
    }
    writeln!(out, "</dl>")?;
    write_verdict(out, &summary.verdict)?;
    notes(summary).try_for_each(|note| writeln!(out, "<p>{}</p>", escaped(&note)))?;
    for warning in warnings(summary, about) {
        writeln!(out, "<p><strong>Warning:</strong> {}</p>", escaped(&warning))?;
    }
    write_classes(out, summary)?;
    write_steps(out, about)?;
    write_noise(out, summary)?;
    out.extend(summary.score.iter().map(crate::score::report::html));
    write_worst(out, summary)?;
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

/// The CSS class that sets the colour.
fn style(class: Class) -> String {
    class.label().replace(' ', "-")
}

fn write_classes(out: &mut String, summary: &Summary) -> Result {
    let counts = &summary.counts;
    let present = || Class::ALL.into_iter().filter(|class| counts.of(*class) > 0);
    let label: Vec<_> = present().map(|class| format!("{} {}", count(counts.of(class)), class.label())).collect();
    write!(out, "<div class=\"bar\" role=\"img\" aria-label=\"{}\">", label.join(", "))?;
    for class in present() {
        write!(out, "<span class=\"{}\" style=\"flex:{}\"></span>", style(class), counts.of(class))?;
    }
    writeln!(out, "</div>\n<div class=\"wide\"><table>")?;
    writeln!(
        out,
        "<tr><th>class</th><th class=\"number\">jobs</th><th class=\"number\">share</th><th>examples</th></tr>"
    )?;
    for class in present() {
        let number = counts.of(class);
        let examples = Vec::from_iter(summary.examples_of(class).take(4).map(|example| example.job.to_string()));
        let example_text = remark(class, counts).unwrap_or_else(|| examples.join(", "));
        writeln!(
            out,
            "<tr><td class=\"name\"><span class=\"key {}\"></span>{}</td><td class=\"number\">{}</td><td class=\"number\">{}</td>\
             <td class=\"soft\">{example_text}</td></tr>",
            style(class),
            class.label(),
            count(number),
            escaped(&share(number, counts))
        )?;
    }
    for (name, jobs) in not_compared(counts) {
        let share = escaped(&share(jobs, counts));
        let jobs = count(jobs);
        write!(out, "<tr><td><span class=\"key\"></span>{name}</td><td class=\"number\">{jobs}</td>")?;
        writeln!(out, "<td class=\"number\">{share}</td><td></td></tr>")?;
    }
    writeln!(out, "</table></div>")
}

fn write_steps(out: &mut String, about: &About) -> Result {
    if about.steps.is_empty() {
        return Ok(());
    }
    writeln!(out, "<h2>Steps</h2>\n<div class=\"wide\"><table>")?;
    write!(out, "<tr><th>step</th><th>in this replay</th>")?;
    writeln!(out, "<th class=\"number\">jobs run</th><th class=\"number\">diverged here</th></tr>")?;
    for step in &about.steps {
        let [jobs, diverged] = [step.jobs, step.diverged].map(count);
        write!(out, "<tr><td><code>{}</code></td><td>{}</td>", escaped(&step.topic), escaped(&step.action))?;
        writeln!(out, "<td class=\"number\">{jobs}</td><td class=\"number\">{diverged}</td></tr>")?;
    }
    writeln!(out, "</table></div>")
}

fn write_worst(out: &mut String, summary: &Summary) -> Result {
    if summary.worst.is_empty() {
        return Ok(());
    }
    writeln!(out, "<h2>Worst changes</h2>\n<div class=\"wide\"><table class=\"worst\">")?;
    writeln!(out, "<tr><th>job</th><th>change</th><th>input</th><th>result</th></tr>")?;
    for job in selection(&summary.worst, WORST_COUNT_MAX) {
        let [id, input] = [&job.id, &job.input].map(|text| escaped(text.as_deref().unwrap_or_default()));
        write!(out, "<tr><td>{}<div class=\"soft\">{id}</div></td>", job.job)?;
        write!(out, "<td><div class=\"name\"><span class=\"key {}\"></span>{}</div>", style(job.kind), change(job))?;
        if let Some(path) = job.path.as_ref().filter(|path| *path != "$" || job.changed_paths > 1) {
            let more = match job.changed_paths {
                0 | 1 => String::new(),
                paths => format!(" and {}", counted(paths - 1, "other path")),
            };
            write!(out, "<div class=\"soft\">at <code>{}</code>{more}</div>", escaped(path))?;
        }
        if let Some(step) = &job.diverged_at {
            write!(out, "<div class=\"soft\">diverged at <code>{}</code></div>", escaped(step))?;
        }
        write!(out, "</td><td><code>{input}</code></td><td>")?;
        for (side, text) in ["old", "new"].into_iter().zip(sides(job)) {
            let Some(text) = text else { continue };
            write!(out, "<div class=\"side\"><span class=\"soft\">{side}</span><code>{}</code></div>", escaped(&text))?;
        }
        writeln!(out, "</td></tr>")?;
    }
    writeln!(out, "</table></div>")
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
    writeln!(out, "</div>")?;
    match all.len().saturating_sub(DISTRIBUTION_COUNT_MAX) {
        0 => Ok(()),
        more => writeln!(out, "<p class=\"soft\">And {}.</p>", counted(more as u64, "other path")),
    }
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
    write!(out, "</div>\n<dl>")?;
    for (name, value) in [("p50", one.p50), ("p90", one.p90), ("p99", one.p99), ("max", one.max)] {
        write!(out, "<div><dt>{name}</dt><dd>{}</dd></div>", number(value))?;
    }
    writeln!(out, "</dl>\n</article>")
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
    writeln!(out, "<h2>Where results differ</h2>\n<div class=\"wide\"><table>")?;
    writeln!(out, "<tr><th>path</th><th class=\"number\">jobs</th><th>max difference</th></tr>")?;
    for (index, path) in paths.iter().enumerate() {
        let name = format!("<code>{}</code>", escaped(&path_label(path, paths)));
        let name = if index < EXAMPLE_COUNT_MAX { format!("<a href=\"#path-{index}\">{name}</a>") } else { name };
        let jobs = count(path.jobs);
        let distance = escaped(&distance(&path.extremes));
        writeln!(out, "<tr><td>{name}</td><td class=\"number\">{jobs}</td><td>{distance}</td></tr>")?;
    }
    writeln!(out, "</table></div>")?;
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
    if let Some(input) = path.worst.as_ref().and_then(|worst| worst.input.as_ref()) {
        writeln!(out, "<div class=\"side\"><span class=\"soft\">input</span><code>{}</code></div>", escaped(input))?;
    }
    if let Some(note) = note {
        writeln!(out, "<p class=\"soft\">{}</p>", escaped(note))?;
    }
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

fn write_noise(out: &mut String, summary: &Summary) -> Result {
    let Summary { verdict, noise, .. } = summary;
    if noise.jobs == 0 {
        return Ok(());
    }
    writeln!(out, "<h2>Noise</h2>\n<p>{}</p>", baseline(noise))?;
    if verdict.paths.is_empty() {
        return Ok(());
    }
    writeln!(out, "<div class=\"wide\"><table>")?;
    writeln!(out, "<tr><th>path</th><th>result</th><th>baseline vs old</th><th>new vs old</th><th>finding</th></tr>")?;
    for one in &verdict.paths {
        let path = escaped(&noisy_path_label(one, &verdict.paths));
        let status = one.status.label();
        write!(
            out,
            "<tr><td><code>{path}</code></td><td class=\"name\"><span class=\"key status {status}\"></span>{status}</td>"
        )?;
        for changes in noisy_path_changes(one, noise) {
            write!(out, "<td class=\"name\">{}</td>", escaped(&changes))?;
        }
        writeln!(out, "<td>{}</td></tr>", escaped(&one.message))?;
    }
    writeln!(out, "</table></div>")?;
    match noise.paths_left_out {
        0 => Ok(()),
        more => writeln!(out, "<p class=\"soft\">And {}.</p>", counted(more, "other path")),
    }
}
