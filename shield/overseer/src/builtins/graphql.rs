//! `graphql.*`: parses and validates queries and schemas, with the AST and the rules of Go's gqlparser.

mod lexer;
mod parser;
mod query;
mod schema;
mod types;

use self::schema::Schema;
use super::Value;
use super::json::plain;
use super::operand::object;

/// Removes positions, and members that are null or empty, from an AST.
fn pruned(value: &Value) -> Value {
    let is_kept = |value: &Value| match value {
        Value::Null => false,
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
        _ => true,
    };
    match value {
        Value::Array(items) => Value::Array(items.iter().map(pruned).filter(is_kept).collect()),
        Value::Object(members) => {
            let members = members.iter().filter(|(name, _)| name.text() != Some("Position"));
            let members = members.map(|(name, value)| (name.clone(), pruned(value)));
            Value::Object(members.filter(|(_, value)| is_kept(value)).collect())
        }
        other => other.clone(),
    }
}

/// Accepts a query as source text or as an AST.
fn query_document(value: &Value) -> Option<Value> {
    match value {
        Value::String(text) => parser::query(text),
        Value::Object(_) => Some(with_fields(&plain(value))),
        _ => None,
    }
}

/// In an AST passed by the policy, gqlparser treats every selection as a field.
fn with_fields(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(with_fields).collect(),
        Value::Object(members) => {
            let mut members: std::collections::BTreeMap<_, _> =
                members.iter().map(|(name, value)| (name.clone(), with_fields(value))).collect();
            if let Some(Value::Array(selections)) = members.get_mut(&Value::from("SelectionSet")) {
                for selection in selections {
                    if let Value::Object(members) = selection {
                        members.entry("Alias".into()).or_insert("".into());
                        members.entry("Name".into()).or_insert("".into());
                    }
                }
            }
            Value::Object(members)
        }
        other => other.clone(),
    }
}

fn schema_document(value: &Value) -> Option<Value> {
    match value {
        Value::String(text) => parser::schema(text),
        Value::Object(_) => Some(plain(value)),
        _ => None,
    }
}

pub(super) fn parse_query(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    parser::query(text).as_ref().map(pruned)
}

pub(super) fn parse_schema(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    parser::schema(text).as_ref().map(pruned)
}

pub(super) fn schema_is_valid(operands: &[Value]) -> Option<Value> {
    let [schema] = operands else { return None };
    Some(schema_document(schema).and_then(|document| Schema::new(&document)).is_some().into())
}

fn validated(operands: &[Value]) -> Option<[Value; 2]> {
    let [query, schema] = operands else { return None };
    let query = query_document(query)?;
    let document = schema_document(schema)?;
    query::check(&query, &Schema::new(&document)?)?;
    Some([pruned(&query), pruned(&document)])
}

pub(super) fn is_valid(operands: &[Value]) -> Option<Value> {
    Some(validated(operands).is_some().into())
}

pub(super) fn parse(operands: &[Value]) -> Option<Value> {
    validated(operands).map(|trees| trees.into_iter().collect())
}

pub(super) fn parse_and_verify(operands: &[Value]) -> Option<Value> {
    let (is_valid, [query, schema]) = match validated(operands) {
        Some(trees) => (true, trees),
        None => (false, [object([]), object([])]),
    };
    Some(Value::Array(vec![is_valid.into(), query, schema]))
}
