//! The top-level help, which groups the commands by what a user wants to do. Clap has only one heading for all of them.

use std::fmt::Write;

use clap::Command;

const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["demo", "up", "completions"]),
    ("Run jobs", &["job", "queue", "dead", "schedule", "work", "operator", "artifact"]),
    ("Release a new version", &["app", "eval", "replay"]),
    ("Publish and read events", &["topic", "publish", "consume", "group", "schema", "circuit", "trace"]),
    ("Run servers", &["node", "shield", "console"]),
    ("Administer a cluster", &["cluster", "health", "apply", "export", "archive", "doctor", "log"]),
    ("Control access", &["token", "overseer", "tenant", "quota", "audit"]),
];

/// Replaces the list of subcommands in the help of `root` with one list per group.
pub(super) fn grouped(root: Command) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        writeln!(template, "\n{header}{heading}:{header:#}").ok();
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().unwrap_or_default();
            writeln!(template, "  {literal}{name:width$}{literal:#}  {about}").ok();
        }
    }
    write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}").ok();
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::command::Cli;

    #[test]
    fn every_visible_command_is_in_one_group() {
        let root = Cli::command();
        let mut visible: Vec<_> =
            root.get_subcommands().filter(|sub| !sub.is_hide_set()).map(Command::get_name).collect();
        let mut listed: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
    }
}
