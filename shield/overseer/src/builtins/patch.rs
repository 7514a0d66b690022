//! `json.patch`: RFC 6902, with sets, and with paths that are arrays of keys.

use super::number::int;
use super::{ITEM_COUNT_MAX, Value};

pub(super) fn patch(operands: &[Value]) -> Option<Value> {
    let [target, Value::Array(operations)] = operands else { return None };
    let mut root = Some(target.clone());
    // Each copy can double the value.
    let mut copied_count = 0;
    for operation in operations {
        let path = path(operation.member("path")?)?;
        let from = || operation.member("from").and_then(self::path);
        match operation.member("op")?.text()? {
            "add" => insert(&mut root, &path, operation.member("value")?.clone())?,
            "remove" => drop(remove(&mut root, &path)?),
            "replace" => {
                remove(&mut root, &path)?;
                insert(&mut root, &path, operation.member("value")?.clone())?;
            }
            "move" => {
                let value = remove(&mut root, &from()?)?;
                insert(&mut root, &path, value)?;
            }
            "copy" => {
                let value = find(root.as_ref()?, &from()?)?;
                copied_count += value.cost();
                if copied_count > ITEM_COUNT_MAX {
                    return None;
                }
                let value = value.clone();
                insert(&mut root, &path, value)?;
            }
            "test" if find(root.as_ref()?, &path)? == operation.member("value")? => {}
            _ => return None,
        }
    }
    root
}

fn path(path: &Value) -> Option<Vec<Value>> {
    match path {
        Value::String(text) if text.is_empty() => Some(Vec::new()),
        Value::String(text) => {
            let keys = text.trim_start_matches('/').split('/');
            Some(keys.map(|key| key.replace("~1", "/").replace("~0", "~").into()).collect())
        }
        Value::Array(keys) => Some(keys.clone()),
        _ => None,
    }
}

fn index(key: &Value, count: usize) -> Option<usize> {
    let index = match key {
        Value::String(text) if text == "-" => return Some(count),
        Value::String(text) if text.starts_with('0') && text != "0" => return None,
        Value::String(text) => int(text)?,
        other => other.int()?,
    };
    usize::try_from(index).ok()
}

fn find<'a>(value: &'a Value, path: &[Value]) -> Option<&'a Value> {
    let [key, rest @ ..] = path else { return Some(value) };
    let child = match value {
        Value::Object(members) => members.get(key)?,
        Value::Set(items) => items.get(key)?,
        Value::Array(items) => items.get(index(key, items.len())?)?,
        _ => return None,
    };
    find(child, rest)
}

/// Calls `last` on the value at `path`.
fn change<T>(value: &mut Value, path: &[Value], last: impl FnOnce(&mut Value) -> Option<T>) -> Option<T> {
    let [key, rest @ ..] = path else { return last(value) };
    match value {
        Value::Object(members) => change(members.get_mut(key)?, rest, last),
        // A set element is its own key, so it must be removed and reinserted.
        Value::Set(items) => {
            let mut item = items.take(key)?;
            let result = change(&mut item, rest, last)?;
            items.insert(item);
            Some(result)
        }
        Value::Array(items) => {
            let index = index(key, items.len())?;
            change(items.get_mut(index)?, rest, last)
        }
        _ => None,
    }
}

fn insert(root: &mut Option<Value>, path: &[Value], value: Value) -> Option<()> {
    let Some((key, parents)) = path.split_last() else {
        *root = Some(value);
        return Some(());
    };
    let insert_into = |parent: &mut Value| {
        match parent {
            Value::Object(members) => drop(members.insert(key.clone(), value)),
            Value::Set(items) if *key == value => drop(items.insert(value)),
            Value::Array(items) => {
                let index = index(key, items.len()).filter(|index| *index <= items.len())?;
                items.insert(index, value);
            }
            _ => return None,
        }
        Some(())
    };
    change(root.as_mut()?, parents, insert_into)
}

fn remove(root: &mut Option<Value>, path: &[Value]) -> Option<Value> {
    let Some((key, parents)) = path.split_last() else { return root.take() };
    let take = |parent: &mut Value| match parent {
        Value::Object(members) => members.remove(key),
        Value::Set(items) => items.take(key),
        Value::Array(items) => {
            let index = index(key, items.len()).filter(|index| *index < items.len())?;
            Some(items.remove(index))
        }
        _ => None,
    };
    change(root.as_mut()?, parents, take)
}
