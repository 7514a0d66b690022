//! Type, field and directive definitions, read from a schema's AST.

use super::super::Value;

pub(super) fn text<'a>(node: &'a Value, name: &str) -> &'a str {
    node.member(name).and_then(Value::text).unwrap_or_default()
}

pub(super) fn list<'a>(node: &'a Value, name: &str) -> &'a [Value] {
    node.member(name).and_then(Value::array).unwrap_or_default()
}

pub(super) fn texts(node: &Value, name: &str) -> Vec<String> {
    list(node, name).iter().filter_map(Value::text).map(ToOwned::to_owned).collect()
}

/// The `Kind` numbers of values in the AST.
pub(super) mod kinds {
    pub(in super::super) const VARIABLE: i64 = 0;
    pub(in super::super) const INT: i64 = 1;
    pub(in super::super) const FLOAT: i64 = 2;
    pub(in super::super) const TEXT: i64 = 3;
    pub(in super::super) const BLOCK: i64 = 4;
    pub(in super::super) const BOOLEAN: i64 = 5;
    pub(in super::super) const NULL: i64 = 6;
    pub(in super::super) const ENUM: i64 = 7;
    pub(in super::super) const LIST: i64 = 8;
    pub(in super::super) const OBJECT: i64 = 9;
}

pub(super) fn kind_of(value: &Value) -> i64 {
    value.member("Kind").and_then(Value::int).unwrap_or(kinds::VARIABLE)
}

#[derive(Clone, PartialEq)]
pub(super) struct Type {
    /// Empty for lists.
    pub(super) name: String,
    pub(super) item: Option<Box<Type>>,
    pub(super) is_required: bool,
}

impl Type {
    pub(super) fn new(node: &Value) -> Type {
        let item = node.member("Elem").filter(|item| item.object().is_some());
        Type {
            name: text(node, "NamedType").to_owned(),
            item: item.map(|item| Box::new(Type::new(item))),
            is_required: node.member("NonNull").and_then(Value::bool) == Some(true),
        }
    }

    pub(super) fn named(name: &str, is_required: bool) -> Type {
        Type { name: name.to_owned(), item: None, is_required }
    }

    /// The named type inside any lists.
    pub(super) fn inner(&self) -> &str {
        self.item.as_ref().map_or(&self.name, |item| item.inner())
    }

    /// Whether a value of this type is allowed where `other` is expected.
    pub(super) fn is_assignable_to(&self, other: &Type) -> bool {
        let items = match (&self.item, &other.item) {
            (Some(item), Some(other)) => item.is_assignable_to(other),
            (Some(_), None) => false,
            (None, _) => true,
        };
        self.name == other.name && items && (self.is_required || !other.is_required)
    }
}

/// A field, an argument, or a field of an input.
#[derive(Clone)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) kind: Type,
    pub(super) arguments: Vec<Field>,
    pub(super) default: Option<Value>,
    pub(super) directives: Vec<Value>,
}

impl Field {
    pub(super) fn new(node: &Value) -> Field {
        Field {
            name: text(node, "Name").to_owned(),
            kind: Type::new(node.member("Type").unwrap_or(&Value::Null)),
            arguments: Field::all(node, "Arguments"),
            default: node.member("DefaultValue").filter(|value| value.object().is_some()).cloned(),
            directives: list(node, "Directives").to_vec(),
        }
    }

    pub(super) fn all(node: &Value, name: &str) -> Vec<Field> {
        list(node, name).iter().map(Field::new).collect()
    }

    pub(super) fn has_default(&self) -> bool {
        self.default.as_ref().is_some_and(|default| kind_of(default) != kinds::NULL)
    }

    pub(super) fn is_mandatory(&self) -> bool {
        self.kind.is_required && self.default.is_none()
    }
}

pub(super) fn find<'a>(fields: &'a [Field], name: &str) -> Option<&'a Field> {
    fields.iter().find(|field| field.name == name)
}

pub(super) struct Definition {
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) directives: Vec<Value>,
    pub(super) interfaces: Vec<String>,
    pub(super) fields: Vec<Field>,
    pub(super) members: Vec<String>,
    /// The values of an enum.
    pub(super) enum_values: Vec<Value>,
    pub(super) is_built_in: bool,
}

impl Definition {
    pub(super) fn new(node: &Value, is_built_in: bool) -> Definition {
        Definition {
            kind: text(node, "Kind").to_owned(),
            name: text(node, "Name").to_owned(),
            directives: list(node, "Directives").to_vec(),
            interfaces: texts(node, "Interfaces"),
            fields: Field::all(node, "Fields"),
            members: texts(node, "Types"),
            enum_values: list(node, "EnumValues").to_vec(),
            is_built_in,
        }
    }

    pub(super) fn is_leaf(&self) -> bool {
        matches!(self.kind.as_str(), "ENUM" | "SCALAR")
    }

    pub(super) fn is_composite(&self) -> bool {
        matches!(self.kind.as_str(), "OBJECT" | "INTERFACE" | "UNION")
    }

    pub(super) fn is_input(&self) -> bool {
        matches!(self.kind.as_str(), "SCALAR" | "ENUM" | "INPUT_OBJECT")
    }
}

pub(super) struct Directive {
    pub(super) arguments: Vec<Field>,
    pub(super) directives: Vec<Value>,
    pub(super) locations: Vec<String>,
    pub(super) is_repeatable: bool,
}
