//! The terminal report: at most 30 lines of 100 columns, followed by rule warnings.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::{
    About, Class, Counts, Summary,
    display::{count, counted, distance, header, path_label, percent, printable, value},
    excerpt::excerpts_within,
};

const WIDTH: usize = 100;
const BAR_WIDTH: usize = 72;
const PATH_COUNT_MAX: usize = 8;
const FAILURE_COUNT_MAX: usize = 3;
const NOISY_PATH_COUNT_MAX: usize = 4;

/// Renders the summary, most serious findings first. `colour` adds ANSI colours. Control characters in user data are
/// always escaped.
pub fn terminal(summary: &Summary, about: &About, colour: bool) -> String {
    let mut lines = heading(about);
    lines.extend(classes(&summary.counts, colour));
    lines.extend(failures(summary, colour));
    lines.extend(paths(summary, colour));
    lines.extend(noise(summary));
    lines.extend(summary.rule_warnings.iter().flat_map(|warning| wrapped(&format!("warning: {warning}"))));
    lines.iter().map(|line| format!("{}\n", line.trim_end())).collect()
}

fn heading(about: &About) -> Vec<String> {
    let parts: Vec<_> = header(about).into_iter().map(|(name, value)| format!("{name} {value}")).collect();
    let lines = if parts.join("  ").width() <= WIDTH {
        vec![parts.join("  ")]
    } else {
        vec![parts[..parts.len() / 2].join("  "), parts[parts.len() / 2..].join("  ")]
    };
    lines.into_iter().filter(|line| !line.is_empty()).map(|line| truncate(&line, WIDTH)).collect()
}

/// The bar character and ANSI colour of a class.
fn style(class: Class) -> (char, &'static str) {
    match class {
        Class::Equal => ('█', "32"),
        Class::BothFailed => ('-', "90"),
        Class::Changed => ('▒', "33"),
        Class::NewlyFailing => ('x', "31"),
        Class::NewlyFixed => ('+', "36"),
        Class::Missing => ('?', "35"),
        Class::OnlyNew => ('·', "34"),
    }
}

fn paint(text: &str, code: &str, colour: bool) -> String {
    if colour { format!("\u{1b}[{code}m{text}\u{1b}[0m") } else { text.to_owned() }
}

fn classes(counts: &Counts, colour: bool) -> Vec<String> {
    let mut lines = vec![counted(counts.jobs, "job")];
    if counts.jobs == 0 {
        return lines;
    }
    let bar = bar(counts).map(|(class, width)| {
        let (mark, code) = style(class);
        paint(&mark.to_string().repeat(width), code, colour)
    });
    lines.push(bar.concat());
    for class in Class::ALL.into_iter().filter(|class| counts.of(*class) > 0) {
        let (mark, code) = style(class);
        let number = counts.of(class);
        let remark = match (class, counts.unchecked, counts.only_new_failing) {
            (Class::Equal, unchecked @ 1.., _) => format!("  nothing was compared in {} of them", count(unchecked)),
            (Class::OnlyNew, _, failing @ 1..) => format!("  {} of them failed", count(failing)),
            _ => String::new(),
        };
        let mark = paint(&mark.to_string(), code, colour);
        let share = percent(counts.rate(number));
        lines.push(format!("{mark} {:<14}{:>13} {share:>8}{remark}", class.label(), count(number)));
    }
    lines
}

/// The width of each class in the bar. A class with any jobs gets at least one column.
fn bar(counts: &Counts) -> [(Class, usize); Class::ALL.len()] {
    let mut widths = Class::ALL.map(|class| match counts.of(class) {
        0 => (class, 0),
        number => (class, ((counts.rate(number) * BAR_WIDTH as f64) as usize).max(1)),
    });
    let taken: usize = widths.iter().map(|(_, width)| width).sum();
    if let Some(widest) = widths.iter_mut().max_by_key(|(_, width)| *width) {
        widest.1 = (widest.1 + BAR_WIDTH).saturating_sub(taken);
    }
    widths
}

fn failures(summary: &Summary, colour: bool) -> Vec<String> {
    let examples = &summary.examples;
    let mut lines = Vec::new();
    let none_succeeded = examples.newly_failing.is_empty() && summary.counts.both_succeeded() == 0;
    let class = if none_succeeded { Class::BothFailed } else { Class::NewlyFailing };
    for example in examples.of(class).iter().take(FAILURE_COUNT_MAX) {
        let line = format!("{}  {}", example.job, printable(example.failure.as_deref().unwrap_or_default()));
        lines.push(format!("  {}", truncate(&line, WIDTH - 2)));
    }
    if !lines.is_empty() {
        lines.insert(0, paint(&format!("{}, for example:", class.label()), "1", colour));
    }
    if !examples.missing.is_empty() {
        let jobs: Vec<_> = examples.missing.iter().map(|example| example.job.to_string()).collect();
        lines.push(truncate(&format!("missing, for example: {}", jobs.join(" ")), WIDTH));
    }
    lines
}

fn paths(summary: &Summary, colour: bool) -> Vec<String> {
    let Summary { paths, paths_left_out, .. } = summary;
    if paths.is_empty() {
        return Vec::new();
    }
    let rows = paths.iter().take(PATH_COUNT_MAX);
    let rows: Vec<_> = rows.map(|path| (path, path_label(path, paths), distance(&path.extremes))).collect();
    // The examples get the remaining width.
    let width = |texts: &mut dyn Iterator<Item = usize>, max: usize| texts.fold(10, usize::max).min(max);
    let path_width = width(&mut rows.iter().map(|(_, path_label, _)| path_label.width()), 40);
    let distance_width = width(&mut rows.iter().map(|(_, _, distance)| distance.width()), 22);
    let value_width = (WIDTH - path_width - distance_width - 20) / 2;
    let line = |path_label: &str, jobs: &str, distance: &str, example: &str| {
        format!("{} {jobs:>11}  {}  {example}", pad(path_label, path_width), pad(distance, distance_width))
    };
    let mut lines = vec![paint(&line("changed path", "jobs", "max diff", "example"), "1", colour)];
    for (path, path_label, distance) in &rows {
        let [old, new] = [&path.example.old, &path.example.new].map(|text| value(text.as_deref()));
        // Leave room for two ellipses.
        let [old, new] = excerpts_within(&old, &new, value_width - 2, 6).map(|text| truncate(&text, value_width));
        lines.push(line(path_label, &count(path.jobs), distance, &format!("{old} → {new}")));
    }
    let more = paths.len().saturating_sub(PATH_COUNT_MAX) as u64 + paths_left_out;
    if more > 0 {
        let qualifier = if summary.paths_are_cut { "at least " } else { "" };
        lines.push(format!("and {qualifier}{}", counted(more, "other path")));
    }
    lines
}

fn noise(summary: &Summary) -> Vec<String> {
    let noise = &summary.noise;
    if noise.jobs == 0 {
        return Vec::new();
    }
    let number = noise.paths.len() as u64 + noise.paths_left_out;
    let failing = match noise.failing_once {
        0 => String::new(),
        once => format!("; {} failed in only one run", counted(once, "job")),
    };
    let (paths, jobs) = (counted(number, "path"), counted(noise.jobs, "job"));
    let mut lines = vec![format!("noise: {paths}, in a baseline of {jobs}{failing}")];
    if number > 0 {
        let paths: Vec<_> =
            noise.paths.iter().take(NOISY_PATH_COUNT_MAX).map(|path| printable(&path.noise.path)).collect();
        let more = if number > paths.len() as u64 { ", …" } else { "" };
        lines.push(truncate(&format!("  paths: {}{more}", paths.join(", ")), WIDTH));
    }
    lines
}

/// Breaks a text into lines between words, and indents all but the first.
fn wrapped(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in printable(text).split(' ') {
        match lines.last_mut() {
            Some(line) if line.width() + 1 + word.width() <= WIDTH => line.extend([" ", word]),
            Some(_) => lines.push(truncate(&format!("  {word}"), WIDTH)),
            None => lines.push(truncate(word, WIDTH)),
        }
    }
    lines
}

/// Truncates to `width` columns, with an ellipsis.
fn truncate(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    let mut taken = 1;
    let fits = |character: &char| {
        taken += character.width().unwrap_or(0);
        taken <= width
    };
    text.chars().take_while(fits).collect::<String>() + "…"
}

/// Truncates or pads to exactly `width` columns.
fn pad(text: &str, width: usize) -> String {
    let text = truncate(text, width);
    let missing = width.saturating_sub(text.width());
    text + &" ".repeat(missing)
}
