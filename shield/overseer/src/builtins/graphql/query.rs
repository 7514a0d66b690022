//! Validates a query against a schema.

use std::collections::{BTreeMap, BTreeSet};

use super::super::Value;
use super::schema::{Schema, has_unique_fields};
use super::types::{Definition, Field, Type, find, kind_of, kinds, list, text};

const STEP_COUNT_MAX: usize = 1_000_000;
const DEPTH_MAX: usize = 200;
/// Nesting limit for list fields in an introspection query.
const INTROSPECTION_DEPTH_MAX: usize = 3;

/// `None` if the query is invalid or exceeds the work limit.
pub(super) fn check(document: &Value, schema: &Schema) -> Option<()> {
    let operations = list(document, "Operations");
    let fragments = list(document, "Fragments");
    let mut validator = Validator {
        schema,
        fragments: fragments.iter().rev().map(|fragment| (text(fragment, "Name"), fragment)).collect(),
        variables: None,
        used_variables: BTreeSet::new(),
        used_fragments: BTreeSet::new(),
        visited: BTreeSet::new(),
        step_count: 0,
    };
    let names: BTreeSet<&str> = operations.iter().map(|operation| text(operation, "Name")).collect();
    if names.len() < operations.len() || (operations.len() > 1 && names.contains("")) {
        return None;
    }
    for operation in operations {
        validator.operation(operation)?;
    }
    for (index, fragment) in fragments.iter().enumerate() {
        let name = text(fragment, "Name");
        validator.visited.clear();
        let used = validator.used_fragments.clone();
        validator.fragment(fragment)?;
        // gqlparser also counts fragments that the first fragment spreads as used.
        if index > 0 {
            validator.used_fragments = used;
        }
        (validator.used_fragments.contains(name) && !validator.is_circular(name)).then_some(())?;
    }
    (validator.fragments.len() == fragments.len()).then_some(())
}

struct Validator<'a> {
    schema: &'a Schema,
    fragments: BTreeMap<&'a str, &'a Value>,
    /// The variables of the current operation.
    variables: Option<&'a [Value]>,
    used_variables: BTreeSet<&'a str>,
    used_fragments: BTreeSet<&'a str>,
    /// Fragments already visited from the current operation.
    visited: BTreeSet<&'a str>,
    step_count: usize,
}

/// A selected field, with its parent type and its own type.
struct Selected<'a> {
    field: &'a Value,
    parent: &'a Definition,
    kind: Option<Type>,
}

impl<'a> Validator<'a> {
    fn step(&mut self) -> Option<()> {
        self.step_count += 1;
        (self.step_count <= STEP_COUNT_MAX).then_some(())
    }

    fn operation(&mut self, operation: &'a Value) -> Option<()> {
        let kind = match text(operation, "Operation") {
            "" => "query",
            kind => kind,
        };
        let root = self.schema.types.get(self.schema.roots.get(kind)?)?;
        let variables = list(operation, "VariableDefinitions");
        self.variables = Some(variables);
        self.used_variables.clear();
        self.visited.clear();
        let names: BTreeSet<&str> = variables.iter().map(|variable| text(variable, "Variable")).collect();
        (names.len() == variables.len()).then_some(())?;
        for variable in variables {
            let kind = Type::new(variable.member("Type")?);
            self.schema.types.get(kind.inner()).filter(|definition| definition.is_input())?;
            if let Some(default) = variable.member("DefaultValue").filter(|value| value.object().is_some()) {
                self.value(default, Some(&kind), false, 0)?;
            }
            self.directives(list(variable, "Directives"), "VARIABLE_DEFINITION")?;
        }
        self.directives(list(operation, "Directives"), &kind.to_uppercase())?;
        let selections = list(operation, "SelectionSet");
        self.selections(selections, Some(root), 0)?;
        (self.used_variables.len() == variables.len()).then_some(())?;
        if kind == "subscription" {
            let mut names = BTreeSet::new();
            self.top_fields(selections, &mut names, &mut BTreeSet::new());
            (names.len() <= 1 && !names.iter().any(|name| name.starts_with("__"))).then_some(())?;
        }
        self.variables = None;
        Some(())
    }

    fn fragment(&mut self, fragment: &'a Value) -> Option<()> {
        let definition = self.schema.types.get(text(fragment, "TypeCondition")).filter(|it| it.is_composite())?;
        self.directives(list(fragment, "Directives"), "FRAGMENT_DEFINITION")?;
        self.selections(list(fragment, "SelectionSet"), Some(definition), 0)
    }

    fn top_fields(&self, selections: &'a [Value], names: &mut BTreeSet<&'a str>, visited: &mut BTreeSet<&'a str>) {
        for selection in selections {
            if selection.member("Alias").is_some() {
                names.insert(text(selection, "Name"));
            } else if selection.member("TypeCondition").is_some() {
                self.top_fields(list(selection, "SelectionSet"), names, visited);
            } else if let Some(fragment) = self.fragments.get(text(selection, "Name"))
                && visited.insert(text(selection, "Name"))
            {
                self.top_fields(list(fragment, "SelectionSet"), names, visited);
            }
        }
    }

    fn is_circular(&self, name: &str) -> bool {
        fn spreads<'a>(selections: &'a [Value], found: &mut BTreeSet<&'a str>) {
            for selection in selections {
                if selection.member("Alias").is_none() && selection.member("TypeCondition").is_none() {
                    found.insert(text(selection, "Name"));
                }
                spreads(list(selection, "SelectionSet"), found);
            }
        }
        let mut reached = BTreeSet::new();
        let mut open = vec![name];
        while let Some(next) = open.pop() {
            let mut found = BTreeSet::new();
            if let Some(fragment) = self.fragments.get(next) {
                spreads(list(fragment, "SelectionSet"), &mut found);
            }
            if found.contains(name) {
                return true;
            }
            open.extend(found.into_iter().filter(|next| reached.insert(*next)));
        }
        false
    }

    fn directives(&mut self, directives: &'a [Value], location: &str) -> Option<()> {
        let mut known = BTreeSet::new();
        for directive in directives {
            let name = text(directive, "Name");
            let definition = self.schema.directives.get(name)?;
            let is_valid = definition.locations.iter().any(|known| known == location)
                && (known.insert(name) || definition.is_repeatable);
            is_valid.then_some(())?;
            self.arguments(list(directive, "Arguments"), &definition.arguments)?;
        }
        Some(())
    }

    fn arguments(&mut self, arguments: &'a [Value], definitions: &[Field]) -> Option<()> {
        let mut known = BTreeSet::new();
        for argument in arguments {
            let definition = find(definitions, text(argument, "Name"))?;
            known.insert(definition.name.as_str()).then_some(())?;
            self.value(argument.member("Value")?, Some(&definition.kind), definition.has_default(), 0)?;
        }
        let is_present = |field: &Field| !field.is_mandatory() || known.contains(field.name.as_str());
        definitions.iter().all(is_present).then_some(())
    }

    /// Validates a value against the expected type, if there is one.
    fn value(&mut self, value: &'a Value, expected: Option<&Type>, has_default: bool, depth: usize) -> Option<()> {
        self.step()?;
        let kind = kind_of(value);
        let raw = text(value, "Raw");
        let definition = expected.and_then(|expected| self.schema.types.get(expected.inner()));
        if depth > DEPTH_MAX || (kind == kinds::OBJECT && !has_unique_fields(value)) {
            return None;
        }
        if kind == kinds::VARIABLE {
            return self.variable(raw, expected, has_default);
        }
        for child in list(value, "Children") {
            let inner = child.member("Value")?;
            if kind == kinds::OBJECT {
                let field = definition.and_then(|definition| find(&definition.fields, text(child, "Name")));
                self.value(inner, field.map(|it| &it.kind), field.is_some_and(Field::has_default), depth + 1)?;
            } else {
                self.value(inner, expected.and_then(|expected| expected.item.as_deref()), false, depth + 1)?;
            }
        }
        let (Some(expected), Some(definition)) = (expected, definition) else { return Some(()) };
        let is_one_of = |names: &[&str]| names.contains(&definition.name.as_str());
        if kind == kinds::NULL {
            return (!expected.is_required).then_some(());
        }
        if definition.kind == "SCALAR" && !is_one_of(&["Int", "Float", "String", "Boolean", "ID"]) {
            return Some(());
        }
        let is_valid = match kind {
            kinds::LIST => expected.item.is_some() && list(value, "Children").iter().all(numbers_fit),
            kinds::INT => is_one_of(&["Int", "Float", "ID"]) && raw.parse::<i64>().is_ok(),
            kinds::FLOAT => is_one_of(&["Float"]) && raw.parse::<f64>().is_ok_and(f64::is_finite),
            kinds::TEXT | kinds::BLOCK => is_one_of(&["String", "ID"]),
            kinds::BOOLEAN => is_one_of(&["Boolean"]),
            kinds::ENUM => {
                definition.kind == "ENUM"
                    && definition.enum_values.iter().any(|enum_value| text(enum_value, "Name") == raw)
            }
            _ => self.is_object_valid(value, definition),
        };
        is_valid.then_some(())
    }

    fn is_object_valid(&self, value: &Value, definition: &Definition) -> bool {
        let children = list(value, "Children");
        let has = |name: &str| children.iter().any(|child| text(child, "Name") == name);
        let is_single = |value: &Value| {
            let is_required = |variable: &Value| {
                text(variable, "Variable") != text(value, "Raw")
                    || variable.member("Type").is_none_or(|kind| Type::new(kind).is_required)
            };
            match kind_of(value) {
                kinds::NULL => false,
                kinds::VARIABLE => self.variables.unwrap_or_default().iter().all(is_required),
                _ => true,
            }
        };
        let is_one_of = definition.directives.iter().any(|directive| text(directive, "Name") == "oneOf");
        definition.fields.iter().all(|field| !field.is_mandatory() || has(&field.name))
            && children.iter().all(|child| find(&definition.fields, text(child, "Name")).is_some())
            && (!is_one_of || (children.len() == 1 && children[0].member("Value").is_some_and(is_single)))
            && children.iter().all(numbers_fit)
    }

    fn variable(&mut self, name: &'a str, expected: Option<&Type>, has_default: bool) -> Option<()> {
        // A fragment's variables are checked with each operation that spreads it.
        let Some(variables) = self.variables else { return Some(()) };
        let variable = variables.iter().find(|variable| text(variable, "Variable") == name)?;
        self.used_variables.insert(name);
        let Some(expected) = expected else { return Some(()) };
        let default = variable.member("DefaultValue").filter(|value| value.object().is_some());
        let has_default = has_default || default.is_some_and(|default| kind_of(default) != kinds::NULL);
        let expected = Type { is_required: expected.is_required && !has_default, ..expected.clone() };
        Type::new(variable.member("Type")?).is_assignable_to(&expected).then_some(())
    }

    fn selections(&mut self, selections: &'a [Value], parent: Option<&'a Definition>, depth: usize) -> Option<()> {
        if depth > DEPTH_MAX {
            return None;
        }
        for selection in selections {
            self.step()?;
            let directives = list(selection, "Directives");
            if selection.member("Alias").is_some() {
                self.field(selection, parent, depth)?;
            } else if let Some(condition) = selection.member("TypeCondition").and_then(Value::text) {
                let inner = if condition.is_empty() { parent } else { Some(self.schema.types.get(condition)?) };
                let is_valid = condition.is_empty()
                    || inner.is_some_and(|it| it.is_composite()) && self.types_overlap(parent, condition);
                is_valid.then_some(())?;
                self.directives(directives, "INLINE_FRAGMENT")?;
                self.selections(list(selection, "SelectionSet"), inner, depth + 1)?;
            } else {
                let name = text(selection, "Name");
                let fragment = *self.fragments.get(name)?;
                let condition = text(fragment, "TypeCondition");
                self.directives(directives, "FRAGMENT_SPREAD")?;
                self.used_fragments.insert(name);
                if self.visited.insert(name) {
                    self.directives(list(fragment, "Directives"), "FRAGMENT_DEFINITION")?;
                    let inner = self.schema.types.get(condition);
                    self.selections(list(fragment, "SelectionSet"), inner, depth + 1)?;
                }
                self.types_overlap(parent, condition).then_some(())?;
            }
        }
        self.can_merge(&[(selections, parent)], false, 0)
    }

    fn field(&mut self, field: &'a Value, parent: Option<&'a Definition>, depth: usize) -> Option<()> {
        let name = text(field, "Name");
        let selections = list(field, "SelectionSet");
        let definition = parent.and_then(|parent| find(&parent.fields, name));
        let kind = self.field_type(name, parent);
        if let Some(definition) = definition {
            self.arguments(list(field, "Arguments"), &definition.arguments)?;
        } else if parent.is_some() && name != "__typename" {
            return None;
        } else {
            (kind.is_none() || list(field, "Arguments").is_empty()).then_some(())?;
            for argument in list(field, "Arguments") {
                self.value(argument.member("Value")?, None, false, 0)?;
            }
        }
        let inner = kind.and_then(|kind| self.schema.types.get(kind.inner()));
        self.directives(list(field, "Directives"), "FIELD")?;
        self.selections(selections, inner, depth + 1)?;
        let is_valid = inner.is_none_or(|inner| inner.is_leaf() == selections.is_empty())
            && !(matches!(name, "__schema" | "__type") && self.is_too_deep(field, 0, &mut BTreeSet::new()));
        is_valid.then_some(())
    }

    fn field_type(&self, name: &str, parent: Option<&Definition>) -> Option<Type> {
        if name == "__typename" {
            return Some(Type::named("String", false));
        }
        find(&parent?.fields, name).map(|field| field.kind.clone())
    }

    fn is_too_deep(&self, selection: &'a Value, depth: usize, visited: &mut BTreeSet<(&'a str, usize)>) -> bool {
        let name = text(selection, "Name");
        let is_field = selection.member("Alias").is_some();
        let is_list = matches!(name, "fields" | "interfaces" | "possibleTypes" | "inputFields");
        let depth = depth + usize::from(is_field && is_list);
        if depth >= INTROSPECTION_DEPTH_MAX {
            return true;
        }
        let is_spread = !is_field && selection.member("TypeCondition").is_none();
        let inner = match self.fragments.get(name).filter(|_| is_spread) {
            Some(_) if !visited.insert((name, depth)) => return false,
            Some(fragment) => *fragment,
            None => selection,
        };
        list(inner, "SelectionSet").iter().any(|selection| self.is_too_deep(selection, depth, visited))
    }

    /// Whether the two types have a possible type in common.
    fn types_overlap(&self, parent: Option<&Definition>, name: &str) -> bool {
        let is_composite = self.schema.types.get(name).is_some_and(Definition::is_composite);
        let Some(parent) = parent.filter(|parent| parent.is_composite() && is_composite) else { return true };
        let possible = |name: &str| self.schema.possible.get(name).map_or(&[][..], Vec::as_slice);
        let own = [parent.name.clone()];
        let parents = if parent.kind == "OBJECT" { &own } else { possible(&parent.name) };
        parents.iter().any(|parent| possible(name).contains(parent))
    }

    /// Fields with the same response name must be identical, or have the same shape if they are mutually exclusive.
    fn can_merge(
        &mut self,
        sets: &[(&'a [Value], Option<&'a Definition>)],
        are_exclusive: bool,
        depth: usize,
    ) -> Option<()> {
        if depth > DEPTH_MAX {
            return None;
        }
        let mut fields: BTreeMap<&str, Vec<Selected<'a>>> = BTreeMap::new();
        let mut visited = BTreeSet::new();
        for (selections, parent) in sets {
            self.collect(selections, *parent, &mut fields, &mut visited)?;
        }
        for same_name in fields.values() {
            for (index, one) in same_name.iter().enumerate() {
                for other in &same_name[index + 1..] {
                    self.step()?;
                    if std::ptr::eq(one.field, other.field) {
                        continue;
                    }
                    let are_exclusive = are_exclusive
                        || (one.parent.name != other.parent.name
                            && one.parent.kind == "OBJECT"
                            && other.parent.kind == "OBJECT"
                            && one.kind.is_some()
                            && other.kind.is_some());
                    let is_same = text(one.field, "Name") == text(other.field, "Name")
                        && have_same_arguments(one.field, other.field);
                    let has_same_shape = match (&one.kind, &other.kind) {
                        (Some(one), Some(other)) => self.have_same_shape(one, other),
                        _ => true,
                    };
                    ((are_exclusive || is_same) && has_same_shape).then_some(())?;
                    let inner = |selected: &Selected<'a>| {
                        let kind = selected.kind.as_ref().and_then(|kind| self.schema.types.get(kind.inner()));
                        (list(selected.field, "SelectionSet"), kind)
                    };
                    let sets = [inner(one), inner(other)];
                    if sets.iter().all(|(selections, _)| !selections.is_empty()) {
                        self.can_merge(&sets, are_exclusive, depth + 1)?;
                    }
                }
            }
        }
        Some(())
    }

    fn collect(
        &mut self,
        selections: &'a [Value],
        parent: Option<&'a Definition>,
        fields: &mut BTreeMap<&'a str, Vec<Selected<'a>>>,
        visited: &mut BTreeSet<&'a str>,
    ) -> Option<()> {
        for selection in selections {
            self.step()?;
            let name = text(selection, "Name");
            if let Some(alias) = selection.member("Alias").and_then(Value::text) {
                let Some(parent) = parent else { continue };
                let kind = self.field_type(name, Some(parent));
                let name = if alias.is_empty() { name } else { alias };
                fields.entry(name).or_default().push(Selected { field: selection, parent, kind });
            } else if let Some(condition) = selection.member("TypeCondition").and_then(Value::text) {
                let inner = if condition.is_empty() { parent } else { self.schema.types.get(condition) };
                self.collect(list(selection, "SelectionSet"), inner, fields, visited)?;
            } else if let Some(fragment) = self.fragments.get(name).copied()
                && visited.insert(name)
            {
                let inner = self.schema.types.get(text(fragment, "TypeCondition"));
                self.collect(list(fragment, "SelectionSet"), inner, fields, visited)?;
            }
        }
        Some(())
    }

    fn have_same_shape(&self, one: &Type, other: &Type) -> bool {
        if one.is_required != other.is_required {
            return false;
        }
        match (&one.item, &other.item) {
            (Some(one), Some(other)) => self.have_same_shape(one, other),
            (None, None) => {
                let is_leaf = |kind: &Type| self.schema.types.get(&kind.name).is_some_and(Definition::is_leaf);
                one.name == other.name || !(is_leaf(one) || is_leaf(other))
            }
            _ => false,
        }
    }
}

/// Whether all numbers in a list or object fit in 64 bits.
fn numbers_fit(child: &Value) -> bool {
    let Some(value) = child.member("Value") else { return true };
    let raw = text(value, "Raw");
    match kind_of(value) {
        kinds::INT => raw.parse::<i64>().is_ok(),
        kinds::FLOAT => raw.parse::<f64>().is_ok_and(f64::is_finite),
        _ => list(value, "Children").iter().all(numbers_fit),
    }
}

fn have_same_arguments(one: &Value, other: &Value) -> bool {
    let one = list(one, "Arguments");
    let other = list(other, "Arguments");
    let is_same = |one: &Value, other: &Value| {
        let values = one.member("Value").zip(other.member("Value"));
        text(one, "Name") == text(other, "Name") && values.is_some_and(|(one, other)| are_same(one, other))
    };
    one.len() == other.len() && one.iter().all(|one| other.iter().any(|other| is_same(one, other)))
}

fn are_same(one: &Value, other: &Value) -> bool {
    let children = |value| {
        let mut children: Vec<&Value> = list(value, "Children").iter().collect();
        if kind_of(value) == kinds::OBJECT {
            children.sort_by_key(|child| text(child, "Name"));
        }
        children
    };
    let inner = children(one);
    let others = children(other);
    let is_same = |(one, other): (&&Value, &&Value)| {
        let values = one.member("Value").zip(other.member("Value"));
        text(one, "Name") == text(other, "Name") && values.is_some_and(|(one, other)| are_same(one, other))
    };
    kind_of(one) == kind_of(other)
        && text(one, "Raw") == text(other, "Raw")
        && inner.len() == others.len()
        && inner.iter().zip(&others).all(is_same)
}
