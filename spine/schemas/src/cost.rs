//! Bounds the time of a validation in advance, because `jsonschema` cannot be interrupted.
//!
//! Without recursion, a schema applies a fixed number of checks to each value at most, so the time is linear in the
//! size of the payload.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

/// These three limits apply with all references expanded.
const SUBSCHEMA_COUNT_MAX: usize = 10_000;
const DEPTH_MAX: usize = 48;
const WIDTH_MAX: usize = 1_000;
const PATTERN_COUNT_MAX: usize = 64;
/// This many items of a list such as `enum` cost about as much as one subschema.
const ITEMS_PER_CHECK: usize = 16;

#[derive(Debug)]
pub(super) struct Cost {
    /// The most checks that apply to one value of a payload.
    pub width: usize,
    pub has_alternatives: bool,
}

impl Cost {
    /// # Errors
    /// The schema exceeds a limit, or uses a keyword whose time has no such bound.
    pub(super) fn of(root: &Value) -> Result<Self, String> {
        let mut walk = Walk { root, path: Vec::new(), count: 0, patterns: BTreeSet::new(), has_alternatives: false };
        let width = walk.width(root)?;
        for (count, limit, what) in
            [(width, WIDTH_MAX, "checks of one value"), (walk.patterns.len(), PATTERN_COUNT_MAX, "patterns")]
        {
            if count > limit {
                return Err(format!("it has {count} {what}, the limit is {limit}"));
            }
        }
        Ok(Self { width, has_alternatives: walk.has_alternatives })
    }
}

struct Walk<'a> {
    root: &'a Value,
    /// The subschemas that enclose or refer to the current one.
    path: Vec<&'a Value>,
    count: usize,
    patterns: BTreeSet<&'a str>,
    has_alternatives: bool,
}

impl<'a> Walk<'a> {
    fn width(&mut self, schema: &'a Value) -> Result<usize, String> {
        self.count += 1;
        if self.count > SUBSCHEMA_COUNT_MAX || self.path.len() > DEPTH_MAX {
            return Err(format!(
                "it is too large with its references expanded; the limit is {SUBSCHEMA_COUNT_MAX} subschemas in {DEPTH_MAX} levels"
            ));
        }
        self.path.push(schema);
        // At most one of the subschemas for members and items applies to a value. All others may.
        let mut widest_part = 0;
        let mut sum = 1;
        for (keyword, value) in schema.as_object().into_iter().flatten() {
            let members = || value.as_object().into_iter().flat_map(Map::values);
            let listed = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
            self.has_alternatives |= matches!(&**keyword, "anyOf" | "oneOf");
            match &**keyword {
                "properties" => widest_part = self.widths(members())?.fold(widest_part, usize::max),
                "additionalProperties" | "items" | "prefixItems" | "additionalItems" => {
                    widest_part = self.widths(listed)?.fold(widest_part, usize::max);
                }
                "allOf" | "anyOf" | "oneOf" | "not" | "if" | "then" | "else" | "contains" | "propertyNames"
                | "contentSchema" => {
                    sum += self.widths(listed)?.sum::<usize>();
                }
                "dependencies" | "dependentSchemas" | "dependentRequired" => {
                    sum += self.widths(members())?.sum::<usize>()
                }
                "patternProperties" => {
                    self.patterns.extend(value.as_object().into_iter().flat_map(Map::keys).map(String::as_str));
                    sum += self.widths(members())?.sum::<usize>();
                }
                "pattern" => self.patterns.extend(value.as_str()),
                // Only strings are always looked up. A comparison with each item decodes the value each time.
                "enum" if listed.iter().any(|item| !item.is_null() && !item.is_string()) => sum += listed.len(),
                "enum" | "required" => sum += listed.len() / ITEMS_PER_CHECK,
                "$ref" => sum += self.width(self.resolve(value)?)?,
                "unevaluatedProperties" | "unevaluatedItems" => {
                    return Err(format!("{keyword} is not supported; use additionalProperties or items"));
                }
                "$dynamicRef" | "$recursiveRef" => return Err(format!("{keyword} is not supported; use $ref")),
                _ => {}
            }
        }
        self.path.pop();
        Ok(sum + widest_part)
    }

    fn widths(&mut self, schemas: impl IntoIterator<Item = &'a Value>) -> Result<std::vec::IntoIter<usize>, String> {
        schemas.into_iter().map(|schema| self.width(schema)).collect::<Result<Vec<_>, _>>().map(Vec::into_iter)
    }

    fn resolve(&self, reference: &Value) -> Result<&'a Value, String> {
        let pointer = reference.as_str().and_then(|text| text.strip_prefix('#'));
        let pointer = pointer.and_then(|text| percent_encoding::percent_decode_str(text).decode_utf8().ok());
        let Some((pointer, target)) = pointer.as_deref().and_then(|it| Some((it, self.root.pointer(it)?))) else {
            return Err(format!("$ref {reference} must be a JSON pointer within the schema, such as \"#/$defs/name\""));
        };
        if self.path.iter().any(|enclosing| std::ptr::eq(*enclosing, target)) {
            return Err(format!("$ref {reference} is recursive; use {{}} for the nested values"));
        }
        // Below such an id, the validator would resolve a pointer from there instead of from the root.
        let parents = pointer.match_indices('/').skip(1).filter_map(|(end, _)| self.root.pointer(&pointer[..end]));
        let mut ids = self.path[1..].iter().copied().chain(parents).flat_map(|schema| [&schema["$id"], &schema["id"]]);
        if ids.any(|id| id.as_str().is_some_and(|id| !id.starts_with('#'))) {
            return Err(format!("$ref {reference} is below a nested $id; keep only the $id at the top"));
        }
        Ok(target)
    }
}
