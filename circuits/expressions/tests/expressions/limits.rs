use std::thread;

use arqon_expressions::{Event, Expression, ResultType};

use crate::payload;

/// The stack size of the server threads that compile and evaluate expressions.
const STACK_SIZE: usize = 2 << 20;

fn on_a_small_stack<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> T {
    thread::Builder::new().stack_size(STACK_SIZE).spawn(run).unwrap().join().unwrap()
}

#[test]
fn long_and_deep_sources_are_rejected() {
    let cases = [
        (format!("'{}'", "a".repeat(5_000)), "the expression is 5002 bytes, the limit is 4096"),
        (format!("[{}1]", "1,".repeat(1_500)), "the expression has more than 1000 syntax nodes"),
        ("(".repeat(2_000) + "1" + &")".repeat(2_000), "the expression is nested more than 32 levels deep"),
        ("[".repeat(4_000), "the expression is nested more than 32 levels deep"),
        ("{1:".repeat(1_000) + "1" + &"}".repeat(1_000), "the expression is nested more than 32 levels deep"),
        ("data.a(".repeat(500), "the expression is nested more than 32 levels deep"),
        ("data?1:".repeat(500) + "1", "the expression is nested more than 32 levels deep"),
        ("1+".repeat(2_000) + "1", "more than 200 operators are chained; group some of them in parentheses"),
        (
            "data".to_owned() + &".a".repeat(2_000),
            "more than 200 operators are chained; group some of them in parentheses",
        ),
        (
            "data".to_owned() + &"[0]".repeat(1_300),
            "more than 200 operators are chained; group some of them in parentheses",
        ),
    ];
    for (source, expected) in cases {
        let error = on_a_small_stack({
            let source = source.clone();
            move || Expression::compile(&source, ResultType::Any).unwrap_err()
        });
        assert_eq!(error.reason, expected, "{}", &source[..40]);
    }
}

#[test]
fn expressions_at_the_limits_run_on_a_small_stack() {
    let deep = "(".repeat(31) + "data" + &")".repeat(31);
    let chain = format!("data{}", " + 1".repeat(199));
    let conditions = format!("{}data == 1", "data == 2 || ".repeat(240));
    let loops = "[data].map(x, ".repeat(30) + "data" + &")".repeat(30);
    let both = format!("{}data{}", "[1 + ".repeat(30), " + 1]".repeat(30).replace(']', "][0]"));
    // The result is nested more deeply than any source can be.
    let lists = format!("[data]{}", format!(".map(x, {}x{})", "[".repeat(28), "]".repeat(28)).repeat(30));
    let equal = format!("[{lists}].all(x, x == x)");
    for (source, expected) in [
        (equal, "true".to_owned()),
        (deep, "1".to_owned()),
        (chain, "200".to_owned()),
        (conditions, "true".to_owned()),
        (loops, "[".repeat(30) + "1" + &"]".repeat(30)),
        (both, "61".to_owned()),
    ] {
        let result = on_a_small_stack(move || payload(&source, &Event { payload: b"1", ..Default::default() }));
        assert_eq!(result.unwrap(), expected);
    }
}

#[test]
fn evaluation_stops_at_the_step_and_size_limits() {
    let numbers = format!("[{}1]", "1,".repeat(999));
    let text = format!("\"{}\"", "a".repeat(1_000_000));
    let nested = "data.all(a, data.all(b, data.all(c, a == b && b == c)))";
    let cases = [
        (nested, &numbers, "evaluation exceeded the limit of 100000 steps"),
        // An exhausted budget is fatal, even where `||` would ignore another error.
        ("data.all(a, data.all(b, a == b)) || true", &numbers, "evaluation exceeded the limit of 100000 steps"),
        ("data.map(a, data.map(b, b))", &numbers, "evaluation exceeded the size limit of 2097152 bytes"),
        ("data + data + data", &text, "evaluation exceeded the size limit of 2097152 bytes"),
        (
            "[1, 2, 3, 4, 5, 6, 7, 8, 9].all(i, data.matches('b') == (i < 0))",
            &text,
            "evaluation exceeded the limit of 100000 steps",
        ),
        (
            "[1, 2, 3, 4, 5, 6, 7, 8, 9].all(i, !(data in {'a': i}))",
            &text,
            "evaluation exceeded the limit of 100000 steps",
        ),
        // Shared in memory, but written many times.
        ("[[data, data, data], [data, data, data]]", &text, "evaluation exceeded the size limit of 2097152 bytes"),
    ];
    for (source, payload, expected) in cases {
        let event = Event { payload: payload.as_bytes(), ..Default::default() };
        assert_eq!(crate::payload(source, &event).unwrap_err().to_string(), expected, "{source}");
    }
}

#[test]
fn evaluation_near_the_step_limit_is_correct_or_fails() {
    let run = |count: usize| {
        let list = format!("[{}true]", "true,".repeat(count - 1));
        payload("data.all(x, x) && (false || true)", &Event { payload: list.as_bytes(), ..Default::default() })
    };
    let results = (99_980..100_000).map(run).collect::<Vec<_>>();
    assert!(results.first().unwrap().is_ok() && results.last().unwrap().is_err());
    assert!(results.iter().flatten().all(|result| result == "true"));
}

#[test]
fn deeply_nested_payloads_are_rejected() {
    let event = "[".repeat(500_000);
    let failure = on_a_small_stack(move || {
        payload("data", &Event { payload: event.as_bytes(), ..Default::default() }).unwrap_err()
    });
    assert!(failure.to_string().contains("recursion limit"), "{failure}");
}
