//! One conformance case, or the reason why it does not apply to circuit expressions.

use arqon_expressions::{Expression, Type, Value};
use cel::{
    common::ast::{EntryExpr, Expr, IdedExpr},
    parser::Parser,
};
use prost_reflect::{DescriptorPool, DynamicMessage};

use crate::values::{are_same, declared, flag, message, messages, text, value};

/// Reasons to skip a case. They depend only on the case's definition, never on its result.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SkipReason {
    Messages,
    Zones,
    Namespaces,
    Functions,
}

impl SkipReason {
    pub fn text(self) -> &'static str {
        match self {
            Self::Messages => "need protobuf messages, wrappers or enums",
            Self::Zones => "name a time zone",
            Self::Namespaces => "need a container, or variables with dots in their names",
            Self::Functions => "declare their own functions",
        }
    }
}

pub struct Case {
    pub name: String,
    pub source: String,
    is_checked: bool,
    variables: Vec<(String, Type, Value)>,
    /// `None` if an error is expected.
    expected: Option<Value>,
}

impl Case {
    pub fn read(case: &DynamicMessage, pool: &DescriptorPool) -> Result<Self, SkipReason> {
        let source = text(case, "expr");
        if let Ok(tree) = Parser::new().enable_ident_escape_syntax(true).parse(&source) {
            check_supported(&tree)?;
        }
        let mut kinds = Vec::new();
        for declaration in messages(case, "type_env") {
            let name = text(&declaration, "name");
            let ident = message(&declaration, "ident").ok_or(SkipReason::Functions)?;
            let kind = message(&ident, "type").and_then(|kind| declared(&kind)).ok_or(SkipReason::Messages)?;
            kinds.push((name, kind));
        }
        let mut variables = Vec::new();
        let bindings = case.get_field_by_name("bindings");
        for (name, bound) in bindings.iter().filter_map(|bindings| bindings.as_map()).flatten() {
            let name = name.as_str().unwrap_or_default().to_owned();
            let bound = bound.as_message().and_then(|bound| message(bound, "value"));
            let bound = bound.and_then(|bound| value(&bound, pool)).ok_or(SkipReason::Messages)?;
            let kind = kinds.iter().find(|(known, _)| *known == name).map_or(Type::Dyn, |(_, kind)| *kind);
            variables.push((name, kind, bound));
        }
        if !text(case, "container").is_empty() || variables.iter().any(|(name, ..)| name.contains('.')) {
            return Err(SkipReason::Namespaces);
        }
        let expected = match ["eval_error", "any_eval_errors"].iter().any(|name| case.has_field_by_name(name)) {
            true => None,
            // The specification's default.
            false => match message(case, "value").or_else(|| message(&message(case, "typed_result")?, "result")) {
                Some(expected) => Some(value(&expected, pool).ok_or(SkipReason::Messages)?),
                None => Some(Value::Bool(true)),
            },
        };
        Ok(Self { name: text(case, "name"), source, is_checked: !flag(case, "disable_check"), variables, expected })
    }

    pub fn run(&self) -> Result<(), String> {
        let names = self.variables.iter().map(|(name, kind, _)| (name.as_str(), *kind)).collect::<Vec<_>>();
        let values = self.variables.iter().map(|(.., value)| value.clone()).collect();
        let compiled = Expression::compile_with(&self.source, &names, self.is_checked);
        let result = match compiled {
            Ok(expression) => expression.run_with(values).map_err(|failure| failure.to_string()),
            Err(error) => Err(format!("compile error: {error}")),
        };
        match (&self.expected, result) {
            (None, Err(_)) => Ok(()),
            (None, Ok(value)) => Err(format!("got {value:?}, expected an error")),
            (Some(expected), Ok(value)) if are_same(expected, &value) => Ok(()),
            (Some(expected), Ok(value)) => Err(format!("got {value:?}, expected {expected:?}")),
            (Some(expected), Err(reason)) => Err(format!("{reason}; expected {expected:?}")),
        }
    }
}

fn check_supported(tree: &IdedExpr) -> Result<(), SkipReason> {
    match &tree.expr {
        Expr::Struct(_) => Err(SkipReason::Messages),
        Expr::Select(select) => check_supported(&select.operand),
        Expr::List(list) => list.elements.iter().try_for_each(check_supported),
        Expr::Map(map) => map.entries.iter().try_for_each(|entry| match &entry.expr {
            EntryExpr::MapEntry(entry) => check_supported(&entry.key).and_then(|()| check_supported(&entry.value)),
            EntryExpr::StructField(_) => Err(SkipReason::Messages),
        }),
        Expr::Call(call) => {
            let is_zone = |argument: &IdedExpr| match &argument.expr {
                Expr::Literal(cel::common::ast::LiteralValue::String(zone)) => zone.contains('/'),
                _ => false,
            };
            if call.func_name.starts_with("get") && call.args.iter().any(is_zone) {
                return Err(SkipReason::Zones);
            }
            call.target.iter().map(|target| &**target).chain(&call.args).try_for_each(check_supported)
        }
        Expr::Comprehension(it) => check_supported(&it.iter_range).and_then(|()| check_supported(&it.loop_step)),
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => Ok(()),
    }
}
