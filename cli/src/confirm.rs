//! Confirmation prompts for irreversible actions.

use std::io::{BufRead, IsTerminal, Write};

use crate::Failure;

/// Prints `prompt` and returns the line that the user types. `flag` is the non-interactive way to confirm.
///
/// # Errors
/// Standard input is not a terminal, or cannot be read.
pub(crate) fn ask(prompt: &str, flag: &str) -> Result<String, Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "{flag} is required when standard input is not a terminal; nothing was changed"
        )));
    }
    let mut out = std::io::stderr().lock();
    let prompted = write!(out, "{prompt}: ").and_then(|()| out.flush());
    prompted.map_err(Failure::failed)?;
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line).map_err(Failure::failed)?;
    Ok(line.trim().to_owned())
}

/// Asks a yes-or-no question. Without a terminal, the error points to `--yes`.
///
/// # Errors
/// As [`ask`], or the answer is not yes.
pub(crate) fn confirm(question: &str) -> Result<(), Failure> {
    match ask(&format!("{question} Type yes"), "--yes")?.to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::failed("not confirmed; nothing was changed")),
    }
}
