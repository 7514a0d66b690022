//! A table of named figures, as text and as JSON.

use serde::Serialize;

/// Threshold for a figure. Reported only in the JSON output.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    AtLeast(f64),
    AtMost(f64),
    /// An upper limit and a stretch goal.
    Stretch(f64, f64),
}

impl Target {
    fn met(self, value: f64) -> bool {
        match self {
            Self::AtLeast(limit) => value >= limit,
            Self::AtMost(limit) | Self::Stretch(limit, _) => value <= limit,
        }
    }
}

/// One figure of one case.
#[derive(Clone, Debug, Serialize)]
pub struct Line {
    pub case: String,
    pub figure: String,
    /// Absent when it was not measured; `remark` says why.
    pub value: Option<f64>,
    pub unit: &'static str,
    pub target: Option<Target>,
    pub met: Option<bool>,
    /// A short note on how it was measured.
    pub remark: String,
}

impl Line {
    pub fn new(case: &str, figure: impl Into<String>, value: f64, unit: &'static str) -> Self {
        let case = case.to_owned();
        let figure = figure.into();
        Self { case, figure, value: Some(value), unit, target: None, met: None, remark: String::new() }
    }

    pub fn not_measured(case: &str, figure: impl Into<String>, reason: String) -> Self {
        Self { value: None, remark: format!("not measured: {reason}"), ..Self::new(case, figure, 0.0, "") }
    }

    pub fn target(self, target: Target) -> Self {
        Self { target: Some(target), met: self.value.map(|value| target.met(value)), ..self }
    }

    pub fn remark(self, remark: impl Into<String>) -> Self {
        Self { remark: remark.into(), ..self }
    }

    /// Formats the line as a table row.
    pub fn text(&self) -> String {
        let value = match self.value {
            None => "-".to_owned(),
            Some(value) if value.abs() >= 1_000.0 => format!("{value:.0}"),
            Some(value) if value.abs() >= 10.0 => format!("{value:.1}"),
            Some(value) => format!("{value:.3}"),
        };
        let row = format!("{:<12} {:<40} {:>10} {:<10} {}", self.case, self.figure, value, self.unit, self.remark);
        row.trim_end().to_owned()
    }
}

/// Collects figures and prints each immediately, because some cases take minutes.
#[derive(Debug, Default)]
pub struct Lines(Vec<Line>);

impl Lines {
    pub fn push(&mut self, line: Line) {
        eprintln!("{}", line.text());
        self.0.push(line);
    }

    pub fn extend(&mut self, lines: Vec<Line>) {
        lines.into_iter().for_each(|line| self.push(line));
    }

    pub fn into_lines(self) -> Vec<Line> {
        self.0
    }
}

/// All results, and the machine that they were measured on.
#[derive(Clone, Debug, Serialize)]
pub struct Table {
    lines: Vec<Line>,
    kernel: String,
    cpus: usize,
}

impl Table {
    pub fn new(lines: Vec<Line>) -> Self {
        Self {
            lines,
            kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
            cpus: std::thread::available_parallelism().map_or(0, usize::from),
        }
    }

    /// Formats the report as one line of JSON.
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("a report always serializes")
    }

    /// Formats the report as a text table.
    pub fn table(&self) -> String {
        let mut out = vec![format!("{:<12} {:<40} {:>10} {:<10} {}", "case", "figure", "value", "unit", "remark")];
        out.extend(self.lines.iter().map(Line::text));
        out.push(crate::machine::footer());
        out.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_appear_in_json_but_not_in_text() {
        let line = |value| Line::new("growth-10", "x", value, "s").target(Target::AtMost(3.0));
        assert_eq!((line(3.0).met, line(3.1).met), (Some(true), Some(false)));
        assert_eq!(line(3.1).text(), Line::new("growth-10", "x", 3.1, "s").text());
        assert_eq!(Line::new("a", "b", 0.4, "").target(Target::AtLeast(0.5)).met, Some(false));
        let none = Line::not_measured("cgroup", "x", "no cgroups".to_owned()).target(Target::AtMost(1.0));
        assert_eq!((none.met, none.value), (None, None));
        assert!(none.text().contains("not measured: no cgroups"));
        let document: serde_json::Value = serde_json::from_str(&Table::new(vec![none]).json()).unwrap();
        assert!(document["lines"][0]["value"].is_null() && !document["kernel"].is_null());
    }
}
