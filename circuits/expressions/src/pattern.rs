//! Regular expressions with RE2 semantics. `\d`, `\w`, `\s` and `\b` match ASCII only, so they do not depend on the
//! Unicode version.
//!
//! Each pattern is compiled to a DFA, which needs one lookup per byte. An engine that also accepts patterns with no
//! small DFA needs up to 18 us per byte for some of them, which is seconds per event.

use regex_automata::{
    Input,
    dfa::{Automaton, StartKind, dense},
    nfa::thompson,
    util::syntax,
};

use crate::limits::{PATTERN_SIZE_MAX, PATTERN_TABLE_SIZE_MAX};

pub(crate) struct Pattern(dense::DFA<Vec<u32>>);

impl Pattern {
    /// # Errors
    /// The pattern is invalid, or its DFA is too large.
    pub(crate) fn compile(pattern: &str) -> Result<Self, String> {
        let pattern = with_ascii_classes(pattern);
        let syntax = syntax::Config::new().utf8(false);
        syntax::parse_with(&pattern, &syntax).map_err(|failure| {
            let message = failure.to_string();
            let reason = message.lines().last().unwrap_or_default().trim_start_matches("error: ");
            format!("invalid pattern: {reason}")
        })?;
        let table = dense::Config::new()
            .start_kind(StartKind::Unanchored)
            .dfa_size_limit(Some(PATTERN_TABLE_SIZE_MAX))
            .determinize_size_limit(Some(PATTERN_TABLE_SIZE_MAX));
        let built = dense::Builder::new()
            .configure(table)
            .syntax(syntax)
            .thompson(thompson::Config::new().utf8(false).nfa_size_limit(Some(PATTERN_SIZE_MAX)))
            .build(&pattern);
        built.map(Self).map_err(|_| "the pattern is too complex; use smaller repetition counts in braces".to_owned())
    }

    pub(crate) fn is_match(&self, text: &str) -> bool {
        let found = self.0.try_search_fwd(&Input::new(text).earliest(true));
        found.expect("an unanchored search without quit bytes cannot fail").is_some()
    }
}

fn with_ascii_classes(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len());
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            out.push(character);
            continue;
        }
        match characters.next() {
            Some('d') => out.push_str("[0-9]"),
            Some('D') => out.push_str("[^0-9]"),
            Some('w') => out.push_str("[0-9A-Za-z_]"),
            Some('W') => out.push_str("[^0-9A-Za-z_]"),
            Some('s') => out.push_str(r"[\t\n\f\r ]"),
            Some('S') => out.push_str(r"[^\t\n\f\r ]"),
            Some('b') => out.push_str(r"(?-u:\b)"),
            Some('B') => out.push_str(r"(?-u:\B)"),
            other => out.extend(['\\'].into_iter().chain(other)),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_ascii_and_characters_unicode() {
        let is_match = |pattern, text| Pattern::compile(pattern).unwrap().is_match(text);
        assert!(is_match(r"^\d{2}-[\w.]+$", "12-a.b_3"));
        assert!(!is_match(r"^\d$", "٣"));
        assert!(is_match(r"^[^\d]$", "٣"));
        assert!(is_match(r"^\\d$", r"\d"));
        assert!(is_match("^.$", "é"));
        assert!(is_match(r"\bfoo\b", "a foo."));
        assert!(!is_match(r"\bfoo\b", "food"));
        assert!(is_match("(?i)ÉCOLE", "école"));
        assert!(is_match(r"^\p{Lu}", "École"));
    }

    #[test]
    fn invalid_patterns_are_rejected_with_a_reason() {
        let reason = |pattern| Pattern::compile(pattern).err().unwrap();
        assert_eq!(reason("a("), "invalid pattern: unclosed group");
        assert!(reason("(a{0,1000}){1000}").contains("too complex"));
        assert!(reason("a.{30}b").contains("too complex"));
        assert!(reason(r"[\b]").contains("invalid pattern"));
        assert!(reason("(?=a)b").contains("look-around"));
    }
}
