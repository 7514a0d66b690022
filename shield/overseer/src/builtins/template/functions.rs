//! Template functions. `and` and `or` short-circuit, so the interpreter implements them.

use std::cmp::Ordering;

use super::super::sprintf::{self, Argument};
use super::super::url;
use super::item::Item;

const NAMES: [&str; 19] = [
    "and", "call", "eq", "ge", "gt", "html", "index", "js", "le", "len", "lt", "ne", "not", "or", "print", "printf",
    "println", "slice", "urlquery",
];

pub(super) fn is_known(name: &str) -> bool {
    NAMES.contains(&name)
}

pub(super) fn call(name: &str, arguments: &[Item]) -> Option<Item> {
    let text = |text: String| Some(Item::Text(text.into()));
    let ordered = |accepts: fn(Ordering) -> bool| match arguments {
        [left, right] => compare(left, right).map(|order| Item::Bool(accepts(order))),
        _ => None,
    };
    match (name, arguments) {
        ("not", [item]) => Some(Item::Bool(!item.is_true())),
        ("eq", [first, others @ ..]) if !others.is_empty() => {
            for other in others {
                if are_equal(first, other)? {
                    return Some(Item::Bool(true));
                }
            }
            Some(Item::Bool(false))
        }
        ("ne", [left, right]) => are_equal(left, right).map(|equal| Item::Bool(!equal)),
        ("lt", _) => ordered(Ordering::is_lt),
        ("le", _) => ordered(Ordering::is_le),
        ("gt", _) => ordered(Ordering::is_gt),
        ("ge", _) => ordered(Ordering::is_ge),
        ("len", [Item::Text(text) | Item::Number(text)]) => Some(Item::Int(text.len() as i64)),
        ("len", [Item::List(items)]) => Some(Item::Int(items.len() as i64)),
        ("len", [Item::Map(members)]) => Some(Item::Int(members.len() as i64)),
        ("index", [item, keys @ ..]) => keys.iter().try_fold(item.clone(), |item, key| index(&item, key)),
        ("slice", [item, bounds @ ..]) => slice(item, bounds),
        ("print", _) => text(print(arguments)),
        ("println", _) => text(arguments.iter().map(format_operand).collect::<Vec<_>>().join(" ") + "\n"),
        ("printf", [Item::Text(format) | Item::Number(format), arguments @ ..]) => {
            let arguments: Vec<_> = arguments.iter().map(Argument::from).collect();
            sprintf::print(format, &arguments).and_then(text)
        }
        ("html", _) => text(html(&print(arguments))),
        ("js", _) => text(escape_js(&print(arguments))),
        ("urlquery", _) => text(url::escape_query(&print(arguments))),
        _ => None,
    }
}

impl From<&Item> for Argument {
    fn from(item: &Item) -> Self {
        match item {
            Item::Int(int) => Argument::Int(*int),
            Item::Float(float) => Argument::Float(*float),
            Item::Bool(bool) => Argument::Bool(*bool),
            Item::Number(text) => Argument::Number(text.to_string()),
            other => Argument::Text(format_operand(other)),
        }
    }
}

fn format_operand(item: &Item) -> String {
    match item {
        Item::Missing | Item::Nil => "<nil>".to_owned(),
        other => other.show(),
    }
}

/// Go's `fmt.Sprint`: adds a space between two operands if neither is a string.
fn print(arguments: &[Item]) -> String {
    let mut out = String::new();
    let mut after_text = true;
    for argument in arguments {
        let is_text = matches!(argument, Item::Text(_) | Item::Number(_));
        if !is_text && !after_text {
            out.push(' ');
        }
        out.push_str(&format_operand(argument));
        after_text = is_text;
    }
    out
}

/// `None` if they cannot be compared.
fn are_equal(left: &Item, right: &Item) -> Option<bool> {
    match (left, right) {
        (Item::Missing | Item::Nil, Item::Missing | Item::Nil) => Some(true),
        (Item::Missing | Item::Nil, _) | (_, Item::Missing | Item::Nil) => Some(false),
        (Item::Bool(left), Item::Bool(right)) => Some(left == right),
        _ => compare(left, right).map(Ordering::is_eq),
    }
}

fn compare(left: &Item, right: &Item) -> Option<Ordering> {
    match (left, right) {
        (Item::Int(left), Item::Int(right)) => Some(left.cmp(right)),
        (Item::Float(left), Item::Float(right)) => left.partial_cmp(right),
        (Item::Text(left) | Item::Number(left), Item::Text(right) | Item::Number(right)) => Some(left.cmp(right)),
        _ => None,
    }
}

fn index(item: &Item, key: &Item) -> Option<Item> {
    match (item, key) {
        (Item::List(items), Item::Int(key)) => items.get(usize::try_from(*key).ok()?).cloned(),
        (Item::Map(members), Item::Text(name)) => Some(members.get(&**name).cloned().unwrap_or(Item::Missing)),
        (Item::Text(text) | Item::Number(text), Item::Int(key)) => {
            text.as_bytes().get(usize::try_from(*key).ok()?).map(|byte| Item::Int(i64::from(*byte)))
        }
        _ => None,
    }
}

fn slice(item: &Item, bounds: &[Item]) -> Option<Item> {
    let bound = |index: usize, otherwise: usize| match bounds.get(index) {
        Some(Item::Int(bound)) => usize::try_from(*bound).ok(),
        Some(_) => None,
        None => Some(otherwise),
    };
    match item {
        Item::Text(text) | Item::Number(text) if bounds.len() <= 2 => {
            Some(Item::Text(text.get(bound(0, 0)?..bound(1, text.len())?)?.into()))
        }
        Item::List(items) if bounds.len() <= 3 => {
            let end = bound(1, items.len())?;
            let accepts = (end..=items.len()).contains(&bound(2, items.len())?);
            accepts.then(|| Some(Item::List(items.get(bound(0, 0)?..end)?.to_vec().into())))?
        }
        _ => None,
    }
}

fn html(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\0' => out.push('\u{fffd}'),
            '"' => out.push_str("&#34;"),
            '\'' => out.push_str("&#39;"),
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            _ => out.push(character),
        }
    }
    out
}

fn escape_js(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\\' | '\'' | '"' => out.extend(['\\', character]),
            '<' | '>' | '&' | '=' | '\0'..='\u{1f}' => out.push_str(&format!("\\u{:04X}", u32::from(character))),
            _ if !super::super::quote::is_printable(character) => {
                out.push_str(&format!("\\u{:04X}", u32::from(character)));
            }
            _ => out.push(character),
        }
    }
    out
}
