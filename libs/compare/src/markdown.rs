//! The Markdown report, for pull request comments and wiki pages.

use std::fmt::Write;

use crate::{
    About, Class, Summary,
    display::{count, counted, distance, header, headline, path_label, percent, printable, value, warnings},
};

/// Maximum rows per table. A GitHub comment is limited to 65,536 characters.
const ROW_COUNT_MAX: usize = 30;
const CELL_LENGTH_MAX: usize = 200;
const WARNING_LENGTH_MAX: usize = 400;

/// Renders GitHub-flavoured tables. User data is formatted as code, so it is never interpreted as Markdown.
pub fn markdown(summary: &Summary, about: &About) -> String {
    let mut out = String::new();
    write_all(&mut out, summary, about).expect("writing to a String cannot fail");
    out
}

fn write_all(out: &mut String, summary: &Summary, about: &About) -> std::fmt::Result {
    let Summary { counts, paths, paths_left_out, noise, examples, .. } = summary;
    writeln!(out, "## {}\n", headline(counts))?;
    let header = header(about);
    if !header.is_empty() {
        let parts: Vec<_> = header.iter().map(|(name, value)| format!("{name} {}", code(value))).collect();
        writeln!(out, "{}\n", parts.join(", "))?;
    }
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
        let example_text = match examples.of(class).first() {
            Some(example) => match &example.failure {
                Some(failure) => format!("{}: {}", example.job, code(failure)),
                None => example.job.to_string(),
            },
            None if class == Class::Equal && counts.unchecked > 0 => {
                format!("nothing was compared in {}", count(counts.unchecked))
            }
            None => String::new(),
        };
        writeln!(out, "| {} | {} | {} | {example_text} |", class.label(), count(number), percent(counts.rate(number)))?;
    }
    if !paths.is_empty() {
        writeln!(out, "\n| changed path | jobs | max difference | old | new | job |\n|---|--:|---|---|---|---|")?;
        for path in paths.iter().take(ROW_COUNT_MAX) {
            let [old, new] = [&path.example.old, &path.example.new].map(|text| code(&value(text.as_deref())));
            let (path_label, job) = (code(&path_label(path, paths)), path.example.job);
            let (jobs, distance) = (count(path.jobs), distance(&path.extremes));
            writeln!(out, "| {path_label} | {jobs} | {distance} | {old} | {new} | {job} |")?;
        }
        write_more(out, paths.len(), *paths_left_out)?;
    }
    if noise.jobs > 0 {
        writeln!(
            out,
            "\nThe baseline reran {} on the old version. Similar differences in the new version are \
             ignored as noise unless they exceed a rule's limit; as a result, {} counted as equal.",
            counted(noise.jobs, "job"),
            counted(noise.jobs_excused, "job")
        )?;
    }
    if !noise.paths.is_empty() {
        writeln!(
            out,
            "\n| noisy path | jobs, baseline vs old | max difference | jobs, new vs old | max difference |\n|---|--:|---|--:|---|"
        )?;
        for path in noise.paths.iter().take(ROW_COUNT_MAX) {
            let (jobs, new_jobs) = (count(path.noise.jobs), count(path.new_jobs));
            let (old, new) = (distance(&path.noise.extremes), distance(&path.new_extremes));
            writeln!(out, "| {} | {jobs} | {old} | {new_jobs} | {new} |", code(&path.noise.path))?;
        }
        write_more(out, noise.paths.len(), noise.paths_left_out)?;
    }
    Ok(())
}

fn write_more(out: &mut String, listed: usize, left_out: u64) -> std::fmt::Result {
    match listed.saturating_sub(ROW_COUNT_MAX) as u64 + left_out {
        0 => Ok(()),
        more => writeln!(out, "\nAnd {}.", counted(more, "other path")),
    }
}

/// Formats text as inline code that is also safe in a table cell.
fn code(text: &str) -> String {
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
