//! Evaluates random expressions on random payloads, and checks that results are repeatable and nothing panics. For a
//! longer run, set `EXPRESSION_CASES=1000000 EXPRESSION_SEED=2`.

use std::thread;

use arqon_expressions::{Event, Expression, ResultType};

/// Reads a number from the environment, or returns `default`.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

/// SplitMix64.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    fn pick<'a>(&mut self, from: &'a str) -> &'a str {
        let count = from.split("; ").count();
        from.split("; ").nth(self.next() as usize % count).unwrap()
    }
}

const LEAVES: &str = "\
    data; data.a; data.b; data.c; event.key; event.offset; event.time; event.headers; event.payload; event.id; x; \
    0; -1; 1u; 1.5; 1e308; 9223372036854775807; 18446744073709551615u; ''; 'é'; b'\\xff'; true; null; []; {}; \
    duration('1h'); timestamp(0); int; @; '; \u{1f600}";
const SHAPES: &str = "\
    $ + $; $ - $; $ * $; $ / $; $ % $; $ == $; $ != $; $ < $; $ >= $; $ in $; $ && $; $ || $; !$; -$; ($); \
    $ ? $ : $; [$, $]; {$: $, $: $}; $[$]; $.a; has($.a); $.all(x, $); $.exists(x, $); $.exists_one(x, $); \
    $.map(x, $); $.map(x, $, $); $.filter(x, $); size($); int($); uint($); double($); string($); bytes($); \
    bool($); timestamp($); duration($); type($); dyn($); $.contains($); $.startsWith($); $.matches('a+|é'); \
    $.getHours(); $.getFullYear('-09:30'); $ $; $(; $}";
const JSON_LEAVES: &str = "\
    1; -0; 1.5; 1e400; -9223372036854775808; 18446744073709551615; \"\"; \"a\"; \"\\u0000é\"; null; true; {; [1,]";
const JSON_SHAPES: &str = "[$]; [$,$,$]; {\"a\":$}; {\"a\":$,\"b\":$,\"c\":$}; {\"b\":$,\"b\":$}";

/// Expands the `$` placeholders of a random template recursively, down to leaves.
fn expand(random: &mut Random, shapes: &str, leaves: &str, depth: u32) -> String {
    let from = if depth == 0 || random.next().is_multiple_of(4) { leaves } else { shapes };
    let mut text = String::new();
    for part in random.pick(from).split_inclusive('$') {
        match part.strip_suffix('$') {
            Some(part) => text = text + part + &expand(random, shapes, leaves, depth - u32::from(depth > 0)),
            None => text += part,
        }
    }
    text
}

fn run(source: &str, payload: &str) -> String {
    let wants = [ResultType::Bool, ResultType::Any, ResultType::Key][source.len() % 3];
    let expression = match Expression::compile(source, wants) {
        Ok(expression) => expression,
        Err(error) => return error.to_string(),
    };
    let event = Event { payload: payload.as_bytes(), key: b"k", headers: vec![("a", "b")], ..Default::default() };
    match expression.run(&event) {
        Ok(value) => format!("{:?} {:?} {:?}", value.to_payload(), value.to_key(), value.to_bool()),
        Err(failure) => failure.to_string(),
    }
}

#[test]
fn random_expressions_are_deterministic() {
    let seed = setting("EXPRESSION_SEED", 1);
    let count = setting("EXPRESSION_CASES", 2_000);
    println!("EXPRESSION_SEED={seed} EXPRESSION_CASES={count}");
    let rounds = move || {
        let mut random = Random(seed);
        let mut results = 0;
        for _ in 0..count {
            let depth = (random.next() % 6) as u32;
            let source = expand(&mut random, SHAPES, LEAVES, depth);
            let payload = expand(&mut random, JSON_SHAPES, JSON_LEAVES, 3);
            let result = run(&source, &payload);
            assert_eq!(result, run(&source, &payload), "{source} of {payload}");
            results += u64::from(result.starts_with("Ok"));
        }
        results
    };
    // The stack size of a server thread.
    let results = thread::Builder::new().stack_size(2 << 20).spawn(rounds).unwrap().join().unwrap();
    assert!(results > count / 20, "only {results} of {count} have a result");
}
