//! The sections that the Markdown and the HTML report share.

use crate::{
    About, Class, Summary,
    display::{
        baseline, change, count, counted, distance, findings, noisy_path_changes, noisy_path_label, not_compared,
        path_label, remark, share, sides, value, warnings,
    },
    markup::Markup,
    run_time, score,
    worst::selection,
};

const WORST_COUNT_MAX: usize = 10;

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
    class.to_string().replace(' ', "-")
}

fn classes(markup: Markup, summary: &Summary) -> String {
    let counts = &summary.counts;
    let row = |name, jobs, examples| [name, count(jobs), markup.plain(&share(jobs, counts)), examples];
    let shown = Class::ALL.into_iter().filter(|class| markup == Markup::Markdown || counts.of(*class) > 0);
    let classes = shown.map(|class| {
        let example_count = if markup == Markup::Html { 4 } else { 1 };
        let examples = summary.examples_of(class).take(example_count).map(|example| match &example.failure {
            Some(failure) => format!("{}: {}", example.job, markup.code(failure)),
            None => example.job.to_string(),
        });
        let examples = remark(class, counts).unwrap_or_else(|| Vec::from_iter(examples).join(", "));
        row(markup.keyed(&style(class), &class.to_string()), counts.of(class), examples)
    });
    let others = not_compared(counts).map(|(name, jobs)| row(markup.keyed("", name), jobs, String::new()));
    markup.table(None, ["class", "jobs", "share", "examples"], 1..3, classes.chain(others))
}

fn steps(markup: Markup, About { steps, .. }: &About) -> String {
    let rows = steps
        .iter()
        .map(|it| [markup.code(&it.topic), markup.sentence(&it.action), count(it.jobs), count(it.diverged)]);
    markup.table(Some("Queues"), ["queue", "in this replay", "jobs run", "diverged here"], 2..4, rows)
}

fn noise(markup: Markup, Summary { verdict, noise, .. }: &Summary) -> String {
    if noise.jobs == 0 {
        return String::new();
    }
    let rows = verdict.paths.iter().take(markup.row_count_max()).map(|one| {
        let path = markup.code(&noisy_path_label(one, &verdict.paths));
        let status = markup.keyed(&format!("status {}", one.status), &one.status.to_string());
        let [old, new] = noisy_path_changes(one, noise).map(|changes| markup.plain(&changes));
        [path, status, old, new, markup.sentence(&one.message)]
    });
    let table = markup.table(None, ["noisy path", "result", "baseline vs old", "new vs old", "finding"], 2..4, rows);
    let more = verdict.paths.len().saturating_sub(markup.row_count_max()) as u64 + noise.paths_left_out;
    [markup.heading("Noise"), markup.paragraph(&baseline(noise)), table, markup.more(more, "other path")].concat()
}

pub(crate) fn worst(markup: Markup, summary: &Summary) -> String {
    let rows = selection(&summary.worst, WORST_COUNT_MAX).into_iter().map(|job| {
        let mut change = markup.keyed(&style(job.kind), &change(job));
        change.extend(job.path.iter().map(|path| markup.remark(&format!("at {}", markup.code(path)))));
        let others = job.changed_paths.saturating_sub(1);
        change.extend((others > 0).then(|| markup.remark(&format!("and {}", counted(others, "other path")))));
        change.extend(job.diverged_at.iter().map(|step| markup.remark(&format!("diverged at {}", markup.code(step)))));
        let input = markup.code(job.input.as_deref().unwrap_or_default());
        [markup.sentence(&job.name()), change, input, markup.old_and_new(sides(job))]
    });
    markup.table(Some("Worst changes"), ["job", "change", "input", "result"], 0..0, rows)
}

pub(crate) fn paths(markup: Markup, Summary { paths, paths_left_out, paths_are_cut, .. }: &Summary) -> String {
    let rows = paths.iter().take(markup.row_count_max()).map(|path| {
        let example = path.worst_example();
        let mut job = example.job.to_string();
        let mut result = markup.old_and_new([example.old, example.new].map(|text| Some(value(text.as_deref()))));
        if markup == Markup::Html {
            job.extend(path.worst.iter().flat_map(|it| &it.input).map(|input| markup.remark(&markup.code(input))));
            result.extend(example.note.map(|note| markup.remark(&markup.sentence(&note))));
        }
        [markup.code(&path_label(path, paths)), count(path.jobs), markup.plain(&distance(&path.extremes)), job, result]
    });
    let header = ["changed path", "jobs", "max difference", "worst job", "result"];
    let more = paths.len().saturating_sub(markup.row_count_max()) as u64 + paths_left_out;
    let noun = if *paths_are_cut { "or more other path" } else { "other path" };
    markup.table(Some("Where results differ"), header, 1..2, rows) + &markup.more(more, noun)
}
