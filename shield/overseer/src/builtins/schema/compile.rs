//! Compiles a schema to a list of nodes that refer to each other by index.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use super::super::regex::Pattern;
use super::super::{ITEM_COUNT_MAX, Number, Value};
use super::canonical;
use super::reference::{Documents, Resolution};

const DEPTH_MAX: usize = 200;
const TYPES: [&str; 7] = ["array", "boolean", "integer", "number", "null", "object", "string"];

pub(super) enum CompileError {
    Invalid(String),
    /// The schema has a remote `$ref`, or exceeds the depth or size limit. The call is undefined.
    Remote,
}

fn invalid<T>(reason: impl Into<String>) -> Result<T, CompileError> {
    Err(CompileError::Invalid(reason.into()))
}

fn invalid_type<T>(expected: &str, given: &str) -> Result<T, CompileError> {
    invalid(format!("Invalid type. Expected: {expected}, given: {given}"))
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Draft {
    Four,
    Six,
    Seven,
    /// The schema names no draft, so the keywords of all drafts apply.
    All,
}

pub(super) type NodeId = usize;

pub(super) enum Additional {
    Allowed(bool),
    Schema(NodeId),
}

pub(super) enum Dependency {
    Names(Vec<String>),
    Schema(NodeId),
}

#[derive(Default)]
pub(super) struct Node {
    /// Set for the boolean schemas `true` and `false`.
    pub(super) pass: Option<bool>,
    /// If set, all other keywords are ignored.
    pub(super) reference: Option<NodeId>,
    pub(super) types: Vec<&'static str>,
    pub(super) properties: Vec<(String, NodeId)>,
    pub(super) additional_properties: Option<Additional>,
    pub(super) pattern_properties: Vec<(Rc<Pattern>, NodeId)>,
    pub(super) property_names: Option<NodeId>,
    pub(super) dependencies: BTreeMap<String, Dependency>,
    pub(super) items: Vec<NodeId>,
    /// Whether `items[0]` applies to every element.
    pub(super) has_single_items_schema: bool,
    pub(super) additional_items: Option<Additional>,
    pub(super) multiple_of: Option<Number>,
    pub(super) minimum: Option<Number>,
    pub(super) exclusive_minimum: Option<Number>,
    pub(super) maximum: Option<Number>,
    pub(super) exclusive_maximum: Option<Number>,
    pub(super) length: [Option<usize>; 2],
    pub(super) pattern: Option<(String, Rc<Pattern>)>,
    pub(super) format: String,
    pub(super) property_count: [Option<usize>; 2],
    pub(super) required: Vec<String>,
    pub(super) item_count: [Option<usize>; 2],
    pub(super) has_unique_items: bool,
    pub(super) contains: Option<NodeId>,
    pub(super) constant: Option<String>,
    pub(super) enum_values: Option<Vec<String>>,
    pub(super) one_of: Vec<NodeId>,
    pub(super) any_of: Vec<NodeId>,
    pub(super) all_of: Vec<NodeId>,
    pub(super) not: Option<NodeId>,
    /// `if`, `then` and `else`.
    pub(super) condition: [Option<NodeId>; 3],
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
    draft: Draft,
}

impl Schema {
    pub(super) fn compile(document: &Value) -> Result<Schema, CompileError> {
        let draft = match document {
            Value::Bool(_) => Draft::All,
            Value::Object(_) => {
                match document.member("$schema").map(|url| url.text().map(|url| url.trim_end_matches('#'))) {
                    Some(None) => return invalid("$schema must be of type string"),
                    Some(Some("http://json-schema.org/draft-04/schema")) => Draft::Four,
                    Some(Some("http://json-schema.org/draft-06/schema")) => Draft::Six,
                    Some(Some("http://json-schema.org/draft-07/schema")) => Draft::Seven,
                    _ => Draft::All,
                }
            }
            _ => return invalid("schema is invalid"),
        };
        let documents = Documents::new(document).map_err(CompileError::Invalid)?;
        let root = documents.root().clone();
        let mut compiler = Compiler { nodes: Vec::new(), documents, references: HashMap::new(), draft };
        compiler.schema(&root, 0)?;
        Ok(Schema { nodes: compiler.nodes })
    }
}

fn text<'a>(schema: &'a Value, name: &str) -> Result<Option<&'a str>, CompileError> {
    match schema.member(name) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(_) => invalid_type("string", name),
    }
}

fn list<'a>(schema: &'a Value, name: &str) -> Result<Option<&'a [Value]>, CompileError> {
    match schema.member(name) {
        None => Ok(None),
        Some(Value::Array(items)) => Ok(Some(items)),
        Some(_) => invalid(format!("{name} must be of an array")),
    }
}

fn is_schema(value: &Value) -> bool {
    matches!(value, Value::Bool(_) | Value::Object(_))
}

impl Compiler {
    fn schema(&mut self, schema: &Value, depth: usize) -> Result<NodeId, CompileError> {
        let id = self.nodes.len();
        self.nodes.push(Node::default());
        self.fill(id, schema, depth)?;
        Ok(id)
    }

    fn fill(&mut self, id: NodeId, schema: &Value, depth: usize) -> Result<(), CompileError> {
        if depth > DEPTH_MAX || self.nodes.len() > ITEM_COUNT_MAX {
            return Err(CompileError::Remote);
        }
        let mut node = Node::default();
        if let (Value::Bool(pass), true) = (schema, self.draft >= Draft::Six) {
            self.nodes[id].pass = Some(*pass);
            return Ok(());
        }
        if !matches!(schema, Value::Object(_)) {
            return invalid("Expected: Valid Schema, given: Invalid JSON");
        }
        let has_old_id = self.draft == Draft::Four || (self.draft == Draft::All && schema.member("id").is_some());
        text(schema, if has_old_id { "id" } else { "$id" })?;
        match schema.member("definitions") {
            Some(Value::Object(definitions)) => {
                for definition in definitions.values() {
                    if !is_schema(definition) {
                        return invalid_type("Array Of Schemas", "definitions");
                    }
                    self.schema(definition, depth + 1)?;
                }
            }
            Some(_) => return invalid_type("Array Of Schemas", "definitions"),
            None => {}
        }
        text(schema, "title")?;
        text(schema, "description")?;
        if let Some(reference) = text(schema, "$ref")? {
            if let Some(known) = self.references.get(reference) {
                self.nodes[id].reference = Some(*known);
            } else {
                let target = self.nodes.len();
                self.nodes.push(Node::default());
                self.references.insert(reference.to_owned(), target);
                self.nodes[id].reference = Some(target);
                return match self.documents.find(reference) {
                    Resolution::Found(document) if is_schema(&document) => self.fill(target, &document, depth + 1),
                    Resolution::Found(_) => invalid("Valid Schema must be of type object"),
                    Resolution::Missing(reason) => invalid(reason),
                    Resolution::Remote => Err(CompileError::Remote),
                };
            }
        }
        node.reference = self.nodes[id].reference;
        self.types(&mut node, schema)?;
        self.objects(&mut node, schema, depth)?;
        self.arrays(&mut node, schema, depth)?;
        numbers(&mut node, schema, self.draft)?;
        strings(&mut node, schema)?;
        self.sizes(&mut node, schema, depth)?;
        self.enum_values(&mut node, schema, depth)?;
        self.nodes[id] = node;
        Ok(())
    }

    fn types(&self, node: &mut Node, schema: &Value) -> Result<(), CompileError> {
        let names = match schema.member("type") {
            None => return Ok(()),
            Some(name @ Value::String(_)) => std::slice::from_ref(name),
            Some(Value::Array(names)) => names,
            Some(_) => return invalid_type("type", "string/Array Of Strings"),
        };
        for name in names {
            let Some(name) = name.text() else { return invalid_type("type", "string/Array Of Strings") };
            let Some(known) = TYPES.into_iter().find(|known| *known == name) else {
                let known = TYPES.join(" ");
                let reason = "has a primitive type that is NOT VALID";
                return invalid(format!("{reason} -- given: /{name}/ Expected valid values are:[{known}]"));
            };
            if node.types.contains(&known) {
                return invalid(format!("{name} type is duplicated"));
            }
            node.types.push(known);
        }
        Ok(())
    }

    fn objects(&mut self, node: &mut Node, schema: &Value, depth: usize) -> Result<(), CompileError> {
        match schema.member("properties") {
            Some(Value::Object(properties)) => {
                for (name, property) in properties {
                    let id = self.schema(property, depth + 1)?;
                    node.properties.push((name.text().unwrap_or_default().to_owned(), id));
                }
            }
            Some(_) => return invalid("Properties must be of type object"),
            None => {}
        }
        node.additional_properties = self.additional(schema, "additionalProperties", depth)?;
        match schema.member("patternProperties") {
            Some(Value::Object(properties)) => {
                for (name, property) in properties {
                    let name = name.text().unwrap_or_default();
                    let Some(pattern) = Pattern::compile(name) else {
                        return invalid(format!("Invalid regex pattern '{name}'"));
                    };
                    let id = self.schema(property, depth + 1)?;
                    node.pattern_properties.push((pattern, id));
                }
            }
            Some(_) => return invalid_type("Valid Schema", "patternProperties"),
            None => {}
        }
        if let (Some(names), true) = (schema.member("propertyNames"), self.draft >= Draft::Six) {
            if !is_schema(names) {
                return invalid_type("Valid Schema", "patternProperties");
            }
            node.property_names = Some(self.schema(names, depth + 1)?);
        }
        let dependencies = match schema.member("dependencies") {
            None => return Ok(()),
            Some(Value::Object(dependencies)) => dependencies,
            Some(_) => return invalid("dependencies must be of type object"),
        };
        for (name, dependency) in dependencies {
            let dependency = match dependency {
                Value::Array(names) if names.is_empty() => continue,
                Value::Array(names) => {
                    let names: Option<Vec<_>> = names.iter().map(|name| name.text().map(ToOwned::to_owned)).collect();
                    names.map(Dependency::Names)
                }
                _ if is_schema(dependency) => Some(Dependency::Schema(self.schema(dependency, depth + 1)?)),
                _ => None,
            };
            let Some(dependency) = dependency else {
                return invalid("Dependency must be of type Schema Or Array Of Strings");
            };
            node.dependencies.insert(name.text().unwrap_or_default().to_owned(), dependency);
        }
        Ok(())
    }

    fn additional(&mut self, schema: &Value, name: &str, depth: usize) -> Result<Option<Additional>, CompileError> {
        Ok(match schema.member(name) {
            None => None,
            Some(Value::Bool(allowed)) => Some(Additional::Allowed(*allowed)),
            Some(schema @ Value::Object(_)) => Some(Additional::Schema(self.schema(schema, depth + 1)?)),
            Some(_) => return invalid_type("boolean/Valid Schema", name),
        })
    }

    fn arrays(&mut self, node: &mut Node, schema: &Value, depth: usize) -> Result<(), CompileError> {
        match schema.member("items") {
            Some(Value::Array(items)) => {
                for item in items {
                    if !is_schema(item) {
                        return invalid_type("Valid Schema/Array Of Schemas", "items");
                    }
                    node.items.push(self.schema(item, depth + 1)?);
                }
            }
            Some(item) if is_schema(item) => {
                node.items.push(self.schema(item, depth + 1)?);
                node.has_single_items_schema = true;
            }
            Some(_) => return invalid_type("Valid Schema/Array Of Schemas", "items"),
            None => {}
        }
        node.additional_items = self.additional(schema, "additionalItems", depth)?;
        Ok(())
    }

    /// Compiles the keywords for counts of properties and items, and `required`, `uniqueItems` and `contains`.
    fn sizes(&mut self, node: &mut Node, schema: &Value, depth: usize) -> Result<(), CompileError> {
        node.property_count = [count(schema, "minProperties")?, count(schema, "maxProperties")?];
        if let [Some(min), Some(max)] = node.property_count
            && min > max
        {
            return invalid("minProperties cannot be greater than maxProperties");
        }
        for name in list(schema, "required")?.unwrap_or_default() {
            let Some(name) = name.text() else { return invalid_type("string", "required") };
            if node.required.iter().any(|known| known == name) {
                return invalid("required items must be unique");
            }
            node.required.push(name.to_owned());
        }
        node.item_count = [count(schema, "minItems")?, count(schema, "maxItems")?];
        node.has_unique_items = match schema.member("uniqueItems") {
            None => false,
            Some(Value::Bool(unique)) => *unique,
            Some(_) => return invalid("uniqueItems must be of a boolean"),
        };
        if let (Some(item), true) = (schema.member("contains"), self.draft >= Draft::Six) {
            node.contains = Some(self.schema(item, depth + 1)?);
        }
        Ok(())
    }

    fn enum_values(&mut self, node: &mut Node, schema: &Value, depth: usize) -> Result<(), CompileError> {
        node.constant = schema.member("const").filter(|_| self.draft >= Draft::Six).map(canonical);
        if let Some(enum_values) = list(schema, "enum")? {
            let known = node.enum_values.insert(Vec::new());
            for choice in enum_values.iter().map(canonical) {
                if known.contains(&choice) {
                    return invalid("enum items must be unique");
                }
                known.push(choice);
            }
        }
        for (name, ids) in [("oneOf", &mut node.one_of), ("anyOf", &mut node.any_of), ("allOf", &mut node.all_of)] {
            for choice in list(schema, name)?.unwrap_or_default() {
                ids.push(self.schema(choice, depth + 1)?);
            }
        }
        let mut one = |name: &str| match schema.member(name) {
            None => Ok(None),
            Some(choice) if is_schema(choice) => self.schema(choice, depth + 1).map(Some),
            Some(_) => invalid(format!("{name} must be of an object")),
        };
        node.not = one("not")?;
        if self.draft >= Draft::Seven {
            let mut one = |name: &str| match schema.member(name) {
                None => Ok(None),
                Some(choice) if is_schema(choice) => self.schema(choice, depth + 1).map(Some),
                Some(_) => invalid(format!("{name} must be of an object")),
            };
            node.condition = [one("if")?, one("then")?, one("else")?];
        }
        Ok(())
    }
}

fn count(schema: &Value, name: &str) -> Result<Option<usize>, CompileError> {
    let Some(value) = schema.member(name) else { return Ok(None) };
    // As in Go, 3.0 is not an integer here.
    let Some(Number::Int(count)) = value.number() else { return invalid(format!("{name} must be of an integer")) };
    match usize::try_from(*count) {
        Ok(count) => Ok(Some(count)),
        Err(_) => invalid(format!("{name} must be greater than or equal to 0")),
    }
}

fn numbers(node: &mut Node, schema: &Value, draft: Draft) -> Result<(), CompileError> {
    if let Some(multiple) = schema.member("multipleOf") {
        let Some(number) = multiple.number() else { return invalid_type("Number", "multipleOf") };
        if *number <= Number::Int(0) {
            return invalid("multipleOf must be strictly greater than 0");
        }
        node.multiple_of = Some(number.clone());
    }
    let bound = |name: &str, exclusive: &str| -> Result<[Option<Number>; 2], CompileError> {
        let limit = match schema.member(name) {
            None => None,
            Some(Value::Number(number)) => Some(number.clone()),
            Some(_) => return invalid(format!("{name} must be of a Number")),
        };
        // The exclusive bound is a boolean in draft 4, and a number in later drafts.
        match schema.member(exclusive) {
            None => Ok([limit, None]),
            Some(Value::Bool(_)) if draft <= Draft::Four || draft == Draft::All => {
                let is_exclusive = schema.member(exclusive).and_then(Value::bool) == Some(true);
                match limit {
                    None => invalid(format!("{exclusive} cannot be used without {name}")),
                    limit if is_exclusive => Ok([None, limit]),
                    limit => Ok([limit, None]),
                }
            }
            Some(Value::Number(number)) if draft != Draft::Four => Ok([limit, Some(number.clone())]),
            Some(_) => match draft {
                Draft::Four => invalid_type("boolean", exclusive),
                Draft::All => invalid_type("boolean/number", exclusive),
                _ => invalid_type("number", exclusive),
            },
        }
    };
    [node.minimum, node.exclusive_minimum] = bound("minimum", "exclusiveMinimum")?;
    [node.maximum, node.exclusive_maximum] = bound("maximum", "exclusiveMaximum")?;
    Ok(())
}

fn strings(node: &mut Node, schema: &Value) -> Result<(), CompileError> {
    node.length = [count(schema, "minLength")?, count(schema, "maxLength")?];
    if let [Some(min), Some(max)] = node.length
        && min > max
    {
        return invalid("minLength cannot be greater than maxLength");
    }
    if let Some(pattern) = text(schema, "pattern")? {
        let Some(compiled) = Pattern::compile(pattern) else { return invalid("pattern must be a valid regex") };
        node.pattern = Some((pattern.to_owned(), compiled));
    }
    node.format = text(schema, "format")?.unwrap_or_default().to_owned();
    Ok(())
}
