//! The table of all operators and functions, shared by the type checker and the evaluator.

use std::{
    cmp::Ordering,
    ops::{Add, Div, Mul, Sub},
    sync::Arc,
};

use time::UtcDateTime;

use crate::{
    EvalError, Key, Type, Value,
    error::quoted,
    meter::Meter,
    number::{Number, division_by_zero, mixed_arithmetic, overflow, write_double},
    time::{Duration, format_timestamp, local, parse_timestamp, timestamp},
    value::Map,
};

type Outcome = Result<Value, EvalError>;

/// One signature of a function or operator, with its implementation.
pub(crate) struct Overload {
    pub name: &'static str,
    pub form: Form,
    /// The parameter types. `Dyn` accepts any value.
    pub parameters: &'static [Type],
    pub returns: Type,
    pub run: fn(&[Value], &mut Meter) -> Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// `size(text)`, and operators.
    Function,
    /// `text.contains(part)`
    Method,
    /// Both.
    Either,
    /// An operator on different numeric types. At least one operand must be dynamic.
    Mixed,
}

impl Overload {
    pub(crate) fn accepts(&self, types: impl ExactSizeIterator<Item = Type>) -> bool {
        let parameters = |(parameters, given): (&Type, Type)| match self.form {
            Form::Mixed => given.is_number() || given == Type::Dyn,
            _ => parameters.is_compatible_with(given),
        };
        self.parameters.len() == types.len() && self.parameters.iter().zip(types).all(parameters)
    }

    /// The error message for arguments that match no overload of this name.
    pub(crate) fn mismatch_message(&self, types: &[Type]) -> String {
        let arguments = |types: &[Type]| types.iter().map(Type::to_string).collect::<Vec<_>>().join(", ");
        let call = match (self.name, types) {
            ("_[_]", [from, index]) => format!("{from}[{index}]"),
            ("@in", [one, two]) => format!("{one} in {two}"),
            (name, [one, two]) if name.starts_with('_') => format!("{one} {} {two}", name.trim_matches('_')),
            (name, [one]) if name.ends_with('_') => format!("{}{one}", name.trim_matches('_')),
            (name, [target, rest @ ..]) if self.form == Form::Method => format!("{target}.{name}({})", arguments(rest)),
            (name, types) => format!("{name}({})", arguments(types)),
        };
        format!("no matching overload for {call}")
    }
}

/// Whether `operator` can compare these types. The table cannot express this, because its comparisons accept any type.
pub(crate) fn are_comparable(operator: &str, one: Type, two: Type) -> bool {
    let are_alike = one.is_compatible_with(two) || one.is_number() && two.is_number();
    let has_order = |kind| !matches!(kind, Type::Null | Type::List | Type::Map | Type::Type);
    match operator {
        "_==_" | "_!=_" => are_alike,
        "_<_" | "_<=_" | "_>_" | "_>=_" => are_alike && has_order(one) && has_order(two),
        _ => true,
    }
}

macro_rules! argument {
    ($name:ident Dyn) => {
        $name
    };
    ($name:ident $type:ident) => {
        Value::$type($name)
    };
}

/// `form "name" (argument: Type, ...) -> Type { ... }`
macro_rules! overloads {
    (|$meter:ident| $($form:ident $name:literal ($($argument:ident: $type:ident),*) -> $returns:ident $body:block)*) => {
        &[$(Overload {
            name: $name,
            form: Form::$form,
            parameters: &[$(Type::$type),*],
            returns: Type::$returns,
            run: |arguments, $meter| {
                let _ = &$meter;
                let [$(argument!($argument $type)),*] = arguments else { unreachable!("argument types are checked before the call") };
                $body
            },
        }),*]
    };
}

pub(crate) static OVERLOADS: &[Overload] = overloads! { |meter|
    Function "-_" (a: Int) -> Int { int(a.checked_neg()) }
    Function "-_" (a: Double) -> Double { Ok(Value::Double(-a)) }
    Function "!_" (a: Bool) -> Bool { Ok(Value::Bool(!a)) }

    Function "_+_" (a: Int, b: Int) -> Int { int(a.checked_add(*b)) }
    Function "_+_" (a: Uint, b: Uint) -> Uint { uint(a.checked_add(*b)) }
    Function "_+_" (a: Double, b: Double) -> Double { Ok(Value::Double(a + b)) }
    Function "_+_" (a: String, b: String) -> String { join_text(a, b, meter) }
    Function "_+_" (a: Bytes, b: Bytes) -> Bytes { join_bytes(a, b, meter) }
    Function "_+_" (a: List, b: List) -> List { join_lists(a, b, meter) }
    Function "_+_" (a: Timestamp, b: Duration) -> Timestamp { add_nanoseconds(a, b.0.into()) }
    Function "_+_" (a: Duration, b: Timestamp) -> Timestamp { add_nanoseconds(b, a.0.into()) }
    Function "_+_" (a: Duration, b: Duration) -> Duration { duration(i128::from(a.0) + i128::from(b.0)) }
    Mixed "_+_" (a: Dyn, b: Dyn) -> Dyn { mixed_arithmetic(a, b, i128::checked_add, Some(f64::add), overflow) }

    Function "_-_" (a: Int, b: Int) -> Int { int(a.checked_sub(*b)) }
    Function "_-_" (a: Uint, b: Uint) -> Uint { uint(a.checked_sub(*b)) }
    Function "_-_" (a: Double, b: Double) -> Double { Ok(Value::Double(a - b)) }
    Function "_-_" (a: Timestamp, b: Timestamp) -> Duration {
        duration(a.unix_timestamp_nanos() - b.unix_timestamp_nanos())
    }
    Function "_-_" (a: Timestamp, b: Duration) -> Timestamp { add_nanoseconds(a, -i128::from(b.0)) }
    Function "_-_" (a: Duration, b: Duration) -> Duration { duration(i128::from(a.0) - i128::from(b.0)) }
    Mixed "_-_" (a: Dyn, b: Dyn) -> Dyn { mixed_arithmetic(a, b, i128::checked_sub, Some(f64::sub), overflow) }

    Function "_*_" (a: Int, b: Int) -> Int { int(a.checked_mul(*b)) }
    Function "_*_" (a: Uint, b: Uint) -> Uint { uint(a.checked_mul(*b)) }
    Function "_*_" (a: Double, b: Double) -> Double { Ok(Value::Double(a * b)) }
    Mixed "_*_" (a: Dyn, b: Dyn) -> Dyn { mixed_arithmetic(a, b, i128::checked_mul, Some(f64::mul), overflow) }

    Function "_/_" (a: Int, b: Int) -> Int { if *b == 0 { Err(division_by_zero()) } else { int(a.checked_div(*b)) } }
    Function "_/_" (a: Uint, b: Uint) -> Uint { a.checked_div(*b).map(Value::Uint).ok_or_else(division_by_zero) }
    Function "_/_" (a: Double, b: Double) -> Double { Ok(Value::Double(a / b)) }
    Mixed "_/_" (a: Dyn, b: Dyn) -> Dyn { mixed_arithmetic(a, b, i128::checked_div, Some(f64::div), division_by_zero) }

    Function "_%_" (a: Int, b: Int) -> Int { if *b == 0 { Err(division_by_zero()) } else { int(a.checked_rem(*b)) } }
    Function "_%_" (a: Uint, b: Uint) -> Uint { a.checked_rem(*b).map(Value::Uint).ok_or_else(division_by_zero) }
    Mixed "_%_" (a: Dyn, b: Dyn) -> Dyn { mixed_arithmetic(a, b, i128::checked_rem, None, division_by_zero) }

    Function "_==_" (a: Dyn, b: Dyn) -> Bool { Ok(Value::Bool(a.equals(b, meter)?)) }
    Function "_!=_" (a: Dyn, b: Dyn) -> Bool { Ok(Value::Bool(!a.equals(b, meter)?)) }
    Function "_<_" (a: Dyn, b: Dyn) -> Bool { Ok(Value::Bool(a.order(b, meter)?.is_some_and(Ordering::is_lt))) }
    Function "_<=_" (a: Dyn, b: Dyn) -> Bool { Ok(Value::Bool(a.order(b, meter)?.is_some_and(Ordering::is_le))) }
    Function "_>_" (a: Dyn, b: Dyn) -> Bool { Ok(Value::Bool(a.order(b, meter)?.is_some_and(Ordering::is_gt))) }
    Function "_>=_" (a: Dyn, b: Dyn) -> Bool { Ok(Value::Bool(a.order(b, meter)?.is_some_and(Ordering::is_ge))) }

    Function "_[_]" (list: List, index: Dyn) -> Dyn { element(list, index) }
    Function "_[_]" (map: Map, key: Dyn) -> Dyn { find(map, key, meter)?.cloned().ok_or_else(|| no_key(key)) }
    Function "@in" (value: Dyn, list: List) -> Bool {
        for element in list.iter() {
            if element.equals(value, meter)? {
                return Ok(Value::Bool(true));
            }
        }
        Ok(Value::Bool(false))
    }
    Function "@in" (key: Dyn, map: Map) -> Bool { Ok(Value::Bool(find(map, key, meter)?.is_some())) }

    Either "size" (text: String) -> Int { meter.read(text.len())?; Ok(count(text.chars().count())) }
    Either "size" (bytes: Bytes) -> Int { Ok(count(bytes.len())) }
    Either "size" (list: List) -> Int { Ok(count(list.len())) }
    Either "size" (map: Map) -> Int { Ok(count(map.len())) }
    Method "contains" (text: String, part: String) -> Bool {
        meter.read(text.len() + part.len())?;
        Ok(Value::Bool(text.contains(&**part)))
    }
    Method "startsWith" (text: String, start: String) -> Bool {
        meter.read(start.len().min(text.len()))?;
        Ok(Value::Bool(text.starts_with(&**start)))
    }
    Method "endsWith" (text: String, end: String) -> Bool {
        meter.read(end.len().min(text.len()))?;
        Ok(Value::Bool(text.ends_with(&**end)))
    }

    Function "bool" (a: Bool) -> Bool { Ok(Value::Bool(*a)) }
    Function "bool" (text: String) -> Bool {
        match &**text {
            "1" | "t" | "true" | "TRUE" | "True" => Ok(Value::Bool(true)),
            "0" | "f" | "false" | "FALSE" | "False" => Ok(Value::Bool(false)),
            _ => Err(conversion_error(text, Type::Bool)),
        }
    }
    Function "bytes" (a: Bytes) -> Bytes { Ok(Value::Bytes(a.clone())) }
    Function "bytes" (text: String) -> Bytes { meter.allocate(text.len())?; Ok(Value::Bytes(text.as_bytes().into())) }
    Function "double" (a: Double) -> Double { Ok(Value::Double(*a)) }
    Function "double" (a: Int) -> Double { Ok(Value::Double(*a as f64)) }
    Function "double" (a: Uint) -> Double { Ok(Value::Double(*a as f64)) }
    Function "double" (text: String) -> Double {
        meter.read(text.len())?;
        text.parse().map(Value::Double).map_err(|_| conversion_error(text, Type::Double))
    }
    Function "int" (a: Int) -> Int { Ok(Value::Int(*a)) }
    Function "int" (a: Uint) -> Int { int((*a).try_into().ok()) }
    Function "int" (a: Double) -> Int {
        let integer = Number::Double(a.trunc()).as_integer().filter(|integer| *integer > i64::MIN.into());
        int(integer.and_then(|integer| integer.try_into().ok()))
    }
    Function "int" (text: String) -> Int {
        meter.read(text.len())?;
        text.parse().map(Value::Int).map_err(|_| conversion_error(text, Type::Int))
    }
    Function "int" (a: Timestamp) -> Int { Ok(Value::Int(a.unix_timestamp())) }
    Function "uint" (a: Uint) -> Uint { Ok(Value::Uint(*a)) }
    Function "uint" (a: Int) -> Uint { uint((*a).try_into().ok()) }
    Function "uint" (a: Double) -> Uint {
        uint(Number::Double(a.trunc()).as_integer().and_then(|integer| integer.try_into().ok()))
    }
    Function "uint" (text: String) -> Uint {
        meter.read(text.len())?;
        text.parse().map(Value::Uint).map_err(|_| conversion_error(text, Type::Uint))
    }
    Function "string" (a: String) -> String { Ok(Value::String(a.clone())) }
    Function "string" (a: Bool) -> String { Ok(a.to_string().into()) }
    Function "string" (a: Int) -> String { Ok(a.to_string().into()) }
    Function "string" (a: Uint) -> String { Ok(a.to_string().into()) }
    Function "string" (a: Double) -> String { Ok(write_double(*a).into()) }
    Function "string" (bytes: Bytes) -> String {
        meter.allocate(bytes.len())?;
        str::from_utf8(bytes).map(Value::from).map_err(|_| EvalError::new("the bytes are not UTF-8"))
    }
    Function "string" (a: Timestamp) -> String { Ok(format_timestamp(*a).into()) }
    Function "string" (a: Duration) -> String { Ok(a.to_string().into()) }
    Function "timestamp" (a: Timestamp) -> Timestamp { Ok(Value::Timestamp(*a)) }
    Function "timestamp" (text: String) -> Timestamp {
        meter.read(text.len())?;
        parse_timestamp(text).map(Value::Timestamp)
    }
    Function "timestamp" (seconds: Int) -> Timestamp {
        timestamp(i128::from(*seconds) * 1_000_000_000).map(Value::Timestamp)
    }
    Function "duration" (a: Duration) -> Duration { Ok(Value::Duration(*a)) }
    Function "duration" (text: String) -> Duration {
        meter.read(text.len())?;
        Duration::parse(text).map(Value::Duration)
    }
    Function "dyn" (a: Dyn) -> Dyn { Ok(a.clone()) }
    Function "type" (a: Dyn) -> Type { Ok(Value::Type(a.type_of())) }

    Method "getFullYear" (a: Timestamp) -> Int { Ok(Value::Int(a.year().into())) }
    Method "getFullYear" (a: Timestamp, zone: String) -> Int { Ok(Value::Int(local(*a, zone)?.year().into())) }
    Method "getMonth" (a: Timestamp) -> Int { Ok(Value::Int(i64::from(u8::from(a.month())) - 1)) }
    Method "getMonth" (a: Timestamp, zone: String) -> Int {
        Ok(Value::Int(i64::from(u8::from(local(*a, zone)?.month())) - 1))
    }
    Method "getDate" (a: Timestamp) -> Int { Ok(Value::Int(a.day().into())) }
    Method "getDate" (a: Timestamp, zone: String) -> Int { Ok(Value::Int(local(*a, zone)?.day().into())) }
    Method "getDayOfMonth" (a: Timestamp) -> Int { Ok(Value::Int(i64::from(a.day()) - 1)) }
    Method "getDayOfMonth" (a: Timestamp, zone: String) -> Int {
        Ok(Value::Int(i64::from(local(*a, zone)?.day()) - 1))
    }
    Method "getDayOfWeek" (a: Timestamp) -> Int { Ok(Value::Int(a.weekday().number_days_from_sunday().into())) }
    Method "getDayOfWeek" (a: Timestamp, zone: String) -> Int {
        Ok(Value::Int(local(*a, zone)?.weekday().number_days_from_sunday().into()))
    }
    Method "getDayOfYear" (a: Timestamp) -> Int { Ok(Value::Int(i64::from(a.ordinal()) - 1)) }
    Method "getDayOfYear" (a: Timestamp, zone: String) -> Int {
        Ok(Value::Int(i64::from(local(*a, zone)?.ordinal()) - 1))
    }
    Method "getHours" (a: Timestamp) -> Int { Ok(Value::Int(a.hour().into())) }
    Method "getHours" (a: Timestamp, zone: String) -> Int { Ok(Value::Int(local(*a, zone)?.hour().into())) }
    Method "getHours" (a: Duration) -> Int { Ok(Value::Int(a.seconds() / 3600)) }
    Method "getMinutes" (a: Timestamp) -> Int { Ok(Value::Int(a.minute().into())) }
    Method "getMinutes" (a: Timestamp, zone: String) -> Int { Ok(Value::Int(local(*a, zone)?.minute().into())) }
    Method "getMinutes" (a: Duration) -> Int { Ok(Value::Int(a.seconds() / 60)) }
    Method "getSeconds" (a: Timestamp) -> Int { Ok(Value::Int(a.second().into())) }
    Method "getSeconds" (a: Timestamp, zone: String) -> Int { Ok(Value::Int(local(*a, zone)?.second().into())) }
    Method "getSeconds" (a: Duration) -> Int { Ok(Value::Int(a.seconds())) }
    Method "getMilliseconds" (a: Timestamp) -> Int { Ok(Value::Int(a.millisecond().into())) }
    Method "getMilliseconds" (a: Timestamp, zone: String) -> Int {
        Ok(Value::Int(local(*a, zone)?.millisecond().into()))
    }
    Method "getMilliseconds" (a: Duration) -> Int { Ok(Value::Int(a.milliseconds())) }
};

fn int(result: Option<i64>) -> Outcome {
    result.map(Value::Int).ok_or_else(overflow)
}

fn uint(result: Option<u64>) -> Outcome {
    result.map(Value::Uint).ok_or_else(overflow)
}

fn count(count: usize) -> Value {
    Value::Int(count as i64)
}

fn duration(nanoseconds: i128) -> Outcome {
    Duration::from_nanoseconds(nanoseconds).map(Value::Duration)
}

fn add_nanoseconds(from: &UtcDateTime, nanoseconds: i128) -> Outcome {
    timestamp(from.unix_timestamp_nanos() + nanoseconds).map(Value::Timestamp)
}

fn conversion_error(text: &str, kind: Type) -> EvalError {
    EvalError(format!("cannot convert {} to {kind}", quoted(text)))
}

fn join_text(one: &Arc<str>, two: &Arc<str>, meter: &mut Meter) -> Outcome {
    meter.allocate(one.len() + two.len())?;
    Ok([&**one, &**two].concat().into())
}

fn join_bytes(one: &Arc<[u8]>, two: &Arc<[u8]>, meter: &mut Meter) -> Outcome {
    meter.allocate(one.len() + two.len())?;
    Ok(Value::Bytes([&**one, &**two].concat().into()))
}

fn join_lists(one: &Arc<Vec<Value>>, two: &Arc<Vec<Value>>, meter: &mut Meter) -> Outcome {
    meter.allocate((one.len() + two.len()) * Value::SIZE)?;
    Ok(Value::List(Arc::new(one.iter().chain(two.iter()).cloned().collect())))
}

fn element(list: &[Value], index: &Value) -> Outcome {
    let integer = Number::of(index).and_then(Number::as_integer);
    let integer = integer
        .ok_or_else(|| EvalError(format!("a list index must be an integer, got {}", index.type_of().with_article())))?;
    let element = usize::try_from(integer).ok().and_then(|index| list.get(index)).cloned();
    element.ok_or_else(|| EvalError(format!("index {integer} is out of range for a list of size {}", list.len())))
}

fn find<'a>(map: &'a Map, key: &Value, meter: &mut Meter) -> Result<Option<&'a Value>, EvalError> {
    let Some(key) = Key::for_lookup(key) else { return Ok(None) };
    meter.read(key.size())?;
    Ok(map.get(&key))
}

fn no_key(key: &Value) -> EvalError {
    match key {
        Value::String(name) => EvalError(format!("no such field {}", quoted(name))),
        other => match Key::of(other) {
            Some(key) => EvalError(format!("no such key {key}")),
            None => EvalError(format!("no such key of type {}", other.type_of())),
        },
    }
}
