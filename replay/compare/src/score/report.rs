//! The score's section of each report.

use unicode_width::UnicodeWidthStr;

use super::{Estimate, Loss, Score};
use crate::{
    display::{count, counted, number, printable},
    excerpt::excerpts_within,
    markdown::code,
    markup::escaped,
    terminal::{truncate, wrapped},
};

const GROUP_COUNT_MAX: usize = 20;
const TERMINAL_GROUP_COUNT_MAX: usize = 6;
const TERMINAL_LOSS_COUNT_MAX: usize = 3;
const LOSS_COLUMNS: [&str; 5] = ["worst losses", "score", "input", "old", "new"];

pub(crate) fn terminal(score: &Score) -> Vec<String> {
    let mut lines = vec![format!("score {}", score.settings.scorer)];
    for [name, jobs, old, new, difference, interval] in means(score, TERMINAL_GROUP_COUNT_MAX) {
        let name = truncate(&printable(&name), 32);
        let padding = " ".repeat(32_usize.saturating_sub(name.width()));
        lines.push(format!("  {name}{padding} {jobs:>9} {old:>9} {new:>9} {difference:>10}  {interval}"));
    }
    lines.extend(wrapped(&counts(score)));
    lines.extend(score.errors.iter().take(1).flat_map(|error| wrapped(&format!("unjudged {error}"))));
    lines.extend(score.worst.first().map(|_| LOSS_COLUMNS[0].to_owned()));
    for [job, scores, input, old, new] in score.worst.iter().take(TERMINAL_LOSS_COUNT_MAX).map(loss) {
        let [old, new] = excerpts_within(&old, &new, 32, 10);
        lines.extend([format!("  {}  {scores}: {old} → {new}", truncate(&job, 30)), format!("      input: {input}")]);
    }
    lines.iter().map(|line| truncate(&printable(line), 100)).collect()
}

pub(crate) fn markdown(score: &Score) -> String {
    let mut out = format!("\n### Score\n\n{}: {}.\n", code(&score.settings.scorer), counts(score));
    out.extend(score.errors.iter().take(1).map(|error| format!("\n**Unjudged:** {}\n", code(error))));
    for (index, [name, figures @ ..]) in means(score, GROUP_COUNT_MAX).into_iter().enumerate() {
        let row = format!("| {} | {} |\n", code(&name), figures.join(" | "));
        out += &if index == 0 { format!("\n{row}|---|--:|--:|--:|--:|---|\n") } else { row };
    }
    out.extend(score.worst.first().map(|_| format!("\n| {} |\n|---|---|---|---|---|\n", LOSS_COLUMNS.join(" | "))));
    let cells = |one| loss(one).map(|cell| code(&truncate(&cell, 100))).join(" | ");
    out.extend(score.worst.iter().map(|one| format!("| {} |\n", cells(one))));
    out
}

pub(crate) fn html(score: &Score) -> String {
    let mut out =
        format!("<h2>Score</h2>\n<p><code>{}</code>: {}.</p>\n", escaped(&score.settings.scorer), counts(score));
    out.extend(score.errors.iter().map(|error| format!("<p><strong>Unjudged:</strong> {}</p>\n", escaped(error))));
    let losses: Vec<_> = [LOSS_COLUMNS.map(str::to_owned)].into_iter().chain(score.worst.iter().map(loss)).collect();
    out + &html_table(&means(score, GROUP_COUNT_MAX), 6) + &html_table(&losses, 2)
}

/// The first row is the header. The columns from the second up to `figures_end` hold numbers.
fn html_table<const N: usize>(rows: &[[String; N]], figures_end: usize) -> String {
    if rows.len() < 2 {
        return String::new();
    }
    let mut out = String::from("<div class=\"wide\"><table>\n");
    for (index, row) in rows.iter().enumerate() {
        let tag = if index == 0 { "th" } else { "td" };
        out.push_str("<tr>");
        out.extend(row.iter().enumerate().map(|(column, cell)| {
            let class = if (1..figures_end).contains(&column) { " class=\"number\"" } else { "" };
            format!("<{tag}{class}>{}</{tag}>", escaped(cell))
        }));
        out.push_str("</tr>\n");
    }
    out + "</table></div>\n"
}

/// Contains no user data.
fn counts(score: &Score) -> String {
    let mut parts = vec![format!("{} better, {} worse", counted(score.better, "job"), count(score.worse))];
    parts.extend((score.unjudged > 0).then(|| format!("{} unjudged", count(score.unjudged))));
    parts.extend((score.unlabelled > 0).then(|| format!("{} without an expected value", count(score.unlabelled))));
    parts.extend(
        (score.failed > 0).then(|| format!("{} left out of the means because they failed", count(score.failed))),
    );
    parts.extend((score.assumed > 0).then(|| format!("{} left out after a changed call", count(score.assumed))));
    let direction = if score.settings.lower_is_better { "lower" } else { "higher" };
    let required = score.settings.not_worse_by.map(|margin| format!("; required: not worse by more than {margin}"));
    format!("{}; {direction} is better{}", parts.join(", "), required.unwrap_or_default())
}

/// A header, all jobs and the worst groups. Only the first column has user data.
fn means(score: &Score, group_count_max: usize) -> Vec<[String; 6]> {
    let Some(overall) = &score.overall else { return Vec::new() };
    let signed = |value: f64| format!("{}{}", if value > 0.0 { "+" } else { "" }, number(value));
    let row = |name: &str, of: &Estimate| {
        let interval = format!("{} to {}", signed(of.low), signed(of.high));
        [name.to_owned(), count(of.jobs), number(of.old_mean), number(of.new_mean), signed(of.difference), interval]
    };
    let title = match (&score.settings.by, score.groups.len()) {
        (Some(by), all) if all > group_count_max => format!("{by}, worst {group_count_max} of {all}"),
        (by, _) => by.clone().unwrap_or_default(),
    };
    let header = [title.as_str(), "jobs", "old mean", "new mean", "difference", "95% interval"].map(str::to_owned);
    let groups = score.groups.iter().take(group_count_max).map(|group| row(&group.value, &group.estimate));
    [header, row("all jobs", overall)].into_iter().chain(groups).collect()
}

fn loss(Loss { job, id, input, old_score, new_score, old, new }: &Loss) -> [String; 5] {
    let name = id.as_ref().map_or_else(|| job.to_string(), |id| format!("{job} {id}"));
    [name, format!("{} → {}", number(*old_score), number(*new_score)), input.clone(), old.clone(), new.clone()]
}
