//! The compiled form of an expression. Variables are slot indexes, and each call lists its candidate overloads.

use crate::{Key, Value, event::Field, functions::Overload, pattern::Pattern};

pub(crate) enum Node {
    Value(Value),
    /// `event.topic`
    Event(Field),
    /// `has(event.key)`
    HasEvent(Field),
    /// The payload, parsed as JSON.
    Data,
    /// A loop variable, indexed from the outermost loop.
    Local(usize),
    Select(Box<Node>, Key),
    Has(Box<Node>, Key),
    List(Vec<Node>),
    Map(Vec<(Node, Node)>),
    And(Box<[Node; 2]>),
    Or(Box<[Node; 2]>),
    /// The condition, the then branch and the else branch.
    If(Box<[Node; 3]>),
    Matches(Box<(Node, Pattern)>),
    Call(Call),
    Loop(Box<Loop>),
    /// An error that is raised only if this node is evaluated.
    EvalError(String),
}

pub(crate) struct Call {
    /// The candidates, which all have the same name.
    pub overloads: Vec<&'static Overload>,
    pub arguments: Vec<Node>,
}

/// Iterates over the elements of a list or the keys of a map.
pub(crate) struct Loop {
    pub range: Node,
    pub body: Body,
}

pub(crate) enum Body {
    All(Node),
    Exists(Node),
    ExistsOne(Node),
    /// The transform, and an optional filter.
    Map(Node, Option<Node>),
}
