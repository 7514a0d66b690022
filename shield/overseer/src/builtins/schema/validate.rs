//! Runs the compiled subschemas within limits on depth and work.
//!
//! `jsonschema` has no such limits, but it reaches a nested schema only through the [`SUBSCHEMA`] keyword, which
//! enforces them. Once a limit is exceeded, every subschema passes at once and the result is discarded.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use jsonschema::paths::Location;
use jsonschema::{Keyword, ValidationError};
use serde_json::{Map, Value as Json};

use super::super::WORK_MAX;
use super::compile::{Node, NodeId, Rules, Schema};
use super::numbers::{self, ExactNumbers};

/// The keyword that stands for a nested schema. Its value, and the message of its error, is the [`NodeId`].
pub(super) const SUBSCHEMA: &str = "subschema";
/// Maximum nesting of subschemas and references, which protects the stack.
pub(super) const DEPTH_MAX: usize = 200;
/// The work charged for entering a subschema. One unit is about one comparison, or one allocated byte.
const STEP_COST: usize = 25;
/// The work charged for an error, in addition to its text or its copy of the value.
pub(super) const ERROR_COST: usize = 200;

thread_local! {
    /// The run in progress. A keyword of `jsonschema` gets no context from its caller.
    static CURRENT: RefCell<Option<Rc<Run>>> = RefCell::default();
}

pub(super) struct Run {
    schema: Rc<Schema>,
    pub(super) numbers: ExactNumbers,
    depth: Cell<usize>,
    work: Cell<usize>,
}

impl Run {
    /// Calls `validate` with a new run. `None` if it exceeds a limit.
    pub(super) fn with<T>(
        schema: Rc<Schema>,
        numbers: ExactNumbers,
        validate: impl FnOnce(&Run) -> Option<T>,
    ) -> Option<T> {
        let run = Rc::new(Run { schema, numbers, depth: Cell::new(0), work: Cell::new(0) });
        CURRENT.set(Some(run.clone()));
        let result = validate(&run);
        CURRENT.set(None);
        run.charge(0).and(result)
    }

    pub(super) fn node(&self, id: NodeId) -> &Node {
        &self.schema.nodes[id]
    }

    /// `None` once the work limit is exceeded.
    pub(super) fn charge(&self, work: usize) -> Option<()> {
        self.work.set(self.work.get().saturating_add(work));
        (self.work.get() <= WORK_MAX).then_some(())
    }

    /// Charges for applying a node to `value`, and calls `visit` one level deeper.
    pub(super) fn enter<T>(&self, id: NodeId, value: &Json, visit: impl FnOnce(&Node) -> Option<T>) -> Option<T> {
        let node = self.node(id);
        let depth = self.depth.get();
        self.charge(if depth > DEPTH_MAX { usize::MAX } else { STEP_COST })?;
        if let Node::Rules(rules) = node {
            self.charge(cost(rules, value).unwrap_or(usize::MAX))?;
        }
        self.depth.set(depth + 1);
        let result = visit(node);
        self.depth.set(depth);
        result
    }

    fn is_valid(&self, id: NodeId, value: &Json) -> Option<bool> {
        self.enter(id, value, |node| match node {
            Node::Boolean(pass) => Some(*pass),
            Node::Reference(target) => self.is_valid(*target, value),
            Node::Rules(rules) => Some(rules.validator.is_valid(value) && self.check_number(rules, value)?.is_empty()),
        })
    }

    /// The keywords that `value` violates if it is a number. `None` if it exceeds a limit.
    pub(super) fn check_number(&self, rules: &Rules, value: &Json) -> Option<Vec<&'static str>> {
        let Some(number) = self.numbers.get(value) else { return Some(Vec::new()) };
        let violated = numbers::violated(&rules.keywords, &number);
        self.charge(if violated.is_some() { 0 } else { usize::MAX }).and(violated)
    }
}

/// The work of one subschema, without those nested in it. `None` if a search would exceed its own limit.
fn cost(rules: &Rules, value: &Json) -> Option<usize> {
    let value_cost = match value {
        Json::String(text) => match &rules.pattern {
            Some(pattern) => pattern.is_within_limit(text).then_some(text.len())?,
            None if rules.keywords.member("format").is_some() => text.len(),
            None => text.len() / 32,
        },
        Json::Array(_) if rules.keywords.member("uniqueItems").is_some() => size(value) / 4,
        Json::Array(items) => items.len(),
        Json::Object(members) => {
            let longest = members.keys().max_by_key(|name| name.len()).map_or("", String::as_str);
            let bytes: usize = members.keys().map(|name| 1 + name.len()).sum();
            let is_allowed = rules.name_patterns.iter().all(|pattern| pattern.is_within_limit(longest));
            is_allowed.then_some(members.len() + bytes / 32 + bytes.saturating_mul(rules.name_patterns.len()))?
        }
        _ => 0,
    };
    Some(rules.cost + value_cost)
}

/// The approximate size of a value in memory, in bytes.
fn size(value: &Json) -> usize {
    size_of::<Json>()
        + match value {
            Json::String(text) => text.len(),
            Json::Array(items) => items.iter().map(size).sum(),
            Json::Object(members) => members.iter().map(|(name, member)| 32 + name.len() + size(member)).sum(),
            _ => 0,
        }
}

struct Subschema(NodeId);

pub(super) fn subschema_keyword<'a>(
    _: &'a Map<String, Json>,
    id: &'a Json,
    _: Location,
) -> Result<Box<dyn for<'i> Keyword<'i>>, ValidationError<'a>> {
    let id = id.as_u64().ok_or_else(|| ValidationError::schema("a subschema id must be an integer"))?;
    Ok(Box::new(Subschema(id as NodeId)))
}

fn current() -> Rc<Run> {
    CURRENT.with_borrow(Clone::clone).expect("validators are used only inside Run::with")
}

impl<'i> Keyword<'i> for Subschema {
    fn is_valid(&self, value: &'i Json) -> bool {
        current().is_valid(self.0, value).unwrap_or(true)
    }

    fn validate(&self, value: &'i Json) -> Result<(), ValidationError<'i>> {
        // The crate copies the value into the error.
        if self.is_valid(value) || current().charge(ERROR_COST + size(value)).is_none() {
            return Ok(());
        }
        Err(ValidationError::custom(self.0.to_string()))
    }
}
