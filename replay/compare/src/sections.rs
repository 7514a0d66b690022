//! The sections that the Markdown and the HTML report share.

use crate::{
    About, Class, Summary,
    display::{baseline, count, findings, noisy_path_changes, noisy_path_label, not_compared, remark, share, warnings},
    markup::Markup,
    run_time, score,
};

/// The findings, the run time and the warnings.
pub(crate) fn notes(markup: Markup, summary: &Summary, about: &About) -> String {
    let mut out = String::from_iter(findings(summary).iter().map(|(title, text)| markup.note(title, text)));
    out += &markup.paragraph(&run_time::describe(summary.run_time.as_ref()));
    let warnings = warnings(summary, about);
    out.extend(warnings.iter().take(markup.row_count_max()).map(|warning| markup.note("Warning", warning)));
    out + &markup.more(warnings.len().saturating_sub(markup.row_count_max()) as u64, "other warning")
}

/// The jobs by class, the steps, the noise and the score.
pub(crate) fn figures(markup: Markup, summary: &Summary, about: &About) -> String {
    let score = summary.score.as_ref().map(|score| score::report::section(markup, score));
    [classes(markup, summary), steps(markup, about), noise(markup, summary), score.unwrap_or_default()].concat()
}

/// The CSS class that sets the colour.
pub(crate) fn style(class: Class) -> String {
    class.label().replace(' ', "-")
}

fn classes(markup: Markup, summary: &Summary) -> String {
    let counts = &summary.counts;
    let row = |name, jobs, examples| [name, count(jobs), markup.plain(&share(jobs, counts)), examples];
    let shown = Class::ALL.into_iter().filter(|class| markup == Markup::Markdown || counts.of(*class) > 0);
    let classes = shown.map(|class| {
        // HTML lists the errors further down.
        let example_count = if markup == Markup::Html { 4 } else { 1 };
        let examples = summary.examples_of(class).take(example_count).map(|example| match &example.failure {
            Some(failure) if markup == Markup::Markdown => format!("{}: {}", example.job, markup.code(failure)),
            _ => example.job.to_string(),
        });
        let examples = remark(class, counts).unwrap_or_else(|| Vec::from_iter(examples).join(", "));
        row(markup.keyed(&style(class), class.label()), counts.of(class), examples)
    });
    let others = not_compared(counts).map(|(name, jobs)| row(markup.keyed("", name), jobs, String::new()));
    markup.table(None, ["class", "jobs", "share", "examples"], 1..3, classes.chain(others))
}

fn steps(markup: Markup, About { steps, .. }: &About) -> String {
    let rows = steps
        .iter()
        .map(|it| [markup.code(&it.topic), markup.sentence(&it.action), count(it.jobs), count(it.diverged)]);
    markup.table(Some("Steps"), ["step", "in this replay", "jobs run", "diverged here"], 2..4, rows)
}

fn noise(markup: Markup, Summary { verdict, noise, .. }: &Summary) -> String {
    if noise.jobs == 0 {
        return String::new();
    }
    let rows = verdict.paths.iter().take(markup.row_count_max()).map(|one| {
        let path = markup.code(&noisy_path_label(one, &verdict.paths));
        let status = markup.keyed(&format!("status {}", one.status.label()), one.status.label());
        let [old, new] = noisy_path_changes(one, noise).map(|changes| markup.plain(&changes));
        [path, status, old, new, markup.sentence(&one.message)]
    });
    let table = markup.table(None, ["noisy path", "result", "baseline vs old", "new vs old", "finding"], 2..4, rows);
    let more = verdict.paths.len().saturating_sub(markup.row_count_max()) as u64 + noise.paths_left_out;
    [markup.heading("Noise"), markup.paragraph(&baseline(noise)), table, markup.more(more, "other path")].concat()
}
