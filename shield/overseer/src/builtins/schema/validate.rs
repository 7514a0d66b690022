//! Validates a value against a compiled schema. If no alternative matches, the closest one's violations are reported.

use num_bigint::BigUint;

use super::super::number::{Decimal, format_float};
use super::super::{Number, Value, WORK_MAX};
use super::compile::{Additional, Dependency, Node, NodeId, Schema};
use super::{canonical, format};

const DEPTH_MAX: usize = 200;
const STEP_COUNT_MAX: usize = 1_000_000;
const ROOT: &str = "(Root)";

#[derive(Clone)]
pub(super) struct Violation {
    pub(super) kind: &'static str,
    pub(super) field: String,
    pub(super) text: String,
}

#[derive(Default)]
struct Violations {
    all: Vec<Violation>,
    /// Higher for a closer match.
    score: i64,
}

struct Validator<'a> {
    nodes: &'a [Node],
    step_count: usize,
    /// Bytes of JSON compared so far.
    work: usize,
}

/// `None` if validation exceeds the work or depth limit.
pub(super) fn run(schema: &Schema, value: &Value) -> Option<Vec<Violation>> {
    let mut run = Validator { nodes: &schema.nodes, step_count: 0, work: 0 };
    run.check(0, value, ROOT, 0).map(|violations| violations.all)
}

impl Violations {
    fn add(&mut self, kind: &'static str, path: &str, text: impl Into<String>) {
        let field = path.strip_prefix("(Root).").unwrap_or(path).to_owned();
        self.all.push(Violation { kind, field, text: text.into() });
        self.score -= 2;
    }

    fn merge(&mut self, other: Violations) {
        self.all.extend(other.all);
        self.score += other.score;
    }

    fn is_valid(&self) -> bool {
        self.all.is_empty()
    }
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.whole().is_some() => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) | Value::Set(_) => "array",
        Value::Object(_) => "object",
    }
}

fn format_number(number: &Number) -> String {
    number.float().map_or_else(|| number.to_string(), |float| format_float(float, 'g', None))
}

impl Validator<'_> {
    fn check(&mut self, id: NodeId, value: &Value, path: &str, depth: usize) -> Option<Violations> {
        let mut violations = Violations::default();
        self.check_into(&mut violations, id, value, path, depth)?;
        Some(violations)
    }

    fn check_into(
        &mut self,
        violations: &mut Violations,
        id: NodeId,
        value: &Value,
        path: &str,
        depth: usize,
    ) -> Option<()> {
        self.step_count += 1;
        if self.step_count > STEP_COUNT_MAX || depth > DEPTH_MAX {
            return None;
        }
        let node = &self.nodes[id];
        if let Some(pass) = node.pass {
            if !pass {
                violations.add("false", path, "False always fails validation");
            }
            return Some(());
        }
        if let Some(target) = node.reference {
            return self.check_into(violations, target, value, path, depth + 1);
        }
        let given = type_of(value);
        let matches = node.types.contains(&given) || (given == "integer" && node.types.contains(&"number"));
        if !node.types.is_empty() && !matches {
            let expected = match node.types.as_slice() {
                [one] => (*one).to_owned(),
                several => format!("[{}]", several.join(",")),
            };
            violations.add("invalid_type", path, format!("Invalid type. Expected: {expected}, given: {given}"));
            return Some(());
        }
        self.combinations(violations, node, value, path, depth)?;
        match value {
            Value::Array(items) => {
                self.array(violations, node, items, path, depth)?;
                self.common(violations, node, value, path)?;
            }
            Value::Object(_) => {
                self.object(violations, node, value, path, depth)?;
                self.common(violations, node, value, path)?;
                for (name, id) in &node.properties {
                    if let Some(member) = value.member(name) {
                        self.check_into(violations, *id, member, &format!("{path}.{name}"), depth + 1)?;
                    }
                }
            }
            _ => {
                if let Value::Number(number) = value {
                    numbers(violations, node, number, path)?;
                }
                self.common(violations, node, value, path)?;
                if let Value::String(text) = value {
                    strings(violations, node, text, path)?;
                }
            }
        }
        violations.score += 1;
        Some(())
    }

    fn combinations(
        &mut self,
        violations: &mut Violations,
        node: &Node,
        value: &Value,
        path: &str,
        depth: usize,
    ) -> Option<()> {
        let better =
            |best: &Option<Violations>, next: &Violations| best.as_ref().is_none_or(|best| next.score > best.score);
        let (mut best, mut is_match) = (None, node.any_of.is_empty());
        for id in &node.any_of {
            let next = self.check(*id, value, path, depth + 1)?;
            if next.is_valid() {
                is_match = true;
                break;
            }
            if better(&best, &next) {
                best = Some(next);
            }
        }
        if !is_match {
            violations.add("number_any_of", path, "Must validate at least one schema (anyOf)");
            violations.merge(best.unwrap_or_default());
        }
        let (mut best, mut match_count) = (None, 0);
        for id in &node.one_of {
            let next = self.check(*id, value, path, depth + 1)?;
            if next.is_valid() {
                match_count += 1;
            } else if match_count == 0 && better(&best, &next) {
                best = Some(next);
            }
        }
        if !node.one_of.is_empty() && match_count != 1 {
            violations.add("number_one_of", path, "Must validate one and only one schema (oneOf)");
            if match_count == 0 {
                violations.merge(best.unwrap_or_default());
            }
        }
        let mut is_match = true;
        for id in &node.all_of {
            let next = self.check(*id, value, path, depth + 1)?;
            is_match &= next.is_valid();
            violations.merge(next);
        }
        if !is_match {
            violations.add("number_all_of", path, "Must validate all the schemas (allOf)");
        }
        if let Some(id) = node.not
            && self.check(id, value, path, depth + 1)?.is_valid()
        {
            violations.add("number_not", path, "Must not validate the schema (not)");
        }
        for (name, dependency) in &node.dependencies {
            if value.member(name).is_none() {
                continue;
            }
            match dependency {
                Dependency::Names(names) => {
                    for name in names.iter().filter(|name| value.member(name).is_none()) {
                        violations.add("missing_dependency", path, format!("Has a dependency on {name}"));
                    }
                }
                Dependency::Schema(id) => self.check_into(violations, *id, value, path, depth + 1)?,
            }
        }
        if let [Some(condition), then, otherwise] = node.condition {
            let is_match = self.check(condition, value, path, depth + 1)?.is_valid();
            let (branch, kind, text) = if is_match {
                (then, "condition_then", "Must validate \"then\" as \"if\" was valid")
            } else {
                (otherwise, "condition_else", "Must validate \"else\" as \"if\" was not valid")
            };
            if let Some(branch) = branch {
                let next = self.check(branch, value, path, depth + 1)?;
                if !next.is_valid() {
                    violations.add(kind, path, text);
                    violations.merge(next);
                }
            }
        }
        violations.score += 1;
        Some(())
    }

    fn common(&mut self, violations: &mut Violations, node: &Node, value: &Value, path: &str) -> Option<()> {
        let field = path.strip_prefix("(Root).").unwrap_or(path);
        if node.constant.is_some() || node.enum_values.is_some() {
            let text = canonical(value);
            self.work += text.len();
            if self.work > WORK_MAX {
                return None;
            }
            if let Some(constant) = node.constant.as_ref().filter(|constant| **constant != text) {
                violations.add("const", path, format!("{field} does not match: {constant}"));
            }
            if let Some(enum_values) = node.enum_values.as_ref().filter(|enum_values| !enum_values.contains(&text)) {
                let text = format!("{field} must be one of the following: {}", enum_values.join(", "));
                violations.add("enum", path, text);
            }
        }
        if let Value::String(text) = value
            && !format::matches(&node.format, text)
        {
            violations.add("format", path, format!("Does not match format '{}'", node.format));
        }
        violations.score += 1;
        Some(())
    }

    fn array(
        &mut self,
        violations: &mut Violations,
        node: &Node,
        items: &[Value],
        path: &str,
        depth: usize,
    ) -> Option<()> {
        for (index, item) in items.iter().enumerate() {
            let id = match (node.has_single_items_schema, node.items.get(index), &node.additional_items) {
                (true, ..) => node.items[0],
                (false, Some(id), _) => *id,
                _ if node.items.is_empty() => break,
                (_, None, Some(Additional::Schema(id))) => *id,
                (_, None, Some(Additional::Allowed(false))) => {
                    violations.add("array_no_additional_items", path, "No additional items allowed on array");
                    break;
                }
                _ => break,
            };
            let next = self.check(id, item, &format!("{path}.{index}"), depth + 1)?;
            violations.merge(next);
        }
        if let Some(min) = node.item_count[0].filter(|min| items.len() < *min) {
            violations.add("array_min_items", path, format!("Array must have at least {min} items"));
        }
        if let Some(max) = node.item_count[1].filter(|max| items.len() > *max) {
            violations.add("array_max_items", path, format!("Array must have at most {max} items"));
        }
        if node.has_unique_items {
            let mut known = std::collections::HashMap::new();
            for (index, item) in items.iter().enumerate() {
                let text = canonical(item);
                self.work += text.len();
                if self.work > WORK_MAX {
                    return None;
                }
                if let Some(before) = known.insert(text, index) {
                    violations.add("unique", path, format!("array items[{before},{index}] must be unique"));
                }
            }
        }
        if let Some(id) = node.contains {
            let (mut best, mut is_match) = (None::<Violations>, false);
            for (index, item) in items.iter().enumerate() {
                let next = self.check(id, item, &format!("{path}.{index}"), depth + 1)?;
                if next.is_valid() {
                    is_match = true;
                    break;
                }
                if best.as_ref().is_none_or(|best| next.score > best.score) {
                    best = Some(next);
                }
            }
            if !is_match {
                violations.add("contains", path, "At least one of the items must match");
                violations.merge(best.unwrap_or_default());
            }
        }
        violations.score += 1;
        Some(())
    }

    fn object(
        &mut self,
        violations: &mut Violations,
        node: &Node,
        value: &Value,
        path: &str,
        depth: usize,
    ) -> Option<()> {
        let members = value.object()?;
        if let Some(min) = node.property_count[0].filter(|min| members.len() < *min) {
            violations.add("array_min_properties", path, format!("Must have at least {min} properties"));
        }
        if let Some(max) = node.property_count[1].filter(|max| members.len() > *max) {
            violations.add("array_max_properties", path, format!("Must have at most {max} properties"));
        }
        for name in &node.required {
            if value.member(name).is_some() {
                violations.score += 1;
            } else {
                violations.add("required", path, format!("{name} is required"));
            }
        }
        for (name, member) in members {
            let name = name.text().unwrap_or_default();
            let inner = format!("{path}.{name}");
            let mut is_known = node.properties.binary_search_by(|(known, _)| known.as_str().cmp(name)).is_ok();
            let mut is_matched = false;
            for (pattern, id) in &node.pattern_properties {
                if pattern.is_match(name)? {
                    is_matched = true;
                    let next = self.check(*id, member, &inner, depth + 1)?;
                    violations.merge(next);
                }
            }
            violations.score += i64::from(is_matched);
            is_known |= is_matched;
            match &node.additional_properties {
                _ if is_known => {}
                Some(Additional::Allowed(false)) => {
                    let text = format!("Additional property {name} is not allowed");
                    violations.add("additional_property_not_allowed", path, text);
                }
                Some(Additional::Schema(id)) => {
                    let next = self.check(*id, member, &inner, depth + 1)?;
                    violations.merge(next);
                }
                _ => {}
            }
        }
        if let Some(id) = node.property_names {
            for name in members.keys() {
                let next = self.check(id, name, path, depth + 1)?;
                if !next.is_valid() {
                    let name = name.text().unwrap_or_default();
                    let text = format!("Property name of \"{name}\" does not match");
                    violations.add("invalid_property_name", path, text);
                    violations.merge(next);
                }
            }
        }
        violations.score += 1;
        Some(())
    }
}

fn strings(violations: &mut Violations, node: &Node, text: &str, path: &str) -> Option<()> {
    let count = text.chars().count();
    if let Some(min) = node.length[0].filter(|min| count < *min) {
        violations.add("string_gte", path, format!("String length must be greater than or equal to {min}"));
    }
    if let Some(max) = node.length[1].filter(|max| count > *max) {
        violations.add("string_lte", path, format!("String length must be less than or equal to {max}"));
    }
    if let Some((pattern, compiled)) = &node.pattern
        && !compiled.is_match(text)?
    {
        violations.add("pattern", path, format!("Does not match pattern '{pattern}'"));
    }
    violations.score += 1;
    Some(())
}

fn numbers(violations: &mut Violations, node: &Node, number: &Number, path: &str) -> Option<()> {
    if let Some(divisor) = &node.multiple_of {
        let ((numerator, denominator), (other, unit)) =
            (Decimal::parse(&number.to_string())?.ratio(), Decimal::parse(&divisor.to_string())?.ratio());
        if numerator * unit % (denominator * other) != BigUint::ZERO {
            violations.add("multiple_of", path, format!("Must be a multiple of {}", format_number(divisor)));
        }
    }
    let mut limit = |limit: &Option<Number>, kind, relation: &str, is_violated: fn(&Number, &Number) -> bool| {
        if let Some(limit) = limit.as_ref().filter(|limit| is_violated(number, limit)) {
            violations.add(kind, path, format!("Must be {relation} {}", format_number(limit)));
        }
    };
    limit(&node.maximum, "number_lte", "less than or equal to", |number, limit| number > limit);
    limit(&node.exclusive_maximum, "number_lt", "less than", |number, limit| number >= limit);
    limit(&node.minimum, "number_gte", "greater than or equal to", |number, limit| number < limit);
    limit(&node.exclusive_minimum, "number_gt", "greater than", |number, limit| number <= limit);
    violations.score += 1;
    Some(())
}
