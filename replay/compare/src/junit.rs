//! The JUnit XML report, for CI servers.

use std::fmt::Write;

use crate::{
    About, Class, Decision, PathStatus, ReasonKind, Summary,
    display::{count, counted, distance, header, noisy_path_label, notes, path_label, share, value},
    markup::escaped,
};

const PATH_COUNT_MAX: usize = 50;

/// One test case.
struct Case {
    group: &'static str,
    name: String,
    result: Result,
}

enum Result {
    /// With its output, if any.
    Passed(String),
    /// Reported for information; does not fail the build.
    Skipped(String),
    /// With its message and details.
    Failed(String, String),
}

/// Renders the test cases `verdict`, `conclusive` and `complete`, one for each class, and one for each of the first 50
/// differing and noisy paths. A class or path fails only if it is a reason for the verdict. Ignored paths and warnings
/// are skipped tests.
pub fn junit(summary: &Summary, about: &About) -> String {
    // It fails `conclusive` even if another reason fails the verdict.
    let doubt = summary.verdict.reasons.iter().find(|reason| reason.decision == Decision::Inconclusive);
    let conclusive = comparison_case("conclusive", doubt.map(|reason| reason.message.clone()));
    let mut cases = vec![verdict_case(summary), conclusive, comparison_case("complete", about.incomplete.clone())];
    cases.extend(Class::ALL.map(|class| class_case(summary, class)));
    cases.extend(summary.paths.iter().take(PATH_COUNT_MAX).map(|path| {
        let example = path.worst_example();
        let [old, new] = [&example.old, &example.new].map(|text| value(text.as_deref()));
        let mut details = format!("job {}\nold: {old}\nnew: {new}", example.job);
        details.extend(example.note.iter().map(|note| format!("\n{note}")));
        let message = format!("{} {}", counted(path.jobs, "job"), distance(&path.extremes)).trim_end().to_owned();
        let result = if has_reason(summary, ReasonKind::Changed) {
            Result::Failed(message, details)
        } else {
            Result::Skipped(message)
        };
        Case { group: "path", name: path_label(path, &summary.paths), result }
    }));
    cases.extend(summary.verdict.paths.iter().take(PATH_COUNT_MAX).map(|path| {
        let message = format!("{}: {} {}", path.status.label(), path.path, path.message);
        let result = match path.status {
            PathStatus::Pass => Result::Passed(message),
            PathStatus::Ignored | PathStatus::Scored => Result::Skipped(message),
            _ => Result::Failed(message, String::new()),
        };
        Case { group: "noise", name: noisy_path_label(path, &summary.verdict.paths), result }
    }));
    cases.extend(about.steps.iter().map(|step| {
        let result = match step.jobs {
            _ if step.diverged > 0
                && [ReasonKind::Changed, ReasonKind::NewlyFailing].iter().any(|it| has_reason(summary, *it)) =>
            {
                Result::Failed(step.text(), String::new())
            }
            0 => Result::Skipped(step.text()),
            _ => Result::Passed(step.text()),
        };
        Case { group: "step", name: step.topic.clone(), result }
    }));
    cases.extend(summary.rule_warnings.iter().map(|warning| {
        let name = format!("{} {}", warning.key, warning.path.as_ref().unwrap_or(&warning.schema));
        Case { group: "rule", name, result: Result::Skipped(warning.to_string()) }
    }));
    cases.extend(about.warnings.iter().zip(1..).map(|(warning, number)| Case {
        group: "warning",
        name: format!("warning {number}"),
        result: Result::Skipped(warning.clone()),
    }));
    let mut out = String::new();
    write_all(&mut out, &cases, about).expect("writing to a String cannot fail");
    out
}

fn has_reason(summary: &Summary, kind: ReasonKind) -> bool {
    summary.verdict.reasons.iter().any(|reason| reason.kind == kind)
}

fn verdict_case(summary @ Summary { verdict, score, .. }: &Summary) -> Case {
    let score = score.iter().flat_map(crate::score::report::terminal);
    let details =
        verdict.could_have_missed.iter().cloned().chain(notes(summary)).chain(score).collect::<Vec<_>>().join("\n");
    let result = match &verdict.reasons[..] {
        _ if verdict.decision == Decision::Pass => Result::Passed(format!("{verdict}\n{details}")),
        // Fixed jobs need a review before a promotion, but do not break a build.
        [only] if only.kind == ReasonKind::NewlyFixed => Result::Skipped(verdict.to_string()),
        _ => Result::Failed(verdict.to_string(), details),
    };
    Case { group: "comparison", name: "verdict".to_owned(), result }
}

fn comparison_case(name: &str, failure: Option<String>) -> Case {
    let result = failure.map_or(Result::Passed(String::new()), |message| Result::Failed(message, String::new()));
    Case { group: "comparison", name: name.to_owned(), result }
}

fn class_case(summary: &Summary, class: Class) -> Case {
    let number = summary.counts.of(class);
    let is_failure = match class {
        Class::Changed => has_reason(summary, ReasonKind::Changed),
        Class::NewlyFailing => has_reason(summary, ReasonKind::NewlyFailing),
        Class::Missing => has_reason(summary, ReasonKind::Missing),
        _ => false,
    };
    let result = if is_failure {
        let examples = summary.examples_of(class).map(|example| {
            let details = example.failure.as_deref().or(example.path.as_deref()).unwrap_or_default();
            format!("job {} {details}", example.job).trim_end().to_owned()
        });
        let all = counted(summary.counts.selected(), "job");
        let message = format!("{} of {all} ({})", count(number), share(number, &summary.counts));
        Result::Failed(message, examples.collect::<Vec<_>>().join("\n"))
    } else if class == Class::BothFailed && number > 0 {
        Result::Skipped(format!("{} failed in both versions", counted(number, "job")))
    } else if class == Class::OnlyNew && has_reason(summary, ReasonKind::OnlyNewFailing) {
        let failing = counted(summary.counts.only_new_failing, "job");
        Result::Failed(format!("{failing} without an old result failed"), String::new())
    } else if matches!(class, Class::Changed | Class::NewlyFailing) && number > 0 {
        Result::Skipped(format!("{}; see the verdict", counted(number, "job")))
    } else {
        Result::Passed(String::new())
    };
    Case { group: "class", name: class.label().to_owned(), result }
}

fn write_all(out: &mut String, cases: &[Case], about: &About) -> std::fmt::Result {
    let failures = cases.iter().filter(|case| matches!(case.result, Result::Failed(..))).count();
    let skipped = cases.iter().filter(|case| matches!(case.result, Result::Skipped(_))).count();
    let numbers = format!("tests=\"{}\" failures=\"{failures}\" errors=\"0\"", cases.len());
    writeln!(out, "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites {numbers}>")?;
    writeln!(out, "  <testsuite name=\"replay\" {numbers} skipped=\"{skipped}\">")?;
    let header = header(about);
    if !header.is_empty() {
        writeln!(out, "    <properties>")?;
        for (name, value) in header {
            writeln!(out, "      <property name=\"{name}\" value=\"{}\"/>", escaped(&value))?;
        }
        writeln!(out, "    </properties>")?;
    }
    let lines = |text: &str| text.lines().map(escaped).collect::<Vec<_>>().join("\n");
    for Case { group, name, result } in cases {
        write!(out, "    <testcase classname=\"replay.{group}\" name=\"{}\"", escaped(name))?;
        match result {
            Result::Passed(output) if output.is_empty() => writeln!(out, "/>")?,
            Result::Passed(output) => writeln!(out, "><system-out>{}</system-out></testcase>", lines(output))?,
            Result::Skipped(message) => writeln!(out, "><skipped message=\"{}\"/></testcase>", escaped(message))?,
            Result::Failed(message, details) => {
                // GitLab shows only the element's text.
                let details = lines(format!("{message}\n{details}").trim_end());
                let message = escaped(message);
                writeln!(out, "><failure message=\"{message}\">{details}</failure></testcase>")?;
            }
        }
    }
    writeln!(out, "  </testsuite>\n</testsuites>")
}
