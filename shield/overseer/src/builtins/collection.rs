//! Builtins over arrays, sets and objects: casts, `object.subset`, `numbers.range_step` and `graph.reachable_paths`.

use std::collections::{BTreeMap, BTreeSet};

use num_bigint::BigInt;

use super::{ITEM_COUNT_MAX, Value, WORK_MAX};

pub(super) fn cast_array(operands: &[Value]) -> Option<Value> {
    Some(Value::Array(operands.first()?.items()?.into_iter().cloned().collect()))
}

pub(super) fn cast_set(operands: &[Value]) -> Option<Value> {
    Some(Value::Set(operands.first()?.items()?.into_iter().cloned().collect()))
}

/// Returns the operand unchanged if it is a string. The casts below work the same way.
pub(super) fn cast_string(operands: &[Value]) -> Option<Value> {
    operands.first().filter(|value| matches!(value, Value::String(_))).cloned()
}

pub(super) fn cast_boolean(operands: &[Value]) -> Option<Value> {
    operands.first().filter(|value| matches!(value, Value::Bool(_))).cloned()
}

pub(super) fn cast_null(operands: &[Value]) -> Option<Value> {
    operands.first().filter(|value| matches!(value, Value::Null)).cloned()
}

pub(super) fn cast_object(operands: &[Value]) -> Option<Value> {
    operands.first().filter(|value| matches!(value, Value::Object(_))).cloned()
}

pub(super) fn subset(operands: &[Value]) -> Option<Value> {
    let [whole, part] = operands else { return None };
    let is_subset = match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => is_object_subset(whole, part)?,
        (Value::Set(whole), Value::Set(part)) => part.is_subset(whole),
        (Value::Array(whole), Value::Array(part)) => is_array_subset(whole, part)?,
        (Value::Array(whole), Value::Set(part)) => {
            let found: BTreeSet<_> = whole.iter().filter(|item| part.contains(item)).collect();
            found.len() == part.len()
        }
        _ => return None,
    };
    Some(is_subset.into())
}

fn is_object_subset(whole: &BTreeMap<Value, Value>, part: &BTreeMap<Value, Value>) -> Option<bool> {
    for (key, value) in part {
        let is_contained = match (whole.get(key), value) {
            (None, _) => false,
            (Some(Value::Object(whole)), Value::Object(part)) => is_object_subset(whole, part)?,
            (Some(Value::Set(whole)), Value::Set(part)) => part.is_subset(whole),
            (Some(Value::Array(whole)), Value::Array(part)) => is_array_subset(whole, part)?,
            (Some(other), _) => other == value,
        };
        if !is_contained {
            return Some(false);
        }
    }
    Some(true)
}

/// Whether `part` is a contiguous slice of `whole`.
fn is_array_subset(whole: &[Value], part: &[Value]) -> Option<bool> {
    let work = whole.len().saturating_mul(part.len());
    (work <= WORK_MAX).then(|| part.is_empty() || whole.windows(part.len()).any(|items| items == part))
}

pub(super) fn range_step(operands: &[Value]) -> Option<Value> {
    let [first, last, step] = operands else { return None };
    let first = first.number()?.whole()?;
    let last = last.number()?.whole()?;
    let step = step.number()?.whole()?;
    if step <= BigInt::ZERO {
        return None;
    }
    let step = if first > last { -step } else { step };
    let count = usize::try_from((last - &first) / &step).ok().filter(|count| *count < ITEM_COUNT_MAX)?;
    let mut next = first;
    let numbers = (0..=count).map(|_| {
        let number = Value::from(next.clone());
        next += &step;
        number
    });
    Some(Value::Array(numbers.collect()))
}

pub(super) fn reachable_paths(operands: &[Value]) -> Option<Value> {
    let [Value::Object(graph), starts] = operands else { return None };
    let mut paths = Paths { graph, path: Vec::new(), found: BTreeSet::new(), size: 0 };
    for start in starts.items()? {
        let Some(edges) = graph.get(start) else { continue };
        let neighbors = edges.items().unwrap_or_default();
        paths.path = vec![start];
        if neighbors.is_empty() {
            paths.record_path()?;
        }
        for neighbor in neighbors {
            paths.walk(neighbor, start)?;
        }
    }
    Some(Value::Set(paths.found))
}

struct Paths<'a> {
    graph: &'a BTreeMap<Value, Value>,
    path: Vec<&'a Value>,
    found: BTreeSet<Value>,
    /// Total length of all paths found.
    size: usize,
}

impl<'a> Paths<'a> {
    fn record_path(&mut self) -> Option<()> {
        self.size += self.path.len();
        self.found.insert(Value::Array(self.path.iter().copied().cloned().collect()));
        (self.size <= ITEM_COUNT_MAX).then_some(())
    }

    /// Depth-first search with an explicit stack, because a path may include every node of the graph.
    fn walk(&mut self, node: &'a Value, start: &'a Value) -> Option<()> {
        let mut reached = BTreeSet::from([start]);
        let mut open: Vec<(std::vec::IntoIter<&'a Value>, bool)> = Vec::new();
        let mut next = Some(node);
        loop {
            if let Some(node) = next.take() {
                let edges = self.graph.get(node);
                self.path.extend(edges.map(|_| node));
                let neighbors = edges.and_then(Value::items).unwrap_or_default();
                if neighbors.is_empty() {
                    self.record_path()?;
                    self.path.truncate(self.path.len() - usize::from(edges.is_some()));
                } else {
                    open.push((neighbors.into_iter(), reached.insert(node)));
                }
            }
            let Some((neighbors, is_new)) = open.last_mut() else { return Some(()) };
            match neighbors.next() {
                Some(neighbor) if reached.contains(neighbor) => self.record_path()?,
                Some(neighbor) => next = Some(neighbor),
                None => {
                    let node = self.path.pop();
                    if *is_new && let Some(node) = node {
                        reached.remove(node);
                    }
                    open.pop();
                }
            }
        }
    }
}
