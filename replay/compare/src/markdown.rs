//! The Markdown report, for pull request comments and wiki pages.

use std::fmt::Write;

use crate::{
    About, Class, Summary,
    display::{
        baseline, change, count, counted, distance, distribution_label, findings, header, noisy_path_changes,
        noisy_path_label, not_compared, number, path_label, printable, remark, share, sides, sparkline, value,
        warnings,
    },
    worst::selection,
};

/// Maximum rows per table. A GitHub comment is limited to 65,536 characters.
const ROW_COUNT_MAX: usize = 30;
const WORST_COUNT_MAX: usize = 10;
const DISTRIBUTION_COUNT_MAX: usize = 10;
const CELL_LENGTH_MAX: usize = 200;
const WARNING_LENGTH_MAX: usize = 400;

/// Renders GitHub-flavoured tables. User data is formatted as code, so it is never interpreted as Markdown.
pub fn markdown(summary: &Summary, about: &About) -> String {
    let mut out = String::new();
    write_all(&mut out, summary, about).expect("writing to a String cannot fail");
    out
}

fn write_all(out: &mut String, summary: &Summary, about: &About) -> std::fmt::Result {
    let Summary { counts, paths, paths_left_out, verdict, .. } = summary;
    writeln!(out, "## Verdict: {}\n", verdict.decision.label())?;
    let header = header(about);
    if !header.is_empty() {
        let parts: Vec<_> = header.iter().map(|(name, value)| format!("{name} {}", code(value))).collect();
        writeln!(out, "{}\n", parts.join(", "))?;
    }
    for reason in &verdict.reasons {
        writeln!(out, "- {}\n", code_within(&reason.message, WARNING_LENGTH_MAX))?;
    }
    if let Some(missed) = &verdict.could_have_missed {
        writeln!(out, "{missed}\n")?;
    }
    for (title, text) in findings(summary) {
        writeln!(out, "**{title}:** {}\n", code_within(&text, WARNING_LENGTH_MAX))?;
    }
    writeln!(out, "{}\n", crate::run_time::describe(summary.run_time.as_ref()))?;
    let warnings = warnings(summary, about);
    for warning in warnings.iter().take(ROW_COUNT_MAX) {
        writeln!(out, "**Warning:** {}\n", code_within(warning, WARNING_LENGTH_MAX))?;
    }
    if warnings.len() > ROW_COUNT_MAX {
        writeln!(out, "And {}.\n", counted((warnings.len() - ROW_COUNT_MAX) as u64, "other warning"))?;
    }
    writeln!(out, "| class | jobs | share | example |\n|---|--:|--:|---|")?;
    for class in Class::ALL {
        let number = counts.of(class);
        let example = summary.examples_of(class).next().map(|example| match &example.failure {
            Some(failure) => format!("{}: {}", example.job, code(failure)),
            None => example.job.to_string(),
        });
        let example_text = remark(class, counts).or(example).unwrap_or_default();
        writeln!(out, "| {} | {} | {} | {example_text} |", class.label(), count(number), share(number, counts))?;
    }
    for (name, jobs) in not_compared(counts) {
        writeln!(out, "| {name} | {} | {} | |", count(jobs), share(jobs, counts))?;
    }
    write_steps(out, about)?;
    out.extend(summary.score.iter().map(crate::score::report::markdown));
    write_noise(out, summary)?;
    write_worst(out, summary)?;
    write_distributions(out, summary)?;
    if !paths.is_empty() {
        writeln!(out, "\n| changed path | jobs | max difference | old | new | worst job |\n|---|--:|---|---|---|---|")?;
        for path in paths.iter().take(ROW_COUNT_MAX) {
            let example = path.worst_example();
            let [old, new] = [&example.old, &example.new].map(|text| code(&value(text.as_deref())));
            let path_label = code(&path_label(path, paths));
            let job = example.job;
            let jobs = count(path.jobs);
            let distance = distance(&path.extremes);
            writeln!(out, "| {path_label} | {jobs} | {distance} | {old} | {new} | {job} |")?;
        }
        write_more(out, paths.len().saturating_sub(ROW_COUNT_MAX) as u64 + paths_left_out)?;
    }
    Ok(())
}

fn write_steps(out: &mut String, about: &About) -> std::fmt::Result {
    if !about.steps.is_empty() {
        writeln!(out, "\n| step | in this replay | jobs run | diverged here |\n|---|---|--:|--:|")?;
    }
    about.steps.iter().try_for_each(|step| {
        let [jobs, diverged] = [step.jobs, step.diverged].map(count);
        writeln!(out, "| {} | {} | {jobs} | {diverged} |", code(&step.topic), code(&step.action))
    })
}

fn write_noise(out: &mut String, Summary { verdict, noise, .. }: &Summary) -> std::fmt::Result {
    if noise.jobs > 0 {
        writeln!(out, "\n{}", baseline(noise))?;
    }
    if !verdict.paths.is_empty() {
        writeln!(out, "\n| noisy path | result | baseline vs old | new vs old | finding |\n|---|---|---|---|---|")?;
    }
    for one in verdict.paths.iter().take(ROW_COUNT_MAX) {
        let path = code(&noisy_path_label(one, &verdict.paths));
        let [old, new] = noisy_path_changes(one, noise);
        writeln!(out, "| {path} | {} | {old} | {new} | {} |", one.status.label(), code(&one.message))?;
    }
    write_more(out, verdict.paths.len().saturating_sub(ROW_COUNT_MAX) as u64 + noise.paths_left_out)
}

fn write_worst(out: &mut String, summary: &Summary) -> std::fmt::Result {
    if !summary.worst.is_empty() {
        writeln!(out, "\n| worst job | change | input | old | new |\n|---|---|---|---|---|")?;
    }
    for job in selection(&summary.worst, WORST_COUNT_MAX) {
        let cell = |text: Option<&str>| code_within(text.unwrap_or_default(), CELL_LENGTH_MAX / 2);
        let place = job.path.as_ref().map(|path| format!(" at {}", cell(Some(path)))).unwrap_or_default();
        let [old, new] = sides(job).map(|text| cell(text.as_deref()));
        let name = cell(Some(&job.name()));
        let input = cell(job.input.as_deref());
        let step = job.diverged_at.as_ref().map(|step| format!(", diverged at {}", code(step))).unwrap_or_default();
        writeln!(out, "| {name} | {}{place}{step} | {input} | {old} | {new} |", change(job))?;
    }
    Ok(())
}

fn write_distributions(out: &mut String, summary: &Summary) -> std::fmt::Result {
    let all = &summary.distributions;
    if !all.is_empty() {
        let heading = "| path | measure | jobs | changed | min | p50 | p90 | p99 | max | histogram (log scale) |";
        writeln!(out, "\n{heading}\n|---|---|--:|--:|--:|--:|--:|--:|--:|---|")?;
    }
    for one in all.iter().take(DISTRIBUTION_COUNT_MAX) {
        let path = code(&distribution_label(one, all));
        let measure = one.measure.label();
        let jobs = [one.jobs, one.changed].map(count).join(" | ");
        let figures = [one.min, one.p50, one.p90, one.p99, one.max].map(number).join(" | ");
        writeln!(out, "| {path} | {measure} | {jobs} | {figures} | `{}` |", sparkline(one))?;
    }
    write_more(out, all.len().saturating_sub(DISTRIBUTION_COUNT_MAX) as u64)
}

fn write_more(out: &mut String, count: u64) -> std::fmt::Result {
    match count {
        0 => Ok(()),
        more => writeln!(out, "\nAnd {}.", counted(more, "other path")),
    }
}

/// Formats text as inline code that is also safe in a table cell.
pub(crate) fn code(text: &str) -> String {
    code_within(text, CELL_LENGTH_MAX)
}

fn code_within(text: &str, length_max: usize) -> String {
    let mut text = printable(text);
    if let Some((end, _)) = text.char_indices().nth(length_max) {
        text.truncate(end);
        text.push('…');
    }
    if text.is_empty() {
        return String::new();
    }
    // Markdown parsers disagree about these characters between backticks, and strip surrounding spaces.
    if !text.contains(['`', '|', '\\']) && text.trim() == text {
        return format!("`{text}`");
    }
    let mut out = String::from("<code>");
    for character in text.chars() {
        match character.is_ascii_alphanumeric() || !character.is_ascii() {
            true => out.push(character),
            false => write!(out, "&#{};", u32::from(character)).expect("writing to a String cannot fail"),
        }
    }
    out + "</code>"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_as_inline_code() {
        assert_eq!(code("items[*].price <b>"), "`items[*].price <b>`");
        assert_eq!(code("a|b`"), "<code>a&#124;b&#96;</code>");
        assert_eq!(code("a\nb"), "<code>a&#92;nb</code>");
        assert_eq!(code(" "), "<code>&#32;</code>");
    }
}
