//! Formats user data and numbers for reports.

use std::fmt;

use crate::{
    About, Class, Counts, Distribution, Extremes, JobDifference, Noise, PathDifference, PathStatus, PathVerdict,
    Summary, Verdict, excerpt::excerpts_within,
};

/// Replaces control and invisible characters with escapes such as `\n` or `\u{1b}`.
pub(crate) fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if is_printable(character) { out.push(character) } else { out.extend(character.escape_default()) }
    }
    out
}

fn is_printable(character: char) -> bool {
    !character.is_control()
        && !matches!(character,
            // Zero-width characters, bidirectional controls, line separators, and characters that XML forbids.
            '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
            | '\u{feff}' | '\u{fff0}'..='\u{fffb}' | '\u{fffe}' | '\u{ffff}' | '\u{e0000}'..='\u{e0fff}')
}

/// Adds thousands separators: 1234567 becomes 1,234,567.
pub(crate) fn count(count: u64) -> String {
    let digits = count.to_string();
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// `1 job`, `2 jobs`.
pub(crate) fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// The decision and its reasons on one line, as an error message.
impl fmt::Display for Verdict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "verdict {}", self.decision)?;
        for (index, reason) in self.reasons.iter().enumerate() {
            write!(formatter, "{} {}", if index == 0 { ":" } else { ";" }, printable(&reason.message))?;
        }
        Ok(())
    }
}

/// What qualifies the figures of a report, and is not a reason for its verdict.
pub(crate) fn warnings(summary: &Summary, about: &About) -> Vec<String> {
    let is_new = |warning: &&String| summary.verdict.reasons.iter().all(|reason| reason.message != **warning);
    let rules = summary.rule_warnings.iter().map(ToString::to_string);
    rules.chain(about.warnings.iter().filter(is_new).cloned()).collect()
}

/// The worst group, unless it is a reason for the verdict, and the new kinds of error. They contain user data.
pub(crate) fn findings(
    Summary { verdict, worst_group, new_errors, noise, counts, .. }: &Summary,
) -> Vec<(&'static str, String)> {
    let group = worst_group
        .iter()
        .filter(|group| verdict.reasons.iter().all(|reason| !reason.message.starts_with(&group.message)));
    // Without intermittent failures, the newly failing jobs say the same.
    let errors = new_errors.iter().filter(|_| noise.failing_once > 0).take(3).map(|error| {
        ("New error", format!("{} in {}, such as {}", error.kind, counted(error.jobs, "job"), error.example))
    });
    let unchecked = (counts.unchecked_calls > 0).then(|| {
        let jobs = counted(counts.unchecked_calls, "job");
        ("Not compared", format!("the side calls of {jobs}, because the new version tests has_effects or records none"))
    });
    group.map(|group| ("Worst group", group.message.clone())).chain(errors).chain(unchecked).collect()
}

/// The jobs that have no class, because they could not be compared.
pub(crate) fn not_compared(counts: &Counts) -> impl Iterator<Item = (&'static str, u64)> {
    [("skipped", counts.skipped), ("unreadable", counts.unreadable), ("unjudged", counts.unjudged)]
        .into_iter()
        .filter(|(_, jobs)| *jobs > 0)
}

/// `jobs` as a percentage of all jobs, including those that have no class.
pub(crate) fn share(jobs: u64, counts: &Counts) -> String {
    percent(jobs as f64 / counts.selected().max(1) as f64)
}

/// Describes the baseline. Contains no user data.
pub(crate) fn baseline(noise: &Noise) -> String {
    let mut parts = vec![format!("The baseline reran {} on the old version", counted(noise.jobs, "job"))];
    parts.extend((noise.failing_once > 0).then(|| format!("{} failed in only one run", count(noise.failing_once))));
    parts.extend(
        (noise.jobs_excused > 0)
            .then(|| format!("{} counted as equal despite noise", counted(noise.jobs_excused, "new result"))),
    );
    parts.join("; ") + "."
}

/// What qualifies the count of a class.
pub(crate) fn remark(class: Class, counts: &Counts) -> Option<String> {
    match class {
        Class::Equal if counts.unchecked > 0 => {
            Some(format!("nothing was compared in {} of them", count(counts.unchecked)))
        }
        Class::Changed if counts.undecided > 0 => Some(format!("{} of them may be noise", count(counts.undecided))),
        Class::OnlyNew if counts.only_new_failing > 0 => {
            Some(format!("{} of them failed", count(counts.only_new_failing)))
        }
        _ => None,
    }
}

/// How often and how much a noisy path differs from the old results: in the baseline, and in the new version.
pub(crate) fn noisy_path_changes(one: &PathVerdict, noise: &Noise) -> [String; 2] {
    let found = noise.paths.iter().find(|path| path.noise.path == one.path && path.noise.schema == one.schema);
    let found = found.filter(|_| one.status != PathStatus::Ignored);
    let [old, new] = found.map(|path| [path.noise.extremes, path.new_extremes]).unwrap_or_default();
    [(one.baseline_changed, old), (one.new_changed, new)].map(|(jobs, extremes)| {
        match distance(&Extremes { relative_max: None, ..extremes }).as_str() {
            "" => counted(jobs, "job"),
            distance => format!("{}, {distance}", counted(jobs, "job")),
        }
    })
}

/// Formats a fraction as a percentage. Never rounds to 0% or 100%.
pub(crate) fn percent(share: f64) -> String {
    match 100.0 * share {
        percent if percent > 0.0 && percent < 0.01 => "<0.01%".to_owned(),
        percent if percent > 99.9 && percent < 100.0 => ">99.9%".to_owned(),
        percent if percent < 10.0 && percent.fract() != 0.0 => format!("{percent:.2}%"),
        percent if percent.fract() != 0.0 => format!("{percent:.1}%"),
        percent => format!("{percent}%"),
    }
}

/// Formats a number with a few significant digits.
pub(crate) fn number(number: f64) -> String {
    match number.abs() {
        0.0 => "0".to_owned(),
        0.001..1e9 => {
            let decimals = (3 - number.abs().log10().floor() as i32).clamp(0, 6) as usize;
            let text = format!("{number:.decimals$}");
            if decimals == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').to_owned() }
        }
        _ => format!("{number:.2e}"),
    }
}

/// Formats the largest differences at a path.
pub(crate) fn distance(extremes: &Extremes) -> String {
    let mut parts = Vec::new();
    parts.extend(extremes.absolute_max.map(|absolute| format!("±{}", number(absolute))));
    parts.extend(extremes.relative_max.map(|relative| format!("({})", percent(relative))));
    parts.extend(extremes.cosine_min.map(|cosine| format!("cosine {cosine:.4}")));
    parts.extend(extremes.bit_error_rate_max.map(|rate| format!("bit errors {}", percent(rate))));
    parts.join(" ")
}

/// The report header, as names and values.
pub(crate) fn header(about: &About) -> Vec<(&'static str, String)> {
    let range = |one: &str, other: &str, between: &str| match (one, other) {
        ("", other) => other.to_owned(),
        (one, "") => one.to_owned(),
        (one, other) => format!("{one}{between}{other}"),
    };
    let lines = [
        ("replay", about.replay.clone()),
        ("topic", about.topic.clone()),
        ("versions", range(&about.old_version, &about.new_version, " → ")),
        ("jobs from", range(&about.from, &about.until, " to ")),
    ];
    lines.into_iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| (name, printable(&value))).collect()
}

/// The path, with its schema if the report has others. A path of all results, such as their failure, has none.
fn label<'a>(path: &str, schema: &str, mut schemas: impl Iterator<Item = &'a String>) -> String {
    match schema.is_empty() || schemas.all(|other| other.is_empty() || other == schema) {
        true => printable(path),
        false => format!("{} in {}", printable(path), printable(schema)),
    }
}

pub(crate) fn path_label(one: &PathDifference, all: &[PathDifference]) -> String {
    label(&one.path, &one.schema, all.iter().map(|other| &other.schema))
}

pub(crate) fn noisy_path_label(one: &PathVerdict, all: &[PathVerdict]) -> String {
    label(&one.path, &one.schema, all.iter().map(|other| &other.schema))
}

pub(crate) fn distribution_label(one: &Distribution, all: &[Distribution]) -> String {
    label(&one.path, &one.schema, all.iter().map(|other| &other.schema))
}

/// What happened to a job: its class, or the measure and value of its change.
pub(crate) fn change(job: &JobDifference) -> String {
    match (job.kind, job.measure, job.value) {
        (Class::Changed, Some(measure), Some(value)) => format!("{measure} {}", number(value)),
        (Class::Changed, Some(measure), None) => format!("{measure} changed"),
        (Class::OnlyNew, ..) => "failing, no old result".to_owned(),
        (class, ..) => class.to_string(),
    }
}

/// The old and the new side of a job in a table: short excerpts of its values, or its error.
pub(crate) fn sides(job: &JobDifference) -> [Option<String>; 2] {
    match job.kind {
        Class::NewlyFixed => [job.failure.clone(), None],
        Class::Changed if job.path.is_some() => {
            let [old, new] = [&job.old, &job.new].map(|text| value(text.as_deref()));
            excerpts_within(&old, &new, 32, 10).map(Some)
        }
        _ => [None, job.failure.clone()],
    }
}

/// The histogram as one character per bin. Only an empty bin is blank.
pub(crate) fn sparkline(distribution: &Distribution) -> String {
    const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let highest = distribution.histogram.iter().map(|bin| bin.jobs).fold(1, u64::max);
    distribution.histogram.iter().map(|bin| BARS[(8 * bin.jobs).div_ceil(highest) as usize]).collect()
}

/// Formats an example value.
pub(crate) fn value(value: Option<&str>) -> String {
    value.map_or_else(|| "(none)".to_owned(), printable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(printable("a\n\u{1b}[31mé\u{202e}\u{0}😀"), "a\\n\\u{1b}[31mé\\u{202e}\\u{0}😀");
    }

    #[test]
    fn numbers_are_short_and_not_misleading() {
        assert_eq!([0, 999, 1000, 1234567].map(count), ["0", "999", "1,000", "1,234,567"]);
        let shares = [0.0, 0.000001, 0.0123, 0.5, 0.12345, 0.9987, 0.99996, 1.0];
        assert_eq!(shares.map(percent), ["0%", "<0.01%", "1.23%", "50%", "12.3%", "99.9%", ">99.9%", "100%"]);
        let numbers = [0.0, 0.01, 0.1 + 0.2, 1234.5678, 1e-7, 123456789.0, 3e12];
        assert_eq!(numbers.map(number), ["0", "0.01", "0.3", "1235", "1.00e-7", "123456789", "3.00e12"]);
    }
}
