//! Parses GraphQL queries and schemas into ASTs.

use super::super::Value;
use super::super::operand::object;
use super::lexer::{Kind, Token, tokens};

const DEPTH_MAX: usize = 200;

pub(super) fn query(text: &str) -> Option<Value> {
    let mut parser = Parser { tokens: tokens(text)?, at: 0, depth: 0 };
    let mut operations = Vec::new();
    let mut fragments = Vec::new();
    while parser.peek().kind != Kind::End {
        let description = parser.description();
        match parser.peek().text.as_str() {
            "fragment" => fragments.push(parser.fragment(&description)?),
            _ => operations.push(parser.operation(&description)?),
        }
    }
    Some(object([("Operations", Value::Array(operations)), ("Fragments", Value::Array(fragments))]))
}

pub(super) fn schema(text: &str) -> Option<Value> {
    let mut parser = Parser { tokens: tokens(text)?, at: 0, depth: 0 };
    let mut lists: [Vec<Value>; 6] = Default::default();
    while parser.peek().kind != Kind::End {
        let description = parser.description();
        let is_extension = parser.peek().text == "extend";
        let comment = if is_extension {
            if !description.text.is_empty() {
                return None;
            }
            let comment = parser.comment();
            parser.word("extend")?;
            Some(comment)
        } else {
            None
        };
        let before = parser.at;
        let (index, definition) = match parser.peek().text.as_str() {
            "schema" => (0, parser.schema_definition(&description, comment)?),
            "directive" => (2, parser.directive_definition(&description, comment)?),
            _ => (4, parser.type_definition(&description, comment)?),
        };
        // An extension has to add something.
        let added = ["Directives", "OperationTypes", "Interfaces", "Fields", "Types", "EnumValues"];
        let is_empty = |name| definition.member(name).and_then(Value::array).is_none_or(<[Value]>::is_empty);
        if parser.at == before || (is_extension && added.into_iter().all(is_empty)) {
            return None;
        }
        lists[index + usize::from(is_extension)].push(definition);
    }
    let comment = parser.comment();
    let [schema, schema_extension, directives, directive_extensions, definitions, extensions] = lists.map(Value::Array);
    Some(object([
        ("Schema", schema),
        ("SchemaExtension", schema_extension),
        ("Directives", directives),
        ("DirectiveExtensions", directive_extensions),
        ("Definitions", definitions),
        ("Extensions", extensions),
        ("Comment", comment),
    ]))
}

struct Parser {
    tokens: Vec<Token>,
    at: usize,
    depth: usize,
}

struct Description {
    text: String,
    is_present: bool,
    comment: Value,
}

fn comments(texts: &[String]) -> Value {
    if texts.is_empty() {
        return Value::Null;
    }
    object([("List", texts.iter().map(|text| object([("Value", text.as_str().into())])).collect())])
}

impl Parser {
    fn peek(&self) -> &Token {
        &self.tokens[self.at.min(self.tokens.len() - 1)]
    }

    fn next(&mut self) -> Token {
        let token = self.peek().clone();
        self.at += 1;
        token
    }

    /// The comments before the next token.
    fn comment(&self) -> Value {
        comments(&self.peek().comments)
    }

    fn skip(&mut self, punctuator: char) -> bool {
        let found = self.peek().kind == Kind::Punctuator(punctuator);
        self.at += usize::from(found);
        found
    }

    fn expect(&mut self, punctuator: char) -> Option<()> {
        self.skip(punctuator).then_some(())
    }

    fn word(&mut self, word: &str) -> Option<()> {
        let token = self.next();
        (token.kind == Kind::Name && token.text == word).then_some(())
    }

    fn name(&mut self) -> Option<Value> {
        let token = self.next();
        (token.kind == Kind::Name).then(|| token.text.into())
    }

    fn description(&mut self) -> Description {
        let is_present = matches!(self.peek().kind, Kind::Text | Kind::Block);
        let comment = if is_present { self.comment() } else { Value::Null };
        let text = if is_present { self.next().text } else { String::new() };
        Description { text, is_present, comment }
    }

    /// Parses an optional, non-empty list between `open` and `close`. Also returns the comments before `close`.
    fn delimited(
        &mut self,
        [open, close]: [char; 2],
        one: impl Fn(&mut Self) -> Option<Value>,
    ) -> Option<(Value, Value)> {
        let mut found = Vec::new();
        if !self.skip(open) {
            return Some((Value::Array(found), Value::Null));
        }
        while self.peek().kind != Kind::Punctuator(close) {
            found.push(one(self)?);
        }
        let comment = self.comment();
        self.next();
        (!found.is_empty()).then_some((Value::Array(found), comment))
    }

    fn nested<T>(&mut self, inner: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        self.depth += 1;
        let result = if self.depth > DEPTH_MAX { None } else { inner(self) };
        self.depth -= 1;
        result
    }

    fn operation(&mut self, description: &Description) -> Option<Value> {
        if self.peek().kind == Kind::Punctuator('{') {
            let members = [
                ("Description", "".into()),
                ("Operation", "query".into()),
                ("Name", "".into()),
                ("SelectionSet", self.selection_set()?),
            ];
            return (!description.is_present).then(|| object(members));
        }
        let comment = joined(&description.comment, self.comment());
        let token = self.next();
        if token.kind != Kind::Name || !matches!(token.text.as_str(), "query" | "mutation" | "subscription") {
            return None;
        }
        let name = if self.peek().kind == Kind::Name { self.name()? } else { "".into() };
        Some(object([
            ("Description", description.text.as_str().into()),
            ("Operation", token.text.into()),
            ("Name", name),
            ("VariableDefinitions", self.variables()?),
            ("Directives", self.directives(false)?),
            ("SelectionSet", self.selection_set()?),
            ("Comment", comment),
        ]))
    }

    fn variables(&mut self) -> Option<Value> {
        let variable = |parser: &mut Self| {
            let description = parser.description();
            let comment = joined(&description.comment, parser.comment());
            parser.expect('$')?;
            let name = parser.name()?;
            parser.expect(':')?;
            Some(object([
                ("Description", description.text.into()),
                ("Variable", name),
                ("Type", parser.kind()?),
                ("DefaultValue", parser.default()?),
                ("Directives", parser.directives(false)?),
                ("Used", false.into()),
                ("Comment", comment),
            ]))
        };
        self.delimited(['(', ')'], variable).map(|(variables, _)| variables)
    }

    fn fragment(&mut self, description: &Description) -> Option<Value> {
        let comment = joined(&description.comment, self.comment());
        self.word("fragment")?;
        let name = self.name().filter(|name| name.text() != Some("on"))?;
        let variables = self.variables()?;
        self.word("on")?;
        Some(object([
            ("Description", description.text.as_str().into()),
            ("Name", name),
            ("VariableDefinition", variables),
            ("TypeCondition", self.name()?),
            ("Directives", self.directives(false)?),
            ("SelectionSet", self.selection_set()?),
            ("Comment", comment),
        ]))
    }

    fn selection_set(&mut self) -> Option<Value> {
        if self.peek().kind != Kind::Punctuator('{') {
            return None;
        }
        self.nested(|parser| parser.delimited(['{', '}'], Self::selection)).map(|(selections, _)| selections)
    }

    fn selection(&mut self) -> Option<Value> {
        let comment = self.comment();
        if self.skip('.') {
            if self.peek().kind == Kind::Name && self.peek().text != "on" {
                let name = self.name()?;
                let directives = self.directives(false)?;
                return Some(object([("Name", name), ("Directives", directives), ("Comment", comment)]));
            }
            let condition = if self.peek().text == "on" {
                self.next();
                self.name()?
            } else {
                "".into()
            };
            return Some(object([
                ("TypeCondition", condition),
                ("Directives", self.directives(false)?),
                ("SelectionSet", self.selection_set()?),
                ("Comment", comment),
            ]));
        }
        let alias = self.name()?;
        let name = if self.skip(':') { self.name()? } else { alias.clone() };
        let arguments = self.arguments(false)?;
        let directives = self.directives(false)?;
        let selections = if self.peek().kind == Kind::Punctuator('{') { self.selection_set()? } else { Value::Null };
        Some(object([
            ("Alias", alias),
            ("Name", name),
            ("Arguments", arguments),
            ("Directives", directives),
            ("SelectionSet", selections),
            ("Comment", comment),
        ]))
    }

    fn arguments(&mut self, is_constant: bool) -> Option<Value> {
        let argument = |parser: &mut Self| {
            let comment = parser.comment();
            let name = parser.name()?;
            parser.expect(':')?;
            Some(object([("Name", name), ("Value", parser.value(is_constant)?), ("Comment", comment)]))
        };
        self.delimited(['(', ')'], argument).map(|(arguments, _)| arguments)
    }

    fn directives(&mut self, is_constant: bool) -> Option<Value> {
        let mut directives = Vec::new();
        while self.skip('@') {
            let name = self.name()?;
            let arguments = self.arguments(is_constant)?;
            directives.push(object([("Name", name), ("Arguments", arguments), ("Location", "".into())]));
        }
        Some(Value::Array(directives))
    }

    fn value(&mut self, is_constant: bool) -> Option<Value> {
        let comment = self.comment();
        let token = self.next();
        let (kind, raw, children, comment) = match token.kind {
            Kind::Punctuator('$') if !is_constant => (0, self.name()?, Value::Null, Value::Null),
            Kind::Int => (1, token.text.into(), Value::Null, Value::Null),
            Kind::Float => (2, token.text.into(), Value::Null, Value::Null),
            Kind::Text => (3, token.text.into(), Value::Null, Value::Null),
            Kind::Block => (4, token.text.into(), Value::Null, Value::Null),
            Kind::Name => {
                let kind = match token.text.as_str() {
                    "true" | "false" => 5,
                    "null" => 6,
                    _ => 7,
                };
                (kind, token.text.into(), Value::Null, Value::Null)
            }
            Kind::Punctuator(open @ ('[' | '{')) => {
                let children = self.nested(|parser| parser.children(open == '{', is_constant))?;
                (if open == '[' { 8 } else { 9 }, "".into(), children, comment)
            }
            _ => return None,
        };
        Some(object([
            ("Raw", raw),
            ("Kind", i64::from(kind).into()),
            ("Children", children),
            ("Comment", comment),
            ("ExpectedTypeHasDefault", false.into()),
        ]))
    }

    /// Parses the contents of a list or object, after its opening bracket.
    fn children(&mut self, is_object: bool, is_constant: bool) -> Option<Value> {
        let mut children = Vec::new();
        while !self.skip(if is_object { '}' } else { ']' }) {
            let mut comment = Value::Null;
            let mut name = "".into();
            if is_object {
                (comment, name) = (self.comment(), self.name()?);
                self.expect(':')?;
            }
            children.push(object([("Name", name), ("Value", self.value(is_constant)?), ("Comment", comment)]));
        }
        Some(Value::Array(children))
    }

    /// A type, such as `[Int!]`.
    fn kind(&mut self) -> Option<Value> {
        let (name, item) = if self.skip('[') {
            let item = self.nested(Self::kind)?;
            self.expect(']')?;
            ("".into(), item)
        } else {
            (self.name()?, Value::Null)
        };
        Some(object([("NamedType", name), ("Elem", item), ("NonNull", self.skip('!').into())]))
    }

    fn default(&mut self) -> Option<Value> {
        if self.skip('=') { self.value(true) } else { Some(Value::Null) }
    }

    /// Parses a field definition. Input fields and arguments may have a default value; other fields may have arguments.
    fn field(&mut self, is_input: bool) -> Option<Value> {
        let description = self.description();
        let before = if description.text.is_empty() { Value::Null } else { description.comment };
        let after = self.comment();
        let name = self.name()?;
        let arguments = if is_input { Value::Null } else { self.argument_definitions()? };
        self.expect(':')?;
        let kind = self.kind()?;
        let default = if is_input { self.default()? } else { Value::Null };
        Some(object([
            ("Description", description.text.into()),
            ("Name", name),
            ("Arguments", arguments),
            ("DefaultValue", default),
            ("Type", kind),
            ("Directives", self.directives(true)?),
            ("BeforeDescriptionComment", before),
            ("AfterDescriptionComment", after),
        ]))
    }

    fn argument_definitions(&mut self) -> Option<Value> {
        self.delimited(['(', ')'], |parser| parser.field(true)).map(|(arguments, _)| arguments)
    }

    fn enum_value(&mut self) -> Option<Value> {
        let description = self.description();
        let before = if description.text.is_empty() { Value::Null } else { description.comment };
        Some(object([
            ("AfterDescriptionComment", self.comment()),
            ("Description", description.text.into()),
            ("Name", self.name()?),
            ("Directives", self.directives(true)?),
            ("BeforeDescriptionComment", before),
        ]))
    }

    /// Parses names with a separator between them. A leading separator is allowed.
    fn names(&mut self, punctuator: char) -> Option<Value> {
        self.skip(punctuator);
        let mut names = vec![self.name()?];
        while self.skip(punctuator) {
            names.push(self.name()?);
        }
        Some(Value::Array(names))
    }

    /// For an extension, `comment` is the comment before `extend`.
    fn type_definition(&mut self, description: &Description, comment: Option<Value>) -> Option<Value> {
        let comment = comment.unwrap_or_else(|| self.comment());
        let word = self.next().text;
        let kind = match word.as_str() {
            "scalar" => "SCALAR",
            "type" => "OBJECT",
            "interface" => "INTERFACE",
            "union" => "UNION",
            "enum" => "ENUM",
            "input" => "INPUT_OBJECT",
            _ => return None,
        };
        let name = self.name()?;
        let has_interfaces = matches!(kind, "OBJECT" | "INTERFACE") && self.peek().text == "implements";
        let interfaces = if has_interfaces {
            self.next();
            self.names('&')?
        } else {
            Value::Null
        };
        let directives = self.directives(true)?;
        let nothing = (Value::Null, Value::Null);
        let (fields, fields_end) = match kind {
            "OBJECT" | "INTERFACE" => self.delimited(['{', '}'], |parser| parser.field(false))?,
            "INPUT_OBJECT" => self.delimited(['{', '}'], |parser| parser.field(true))?,
            _ => nothing.clone(),
        };
        let types = if kind == "UNION" && self.skip('=') { self.names('|')? } else { Value::Null };
        let (enum_values, enum_values_end) =
            if kind == "ENUM" { self.delimited(['{', '}'], Self::enum_value)? } else { nothing };
        Some(object([
            ("Kind", kind.into()),
            ("Description", description.text.as_str().into()),
            ("Name", name),
            ("Directives", directives),
            ("Interfaces", interfaces),
            ("Fields", fields),
            ("Types", types),
            ("EnumValues", enum_values),
            ("BuiltIn", false.into()),
            ("BeforeDescriptionComment", description.comment.clone()),
            ("AfterDescriptionComment", comment),
            ("EndOfDefinitionComment", if kind == "ENUM" { enum_values_end } else { fields_end }),
        ]))
    }

    fn schema_definition(&mut self, description: &Description, comment: Option<Value>) -> Option<Value> {
        let comment = comment.unwrap_or_else(|| self.comment());
        self.word("schema")?;
        let directives = self.directives(true)?;
        let root = |parser: &mut Self| {
            let comment = parser.comment();
            let operation = parser.name()?;
            let is_known = matches!(operation.text(), Some("query" | "mutation" | "subscription"));
            parser.expect(':').filter(|()| is_known)?;
            Some(object([("Operation", operation), ("Type", parser.name()?), ("Comment", comment)]))
        };
        let (roots, end) = self.delimited(['{', '}'], root)?;
        Some(object([
            ("Description", description.text.as_str().into()),
            ("Directives", directives),
            ("OperationTypes", roots),
            ("BeforeDescriptionComment", description.comment.clone()),
            ("AfterDescriptionComment", comment),
            ("EndOfDefinitionComment", end),
        ]))
    }

    fn directive_definition(&mut self, description: &Description, comment: Option<Value>) -> Option<Value> {
        let is_extension = comment.is_some();
        let comment = comment.unwrap_or_else(|| self.comment());
        self.word("directive")?;
        self.expect('@')?;
        let name = self.name()?;
        let arguments = if is_extension { Value::Null } else { self.argument_definitions()? };
        let directives = self.directives(true)?;
        let is_repeatable = !is_extension && self.peek().text == "repeatable";
        self.at += usize::from(is_repeatable);
        let locations = if is_extension {
            Value::Null
        } else {
            self.word("on")?;
            self.names('|')?
        };
        let is_known = |location: &Value| location.text().is_some_and(|location| LOCATIONS.contains(&location));
        if !locations.array().unwrap_or_default().iter().all(is_known) {
            return None;
        }
        Some(object([
            ("Description", description.text.as_str().into()),
            ("Name", name),
            ("Arguments", arguments),
            ("Directives", directives),
            ("Locations", locations),
            ("IsRepeatable", is_repeatable.into()),
            ("BeforeDescriptionComment", description.comment.clone()),
            ("AfterDescriptionComment", comment),
        ]))
    }
}

const LOCATIONS: [&str; 20] = [
    "QUERY",
    "MUTATION",
    "SUBSCRIPTION",
    "FIELD",
    "FRAGMENT_DEFINITION",
    "FRAGMENT_SPREAD",
    "INLINE_FRAGMENT",
    "VARIABLE_DEFINITION",
    "SCHEMA",
    "SCALAR",
    "OBJECT",
    "FIELD_DEFINITION",
    "ARGUMENT_DEFINITION",
    "INTERFACE",
    "UNION",
    "ENUM",
    "ENUM_VALUE",
    "INPUT_OBJECT",
    "INPUT_FIELD_DEFINITION",
    "DIRECTIVE_DEFINITION",
];

/// Concatenates the comments before and after a description.
fn joined(before: &Value, after: Value) -> Value {
    let list = |comments: &Value| comments.member("List").and_then(Value::array).map(<[Value]>::to_vec);
    match (list(before), list(&after)) {
        (Some(before), Some(after)) => object([("List", Value::Array([before, after].concat()))]),
        (Some(_), None) => before.clone(),
        _ => after,
    }
}
