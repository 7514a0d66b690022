//! The terminal report: at most 40 lines of 100 columns, followed by the score, rule warnings and the verdict.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::{
    About, Class, Counts, Decision, JobDifference, PathStatus, Summary,
    display::{
        baseline, change, count, counted, distance, distribution_label, findings, header, noisy_path_label,
        not_compared, number, path_label, printable, remark, share, sparkline, value,
    },
    excerpt::excerpts_within,
    worst::selection,
};

const WIDTH: usize = 100;
const BAR_WIDTH: u64 = 72;
const PATH_COUNT_MAX: usize = 8;
const WORST_COUNT_MAX: usize = 5;
const DISTRIBUTION_COUNT_MAX: usize = 3;
const FAILURE_COUNT_MAX: usize = 3;
const NOISY_PATH_COUNT_MAX: usize = 8;

/// Renders the summary, most serious findings first, and ends with the verdict. `colour` adds ANSI colours. Control
/// characters in user data are always escaped.
pub fn terminal(summary: &Summary, about: &About, colour: bool) -> String {
    let mut lines = heading(about);
    lines.extend(classes(&summary.counts, colour));
    lines.extend(about.steps.iter().flat_map(|step| wrapped(&format!("queue {}", step.text()))));
    lines.extend(worst(summary, colour));
    lines.extend(distributions(summary, colour));
    lines.extend(paths(summary, colour));

    lines.extend(summary.score.iter().flat_map(crate::score::report::terminal));
    lines.extend(findings(summary).iter().flat_map(|(title, text)| wrapped(&format!("{title}: {text}."))));
    lines.extend(wrapped(&crate::run_time::describe(summary.run_time.as_ref())));
    lines.extend(summary.rule_warnings.iter().flat_map(|warning| wrapped(&format!("warning: {warning}"))));
    lines.extend(verdict(summary, colour));
    lines.iter().map(|line| format!("{}\n", line.trim_end())).collect()
}

fn heading(about: &About) -> Vec<String> {
    let parts: Vec<_> = header(about).into_iter().map(|(name, value)| format!("{name} {value}")).collect();
    let per_line = if parts.join("  ").width() <= WIDTH { usize::MAX } else { 2 };
    parts.chunks(per_line).map(|line| truncate(&line.join("  "), WIDTH)).collect()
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
    let mut lines = vec![counted(counts.selected(), "job")];
    let bar = Class::ALL.map(|class| {
        let (mark, code) = style(class);
        // Rounded up, so that a class with any jobs is visible.
        let width = (counts.of(class) * BAR_WIDTH).div_ceil(counts.jobs.max(1));
        paint(&mark.to_string().repeat(width as usize), code, colour)
    });
    lines.extend((counts.jobs > 0).then(|| bar.concat()));
    for class in Class::ALL.into_iter().filter(|class| counts.of(*class) > 0) {
        let (mark, code) = style(class);
        let number = counts.of(class);
        let remark = remark(class, counts).unwrap_or_default();
        let mark = paint(&mark.to_string(), code, colour);
        let share = share(number, counts);
        lines.push(format!("{mark} {class:<14}{:>13} {share:>8}  {remark}", count(number)));
    }
    lines.extend(
        not_compared(counts).map(|(name, jobs)| format!("  {name:<14}{:>13} {:>8}", count(jobs), share(jobs, counts))),
    );
    lines
}

fn worst(summary: &Summary, colour: bool) -> Vec<String> {
    let mut lines = Vec::new();
    let mut title = "worst changes";
    for job in selection(&summary.worst, WORST_COUNT_MAX) {
        let start = format!("  {}  {}", truncate(&printable(&job.name()), 30), change(job));
        lines.push(truncate(&format!("{start}{}", details(job, WIDTH.saturating_sub(start.width()))), WIDTH));
        lines.extend(
            job.diverged_at.iter().map(|step| truncate(&format!("      diverged at {}", printable(step)), WIDTH)),
        );
        lines.extend(job.input.iter().map(|input| truncate(&format!("      input: {}", printable(input)), WIDTH)));
    }
    if summary.counts.newly_failing == 0 && summary.counts.both_succeeded() == 0 && summary.counts.both_failed > 0 {
        title = "both failed, for example:";
        let examples = summary.both_failed.iter().take(FAILURE_COUNT_MAX);
        let lines_of = examples.map(|example| format!("  {}  {}", example.job, value(example.failure.as_deref())));
        lines = lines_of.map(|line| truncate(&line, WIDTH)).collect();
    }
    if !lines.is_empty() {
        lines.insert(0, paint(title, "1", colour));
    }
    lines
}

/// The error, or the path and its values, in about `width` columns.
fn details(job: &JobDifference, width: usize) -> String {
    match (&job.failure, &job.path) {
        (Some(failure), _) => format!(": {}", printable(failure)),
        (None, Some(path)) => {
            let path = truncate(&printable(path), 30);
            let value_width = width.saturating_sub(path.width() + 9) / 2;
            format!(" at {path}: {}", old_and_new([&job.old, &job.new], value_width.max(8)))
        }
        (None, None) => String::new(),
    }
}

fn old_and_new(values: [&Option<String>; 2], value_width: usize) -> String {
    let [old, new] = values.map(|text| value(text.as_deref()));
    // Leave room for two ellipses.
    let [old, new] = excerpts_within(&old, &new, value_width - 2, 6).map(|text| truncate(&text, value_width));
    format!("{old} → {new}")
}

fn distributions(summary: &Summary, colour: bool) -> Vec<String> {
    let all = &summary.distributions;
    let line = |name: &str, [jobs, p50, p90, p99, max]: [String; 5], histogram: &str| {
        truncate(&format!("{} {jobs:>10}{p50:>9}{p90:>9}{p99:>9}{max:>9}  {histogram}", pad(name, 31)), WIDTH)
    };
    let rows = all.iter().take(DISTRIBUTION_COUNT_MAX).map(|one| {
        let measure = one.measure.to_string().replace(" difference", "");
        let name = format!("{} {measure}", truncate(&distribution_label(one, all), 30 - measure.len()));
        let [p50, p90, p99, max] = [one.p50, one.p90, one.p99, one.max].map(|value| format!(" {}", number(value)));
        line(&name, [count(one.jobs), p50, p90, p99, max], &sparkline(one))
    });
    let heading = line("distribution", ["jobs", "p50", "p90", "p99", "max"].map(str::to_owned), "min to max, log");
    (!all.is_empty()).then(|| paint(&heading, "1", colour)).into_iter().chain(rows).collect()
}

fn paths(summary: &Summary, colour: bool) -> Vec<String> {
    let Summary { paths, paths_left_out, .. } = summary;
    if paths.is_empty() {
        return Vec::new();
    }
    let rows = paths.iter().take(PATH_COUNT_MAX);
    let rows: Vec<_> = rows.map(|path| (path, path_label(path, paths), distance(&path.extremes))).collect();
    // The examples get the remaining width.
    let width = |texts: &mut dyn Iterator<Item = usize>, max: usize| texts.fold(12, usize::max).min(max);
    let path_width = width(&mut rows.iter().map(|(_, path_label, _)| path_label.width()), 40);
    let distance_width = width(&mut rows.iter().map(|(_, _, distance)| distance.width()), 22);
    let value_width = (WIDTH - path_width - distance_width - 20) / 2;
    let line = |path_label: &str, jobs: &str, distance: &str, example: &str| {
        format!("{} {jobs:>11}  {}  {example}", pad(path_label, path_width), pad(distance, distance_width))
    };
    let mut lines = vec![paint(&line("changed path", "jobs", "max diff", "worst example"), "1", colour)];
    for (path, path_label, distance) in &rows {
        let example = path.worst_example();
        let example = old_and_new([&example.old, &example.new], value_width);
        lines.push(line(path_label, &count(path.jobs), distance, &example));
    }
    let more = paths.len().saturating_sub(PATH_COUNT_MAX) as u64 + paths_left_out;
    if more > 0 {
        let qualifier = if summary.paths_are_cut { "at least " } else { "" };
        lines.push(format!("and {qualifier}{}", counted(more, "other path")));
    }
    lines
}

fn verdict(Summary { verdict, noise, .. }: &Summary, colour: bool) -> Vec<String> {
    let code = match verdict.decision {
        Decision::Pass => "1;32",
        Decision::Inconclusive => "1;33",
        Decision::Fail => "1;31",
    };
    let mut texts: Vec<_> = verdict.reasons.iter().map(|reason| format!("- {}", reason.message)).collect();
    texts.extend((noise.jobs > 0).then(|| baseline(noise)));
    for paths in verdict.paths.chunk_by(|one, other| one.status == other.status) {
        let title = match paths[0].status {
            PathStatus::Pass => "tested, within the noise",
            PathStatus::Ignored => "ignored as timestamps or UUIDs",
            PathStatus::Scored => "left to the score",
            PathStatus::Inconclusive => "tested, inconclusive",
            PathStatus::Unjudgeable => "cannot be judged",
            PathStatus::Fail => "tested, beyond the noise",
        };
        let (shown, more) = paths.split_at(paths.len().min(NOISY_PATH_COUNT_MAX));
        let mut names: Vec<_> = shown.iter().map(|one| truncate(&noisy_path_label(one, &verdict.paths), 40)).collect();
        names.extend((!more.is_empty()).then(|| format!("and {} more", more.len())));
        texts.push(format!("- {title}: {}", names.join(", ")));
    }
    texts.extend(verdict.could_have_missed.clone());
    let title = paint(&format!("verdict: {}", verdict.decision), code, colour);
    [String::new(), title].into_iter().chain(texts.iter().flat_map(|text| wrapped(text))).collect()
}

/// Breaks a text into lines between words, and indents all but the first.
pub(crate) fn wrapped(text: &str) -> Vec<String> {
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
pub(crate) fn truncate(text: &str, width: usize) -> String {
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
pub(crate) fn pad(text: &str, width: usize) -> String {
    let text = truncate(text, width);
    let missing = width.saturating_sub(text.width());
    text + &" ".repeat(missing)
}
