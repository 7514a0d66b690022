//! Maps the errors of `jsonschema` to the types, messages and order of OPA's library, gojsonschema.

use std::collections::HashMap;

use jsonschema::ValidationError;
use jsonschema::error::ValidationErrorKind as Kind;
use serde_json::Value as Json;

use super::super::number::format_float;
use super::super::{Value, json};
use super::canonical;
use super::compile::{Node, NodeId, Rules, WRAPPER};
use super::validate::{ERROR_COST, Run, SUBSCHEMA};

pub(super) const ROOT: &str = "(Root)";

/// Each keyword with the type and message of its error, in the order of reporting. `{}` is the keyword's value, or
/// the name of a property.
const MESSAGES: [(&str, &str, &str); 31] = [
    ("type", "invalid_type", "Invalid type. Expected: {}"),
    ("anyOf", "number_any_of", "Must validate at least one schema (anyOf)"),
    ("oneOf", "number_one_of", "Must validate one and only one schema (oneOf)"),
    ("allOf", "number_all_of", "Must validate all the schemas (allOf)"),
    ("not", "number_not", "Must not validate the schema (not)"),
    ("dependencies", "missing_dependency", "Has a dependency on {}"),
    ("then", "condition_then", "Must validate \"then\" as \"if\" was valid"),
    ("else", "condition_else", "Must validate \"else\" as \"if\" was not valid"),
    ("items", "", ""),
    ("additionalItems", "array_no_additional_items", "No additional items allowed on array"),
    ("minItems", "array_min_items", "Array must have at least {} items"),
    ("maxItems", "array_max_items", "Array must have at most {} items"),
    ("uniqueItems", "unique", "array items[{}] must be unique"),
    ("contains", "contains", "At least one of the items must match"),
    ("minProperties", "array_min_properties", "Must have at least {} properties"),
    ("maxProperties", "array_max_properties", "Must have at most {} properties"),
    ("required", "required", "{} is required"),
    ("additionalProperties", "additional_property_not_allowed", "Additional property {} is not allowed"),
    ("propertyNames", "invalid_property_name", "Property name of \"{}\" does not match"),
    ("multipleOf", "multiple_of", "Must be a multiple of {}"),
    ("maximum", "number_lte", "Must be less than or equal to {}"),
    ("exclusiveMaximum", "number_lt", "Must be less than {}"),
    ("minimum", "number_gte", "Must be greater than or equal to {}"),
    ("exclusiveMinimum", "number_gt", "Must be greater than {}"),
    ("const", "const", "{field} does not match: {}"),
    ("enum", "enum", "{field} must be one of the following: {}"),
    ("format", "format", "Does not match format '{}'"),
    ("properties", "", ""),
    ("minLength", "string_gte", "String length must be greater than or equal to {}"),
    ("maxLength", "string_lte", "String length must be less than or equal to {}"),
    ("pattern", "pattern", "Does not match pattern '{}'"),
];

pub(super) struct Violation {
    pub(super) kind: &'static str,
    pub(super) field: String,
    pub(super) text: String,
}

/// The violations of the subschema `id` by `value`, which is at `path`. `None` if a limit is exceeded.
pub(super) fn collect(run: &Run, id: NodeId, value: &Json, path: &str) -> Option<Vec<Violation>> {
    run.charge(path.len())?;
    run.enter(id, value, |node| {
        let mut report = Report { run, path, violations: Vec::new() };
        match node {
            Node::Boolean(true) => {}
            Node::Boolean(false) => report.push("false", "False always fails validation".to_owned())?,
            Node::Reference(target) => return collect(run, *target, value, path),
            Node::Rules(rules) => report.add_all(rules, value)?,
        }
        Some(report.violations)
    })
}

struct Report<'a> {
    run: &'a Run,
    path: &'a str,
    violations: Vec<Violation>,
}

impl Report<'_> {
    fn field(&self) -> &str {
        self.path.strip_prefix("(Root).").unwrap_or(self.path)
    }

    fn push(&mut self, kind: &'static str, text: String) -> Option<()> {
        // The result holds the field and the text twice.
        self.run.charge(ERROR_COST + 2 * (self.path.len() + text.len()))?;
        self.violations.push(Violation { kind, field: self.field().to_owned(), text });
        Some(())
    }

    fn add(&mut self, row: usize, argument: &str) -> Option<()> {
        let (_, kind, message) = MESSAGES[row];
        let (before, after) = message.split_once("{}").unwrap_or((message, ""));
        self.push(kind, format!("{}{argument}{after}", before.replace("{field}", self.field())))
    }

    fn add_all(&mut self, rules: &Rules, value: &Json) -> Option<()> {
        let errors = rules.validator.iter_errors(value).map(|error| Some((row(failed_keyword(&error)?)?, Some(error))));
        let number_errors = self.run.check_number(rules, value)?.into_iter().map(|keyword| Some((row(keyword)?, None)));
        let mut errors: Vec<_> = errors.chain(number_errors).collect::<Option<_>>()?;
        errors.sort_by_cached_key(|(row, error)| {
            (*row, error.as_ref().and_then(member_name).filter(|_| value.is_object()))
        });
        for (index, (row, error)) in errors.iter().enumerate() {
            match error {
                Some(error) => self.add_error(rules, *row, error, value)?,
                None => self.add_plain(rules, *row, value)?,
            }
            match MESSAGES[*row].0 {
                // A value of the wrong type gets no other errors.
                "type" => break,
                "allOf" if errors.get(index + 1).is_none_or(|(next, _)| next != row) => self.add(*row, "")?,
                _ => {}
            }
        }
        Some(())
    }

    fn add_error(&mut self, rules: &Rules, row: usize, error: &ValidationError<'_>, value: &Json) -> Option<()> {
        let keyword = MESSAGES[row].0;
        match error.kind() {
            Kind::Custom { message, .. } => {
                let id = message.parse().ok()?;
                let name = member_name(error);
                if failed_keyword(error)? == "additionalProperties" && matches!(self.run.node(id), Node::Boolean(false))
                {
                    return self.add(row, &name?);
                }
                if matches!(keyword, "then" | "else") {
                    self.add(row, "")?;
                }
                let path = name.map_or_else(|| self.path.to_owned(), |name| format!("{}.{name}", self.path));
                // The error holds a copy, whose numbers are rounded.
                let member = value.pointer(error.instance_path().as_str())?;
                self.violations.extend(collect(self.run, id, member, &path)?);
            }
            Kind::AnyOf { .. } | Kind::OneOfNotValid { .. } => {
                self.add(row, "")?;
                let branches = rules.keywords.member(keyword)?.array()?;
                self.add_closest(branches.iter().map(|branch| (branch, value, self.path.to_owned())))?;
            }
            Kind::Contains => {
                self.add(row, "")?;
                let schema = rules.keywords.member(keyword)?;
                let items = value.as_array()?.iter().enumerate();
                let path = self.path;
                self.add_closest(items.map(|(index, item)| (schema, item, format!("{path}.{index}"))))?;
            }
            Kind::PropertyNames { error } => {
                self.add(row, error.instance().as_str()?)?;
                let id = node_id(rules.keywords.member(keyword)?)?;
                self.violations.extend(collect(self.run, id, error.instance(), self.path)?);
            }
            Kind::Required { property } => self.add(row, property.as_str()?)?,
            Kind::UniqueItems => {
                let mut seen = HashMap::new();
                for (index, item) in value.as_array()?.iter().enumerate() {
                    if let Some(before) = seen.insert(canonical(&json::parse(&item.to_string())?), index) {
                        self.add(row, &format!("{before},{index}"))?;
                    }
                }
            }
            _ => self.add_plain(rules, row, value)?,
        }
        Some(())
    }

    /// Adds a violation whose message needs only the value of its keyword.
    fn add_plain(&mut self, rules: &Rules, row: usize, value: &Json) -> Option<()> {
        let keyword = MESSAGES[row].0;
        let is_integer = self.run.numbers.get(value).is_some_and(|number| number.whole().is_some());
        let given = if is_integer { "integer" } else { type_name(value) };
        self.add(row, &argument(keyword, rules.keywords.member(keyword)?, given)?)
    }

    /// Adds the violations of the closest candidate: one of the right type, then the first with the fewest violations.
    fn add_closest<'a>(&mut self, candidates: impl Iterator<Item = (&'a Value, &'a Json, String)>) -> Option<()> {
        let mut all = Vec::new();
        for (schema, value, path) in candidates {
            let violations = collect(self.run, node_id(schema)?, value, &path)?;
            let field = path.strip_prefix("(Root).").unwrap_or(&path);
            let is_wrong_type =
                |first: &Violation| matches!(first.kind, "invalid_type" | "false") && first.field == field;
            all.push((violations.first().is_some_and(is_wrong_type), violations));
        }
        let closest = all.into_iter().min_by_key(|(is_wrong_type, violations)| (*is_wrong_type, violations.len()));
        self.violations.extend(closest.into_iter().flat_map(|(_, violations)| violations));
        Some(())
    }
}

fn failed_keyword<'a>(error: &'a ValidationError<'_>) -> Option<&'a str> {
    error.schema_path().as_str().split('/').skip(1).find(|segment| *segment != WRAPPER)
}

/// The index of a keyword in [`MESSAGES`].
fn row(keyword: &str) -> Option<usize> {
    let keyword = match keyword {
        // The errors of these two are reported together, by property name.
        "patternProperties" => "additionalProperties",
        keyword => keyword,
    };
    MESSAGES.iter().position(|(known, ..)| *known == keyword)
}

/// The property name or array index that an error is about. `None` if it is about the value itself.
fn member_name(error: &ValidationError<'_>) -> Option<String> {
    Some(error.instance_path().as_str().strip_prefix('/')?.replace("~1", "/").replace("~0", "~"))
}

fn node_id(subschema: &Value) -> Option<NodeId> {
    subschema.member(SUBSCHEMA)?.int()?.try_into().ok()
}

/// Formats the value of a keyword for its message.
fn argument(keyword: &str, expected: &Value, given_type: &str) -> Option<String> {
    Some(match (keyword, expected) {
        ("type", _) => {
            let names = expected.texts().or_else(|| Some(vec![expected.text()?]))?;
            let names = if names.len() == 1 { names[0].to_owned() } else { format!("[{}]", names.join(",")) };
            format!("{names}, given: {given_type}")
        }
        ("const", _) => canonical(expected),
        ("enum", Value::Array(choices)) => choices.iter().map(canonical).collect::<Vec<_>>().join(", "),
        ("multipleOf" | "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum", Value::Number(number)) => {
            number.float().map_or_else(|| number.to_string(), |float| format_float(float, 'g', None))
        }
        (_, Value::Number(count)) => count.to_string(),
        (_, Value::String(text)) => text.clone(),
        _ => String::new(),
    })
}

fn type_name(value: &Json) -> &'static str {
    match value {
        Json::Null => "null",
        Json::Bool(_) => "boolean",
        Json::Number(_) => "number",
        Json::String(_) => "string",
        Json::Array(_) => "array",
        Json::Object(_) => "object",
    }
}
