//! The JUnit XML report, for CI servers.

use crate::{
    About, Decision, Summary,
    display::{header, warnings},
    markup::escaped,
    terminal,
};

/// Renders the test case `verdict`, which has the terminal report, and one for each of its reasons. Warnings are skipped
/// tests.
pub fn junit(summary @ Summary { verdict, .. }: &Summary, about: &About) -> String {
    let report = Vec::from_iter(terminal(summary, about, false).lines().map(escaped)).join("\n");
    let overall = match verdict.decision {
        Decision::Pass => format!("<system-out>{report}</system-out>"),
        _ => element("failure", &verdict.to_string(), &report),
    };
    let mut cases = vec![case("comparison", "verdict", &overall)];
    for (number, reason) in (1..).zip(&verdict.reasons) {
        let content = element("failure", &reason.message, &escaped(&reason.message));
        cases.push(case("reason", &format!("reason {number}"), &content));
    }
    for (number, warning) in (1..).zip(warnings(summary, about)) {
        cases.push(case("warning", &format!("warning {number}"), &element("skipped", &warning, "")));
    }
    let [failures, skipped] = ["<failure", "<skipped"].map(|tag| cases.iter().filter(|it| it.contains(tag)).count());
    let numbers = format!("tests=\"{}\" failures=\"{failures}\" errors=\"0\"", cases.len());
    let property = |(name, value): (&str, String)| format!("<property name=\"{name}\" value=\"{}\"/>", escaped(&value));
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites {numbers}>\n  \
         <testsuite name=\"replay\" {numbers} skipped=\"{skipped}\">\n    <properties>{}</properties>\n\
         {}  </testsuite>\n</testsuites>\n",
        String::from_iter(header(about).into_iter().map(property)),
        cases.concat()
    )
}

fn case(group: &str, name: &str, content: &str) -> String {
    format!("    <testcase classname=\"replay.{group}\" name=\"{name}\">{content}</testcase>\n")
}

/// `content` is markup. GitLab shows only that, and not the message.
fn element(tag: &str, message: &str, content: &str) -> String {
    format!("<{tag} message=\"{}\">{content}</{tag}>", escaped(message))
}
