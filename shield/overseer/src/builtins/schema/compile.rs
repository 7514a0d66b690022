//! Splits a schema into its subschemas, and compiles each with `jsonschema` as draft 7.
//!
//! Each nested schema is replaced by the [`SUBSCHEMA`] keyword, so the crate never follows a policy's `$ref` or
//! recurses on its own.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use jsonschema::{PatternOptions, PatternSyntax, ValidationError, Validator};

use super::super::operand::object;
use super::super::regex::{PATTERN_SIZE_MAX, Pattern};
use super::super::{ITEM_COUNT_MAX, Value};
use super::reference::{Documents, Resolution};
use super::validate::{DEPTH_MAX, SUBSCHEMA, subschema_keyword};
use super::{format, keywords, numbers, to_json};

/// The keyword under which [`hide_from_meta_schema`] moves a schema.
pub(super) const WRAPPER: &str = "wrapped";
/// Limits compilation, which cannot be interrupted. Equal subschemas share a validator.
const VALIDATOR_COUNT_MAX: usize = 50_000;

pub(super) enum CompileError {
    Invalid(String),
    /// The schema has a remote `$ref`, or exceeds the depth or size limit. The call is undefined.
    Unsupported,
}

impl From<ValidationError<'_>> for CompileError {
    fn from(error: ValidationError<'_>) -> Self {
        CompileError::Invalid(format!("{}: {error}", error.instance_path().as_str().trim_start_matches('/')))
    }
}

fn invalid<T>(reason: impl Into<String>) -> Result<T, CompileError> {
    Err(CompileError::Invalid(reason.into()))
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Draft {
    Four,
    Six,
    Seven,
    /// The schema names no draft, so the keywords of all drafts apply.
    All,
}

pub(super) type NodeId = usize;
type Keywords = BTreeMap<Value, Value>;

pub(super) enum Node {
    Boolean(bool),
    Reference(NodeId),
    Rules(Rc<Rules>),
}

pub(super) struct Rules {
    pub(super) validator: Validator,
    /// The keywords in draft 7 spelling, for error messages.
    pub(super) keywords: Value,
    /// The [`Value::cost`] of `keywords`.
    pub(super) cost: usize,
    /// `pattern` and the keys of `patternProperties`, for the limit on searches.
    pub(super) pattern: Option<Rc<Pattern>>,
    pub(super) name_patterns: Vec<Rc<Pattern>>,
}

pub(super) struct Schema {
    /// The first node is the root.
    pub(super) nodes: Vec<Node>,
}

struct Compiler {
    nodes: Vec<Node>,
    documents: Documents,
    /// The target of each `$ref` seen so far.
    references: HashMap<String, NodeId>,
    /// The compiled subschemas, by the text of their keywords.
    compiled: HashMap<String, Rc<Rules>>,
    draft: Draft,
    cost: usize,
}

impl Schema {
    pub(super) fn compile(document: &Value) -> Result<Schema, CompileError> {
        if !matches!(document, Value::Bool(_) | Value::Object(_)) {
            return invalid("schema is invalid");
        }
        let draft = match document.member("$schema").map(|url| url.text().map(|url| url.trim_end_matches('#'))) {
            Some(None) => return invalid("$schema must be of type string"),
            Some(Some("http://json-schema.org/draft-04/schema")) => Draft::Four,
            Some(Some("http://json-schema.org/draft-06/schema")) => Draft::Six,
            Some(Some("http://json-schema.org/draft-07/schema")) => Draft::Seven,
            _ => Draft::All,
        };
        let documents = Documents::new(document).map_err(CompileError::Invalid)?;
        let root = documents.root().clone();
        let references = HashMap::new();
        let compiled = HashMap::new();
        let mut compiler = Compiler { nodes: Vec::new(), documents, references, compiled, draft, cost: 0 };
        compiler.node(&root, 0)?;
        Ok(Schema { nodes: compiler.nodes })
    }
}

impl Compiler {
    fn node(&mut self, schema: &Value, depth: usize) -> Result<NodeId, CompileError> {
        let id = self.nodes.len();
        if depth > DEPTH_MAX || id.max(self.cost) > ITEM_COUNT_MAX || self.compiled.len() > VALIDATOR_COUNT_MAX {
            return Err(CompileError::Unsupported);
        }
        // Reserve the id before the subschemas take theirs.
        self.nodes.push(Node::Boolean(false));
        self.nodes[id] = match schema {
            Value::Bool(pass) if self.draft >= Draft::Six => Node::Boolean(*pass),
            Value::Object(members) => self.object(schema, members, depth + 1)?,
            _ => return invalid("Expected: Valid Schema, given: Invalid JSON"),
        };
        Ok(id)
    }

    fn object(&mut self, schema: &Value, members: &Keywords, depth: usize) -> Result<Node, CompileError> {
        let has_old_id = self.draft == Draft::Four || (self.draft == Draft::All && schema.member("id").is_some());
        for name in [if has_old_id { "id" } else { "$id" }, "title", "description", "$ref"] {
            if schema.member(name).is_some_and(|value| value.text().is_none()) {
                return invalid(format!("Invalid type. Expected: string, given: {name}"));
            }
        }
        if let Some(definitions) = schema.member("definitions") {
            let Some(definitions) = definitions.object() else {
                return invalid("Invalid type. Expected: Array Of Schemas, given: definitions");
            };
            for definition in definitions.values() {
                self.node(definition, depth)?;
            }
        }
        if let Some(reference) = schema.member("$ref").and_then(Value::text) {
            return self.reference(reference, depth).map(Node::Reference);
        }
        let mut keywords = Keywords::new();
        for (name, value) in members {
            if let Some(value) = self.keyword(name.text().unwrap_or_default(), value, depth)? {
                keywords.insert(name.clone(), value);
            }
        }
        convert_exclusive_bound(&mut keywords, "minimum", "exclusiveMinimum", self.draft)?;
        convert_exclusive_bound(&mut keywords, "maximum", "exclusiveMaximum", self.draft)?;
        let keywords = Value::Object(keywords);
        let text = keywords.to_string();
        if let Some(rules) = self.compiled.get(&text) {
            return Ok(Node::Rules(rules.clone()));
        }
        let rules = Rc::new(Rules::compile(keywords)?);
        self.cost += rules.cost;
        self.compiled.insert(text, rules.clone());
        Ok(Node::Rules(rules))
    }

    fn reference(&mut self, reference: &str, depth: usize) -> Result<NodeId, CompileError> {
        if let Some(target) = self.references.get(reference) {
            return Ok(*target);
        }
        self.references.insert(reference.to_owned(), self.nodes.len());
        match self.documents.find(reference) {
            Resolution::Found(schema @ (Value::Bool(_) | Value::Object(_))) => self.node(&schema, depth),
            Resolution::Found(_) => invalid("Valid Schema must be of type object"),
            Resolution::Missing(reason) => invalid(reason),
            Resolution::Remote => Err(CompileError::Unsupported),
        }
    }

    fn subschema(&mut self, schema: &Value, depth: usize) -> Result<Value, CompileError> {
        Ok(object([(SUBSCHEMA, self.node(schema, depth)?.into())]))
    }

    /// The value of a keyword with its subschemas replaced. `None` if OPA ignores the keyword.
    fn keyword(&mut self, name: &str, value: &Value, depth: usize) -> Result<Option<Value>, CompileError> {
        match name {
            "const" | "contains" | "propertyNames" if self.draft < Draft::Six => return Ok(None),
            "if" | "then" | "else" if self.draft < Draft::Seven => return Ok(None),
            _ => keywords::check(name, value).map_err(CompileError::Invalid)?,
        }
        Ok(Some(match (name, value) {
            ("allOf" | "anyOf" | "oneOf" | "items" | "type", Value::Array(items)) if items.is_empty() => {
                return Ok(None);
            }
            ("allOf" | "anyOf" | "oneOf" | "items", Value::Array(items)) => {
                Value::Array(items.iter().map(|item| self.subschema(item, depth)).collect::<Result<_, _>>()?)
            }
            ("properties" | "patternProperties" | "dependencies", Value::Object(members)) => {
                let mut replaced = Keywords::new();
                for (key, member) in members {
                    let member = match member {
                        Value::Array(names) if name == "dependencies" => {
                            let mut seen = BTreeSet::new();
                            names.iter().filter(|name| seen.insert(*name)).cloned().collect()
                        }
                        _ => self.subschema(member, depth)?,
                    };
                    replaced.insert(key.clone(), member);
                }
                Value::Object(replaced)
            }
            ("additionalItems" | "additionalProperties", Value::Bool(true)) => return Ok(None),
            ("additionalItems", Value::Bool(false)) => value.clone(),
            // As a subschema, it gives one error per property. Draft 4 allows a boolean here.
            ("additionalProperties", Value::Bool(false)) => {
                self.nodes.push(Node::Boolean(false));
                object([(SUBSCHEMA, (self.nodes.len() - 1).into())])
            }
            ("additionalItems" | "additionalProperties" | "items" | "contains" | "propertyNames", _)
            | ("not" | "if" | "then" | "else", _) => self.subschema(value, depth)?,
            ("type" | "const" | "enum" | "required" | "uniqueItems" | "pattern" | "format" | "multipleOf", _)
            | ("minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum", _)
            | ("minLength" | "maxLength" | "minItems" | "maxItems" | "minProperties" | "maxProperties", _) => {
                value.clone()
            }
            _ => return Ok(None),
        }))
    }
}

impl Rules {
    fn compile(keywords: Value) -> Result<Rules, CompileError> {
        keywords::check_ranges(&keywords).map_err(CompileError::Invalid)?;
        let mut schema = to_json(&keywords);
        if let Some(members) = schema.as_object_mut() {
            members.retain(|name, _| !numbers::KEYWORDS.contains(&name.as_str()));
        }
        // Patterns are in Go's syntax, and the crate gets their translation.
        let mut pattern = None;
        let mut name_patterns = Vec::new();
        if let Some(serde_json::Value::String(text)) = schema.get_mut("pattern") {
            let Some(compiled) = Pattern::compile(text) else { return invalid("pattern must be a valid regex") };
            *text = compiled.translation().to_owned();
            pattern = Some(compiled);
        }
        if let Some(serde_json::Value::Object(members)) = schema.get_mut("patternProperties") {
            for (text, member) in std::mem::take(members) {
                let Some(compiled) = Pattern::compile(&text) else {
                    return invalid(format!("Invalid regex pattern '{text}'"));
                };
                let mut key = compiled.translation().to_owned();
                if members.contains_key(&key) {
                    // Two patterns have the same translation. A comment makes this one unique.
                    key = format!("{key}(?x:#{}\n)", name_patterns.len());
                }
                members.insert(key, member);
                name_patterns.push(compiled);
            }
        }
        if pattern.is_some() || !name_patterns.is_empty() {
            schema = hide_from_meta_schema(schema);
        }
        let engine = PatternOptions::regex().size_limit(PATTERN_SIZE_MAX).dfa_size_limit(PATTERN_SIZE_MAX);
        let mut options = jsonschema::options()
            .with_draft(jsonschema::Draft::Draft7)
            .offline()
            .with_pattern_options(engine.syntax(PatternSyntax::Engine))
            .with_keyword(SUBSCHEMA, subschema_keyword)
            .should_validate_formats(true);
        if let Some(name) = keywords.member("format").and_then(Value::text).map(ToOwned::to_owned) {
            options = options.with_format(name.clone(), move |text: &str| format::matches(&name, text));
        }
        let validator = options.build(&schema)?;
        Ok(Rules { validator, cost: keywords.cost(), keywords, pattern, name_patterns })
    }
}

/// The meta-schema rejects patterns that are not in ECMA 262 syntax, and the crate always applies it. So move the
/// schema under an unknown keyword, which the meta-schema skips.
fn hide_from_meta_schema(schema: serde_json::Value) -> serde_json::Value {
    serde_json::json!({ "$ref": format!("#/{WRAPPER}"), WRAPPER: schema })
}

/// Rewrites the boolean exclusive bound of draft 4 as the number of later drafts.
fn convert_exclusive_bound(keywords: &mut Keywords, name: &str, flag: &str, draft: Draft) -> Result<(), CompileError> {
    let expected = match draft {
        Draft::Four => "boolean",
        Draft::All => "boolean/number",
        Draft::Six | Draft::Seven => "number",
    };
    match keywords.get(&flag.into()) {
        Some(&Value::Bool(is_exclusive)) if matches!(draft, Draft::Four | Draft::All) => {
            keywords.remove(&flag.into());
            let Some(limit) = keywords.remove(&name.into()) else {
                return invalid(format!("{flag} cannot be used without {name}"));
            };
            keywords.insert(if is_exclusive { flag } else { name }.into(), limit);
            Ok(())
        }
        Some(Value::Number(_)) if draft != Draft::Four => Ok(()),
        Some(_) => invalid(format!("Invalid type. Expected: {expected}, given: {flag}")),
        None => Ok(()),
    }
}
