//! Generates the reference pages for the command line, the limits and the error codes.

use std::collections::HashMap;
use std::fmt::Write;

use super::{check_generated, documented, read};
use crate::running::{arqon, succeed};

/// `arqon topic trim` has each of the options below. Other commands omit those that they describe in the same words.
const TYPICAL_COMMAND: [&str; 2] = ["topic", "trim"];
const GLOBAL_OPTIONS: [&str; 4] = ["--log-level", "--log-json", "--help", "--version"];
const SHARED_OPTIONS: [&str; 5] = ["--server", "--token-file", "--ca", "--control", "--json"];
const DELETION_OPTIONS: [&str; 2] = ["--dry-run", "--yes"];
/// A section links to an earlier one only if that saves at least this many words.
const LINKED_WORD_COUNT_MIN: usize = 25;

/// The help of `command`. It ends with an empty line, so that every option does.
fn help_of(command: &[&str]) -> String {
    let help = succeed(arqon(command).arg("--help").env_clear(), b"");
    let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
    lines.join("\n") + "\n\n"
}

/// An option in the help of a command.
#[derive(Clone, PartialEq)]
struct Entry {
    flag: String,
    /// The lines that name and describe it.
    text: String,
}

fn names_option(line: &str) -> bool {
    line.starts_with("      --") || line.starts_with("  -")
}

fn options_of(help: &str) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut lines = help.split_inclusive('\n').peekable();
    while let Some(name) = lines.find(|line| names_option(line)) {
        let flag = name.split([' ', '[', '\n']).find(|word| word.starts_with("--")).unwrap().to_owned();
        let mut text = name.to_owned();
        while let Some(line) = lines.next_if(|line| *line == "\n" || line.starts_with("          ")) {
            text.push_str(line);
        }
        entries.push(Entry { flag, text });
    }
    entries
}

fn flag_list(entries: &[Entry]) -> String {
    let flags: Vec<String> = entries.iter().map(|entry| format!("`{}`", entry.flag)).collect();
    flags.join(", ")
}

fn word_count(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| entry.text.split_whitespace().count()).sum()
}

/// Whether a paragraph of help adds nothing to the section's `title`, or to the sections of its subcommands.
fn is_redundant(paragraph: &str, title: &str) -> bool {
    if let Some(rest) = paragraph.strip_prefix(&format!("Usage: {title}")) {
        return rest.is_empty() || rest == " <COMMAND>";
    }
    if let Some(rest) = paragraph.strip_prefix(&format!("Example: {title}")) {
        return rest.split_whitespace().count() <= 1;
    }
    let words: Vec<&str> = paragraph.split_whitespace().collect();
    match words[..] {
        [argument, "Name", "of", "the", noun] => argument == "<NAME>" || argument.to_lowercase() == format!("<{noun}>"),
        _ => paragraph.starts_with("Commands:"),
    }
}

/// The text of a section: `help` without the `omitted` options, and without labels and paragraphs that add nothing.
fn section_text(help: &str, title: &str, omitted: &[Entry]) -> String {
    let mut text = help.replace(" [OPTIONS]", "").replace("\nArguments:\n", "\n");
    for entry in omitted {
        text = text.replacen(&entry.text, "", 1);
    }
    for (heading, next) in help.lines().zip(help.lines().skip(1)) {
        let is_heading = heading.ends_with(':') && names_option(next);
        if is_heading && (heading == "Options:" || !text.contains(&format!("\n{heading}\n "))) {
            text = text.replace(&format!("\n{heading}\n"), "\n");
        }
    }
    let paragraphs: Vec<&str> = text.split("\n\n").filter(|paragraph| !is_redundant(paragraph, title)).collect();
    paragraphs.join("\n\n").trim_end().to_owned()
}

fn subcommands_of<'a>(command: &[&str], help: &'a str) -> Vec<&'a str> {
    let is_list = |heading: &str| match command {
        [] => heading.ends_with(':') && !heading.starts_with(' ') && heading != "Options:",
        _ => heading == "Commands:",
    };
    let sections = help.split("\n\n").filter_map(|section| section.split_once('\n'));
    let listed = sections.filter(|(heading, _)| is_list(heading)).flat_map(|(_, lines)| lines.lines());
    // Continuation lines are indented further.
    let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !["", "help"].contains(name)).collect()
}

/// The command line reference so far.
struct Reference {
    page: String,
    /// The global and shared options, as the top of the page describes them.
    common: Vec<Entry>,
    /// For each section, a link to it and the options that it describes.
    described: Vec<(String, Vec<Entry>)>,
}

impl Reference {
    /// The link to the section that describes most of `options` in the same words, and those options.
    fn best_link(&self, options: &[Entry]) -> Option<(String, Vec<Entry>)> {
        let links = self.described.iter().map(|(link, known)| {
            let same: Vec<Entry> = options.iter().filter(|entry| known.contains(entry)).cloned().collect();
            (link.clone(), same)
        });
        links.max_by_key(|(_, same)| word_count(same)).filter(|(_, same)| word_count(same) >= LINKED_WORD_COUNT_MIN)
    }

    /// Appends the sections of `command` and of its subcommands.
    fn append(&mut self, command: &[&str]) {
        let help = help_of(command);
        let subcommands = subcommands_of(command, &help);
        let options = options_of(&help);
        let mut notes = Vec::new();

        let shared: Vec<Entry> =
            options.iter().filter(|entry| SHARED_OPTIONS.contains(&entry.flag.as_str())).cloned().collect();
        match shared.len() {
            0 if subcommands.is_empty() => notes.push("[Shared options](#shared-options): none".to_owned()),
            count if count == 0 || count == SHARED_OPTIONS.len() => {}
            _ => notes.push(format!("[Shared options](#shared-options): only {}", flag_list(&shared))),
        }

        let (mut omitted, mut own): (Vec<Entry>, Vec<Entry>) =
            options.into_iter().partition(|entry| self.common.contains(entry));
        own.retain(|entry| !shared.contains(entry));
        while let Some((link, same)) = self.best_link(&own) {
            notes.push(format!("{link}: {}", flag_list(&same)));
            own.retain(|entry| !same.contains(entry));
            omitted.extend(same);
        }

        let level = "#".repeat(command.len().max(1) + 1);
        let title = [&["arqon"], command].concat().join(" ");
        writeln!(self.page, "\n{level} {title}\n\n```text\n{}\n```", section_text(&help, &title, &omitted)).unwrap();
        for note in notes {
            writeln!(self.page, "\n{note}").unwrap();
        }
        self.described.push((format!("As in [{title}](#{})", title.replace(' ', "-")), own));
        for name in subcommands {
            self.append(&[command, &[name]].concat());
        }
    }
}

#[test]
fn the_command_line_reference_is_current() {
    let typical = options_of(&help_of(&TYPICAL_COMMAND));
    let entries = |flags: &[&str]| -> Vec<Entry> {
        flags.iter().map(|flag| typical.iter().find(|entry| entry.flag == *flag).unwrap().clone()).collect()
    };
    let mut page = String::new();
    for (introduction, flags) in [
        ("## Shared options\n\nEvery command takes these:", &GLOBAL_OPTIONS[..]),
        ("A command also takes these, unless its section says that it takes only some or none:", &SHARED_OPTIONS[..]),
        ("## Deletion options\n\nA command takes these if its section names them:", &DELETION_OPTIONS[..]),
    ] {
        let block: String = entries(flags).into_iter().map(|entry| entry.text).collect();
        writeln!(page, "\n{introduction}\n\n```text\n{}\n```", block.trim_end()).unwrap();
    }
    let mut reference = Reference {
        page,
        common: [entries(&GLOBAL_OPTIONS), entries(&SHARED_OPTIONS)].concat(),
        described: vec![("[Deletion options](#deletion-options)".to_owned(), entries(&DELETION_OPTIONS))],
    };
    reference.append(&[]);
    check_generated("cli", "Command line reference", "`arqon --help`", &reference.page);
}

/// Evaluates the arithmetic that `limits.rs` uses. Shifts must be alone or in parentheses.
fn evaluate(expression: &str, constants: &HashMap<&str, u64>) -> u64 {
    let value = |text: &str| evaluate(text.trim_matches([' ', '(', ')']), constants);
    if let Some((left, right)) = expression.split_once(" + ") {
        value(left) + value(right)
    } else if let Some((left, right)) = expression.rsplit_once(" - ") {
        value(left) - value(right)
    } else if let Some((left, right)) = expression.split_once(" << ") {
        value(left) << value(right)
    } else if let Some((left, right)) = expression.split_once(" * ") {
        value(left) * value(right)
    } else {
        expression.replace('_', "").parse().unwrap_or_else(|_| constants[expression])
    }
}

/// `value` in the largest unit that divides it. The constant's name says what it measures.
fn with_unit(name: &str, value: u64) -> String {
    let has = |word: &str| name.split('_').any(|part| part == word);
    let units: &[(u64, &str)] = if has("MS") {
        &[(86_400_000, " d"), (3_600_000, " h"), (60_000, " min"), (1_000, " s"), (1, " ms")]
    } else if has("SECONDS") {
        &[(86_400, " d"), (1, " s")]
    } else if has("SIZE") || has("RATE") || (has("TOTAL") && !["REQUESTS", "PARTITION", "EDGE"].into_iter().any(has)) {
        &[(1 << 30, " GiB"), (1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")]
    } else {
        &[(1, "")]
    };
    let (size, unit) = units.iter().find(|(size, _)| value.is_multiple_of(*size)).unwrap();
    format!("{}{unit}", value / size)
}

#[test]
fn the_limits_reference_is_current() {
    let source = read("proto/src/limits.rs");
    let mut constants = HashMap::new();
    let mut page = "\nThese limits are fixed. See also the [configuration](configuration.md) and a node's\n\
                    [capacity](../operating/capacity.md). [Expressions](../guides/circuits.md#expressions) and\n\
                    [JSON Schemas](../guides/schemas.md#what-a-schema-may-contain) have limits of their own.\n\n\
                    | Name | Value | Applies to |\n|---|--:|---|\n"
        .to_owned();
    for (line, doc) in documented(&source) {
        let Some((name, rest)) = line.strip_prefix("pub const ").and_then(|rest| rest.split_once(':')) else {
            continue;
        };
        let value = evaluate(rest.split_once(" = ").unwrap().1.trim_end_matches(';'), &constants);
        constants.insert(name, value);
        let doc = doc.replace(", in milliseconds", "").replace(", in seconds", "").replace(", in bytes.", ".");
        writeln!(page, "| `{name}` | {} | {doc} |", with_unit(name, value)).unwrap();
    }
    assert_eq!(constants["RECORD_SIZE_MAX"], arqon_proto::limits::RECORD_SIZE_MAX as u64);
    check_generated("limits", "Limits", "`proto/src/limits.rs`", &page);
}

#[test]
fn the_error_code_reference_is_current() {
    let source = read("proto/proto/arqonbus/v1/frame.proto").replace("// ", "/// ");
    let codes = source.split_once("enum ErrorCode {").unwrap().1.split_once("\n}").unwrap().0;
    let mut page = "\nSDK errors, `arqon` messages and [`Error` frames](protocol.md#errors) carry these codes.\n\n\
                    | Code | Number | Meaning |\n|---|--:|---|\n"
        .to_owned();
    for (line, doc) in documented(codes) {
        let Some((name, number)) = line.strip_prefix("ERROR_CODE_").and_then(|rest| rest.split_once(" = ")) else {
            continue;
        };
        assert!(!doc.is_empty(), "{name} has no comment above it");
        writeln!(page, "| `{name}` | {} | {doc} |", number.trim_end_matches(';')).unwrap();
    }
    check_generated("errors", "Error codes", "`frame.proto`", &page);
}
