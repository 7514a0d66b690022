//! Calls every builtin with mutations of the recorded calls. None may panic, do unbounded work or be nondeterministic.
//! For a longer run, set `BUILTIN_CASES=100000 BUILTIN_SEED=2`; the count is per builtin.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::{TEXT_SIZE_MAX, Value, find};

/// CPU time, so that load does not matter, and far above what any bounded call takes in an unoptimised build.
const CPU_TIME_MAX: Duration = Duration::from_secs(20);
/// Escapes and separators make a serialized result longer than its strings.
const RESULT_SIZE_MAX: usize = 8 * TEXT_SIZE_MAX;

const VALUES: &str = r#"[null, true, 0, -1, 1, 0.5, -0.0, 1e400, 1e-400, 1e4000, 255, 65536, 2147483647, -2147483648,
    4294967296, 9223372036854775807, -9223372036854775808, 18446744073709551616, "", " ", "\u0000", "é", "😀", [], {}, set(),
    [[]], [""], {"": ""}, {1: 2}, {[], null}]"#;
const FRAGMENTS: &str = "é 😀 İ ß \0 \n \t \r \\ \" ' ` % %[ * ? + - . , : ; / ~ # $ & ! | ^ = < @ _ ( ) [ ] { } {{ }} \\u \\x 0 00 9 \
    e9 e- 999999 2147483648 9223372036854775807 18446744073709551616";

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
}

struct Mutator {
    /// The state of SplitMix64.
    state: u64,
    values: Vec<Value>,
    fragments: Vec<&'static str>,
}

impl Mutator {
    fn below(&mut self, count: usize) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.state;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((bits ^ (bits >> 31)) % count as u64) as usize
    }

    fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len())]
    }

    /// Applies one mutation to `value`.
    fn mutate(&mut self, value: &mut Value) {
        let descends = self.below(8) > 0;
        match value {
            Value::String(text) if descends => self.mutate_text(text),
            Value::Array(items) if descends && !items.is_empty() => self.mutate_items(items),
            Value::Set(set) if descends && !set.is_empty() => {
                let mut items = std::mem::take(set).into_iter().collect();
                self.mutate_items(&mut items);
                set.extend(items);
            }
            Value::Object(members) if descends && !members.is_empty() => {
                let key = members.keys().nth(self.below(members.len())).unwrap().clone();
                let (mut key, mut member) = members.remove_entry(&key).unwrap();
                match self.below(6) {
                    0 => return,
                    1 => self.mutate(&mut key),
                    _ => self.mutate(&mut member),
                }
                members.insert(key, member);
            }
            _ => {
                let index = self.below(self.values.len());
                *value = self.values[index].clone();
            }
        }
    }

    fn mutate_items(&mut self, items: &mut Vec<Value>) {
        let index = self.below(items.len());
        match self.below(6) {
            0 => drop(items.remove(index)),
            1 => items.push(items[index].clone()),
            _ => self.mutate(&mut items[index]),
        }
    }

    fn mutate_text(&mut self, text: &mut String) {
        let start = text.floor_char_boundary(self.below(text.len() + 1));
        let end = text.ceil_char_boundary((start + self.below(6)).min(text.len()));
        let index = self.below(self.fragments.len());
        let fragment = self.fragments[index];
        match self.below(12) {
            0 => text.truncate(start),
            1 | 2 => text.replace_range(start..end, ""),
            // Deep nesting, long numbers and long lists.
            3 => {
                let repeated = text[start..end].repeat(*self.pick(&[2, 2, 2, 20, 20, 300, 5_000]));
                text.insert_str(start, &repeated);
            }
            // Keeps base64 and hex valid, so that the parsers behind them get damaged input.
            4..=6 => {
                let end = text.ceil_char_boundary((start + 1).min(text.len()));
                let digit = *self.pick(&["0", "1", "9", "A", "f", "g", "w", "Q"]);
                text.replace_range(start..end, digit);
            }
            7 | 8 => text.replace_range(start..end, fragment),
            _ => text.insert_str(start, fragment),
        }
    }
}

/// The recorded operands of each builtin.
fn corpus() -> BTreeMap<String, Vec<Vec<Value>>> {
    let mut corpus = BTreeMap::<_, Vec<_>>::new();
    for line in std::fs::read_to_string("tests/builtins/calls.jsonl").unwrap().lines() {
        let (name, operands, _): (String, Vec<String>, Option<String>) = serde_json::from_str(line).unwrap();
        corpus.entry(name).or_default().push(operands.iter().map(|text| Value::parse(text).unwrap()).collect());
    }
    corpus
}

/// Returns whether the call is defined, or the rule that it breaks.
fn check(name: &str, operands: &[Value]) -> Result<bool, &'static str> {
    let builtin = find(name).unwrap();
    let call = || catch_unwind(|| builtin(operands).map(|result| result.to_string())).map_err(|_| "panics");
    let start = cpu_time();
    let result = call()?;
    if cpu_time() - start > CPU_TIME_MAX {
        return Err("does too much work");
    }
    if result.as_ref().is_some_and(|text| text.len() > RESULT_SIZE_MAX) {
        return Err("returns an oversized result");
    }
    if call()? == result { Ok(result.is_some()) } else { Err("is not deterministic") }
}

#[test]
fn mutated_calls_are_bounded_deterministic_and_do_not_panic() {
    let seed = setting("BUILTIN_SEED", 1);
    let case_count = setting("BUILTIN_CASES", 60);
    let corpus = corpus();
    let names =
        include_str!("../builtins.rs").lines().filter_map(|line| line.trim().strip_prefix('"')?.split_once("\" =>"));
    let missing: Vec<_> = names.map(|(name, _)| name).filter(|name| !corpus.contains_key(*name)).collect();
    assert!(missing.is_empty(), "no recorded call to start from: {missing:?}");

    let values = Value::parse(VALUES).unwrap().array().unwrap().to_vec();
    let mut mutator = Mutator { state: seed, values, fragments: FRAGMENTS.split(' ').collect() };
    let mut defined_count = 0;
    let mut failures = Vec::new();
    for (name, calls) in &corpus {
        for _ in 0..case_count {
            let mut operands = mutator.pick(calls).clone();
            for _ in 0..=mutator.below(3) {
                let index = mutator.below(operands.len());
                mutator.mutate(&mut operands[index]);
            }
            match check(name, &operands) {
                Ok(is_defined) => defined_count += u64::from(is_defined),
                Err(rule) => {
                    failures.push(format!("{name} {rule}: {:.1000}", Value::Array(operands).to_string()));
                    break;
                }
            }
        }
    }
    let count = case_count * corpus.len() as u64;
    println!("seed {seed}: {count} calls of {} builtins, {defined_count} defined", corpus.len());
    assert!(failures.is_empty(), "BUILTIN_SEED={seed} BUILTIN_CASES={case_count}\n{}", failures.join("\n"));
    assert!(defined_count > count / 10, "too few mutated calls get past the operand checks");
}
