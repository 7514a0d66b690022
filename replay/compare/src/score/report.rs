//! The score's section of each report.

use super::{Estimate, Loss, Score};
use crate::{
    display::{count, counted, number, printable},
    excerpt::excerpts_within,
    markup::Markup,
    terminal::{pad, truncate, wrapped},
};

const GROUP_COUNT_MAX: usize = 20;
const TERMINAL_GROUP_COUNT_MAX: usize = 6;
const TERMINAL_LOSS_COUNT_MAX: usize = 3;
const LOSS_COLUMNS: [&str; 5] = ["worst losses", "score", "input", "old", "new"];

pub(crate) fn terminal(score: &Score) -> Vec<String> {
    let mut lines = vec![format!("score {}", score.settings.scorer)];
    for [name, jobs, old, new, difference, interval] in means(score, TERMINAL_GROUP_COUNT_MAX) {
        let name = pad(&printable(&name), 32);
        lines.push(format!("  {name} {jobs:>9} {old:>9} {new:>9} {difference:>10}  {interval}"));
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

pub(crate) fn section(markup: Markup, score: &Score) -> String {
    let (error_count_max, width_max) = if markup == Markup::Markdown { (1, 100) } else { (usize::MAX, usize::MAX) };
    let mut out = markup.heading("Score");
    out += &markup.paragraph(&format!("{}: {}.", markup.code(&score.settings.scorer), counts(score)));
    out.extend(score.errors.iter().take(error_count_max).map(|error| markup.note("Unjudged", error)));
    let mut means = means(score, GROUP_COUNT_MAX);
    means.iter_mut().for_each(|[name, ..]| *name = markup.sentence(name));
    if let Some((header, rows)) = means.split_first() {
        out += &markup.table(None, header.each_ref().map(String::as_str), 1..6, rows.iter().cloned());
    }
    let losses = score.worst.iter().map(|one| loss(one).map(|cell| markup.sentence(&truncate(&cell, width_max))));
    out + &markup.table(None, LOSS_COLUMNS, 1..2, losses)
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
