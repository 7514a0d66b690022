//! The JUnit XML report, for CI servers.

use std::fmt::Write;

use crate::{
    About, Class, Summary,
    display::{count, counted, distance, header, path_label, percent, value},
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
    Passed,
    /// Reported for information; does not fail the build.
    Skipped(String),
    Failed {
        message: String,
        details: String,
    },
}

/// Renders one test case per class and one for each of the first 50 differing paths. A class fails if it has jobs,
/// except that newly fixed jobs and successful only-new jobs pass. Noisy paths and warnings are skipped tests. An
/// inconclusive or incomplete comparison fails.
pub fn junit(summary: &Summary, about: &About) -> String {
    let mut cases: Vec<_> = Class::ALL.into_iter().map(|class| class_case(summary, class)).collect();
    cases.extend(summary.paths.iter().take(PATH_COUNT_MAX).map(|path| {
        let example = path.worst_example();
        let mut details = format!(
            "job {}\nold: {}\nnew: {}",
            example.job,
            value(example.old.as_deref()),
            value(example.new.as_deref())
        );
        details.extend(example.note.iter().map(|note| format!("\n{note}")));
        let message = format!("{} {}", counted(path.jobs, "job"), distance(&path.extremes)).trim_end().to_owned();
        Case { group: "path", name: path_label(path, &summary.paths), result: Result::Failed { message, details } }
    }));
    cases.extend(summary.noise.paths.iter().take(PATH_COUNT_MAX).map(|path| {
        let message = format!("noise: two runs of the old version differ in {}", counted(path.noise.jobs, "job"));
        Case { group: "noise", name: path.noise.path.clone(), result: Result::Skipped(message) }
    }));
    for (name, message) in [("conclusive", summary.counts.inconclusive()), ("complete", about.incomplete.clone())] {
        let failed = message.map(|message| Result::Failed { message, details: String::new() });
        cases.extend(failed.map(|result| Case { group: "comparison", name: name.to_owned(), result }));
    }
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

fn class_case(summary: &Summary, class: Class) -> Case {
    let number = summary.counts.of(class);
    let is_failure = matches!(class, Class::Changed | Class::NewlyFailing | Class::Missing) && number > 0;
    let result = if is_failure {
        let examples = summary.examples.of(class).iter().map(|example| {
            let details = example.failure.clone().unwrap_or_else(|| example.paths.join(", "));
            format!("job {} {details}", example.job).trim_end().to_owned()
        });
        Result::Failed {
            message: format!("{} of {}", count(number), counted(summary.counts.jobs, "job"))
                + &format!(" ({})", percent(summary.counts.rate(number))),
            details: examples.collect::<Vec<_>>().join("\n"),
        }
    } else if class == Class::BothFailed && number > 0 {
        Result::Skipped(format!("{} failed in both versions", counted(number, "job")))
    } else if class == Class::OnlyNew && summary.counts.only_new_failing > 0 {
        let failing = counted(summary.counts.only_new_failing, "job");
        Result::Failed { message: format!("{failing} without an old result failed"), details: String::new() }
    } else {
        Result::Passed
    };
    Case { group: "class", name: class.label().to_owned(), result }
}

fn write_all(out: &mut String, cases: &[Case], about: &About) -> std::fmt::Result {
    let failures = cases.iter().filter(|case| matches!(case.result, Result::Failed { .. })).count();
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
    for Case { group, name, result } in cases {
        write!(out, "    <testcase classname=\"replay.{group}\" name=\"{}\"", escaped(name))?;
        match result {
            Result::Passed => writeln!(out, "/>")?,
            Result::Skipped(message) => writeln!(out, "><skipped message=\"{}\"/></testcase>", escaped(message))?,
            Result::Failed { message, details } => {
                let details: Vec<_> = details.lines().map(escaped).collect();
                let (message, details) = (escaped(message), details.join("\n"));
                writeln!(out, "><failure message=\"{message}\">{details}</failure></testcase>")?;
            }
        }
    }
    writeln!(out, "  </testsuite>\n</testsuites>")
}
