use std::{fmt, sync::Arc};

use crate::{
    CompileError, EvalError, Event, Type, Value,
    compile::{Scope, Uses, compile},
    evaluate::Evaluator,
    node::Node,
};

/// The result type that an expression must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultType {
    /// A filter condition.
    Bool,
    /// A payload.
    Any,
    /// An event key.
    Key,
}

/// A compiled expression. Clones share it.
#[derive(Clone)]
pub struct Expression {
    node: Arc<Node>,
    rounds_numbers: bool,
    uses: Uses,
}

impl fmt::Debug for Expression {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Expression")
    }
}

impl Expression {
    /// # Errors
    /// The source has a syntax, name or type error that can be detected without an event.
    pub fn compile(source: &str, wants: ResultType) -> Result<Self, CompileError> {
        let scope = Scope { variables: Vec::new(), is_checked: true };
        compile(source, scope, |kind| check(kind, wants)).map(Self::new)
    }

    fn new((node, uses): (Node, Uses)) -> Self {
        Self { node: Arc::new(node), rounds_numbers: false, uses }
    }

    /// Whether it uses `event.tombstone`.
    #[must_use]
    pub fn uses_tombstone(&self) -> bool {
        self.uses.tombstone
    }

    /// Whether it uses `data` or `event.payload`.
    #[must_use]
    pub fn uses_payload(&self) -> bool {
        self.uses.payload
    }

    /// Version 1 of the language, which reads every number that is not a 64-bit integer as the nearest double. Edges that
    /// were defined with it must produce the same bytes on every node.
    #[must_use]
    pub fn with_rounded_numbers(self) -> Self {
        Self { rounds_numbers: true, ..self }
    }

    /// # Errors
    /// Evaluation fails for this event.
    pub fn run(&self, event: &Event<'_>) -> Result<Value, EvalError> {
        let mut run = Evaluator::new(event, Vec::new());
        run.rounds_numbers = self.rounds_numbers;
        run.value(&self.node)
    }

    /// Whether a condition is false for this event without looking at its payload.
    #[must_use]
    pub fn is_false_for_any_payload(&self, event: &Event<'_>) -> bool {
        let mut run = Evaluator::new(event, Vec::new());
        run.hides_payload = true;
        matches!(run.value(&self.node), Ok(Value::Bool(false)))
    }

    /// Compiles with custom variables, for the CEL conformance cases. Without `is_checked`, name and type errors are
    /// reported at evaluation time.
    #[doc(hidden)]
    pub fn compile_with(source: &str, variables: &[(&str, Type)], is_checked: bool) -> Result<Self, CompileError> {
        let variables = variables.iter().map(|(name, kind)| ((*name).to_owned(), *kind)).collect();
        compile(source, Scope { variables, is_checked }, |_| Ok(())).map(Self::new)
    }

    #[doc(hidden)]
    pub fn run_with(&self, variables: Vec<Value>) -> Result<Value, EvalError> {
        Evaluator::for_score(&Event::default(), variables).value(&self.node)
    }
}

fn check(kind: Type, wants: ResultType) -> Result<(), String> {
    let is_valid = match wants {
        ResultType::Bool => kind.is_compatible_with(Type::Bool),
        ResultType::Any => kind != Type::Type,
        ResultType::Key => {
            !matches!(kind, Type::Double | Type::List | Type::Map | Type::Timestamp | Type::Duration | Type::Type)
        }
    };
    let wanted = match wants {
        ResultType::Bool => "a bool",
        ResultType::Any => "a payload",
        ResultType::Key => "a key (a string, bytes, an integer, a bool or null)",
    };
    if is_valid { Ok(()) } else { Err(format!("the expression returns {}, expected {wanted}", kind.with_article())) }
}
