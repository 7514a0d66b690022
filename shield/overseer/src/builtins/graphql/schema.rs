//! Builds and validates a schema, including the built-in types.

use std::collections::{BTreeMap, BTreeSet};

use super::super::Value;
use super::parser;
use super::types::{Definition, Directive, Field, Type, find, kind_of, kinds, list, text, texts};

/// The built-in scalars, directives and introspection types.
const PRELUDE: &str = "
scalar Int scalar Float scalar String scalar Boolean scalar ID
directive @defer(if: Boolean = true, label: String) on FRAGMENT_SPREAD | INLINE_FRAGMENT
directive @include(if: Boolean!) on FIELD | FRAGMENT_SPREAD | INLINE_FRAGMENT
directive @skip(if: Boolean!) on FIELD | FRAGMENT_SPREAD | INLINE_FRAGMENT
directive @deprecated(reason: String = \"No longer supported\")
  on FIELD_DEFINITION | ARGUMENT_DEFINITION | INPUT_FIELD_DEFINITION | ENUM_VALUE | DIRECTIVE_DEFINITION
directive @specifiedBy(url: String!) on SCALAR
directive @oneOf on INPUT_OBJECT
type __Schema {
  description: String types: [__Type!]! queryType: __Type! mutationType: __Type subscriptionType: __Type
  directives: [__Directive!]!
}
type __Type {
  kind: __TypeKind! name: String description: String specifiedByURL: String
  fields(includeDeprecated: Boolean = false): [__Field!] interfaces: [__Type!] possibleTypes: [__Type!]
  enumValues(includeDeprecated: Boolean = false): [__EnumValue!]
  inputFields(includeDeprecated: Boolean = false): [__InputValue!] ofType: __Type isOneOf: Boolean
}
enum __TypeKind { SCALAR OBJECT INTERFACE UNION ENUM INPUT_OBJECT LIST NON_NULL }
type __Field {
  name: String! description: String args(includeDeprecated: Boolean = false): [__InputValue!]! type: __Type!
  isDeprecated: Boolean! deprecationReason: String
}
type __InputValue {
  name: String! description: String type: __Type! defaultValue: String isDeprecated: Boolean! deprecationReason: String
}
type __EnumValue { name: String! description: String isDeprecated: Boolean! deprecationReason: String }
type __Directive {
  name: String! description: String isRepeatable: Boolean! locations: [__DirectiveLocation!]!
  args(includeDeprecated: Boolean = false): [__InputValue!]!
}
enum __DirectiveLocation {
  QUERY MUTATION SUBSCRIPTION FIELD FRAGMENT_DEFINITION FRAGMENT_SPREAD INLINE_FRAGMENT VARIABLE_DEFINITION SCHEMA
  SCALAR OBJECT FIELD_DEFINITION ARGUMENT_DEFINITION INTERFACE UNION ENUM ENUM_VALUE INPUT_OBJECT
  INPUT_FIELD_DEFINITION DIRECTIVE_DEFINITION
}";

#[derive(Default)]
pub(super) struct Schema {
    pub(super) types: BTreeMap<String, Definition>,
    pub(super) directives: BTreeMap<String, Directive>,
    /// The possible runtime types of each type.
    pub(super) possible: BTreeMap<String, Vec<String>>,
    /// The root types of queries, mutations and subscriptions.
    pub(super) roots: BTreeMap<&'static str, String>,
}

const OPERATIONS: [(&str, &str); 3] = [("query", "Query"), ("mutation", "Mutation"), ("subscription", "Subscription")];

fn are_unique<'a>(names: impl IntoIterator<Item = &'a str>) -> bool {
    let mut known = BTreeSet::new();
    names.into_iter().all(|name| known.insert(name))
}

fn is_reserved(name: &str) -> bool {
    name.starts_with("__")
}

impl Schema {
    /// `None` if the schema is invalid.
    pub(super) fn new(document: &Value) -> Option<Schema> {
        let mut schema = Schema::default();
        let prelude = parser::schema(PRELUDE)?;
        for (document, is_built_in) in [(&prelude, true), (document, false)] {
            for node in list(document, "Definitions") {
                let definition = Definition::new(node, is_built_in);
                if schema.types.insert(definition.name.clone(), definition).is_some() {
                    return None;
                }
            }
            for node in list(document, "Directives") {
                let directive = Directive {
                    arguments: Field::all(node, "Arguments"),
                    directives: list(node, "Directives").to_vec(),
                    locations: texts(node, "Locations"),
                    is_repeatable: node.member("IsRepeatable").and_then(Value::bool) == Some(true),
                };
                let is_new = schema.directives.insert(text(node, "Name").to_owned(), directive).is_none();
                let is_prelude =
                    list(&prelude, "Directives").iter().any(|known| text(known, "Name") == text(node, "Name"));
                (is_new || is_prelude).then_some(())?;
            }
        }
        schema.extend(document)?;
        schema.find_possible();
        schema.find_roots(document)?;
        for definition in schema.types.values() {
            schema.check_definition(definition)?;
        }
        schema.check_inputs()?;
        for (name, directive) in &schema.directives {
            let is_valid = !is_reserved(name) && are_unique(directive.arguments.iter().map(|it| it.name.as_str()));
            is_valid.then_some(())?;
            schema.check_directives(&directive.directives, "DIRECTIVE_DEFINITION", Some(name), true)?;
            schema.check_arguments(&directive.arguments, Some(name))?;
        }
        if list(document, "Schema").is_empty() {
            for (operation, name) in OPERATIONS {
                if schema.types.contains_key(name) {
                    schema.roots.entry(operation).or_insert(name.to_owned());
                }
            }
        }
        schema.roots.values().all(|root| schema.types[root].kind == "OBJECT").then_some(())?;
        if let Some(query) = schema.roots.get("query").and_then(|root| schema.types.get_mut(root)) {
            let field = |name: &str, kind, arguments| Field {
                name: name.to_owned(),
                kind,
                arguments,
                default: None,
                directives: Vec::new(),
            };
            let name = field("name", Type::named("String", true), Vec::new());
            query.fields.push(field("__schema", Type::named("__Schema", true), Vec::new()));
            query.fields.push(field("__type", Type::named("__Type", false), vec![name]));
        }
        Some(schema)
    }

    fn extend(&mut self, document: &Value) -> Option<()> {
        for node in list(document, "Extensions") {
            let extension = Definition::new(node, false);
            let definition = self.types.entry(extension.name.clone()).or_insert_with(|| {
                let named = |name| node.member(name).cloned().unwrap_or(Value::Null);
                let empty = [("Kind", named("Kind")), ("Name", named("Name"))];
                Definition::new(&super::super::operand::object(empty), false)
            });
            (definition.kind == extension.kind).then_some(())?;
            definition.directives.extend(extension.directives);
            definition.interfaces.extend(extension.interfaces);
            definition.fields.extend(extension.fields);
            definition.members.extend(extension.members);
            definition.enum_values.extend(extension.enum_values);
        }
        for node in list(document, "DirectiveExtensions") {
            let directive = self.directives.get_mut(text(node, "Name"))?;
            directive.directives.extend(list(node, "Directives").iter().cloned());
        }
        Some(())
    }

    fn find_possible(&mut self) {
        for definition in self.types.values() {
            let mut add = |of: &str, name: &str| self.possible.entry(of.to_owned()).or_default().push(name.to_owned());
            definition.members.iter().for_each(|member| add(&definition.name, member));
            definition.interfaces.iter().for_each(|interface| add(interface, &definition.name));
            if matches!(definition.kind.as_str(), "OBJECT" | "INPUT_OBJECT") {
                add(&definition.name, &definition.name);
            }
        }
    }

    fn find_roots(&mut self, document: &Value) -> Option<()> {
        let definitions = list(document, "Schema");
        if definitions.len() > 1 {
            return None;
        }
        for definition in definitions.iter().chain(list(document, "SchemaExtension")) {
            for root in list(definition, "OperationTypes") {
                let (operation, _) = OPERATIONS.into_iter().find(|(name, _)| *name == text(root, "Operation"))?;
                let name = text(root, "Type");
                let is_new = self.roots.insert(operation, name.to_owned()).is_none();
                (is_new && self.types.contains_key(name)).then_some(())?;
            }
            self.check_directives(list(definition, "Directives"), "SCHEMA", None, true)?;
        }
        Some(())
    }

    fn check_definition(&self, definition: &Definition) -> Option<()> {
        let kind = definition.kind.as_str();
        let is_input = definition.kind == "INPUT_OBJECT";
        for field in &definition.fields {
            let named = self.types.get(field.kind.inner())?;
            let is_valid = !is_reserved(&field.name)
                && field.default.as_ref().is_none_or(has_unique_fields)
                && are_unique(field.arguments.iter().map(|argument| argument.name.as_str()))
                && if is_input { named.is_input() } else { named.kind != "INPUT_OBJECT" };
            is_valid.then_some(())?;
            self.check_arguments(&field.arguments, None)?;
            let location = if is_input { "INPUT_FIELD_DEFINITION" } else { "FIELD_DEFINITION" };
            self.check_directives(&field.directives, location, None, true)?;
        }
        for member in &definition.members {
            (self.types.get(member)?.kind == "OBJECT").then_some(())?;
        }
        for interface in &definition.interfaces {
            self.check_interface(definition, interface)?;
        }
        for enum_value in &definition.enum_values {
            let name = text(enum_value, "Name");
            (!is_reserved(name) && !matches!(name, "true" | "false" | "null")).then_some(())?;
            self.check_directives(list(enum_value, "Directives"), "ENUM_VALUE", None, true)?;
        }
        let is_empty = match kind {
            "OBJECT" | "INTERFACE" | "INPUT_OBJECT" => definition.fields.is_empty(),
            "ENUM" => definition.enum_values.is_empty(),
            "UNION" => definition.members.is_empty(),
            _ => false,
        };
        let is_valid = !is_empty
            && are_unique(definition.fields.iter().map(|field| field.name.as_str()))
            && are_unique(definition.enum_values.iter().map(|enum_value| text(enum_value, "Name")))
            && are_unique(definition.members.iter().map(String::as_str))
            && are_unique(definition.interfaces.iter().map(String::as_str))
            && (definition.is_built_in || !is_reserved(&definition.name));
        is_valid.then_some(())?;
        self.check_directives(&definition.directives, kind, None, false)
    }

    fn check_arguments(&self, arguments: &[Field], directive: Option<&str>) -> Option<()> {
        for argument in arguments {
            let is_valid = !is_reserved(&argument.name)
                && argument.default.as_ref().is_none_or(has_unique_fields)
                && self.types.get(argument.kind.inner())?.is_input();
            is_valid.then_some(())?;
            self.check_directives(&argument.directives, "ARGUMENT_DEFINITION", directive, true)?;
        }
        Some(())
    }

    /// `within` is the directive that is being defined, which cannot use itself.
    fn check_directives(
        &self,
        directives: &[Value],
        location: &str,
        within: Option<&str>,
        must_be_unique: bool,
    ) -> Option<()> {
        let mut known = BTreeSet::new();
        for directive in directives {
            let name = text(directive, "Name");
            let definition = self.directives.get(name)?;
            let arguments = list(directive, "Arguments");
            let is_present = |field: &Field| {
                let given = arguments.iter().find(|argument| text(argument, "Name") == field.name);
                given.and_then(|given| given.member("Value")).is_some_and(|value| kind_of(value) != kinds::NULL)
            };
            let is_valid = !is_reserved(name)
                && within != Some(name)
                && (known.insert(name) || !must_be_unique || definition.is_repeatable)
                && definition.locations.iter().any(|known| known == location)
                && arguments.iter().all(|argument| find(&definition.arguments, text(argument, "Name")).is_some())
                && are_unique(arguments.iter().map(|argument| text(argument, "Name")))
                && definition.arguments.iter().all(|argument| !argument.is_mandatory() || is_present(argument))
                && arguments.iter().filter_map(|argument| argument.member("Value")).all(has_unique_fields);
            is_valid.then_some(())?;
        }
        Some(())
    }

    fn check_interface(&self, definition: &Definition, name: &str) -> Option<()> {
        let interface = self.types.get(name).filter(|it| it.kind == "INTERFACE" && it.name != definition.name)?;
        for expected in &interface.fields {
            let found = find(&definition.fields, &expected.name)?;
            self.is_covariant(&expected.kind, &found.kind).then_some(())?;
            for argument in &expected.arguments {
                argument.kind.is_assignable_to(&find(&found.arguments, &argument.name)?.kind).then_some(())?;
            }
            let is_optional = |it: &Field| find(&expected.arguments, &it.name).is_some() || !it.is_mandatory();
            found.arguments.iter().all(is_optional).then_some(())?;
        }
        interface.interfaces.iter().all(|ancestor| definition.interfaces.contains(ancestor)).then_some(())
    }

    fn is_covariant(&self, expected: &Type, found: &Type) -> bool {
        let is_valid = found.is_required || !expected.is_required;
        is_valid
            && match (&expected.item, &found.item) {
                (Some(expected), Some(found)) => self.is_covariant(expected, found),
                (Some(_), None) => false,
                (None, _) => {
                    expected.name == found.name
                        || self.possible.get(&expected.name).is_some_and(|possible| possible.contains(&found.name))
                }
            }
    }

    /// Rejects cycles of required input fields, which no finite value could satisfy.
    fn check_inputs(&self) -> Option<()> {
        let required = |name: &str| {
            let fields = self.types.get(name).map_or(&[][..], |definition| &definition.fields);
            let fields = fields.iter().filter(|field| field.kind.is_required && field.kind.item.is_none());
            fields.map(|field| field.kind.name.as_str()).filter(|name| self.types[*name].kind == "INPUT_OBJECT")
        };
        let mut done: BTreeSet<&str> = BTreeSet::new();
        for definition in self.types.values().filter(|definition| definition.kind == "INPUT_OBJECT") {
            let mut path = vec![(definition.name.as_str(), required(&definition.name).collect::<Vec<_>>())];
            while let Some(next) = path.last_mut().map(|(_, open)| open.pop()) {
                match next {
                    Some(next) if done.contains(next) => {}
                    Some(next) if path.iter().any(|(name, _)| *name == next) => return None,
                    Some(next) => path.push((next, required(next).collect())),
                    None => done.extend(path.pop().map(|(name, _)| name)),
                }
            }
        }
        Some(())
    }
}

/// Whether no object in the value has a duplicate field.
pub(super) fn has_unique_fields(value: &Value) -> bool {
    let children = list(value, "Children");
    let is_unique = kind_of(value) != kinds::OBJECT || are_unique(children.iter().map(|child| text(child, "Name")));
    is_unique && children.iter().filter_map(|child| child.member("Value")).all(has_unique_fields)
}
