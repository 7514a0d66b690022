//! Compiles the parser's AST to executable nodes: resolves names, and checks the types that are known statically.

use std::{slice, sync::Arc};

use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, LiteralValue, SelectExpr, operators};

use crate::{
    CompileError, EvalError, Event, Key, Type, Value,
    evaluate::Evaluator,
    event::Field,
    functions::{Form, OVERLOADS, Overload, are_comparable},
    limits::{DEPTH_MAX, NODE_COUNT_MAX, PARSER_STACK_SIZE, SOURCE_SIZE_MAX},
    macros::{Macro, recognize},
    meter::Meter,
    node::{Body, Call, Loop, Node},
    parse::{Source, error_at, parse},
    pattern::Pattern,
    time::parse_offset,
};

/// The variables in scope.
pub(crate) struct Scope {
    /// Innermost last.
    pub variables: Vec<(String, Type)>,
    /// Whether names and types are checked at compile time.
    pub is_checked: bool,
}

struct Typed {
    node: Node,
    kind: Type,
}

/// Whether an expression mentions `event.tombstone`, and `data` or `event.payload`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Uses {
    pub tombstone: bool,
    pub payload: bool,
}

/// # Errors
/// The first syntax, name or type error.
pub(crate) fn compile(
    text: &str,
    scope: Scope,
    check_result_type: impl FnOnce(Type) -> Result<(), String>,
) -> Result<(Node, Uses), CompileError> {
    if text.len() > SOURCE_SIZE_MAX {
        return Err(error_at(1, 1, format!("the expression is {} bytes, the limit is {SOURCE_SIZE_MAX}", text.len())));
    }
    // The AST has one level per operator in a chain, so all recursion over it, including its drop, runs on this stack.
    stacker::grow(PARSER_STACK_SIZE, || {
        let (tree, source) = parse(text)?;
        let mut compiler = Compiler { source, scope, node_count: 0, depth: 0, uses: Uses::default() };
        let Typed { node, kind } = compiler.compile(&tree)?;
        check_result_type(kind).map_err(|reason| error_at(1, 1, reason))?;
        Ok((node, compiler.uses))
    })
}

struct Compiler {
    source: Source,
    scope: Scope,
    node_count: usize,
    depth: usize,
    uses: Uses,
}

impl Compiler {
    fn compile(&mut self, from: &IdedExpr) -> Result<Typed, CompileError> {
        self.node_count += 1;
        if self.node_count > NODE_COUNT_MAX {
            return Err(self.source.error_at(
                from.id,
                "",
                format!("the expression has more than {NODE_COUNT_MAX} syntax nodes"),
            ));
        }
        if self.depth == DEPTH_MAX {
            let reason = format!("more than {DEPTH_MAX} operators are chained; group some of them in parentheses");
            return Err(self.source.error_at(from.id, "", reason));
        }
        self.depth += 1;
        let typed = self.expression(from);
        self.depth -= 1;
        let mut typed = typed?;
        if !self.scope.is_checked {
            typed.kind = Type::Dyn;
        }
        Ok(typed)
    }

    fn expression(&mut self, from: &IdedExpr) -> Result<Typed, CompileError> {
        match &from.expr {
            Expr::Literal(literal) => Ok(constant(to_value(literal))),
            Expr::Ident(name) => self.name(from, name),
            Expr::Select(select) => self.select(from, select),
            Expr::Call(call) => self.call(from, call),
            Expr::List(list) => {
                let elements = list.elements.iter().map(|element| self.compile(element).map(|element| element.node));
                Ok(fold(Node::List(elements.collect::<Result<_, _>>()?), Type::List))
            }
            Expr::Map(map) => {
                let mut entries = Vec::with_capacity(map.entries.len());
                for entry in &map.entries {
                    let EntryExpr::MapEntry(entry) = &entry.expr else { continue };
                    let key = self.compile(&entry.key)?;
                    if !matches!(key.kind, Type::Dyn | Type::Bool | Type::Int | Type::Uint | Type::String) {
                        let reason = format!("{} cannot be a map key", key.kind.with_article());
                        return Err(self.source.error_at(entry.key.id, "", reason));
                    }
                    entries.push((key.node, self.compile(&entry.value)?.node));
                }
                Ok(fold(Node::Map(entries), Type::Map))
            }
            Expr::Comprehension(comprehension) => self.comprehension(from, comprehension),
            Expr::Struct(message) => {
                let reason = format!("unknown message type {}; protobuf messages are not supported", message.type_name);
                Err(self.source.error_at(from.id, &message.type_name, reason))
            }
            Expr::Unspecified => Err(self.source.error_at(from.id, "", "invalid expression")),
        }
    }

    /// Reports an unknown name: as a compile error, or at evaluation time if checks are disabled.
    fn unknown(&self, id: u64, name: &str, reason: String) -> Result<Typed, CompileError> {
        if self.scope.is_checked {
            return Err(self.source.error_at(id, name, reason));
        }
        Ok(Typed { node: Node::EvalError(reason), kind: Type::Dyn })
    }

    fn name(&mut self, from: &IdedExpr, name: &str) -> Result<Typed, CompileError> {
        let name = name.trim_start_matches('.');
        if let Some(index) = self.scope.variables.iter().rposition(|(known, _)| known == name) {
            return Ok(Typed { node: Node::Local(index), kind: self.scope.variables[index].1 });
        }
        if let Some(kind) = Type::ALL.into_iter().find(|kind| kind.name() == name) {
            return Ok(constant(Value::Type(kind)));
        }
        match name {
            "data" => {
                self.uses.payload = true;
                Ok(Typed { node: Node::Data, kind: Type::Dyn })
            }
            "event" => self.unknown(
                from.id,
                "",
                format!("event cannot be used as a value; select one of its fields: {}", fields()),
            ),
            _ => self.unknown(from.id, "", format!("unknown name {name:?}; expressions can use event and data")),
        }
    }

    fn is_event(&self, from: &IdedExpr) -> bool {
        let is_variable = || self.scope.variables.iter().any(|(known, _)| known == "event");
        matches!(&from.expr, Expr::Ident(name) if name.trim_start_matches('.') == "event") && !is_variable()
    }

    fn select(&mut self, from: &IdedExpr, select: &SelectExpr) -> Result<Typed, CompileError> {
        if self.is_event(&select.operand) {
            let Some((_, field, kind)) = Field::ALL.into_iter().find(|(name, ..)| *name == select.field) else {
                return self.unknown(
                    from.id,
                    "",
                    format!("event has no field {:?}; its fields are {}", select.field, fields()),
                );
            };
            self.uses.tombstone |= field == Field::Tombstone;
            self.uses.payload |= field == Field::Payload;
            return Ok(match select.test {
                true => Typed { node: Node::HasEvent(field), kind: Type::Bool },
                false => Typed { node: Node::Event(field), kind },
            });
        }
        if let Some(kind) = qualified(from).and_then(|name| Type::ALL.into_iter().find(|kind| kind.name() == name)) {
            return Ok(constant(Value::Type(kind)));
        }
        let operand = self.compile(&select.operand)?;
        if !operand.kind.is_compatible_with(Type::Map) {
            let reason = format!("{} has no field {:?}", operand.kind.with_article(), select.field);
            return Err(self.source.error_at(from.id, "", reason));
        }
        let operand = Box::new(operand.node);
        let name = Key::String((*select.field).into());
        Ok(match select.test {
            true => Typed { node: Node::Has(operand, name), kind: Type::Bool },
            false => Typed { node: Node::Select(operand, name), kind: Type::Dyn },
        })
    }

    fn call(&mut self, from: &IdedExpr, call: &CallExpr) -> Result<Typed, CompileError> {
        match (&*call.func_name, &*call.args) {
            (operators::LOGICAL_AND, [one, two]) => {
                let sides = Box::new([self.condition(one)?, self.condition(two)?]);
                Ok(Typed { node: Node::And(sides), kind: Type::Bool })
            }
            (operators::LOGICAL_OR, [one, two]) => {
                let sides = Box::new([self.condition(one)?, self.condition(two)?]);
                Ok(Typed { node: Node::Or(sides), kind: Type::Bool })
            }
            (operators::CONDITIONAL, [condition, then, otherwise]) => {
                let condition = self.condition(condition)?;
                let then = self.compile(then)?;
                let otherwise = self.compile(otherwise)?;
                let kind = if then.kind == otherwise.kind { then.kind } else { Type::Dyn };
                Ok(Typed { node: Node::If(Box::new([condition, then.node, otherwise.node])), kind })
            }
            ("matches", _) => self.matches(from, call),
            _ => self.function(from, call),
        }
    }

    fn condition(&mut self, from: &IdedExpr) -> Result<Node, CompileError> {
        let condition = self.compile(from)?;
        if !condition.kind.is_compatible_with(Type::Bool) {
            let reason = format!("a condition must be a bool, got {}", condition.kind.with_article());
            return Err(self.source.error_at(from.id, "", reason));
        }
        Ok(condition.node)
    }

    /// A method's receiver is its first argument.
    fn arguments(&mut self, call: &CallExpr) -> Result<(Vec<Node>, Vec<Type>), CompileError> {
        let arguments = call.target.as_deref().into_iter().chain(&call.args);
        let typed = arguments.map(|argument| self.compile(argument)).collect::<Result<Vec<_>, _>>()?;
        Ok(typed.into_iter().map(|argument| (argument.node, argument.kind)).unzip())
    }

    fn function(&mut self, from: &IdedExpr, call: &CallExpr) -> Result<Typed, CompileError> {
        let name = &*call.func_name;
        let count = call.target.iter().len() + call.args.len();
        let is_candidate = |overload: &&Overload| {
            let other = if call.target.is_some() { Form::Function } else { Form::Method };
            overload.name == name && overload.form != other && overload.parameters.len() == count
        };
        let named = OVERLOADS.iter().filter(is_candidate).collect::<Vec<_>>();
        let Some(first) = named.first() else {
            return self.unknown(from.id, name, unknown_function(call));
        };
        let (arguments, types) = self.arguments(call)?;
        let mismatch_message = first.mismatch_message(&types);
        // Numeric types mix only for dynamic values, because a literal can be written in the right type.
        let may_mix = types.contains(&Type::Dyn);
        let accepts =
            |overload: &&Overload| (may_mix || overload.form != Form::Mixed) && overload.accepts(types.iter().copied());
        let overloads = named.into_iter().filter(accepts).collect::<Vec<_>>();
        let is_comparable = !matches!(*types, [one, two] if !are_comparable(name, one, two));
        let Some(first) = overloads.first().filter(|_| is_comparable) else {
            return Err(self.source.error_at(from.id, name, mismatch_message));
        };
        check_literal(first, &arguments).map_err(|failure| self.source.error_at(from.id, name, failure.0))?;
        let kind = if overloads.iter().all(|other| other.returns == first.returns) { first.returns } else { Type::Dyn };
        Ok(fold(Node::Call(Call { overloads, arguments }), kind))
    }

    fn matches(&mut self, from: &IdedExpr, call: &CallExpr) -> Result<Typed, CompileError> {
        let (arguments, types) = self.arguments(call)?;
        to_matches(arguments, &types).map_err(|reason| self.source.error_at(from.id, "matches", reason))
    }

    fn comprehension(&mut self, from: &IdedExpr, it: &ComprehensionExpr) -> Result<Typed, CompileError> {
        let range = self.compile(&it.iter_range)?;
        if !range.kind.is_compatible_with(Type::List) && !range.kind.is_compatible_with(Type::Map) {
            let reason = format!("cannot iterate over {}", range.kind.with_article());
            return Err(self.source.error_at(from.id, "", reason));
        }
        let Some(recognized) = recognize(it) else {
            return Err(self.source.error_at(from.id, "", "unsupported comprehension"));
        };
        self.scope.variables.push((it.iter_var.clone(), Type::Dyn));
        let body = self.body(&recognized);
        self.scope.variables.pop();
        let body = body?;
        let kind = if matches!(body, Body::Map(..)) { Type::List } else { Type::Bool };
        Ok(Typed { node: Node::Loop(Box::new(Loop { range: range.node, body })), kind })
    }

    fn body(&mut self, recognized: &Macro<'_>) -> Result<Body, CompileError> {
        Ok(match recognized {
            Macro::All(condition) => Body::All(self.condition(condition)?),
            Macro::Exists(condition) => Body::Exists(self.condition(condition)?),
            Macro::ExistsOne(condition) => Body::ExistsOne(self.condition(condition)?),
            Macro::Map(transform, condition) => {
                let condition = condition.map(|condition| self.condition(condition)).transpose()?;
                Body::Map(self.compile(transform)?.node, condition)
            }
        })
    }
}

fn constant(value: Value) -> Typed {
    let kind = value.type_of();
    Typed { node: Node::Value(value), kind }
}

/// Patterns must be literals, so that they are compiled once and errors are found at compile time.
fn to_matches(arguments: Vec<Node>, types: &[Type]) -> Result<Typed, String> {
    let Ok([text, pattern]) = <[Node; 2]>::try_from(arguments) else {
        return Err("invalid call; write text.matches('pattern')".to_owned());
    };
    if !types[0].is_compatible_with(Type::String) {
        return Err(format!("matches() needs a string, got {}", types[0].with_article()));
    }
    let Node::Value(Value::String(pattern)) = pattern else {
        return Err("the pattern must be a string literal".to_owned());
    };
    let pattern = Pattern::compile(&pattern)?;
    Ok(Typed { node: Node::Matches(Box::new((text, pattern))), kind: Type::Bool })
}

/// Rejects an invalid literal such as `duration('1 day')`, which would fail for every event.
fn check_literal(overload: &Overload, arguments: &[Node]) -> Result<(), EvalError> {
    match (overload.parameters, arguments) {
        ([Type::String], [Node::Value(text @ Value::String(_))]) => {
            (overload.run)(slice::from_ref(text), &mut Meter::new()).map(drop)
        }
        ([Type::Timestamp, Type::String], [_, Node::Value(Value::String(zone))]) => parse_offset(zone).map(drop),
        _ => Ok(()),
    }
}

/// Folds constants. A constant that fails is left unfolded, because it may never be evaluated.
fn fold(node: Node, kind: Type) -> Typed {
    let is_value = |node: &Node| matches!(node, Node::Value(_));
    let is_constant = match &node {
        Node::List(elements) => elements.iter().all(is_value),
        Node::Map(entries) => entries.iter().all(|(key, value)| is_value(key) && is_value(value)),
        Node::Call(call) => call.arguments.iter().all(is_value),
        _ => false,
    };
    match is_constant.then(|| Evaluator::new(&Event::default(), Vec::new()).value(&node)) {
        Some(Ok(value)) => Typed { node: Node::Value(value), kind },
        _ => Typed { node, kind },
    }
}

fn to_value(literal: &LiteralValue) -> Value {
    match literal {
        LiteralValue::Null => Value::Null,
        LiteralValue::Boolean(value) => Value::Bool(*value.inner()),
        LiteralValue::Int(value) => Value::Int(*value.inner()),
        LiteralValue::UInt(value) => Value::Uint(*value.inner()),
        LiteralValue::Double(value) => Value::Double(*value.inner()),
        LiteralValue::String(text) => text.inner().into(),
        LiteralValue::Bytes(bytes) => Value::Bytes(Arc::from(bytes.inner())),
    }
}

/// Joins a qualified name such as `google.protobuf.Timestamp`.
fn qualified(from: &IdedExpr) -> Option<String> {
    match &from.expr {
        Expr::Ident(name) if name == "google" => Some(name.clone()),
        Expr::Select(select) if !select.test => Some(format!("{}.{}", qualified(&select.operand)?, select.field)),
        _ => None,
    }
}

fn fields() -> String {
    Field::ALL.map(|(name, ..)| name).join(", ")
}

fn unknown_function(call: &CallExpr) -> String {
    let name = &call.func_name;
    match &**name {
        "all" | "exists" | "exists_one" | "map" | "filter" => {
            format!("invalid call; write list.{name}(element, expression)")
        }
        "has" => "invalid call; write has(data.field)".to_owned(),
        _ => {
            let count = call.args.len();
            let form = if call.target.is_some() { "method" } else { "function" };
            format!("unknown {form} {name:?} with {count} argument{}", if count == 1 { "" } else { "s" })
        }
    }
}
