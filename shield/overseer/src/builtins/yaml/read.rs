//! Parses the first YAML document of a text. Any later documents must also be well-formed.

use std::collections::{BTreeMap, HashMap};

use granit_parser::{Event, Parser, ScalarStyle, StructureStyle, Tag};

use super::super::encoding::decode_base64;
use super::super::{ITEM_COUNT_MAX, Value};
use super::scalar::{Scalar, resolve};

const DEPTH_MAX: usize = 200;

pub(super) fn read(text: &str) -> Option<Value> {
    if !super::has_no_control_characters(text.trim_start_matches('\u{feff}')) {
        return None;
    }
    let options = granit_parser::options! {
        block_scalar_eof_without_line_feed: true,
        block_scalar_indent_at_least_one: true,
        flow_nesting_limit: DEPTH_MAX,
        block_nesting_limit: DEPTH_MAX,
    };
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut events = Vec::new();
    let mut flow_depth = 0;
    for event in Parser::new_from_str_with_options(text, options) {
        let (event, span) = event.ok()?;
        flow_depth += match &event {
            Event::SequenceStart { style: StructureStyle::Flow, .. } => 1,
            Event::MappingStart { style: StructureStyle::Flow, .. } => 1,
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } if flow_depth > 0 => -1,
            _ => 0,
        };
        // Go rejects tabs as indentation, but this parser accepts some.
        let start = span.byte_range().map_or(0, |range| range.start);
        let line = &text[text[..start].rfind('\n').map_or(0, |end| end + 1)..start];
        if flow_depth == 0 && line.contains('\t') && line.trim_matches([' ', '\t', '-', '?']).is_empty() {
            return None;
        }
        events.push(event);
    }
    let is_node = |event: &Event<'_>| {
        use Event::{DocumentEnd, DocumentStart, StreamEnd, StreamStart};
        !matches!(event, StreamStart { .. } | DocumentStart { .. } | DocumentEnd { .. } | StreamEnd { .. })
    };
    let mut reader = Reader { events: events.into_iter(), anchors: HashMap::new(), copied_count: 0 };
    match reader.events.find(is_node) {
        Some(first) => Some(reader.node(first, 0)?.value),
        None => Some(Value::Null),
    }
}

struct Reader<I> {
    events: I,
    anchors: HashMap<usize, Node>,
    /// Values copied by aliases so far. Each alias can double the result.
    copied_count: usize,
}

#[derive(Clone)]
struct Node {
    value: Value,
    /// The node's text as a mapping key, if it can be one.
    name: Option<String>,
    is_merge: bool,
}

impl From<Value> for Node {
    fn from(value: Value) -> Self {
        Node { value, name: None, is_merge: false }
    }
}

impl<'a, I: Iterator<Item = Event<'a>>> Reader<I> {
    fn node(&mut self, event: Event<'a>, depth: usize) -> Option<Node> {
        if depth > DEPTH_MAX {
            return None;
        }
        let (node, anchor) = match event {
            Event::Alias { anchor_id, .. } => {
                let node = self.anchors.get(&anchor_id)?.clone();
                self.copied_count += node.value.cost();
                return (self.copied_count <= ITEM_COUNT_MAX).then_some(node);
            }
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                (scalar(&value, matches!(style, ScalarStyle::Plain { .. }), tag.as_deref())?, anchor_id)
            }
            Event::SequenceStart { anchor_id, .. } => {
                let mut items = Vec::new();
                while let Some(event) = self.events.next().filter(|event| !matches!(event, Event::SequenceEnd { .. })) {
                    items.push(self.node(event, depth + 1)?.value);
                }
                (Value::Array(items).into(), anchor_id)
            }
            Event::MappingStart { anchor_id, .. } => (self.mapping(depth)?.into(), anchor_id),
            _ => return None,
        };
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Some(node)
    }

    fn mapping(&mut self, depth: usize) -> Option<Value> {
        let mut members = BTreeMap::new();
        let mut merged = Vec::new();
        while let Some(event) = self.events.next().filter(|event| !matches!(event, Event::MappingEnd { .. })) {
            let key = self.node(event, depth + 1)?;
            let event = self.events.next()?;
            let value = self.node(event, depth + 1)?.value;
            match value {
                Value::Array(values) if key.is_merge => merged.extend(values),
                value if key.is_merge => merged.push(value),
                value => drop(members.insert(Value::from(key.name?), value)),
            }
        }
        for value in merged {
            let Value::Object(others) = value else { return None };
            for (name, value) in others {
                members.entry(name).or_insert(value);
            }
        }
        Some(Value::Object(members))
    }
}

fn scalar(text: &str, is_plain: bool, tag: Option<&Tag>) -> Option<Node> {
    let as_text = |text: String| Node { value: text.clone().into(), name: Some(text), is_merge: false };
    let kind = tag.and_then(|tag| tag.suffix_in_namespace("tag:yaml.org,2002:"));
    if kind.as_deref() == Some("binary") {
        return String::from_utf8(decode_base64(text)?).ok().map(as_text);
    }
    let is_known = matches!(kind.as_deref(), Some("bool" | "int" | "float" | "null"));
    if !is_known && (!is_plain || tag.is_some()) {
        return Some(as_text(text.to_owned()));
    }
    let scalar = match (resolve(text), kind.as_deref()) {
        (Scalar::Int(int), Some("float")) => Scalar::Float(int as f64),
        (scalar, None) => scalar,
        (scalar @ Scalar::Bool(_), Some("bool")) => scalar,
        (scalar @ Scalar::Int(_), Some("int")) => scalar,
        (scalar @ Scalar::Float(_), Some("float")) => scalar,
        (scalar @ Scalar::Null, Some("null")) => scalar,
        _ => return None,
    };
    let is_merge = matches!(scalar, Scalar::Merge);
    Some(Node { value: scalar.value(text)?, name: scalar.name(text), is_merge })
}
