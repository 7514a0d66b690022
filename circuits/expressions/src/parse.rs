//! Parses source text with the `cel` crate, and maps AST nodes to lines and columns.

use cel::{
    common::ast::{IdedExpr, SourceInfo},
    parser::{ParseError, Parser},
};

use crate::{CompileError, error::quoted, limits::NESTING_MAX};

pub(crate) struct Source {
    text: String,
    positions: SourceInfo,
}

/// # Errors
/// The first syntax error.
pub(crate) fn parse(text: &str) -> Result<(IdedExpr, Source), CompileError> {
    let parser = Parser::new().enable_ident_escape_syntax(true).max_recursion_depth(NESTING_MAX);
    match parser.parse_with_source_info(text) {
        Ok((tree, positions)) => Ok((tree, Source { text: text.to_owned(), positions })),
        Err(failure) => {
            // The parser also reports incomplete nodes, in internal terms. Prefer the other errors.
            let is_plain = |error: &&ParseError| !error.msg.contains('`');
            let error = failure.errors.iter().find(is_plain).or(failure.errors.first());
            Err(error.map_or_else(|| error_at(1, 1, "invalid expression"), to_compile_error))
        }
    }
}

pub(crate) fn error_at(line: u32, column: u32, reason: impl Into<String>) -> CompileError {
    CompileError { line, column, reason: reason.into() }
}

/// Shortens a parser error, which lists every token that was expected.
fn to_compile_error(error: &ParseError) -> CompileError {
    let message = error.msg.strip_prefix("Syntax error: ").unwrap_or(&error.msg);
    let found = message.split_once(" input ").map(|(_, found)| found.split(" expecting ").next().unwrap_or(found));
    let reason = match (found, message.strip_prefix("token recognition error at: '")) {
        (Some("'<EOF>'"), _) => "unexpected end of expression".to_owned(),
        (Some(found), _) => format!("unexpected {}", quoted(found.trim_matches('\''))),
        (_, Some(text)) if text.starts_with(['\'', '"']) => "unterminated string".to_owned(),
        (_, Some(text)) if text.starts_with('=') => "unexpected \"=\"; use == to compare".to_owned(),
        (_, Some(text)) => format!("invalid token {}", quoted(text.trim_end_matches('\'').trim())),
        _ if message.contains("Recursion limit") => {
            format!("the expression is nested more than {NESTING_MAX} levels deep")
        }
        _ => message.replace("'<EOF>'", "the end"),
    };
    let position = |at: isize| u32::try_from(at).unwrap_or(1).max(1);
    error_at(position(error.pos.0), position(error.pos.1), reason)
}

impl Source {
    /// A compile error at the node `id`. If the parser's position for it follows `name`, the error points at the name.
    pub(crate) fn error_at(&self, id: u64, name: &str, reason: impl Into<String>) -> CompileError {
        let start = self.positions.offset_for(id).map_or(0, |(start, _)| start as usize);
        let before = self.text.get(..start).unwrap_or_default();
        let before = before.strip_suffix(name).unwrap_or(before);
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|at| *at != '\n').count() + 1;
        error_at(line as u32, column as u32, reason)
    }
}
