//! Reports a test that cannot run on this machine. The test runner has no such outcome, and would count it as passed.

use std::{env, fs::OpenOptions, io::Write};

/// Fails in CI and under `./test --full`. Otherwise adds a line to the list that `./test` prints at its end,
/// or to standard error.
pub fn skip(what: &str) {
    assert!(env::var_os("ARQON_TEST_STRICT").is_none(), "this run skips nothing: {what}");
    let line = format!("skipped: {what}\n");
    match env::var_os("ARQON_TEST_SKIPPED") {
        Some(list) => OpenOptions::new().append(true).open(list).unwrap().write_all(line.as_bytes()).unwrap(),
        // Unlike `eprintln!`, this is not captured.
        None => std::io::stderr().write_all(line.as_bytes()).unwrap(),
    }
}
