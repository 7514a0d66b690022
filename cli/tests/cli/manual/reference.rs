//! Generates the reference pages for the command line, the limits and the error codes.

use std::collections::HashMap;
use std::fmt::Write;

use super::{check_generated, documented, read};
use crate::running::{arqon, succeed};

/// `arqon topic list` has each of the options below. Other commands omit those that they describe in the same words.
const TYPICAL_COMMAND: [&str; 2] = ["topic", "list"];
const GLOBAL_OPTIONS: [&str; 4] = ["--log-level", "--log-json", "--help", "--version"];
const SHARED_OPTIONS: [&str; 5] = ["--server", "--token-file", "--ca", "--control", "--json"];

/// The help of `command`. It ends with an empty line, so that every option does.
fn help_of(command: &[&str]) -> String {
    let help = succeed(arqon(command).arg("--help").env_clear(), b"");
    let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
    lines.join("\n") + "\n\n"
}

/// The lines of `help` that name and describe `option`.
fn entry_of(help: &str, option: &str) -> String {
    let is_description = |line: &str| line == "\n" || line.starts_with("          ");
    let is_name = |line: &str| !is_description(line) && line.split_whitespace().take(2).any(|word| word == option);
    let mut lines = help.split_inclusive('\n').skip_while(|line| !is_name(line));
    let name = lines.next().unwrap_or_else(|| panic!("{option} is not in:\n{help}"));
    let description: String = lines.take_while(|line| is_description(line)).collect();
    format!("{name}{description}")
}

/// Appends the help of `command` and of its subcommands, without the options that they share with `typical_help`.
fn append_help(page: &mut String, command: &[&str], typical_help: &str) {
    let mut help = help_of(command);
    let mut shared = Vec::new();
    for option in GLOBAL_OPTIONS.into_iter().chain(SHARED_OPTIONS) {
        let entry = entry_of(typical_help, option);
        if help.contains(&entry) && entry_of(&help, option) == entry {
            help = help.replacen(&entry, "", 1);
            if SHARED_OPTIONS.contains(&option) {
                shared.push(format!("`{option}`"));
            }
        }
    }
    if !help.contains("\nOptions:\n ") {
        help = help.replace("\nOptions:\n", "\n");
    }
    let level = "#".repeat(command.len().max(1) + 1);
    let title = [&["arqon"], command].concat().join(" ");
    // Each subcommand has a section that starts with the same summary.
    let paragraphs: Vec<&str> = help.split("\n\n").filter(|paragraph| !paragraph.starts_with("Commands:")).collect();
    writeln!(page, "\n{level} {title}\n\n```text\n{}\n```", paragraphs.join("\n\n").trim_end()).unwrap();
    if !shared.is_empty() {
        writeln!(page, "\n[Shared options](#shared-options): {}", shared.join(", ")).unwrap();
    }
    let text: Vec<&str> = help.lines().collect();
    let is_list = |heading: &str| match command {
        [] => heading.ends_with(':') && !heading.starts_with(' ') && heading != "Options:",
        _ => heading == "Commands:",
    };
    let sections = text.split(|line| line.is_empty()).filter_map(<[_]>::split_first);
    let listed = sections.filter(|(heading, _)| is_list(heading)).flat_map(|(_, lines)| lines);
    // Continuation lines are indented further.
    let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    for name in names.filter(|name| !["", "help"].contains(name)) {
        append_help(page, &[command, &[name]].concat(), typical_help);
    }
}

#[test]
fn the_command_line_reference_is_current() {
    let typical_help = help_of(&TYPICAL_COMMAND);
    let block = |options: &[&str]| {
        let entries: String = options.iter().map(|option| entry_of(&typical_help, option)).collect();
        format!("```text\n{}\n```", entries.trim_end())
    };
    let mut page = format!("\n## Shared options\n\nEvery command takes these:\n\n{}\n", block(&GLOBAL_OPTIONS));
    writeln!(page, "\nA command takes these if its section names them:\n\n{}", block(&SHARED_OPTIONS)).unwrap();
    append_help(&mut page, &[], &typical_help);
    check_generated("cli", "Command line reference", "`arqon --help`", &page);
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
