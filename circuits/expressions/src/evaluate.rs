//! Evaluates compiled nodes. The compiler limits their depth, which bounds the recursion.

use std::sync::Arc;

use crate::{
    EvalError, Event, Key, Type, Value,
    event::Field,
    exact::Exact,
    functions::{Form, Overload},
    meter::Meter,
    node::{Body, Call, Loop, Node},
    pattern::Pattern,
    tagged,
    value::Map,
};

pub(crate) struct Evaluator<'a> {
    event: &'a Event<'a>,
    locals: Vec<Value>,
    meter: Meter,
    /// See [`crate::Expression::with_rounded_numbers`].
    pub rounds_numbers: bool,
    /// Whether every use of the payload fails.
    pub hides_payload: bool,
    /// See [`tagged`]. Never set for edges and filters, which must give the same results in every version.
    decodes_tags: bool,
}

impl<'a> Evaluator<'a> {
    /// `locals` are the variables in the outermost scope.
    pub(crate) fn new(event: &'a Event<'a>, locals: Vec<Value>) -> Self {
        Self { event, locals, meter: Meter::new(), rounds_numbers: false, hides_payload: false, decodes_tags: false }
    }

    pub(crate) fn for_score(event: &'a Event<'a>, locals: Vec<Value>) -> Self {
        Self { decodes_tags: true, ..Self::new(event, locals) }
    }

    pub(crate) fn value(&mut self, node: &Node) -> Result<Value, EvalError> {
        self.meter.step(1)?;
        match node {
            Node::Value(value) => Ok(value.clone()),
            Node::Data | Node::Event(Field::Payload) | Node::HasEvent(Field::Payload) if self.hides_payload => {
                Err(EvalError::new("the payload is unknown"))
            }
            Node::Event(field) => field.of(self.event),
            Node::HasEvent(field) => Ok(Value::Bool(field.is_present_in(self.event))),
            Node::Data if self.rounds_numbers => self.event.rounded_data().clone(),
            Node::Data => self.event.data().clone(),
            Node::Local(index) => Ok(self.locals[*index].clone()),
            Node::Select(from, name) => self.select(from, name),
            Node::Has(from, name) => self.has(from, name),
            Node::List(elements) => self.list(elements),
            Node::Map(entries) => self.map(entries),
            Node::And(sides) => self.short_circuit(sides, false),
            Node::Or(sides) => self.short_circuit(sides, true),
            Node::If(branches) => {
                let [condition, then, otherwise] = &**branches;
                let is_met = self.condition(condition)?;
                self.value(if is_met { then } else { otherwise })
            }
            Node::Matches(it) => self.matches(&it.0, &it.1),
            Node::Call(call) => self.call(call),
            Node::Loop(it) => self.run_loop(it),
            Node::EvalError(reason) => Err(EvalError(reason.clone())),
        }
    }

    /// Evaluates `from`, in order to look up its field `name`.
    fn owner_of(&mut self, from: &Node, name: &Key) -> Result<Value, EvalError> {
        let value = self.value(from)?;
        if self.decodes_tags { tagged::for_field(value, name, &mut self.meter) } else { Ok(value) }
    }

    fn select(&mut self, from: &Node, name: &Key) -> Result<Value, EvalError> {
        match self.owner_of(from, name)? {
            Value::Map(map) => map.get(name).cloned().ok_or_else(|| EvalError(format!("no such field {name}"))),
            other => Err(no_fields(&other, name)),
        }
    }

    fn has(&mut self, from: &Node, name: &Key) -> Result<Value, EvalError> {
        match self.owner_of(from, name)? {
            Value::Map(map) => Ok(Value::Bool(map.contains_key(name))),
            other => Err(no_fields(&other, name)),
        }
    }

    fn list(&mut self, elements: &[Node]) -> Result<Value, EvalError> {
        self.meter.allocate(elements.len() * Value::SIZE)?;
        let elements = elements.iter().map(|element| self.value(element)).collect::<Result<Vec<_>, _>>()?;
        Ok(Value::List(Arc::new(elements)))
    }

    fn map(&mut self, entries: &[(Node, Node)]) -> Result<Value, EvalError> {
        self.meter.allocate(entries.len() * size_of::<(Key, Value)>())?;
        let mut map = Map::with_capacity(entries.len());
        for (key, value) in entries {
            let key = self.value(key)?;
            let key = Key::of(&key)
                .ok_or_else(|| EvalError(format!("{} cannot be a map key", key.type_of().with_article())))?;
            self.meter.read(key.size())?;
            if map.contains_key(&key) {
                return Err(EvalError(format!("duplicate map key {key}")));
            }
            map.insert(key, self.value(value)?);
        }
        Ok(Value::Map(Arc::new(map)))
    }

    /// A false operand decides `&&` and a true one decides `||`, even if the other operand fails.
    fn short_circuit(&mut self, [one, two]: &[Node; 2], decisive: bool) -> Result<Value, EvalError> {
        let one = self.condition(one);
        match &one {
            Ok(value) if *value == decisive => return Ok(Value::Bool(decisive)),
            Err(failure) if self.meter.is_exhausted() => return Err(failure.clone()),
            _ => {}
        }
        match self.condition(two) {
            Ok(value) if value == decisive => Ok(Value::Bool(decisive)),
            two => one.and(two).map(Value::Bool),
        }
    }

    fn condition(&mut self, node: &Node) -> Result<bool, EvalError> {
        match self.value(node)? {
            Value::Bool(value) => Ok(value),
            other => Err(EvalError(format!("a condition must be a bool, got {}", other.type_of().with_article()))),
        }
    }

    fn matches(&mut self, text: &Node, pattern: &Pattern) -> Result<Value, EvalError> {
        match self.value(text)? {
            Value::String(text) => {
                self.meter.read(text.len())?;
                Ok(Value::Bool(pattern.is_match(&text)))
            }
            other => Err(EvalError(format!("matches() needs a string, got {}", other.type_of().with_article()))),
        }
    }

    fn call(&mut self, call: &Call) -> Result<Value, EvalError> {
        match &*call.arguments {
            [one] => {
                let arguments = [self.value(one)?];
                self.apply(call, &arguments)
            }
            [one, two] => {
                let arguments = [self.value(one)?, self.value(two)?];
                self.apply(call, &arguments)
            }
            more => {
                let arguments = more.iter().map(|argument| self.value(argument)).collect::<Result<Vec<_>, _>>()?;
                self.apply(call, &arguments)
            }
        }
    }

    fn apply(&mut self, call: &Call, arguments: &[Value]) -> Result<Value, EvalError> {
        let plain;
        let arguments = if self.decodes_tags && arguments.iter().any(tagged::is_tagged) {
            plain = tagged::for_call(call.overloads[0].name, arguments, &mut self.meter)?;
            &plain[..]
        } else {
            arguments
        };
        let types = arguments.iter().map(Value::type_of);
        match call.overloads.iter().find(|overload| overload.accepts(types.clone())) {
            Some(overload) if arguments.iter().any(|argument| matches!(argument, Value::Exact(_))) => {
                self.apply_exact(call, overload, arguments)
            }
            Some(overload) => (overload.run)(arguments, &mut self.meter),
            None => Err(EvalError(call.overloads[0].mismatch_message(&types.collect::<Vec<_>>()))),
        }
    }

    /// Calls a function with at least one exact number, and rounds that only if the function needs a double.
    fn apply_exact(&mut self, call: &Call, overload: &Overload, arguments: &[Value]) -> Result<Value, EvalError> {
        let mixed = call.overloads.iter().find(|overload| overload.form == Form::Mixed);
        let result = match (overload.name, arguments, mixed) {
            ("-_", [Value::Exact(number)], _) => return number.negated(&mut self.meter),
            ("string", [Value::Exact(number)], _) => {
                self.meter.allocate(number.text().len())?;
                return Ok(number.text().into());
            }
            (_, _, Some(mixed)) => (mixed.run)(arguments, &mut self.meter)?,
            _ if overload.parameters.contains(&Type::Double) => {
                let rounded = |argument: &Value| match argument {
                    Value::Exact(number) => Value::Double(number.to_double()),
                    other => other.clone(),
                };
                (overload.run)(&arguments.iter().map(rounded).collect::<Vec<_>>(), &mut self.meter)?
            }
            _ => return (overload.run)(arguments, &mut self.meter),
        };
        Ok(if let Value::Double(double) = result { Exact::computed(double) } else { result })
    }

    fn run_loop(&mut self, it: &Loop) -> Result<Value, EvalError> {
        let range = self.value(&it.range)?;
        let range = if self.decodes_tags { tagged::plain(&range, None, &mut self.meter)? } else { range };
        let slot = self.locals.len();
        self.locals.push(Value::Null);
        let result = match &range {
            Value::List(list) => self.iterate(list.iter().cloned(), slot, &it.body),
            Value::Map(map) => self.iterate(map.keys().map(Key::to_value), slot, &it.body),
            other => Err(EvalError(format!("cannot iterate over {}", other.type_of().with_article()))),
        };
        self.locals.truncate(slot);
        result
    }

    fn iterate(&mut self, elements: impl Iterator<Item = Value>, slot: usize, body: &Body) -> Result<Value, EvalError> {
        match body {
            Body::All(condition) => self.find(elements, slot, condition, false),
            Body::Exists(condition) => self.find(elements, slot, condition, true),
            Body::ExistsOne(condition) => {
                let mut count = 0;
                for element in elements {
                    self.locals[slot] = element;
                    count += usize::from(self.condition(condition)?);
                }
                Ok(Value::Bool(count == 1))
            }
            Body::Map(transform, condition) => {
                let mut list = Vec::new();
                for element in elements {
                    self.locals[slot] = element;
                    if condition.as_ref().map_or(Ok(true), |condition| self.condition(condition))? {
                        self.meter.allocate(Value::SIZE)?;
                        list.push(self.value(transform)?);
                    }
                }
                Ok(Value::List(Arc::new(list)))
            }
        }
    }

    /// Evaluates `all` or `exists`. An element whose condition equals `wanted` decides, even if other elements fail.
    fn find(
        &mut self,
        elements: impl Iterator<Item = Value>,
        slot: usize,
        condition: &Node,
        wanted: bool,
    ) -> Result<Value, EvalError> {
        let mut otherwise = Ok(Value::Bool(!wanted));
        for element in elements {
            self.locals[slot] = element;
            match self.condition(condition) {
                Ok(is_met) if is_met == wanted => return Ok(Value::Bool(wanted)),
                Ok(_) => {}
                Err(failure) if self.meter.is_exhausted() => return Err(failure),
                Err(failure) => otherwise = otherwise.and(Err(failure)),
            }
        }
        otherwise
    }
}

fn no_fields(value: &Value, name: &Key) -> EvalError {
    EvalError(format!("{} has no field {name}", value.type_of().with_article()))
}
