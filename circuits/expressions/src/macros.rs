//! The parser expands `all`, `exists`, `exists_one`, `map` and `filter` to loops over an accumulator. This module
//! recovers the original macro, so that the result list is not copied for every element.

use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, IdedExpr, LiteralValue, operators};

pub(crate) enum Macro<'a> {
    All(&'a IdedExpr),
    Exists(&'a IdedExpr),
    ExistsOne(&'a IdedExpr),
    /// The transform, and an optional filter.
    Map(&'a IdedExpr, Option<&'a IdedExpr>),
}

pub(crate) fn recognize(it: &ComprehensionExpr) -> Option<Macro<'_>> {
    let Expr::Call(step) = &it.loop_step.expr else { return None };
    match (&it.accu_init.expr, &*step.func_name, &*step.args) {
        (Expr::Literal(LiteralValue::Boolean(_)), operators::LOGICAL_AND, [_, condition]) => {
            Some(Macro::All(condition))
        }
        (Expr::Literal(LiteralValue::Boolean(_)), operators::LOGICAL_OR, [_, condition]) => {
            Some(Macro::Exists(condition))
        }
        (Expr::Literal(LiteralValue::Int(_)), operators::CONDITIONAL, [condition, ..]) => {
            Some(Macro::ExistsOne(condition))
        }
        (Expr::List(_), operators::ADD, _) => Some(Macro::Map(added(step)?, None)),
        (Expr::List(_), operators::CONDITIONAL, [condition, then, _]) => match &then.expr {
            Expr::Call(step) => Some(Macro::Map(added(step)?, Some(condition))),
            _ => None,
        },
        _ => None,
    }
}

/// The `element` of `accumulator + [element]`.
fn added(step: &CallExpr) -> Option<&IdedExpr> {
    match step.args.get(1).map(|list| &list.expr) {
        Some(Expr::List(list)) => list.elements.first(),
        _ => None,
    }
}
