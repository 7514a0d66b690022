use arqon_expressions::{Expression, ResultType};

fn compile_error(source: &str, wants: ResultType) -> String {
    Expression::compile(source, wants).expect_err(source).to_string()
}

#[test]
fn errors_are_reported_at_compile_time() {
    let cases = [
        ("event.offset + 'a'", "line 1, column 14: no matching overload for int + string"),
        (
            "data.paid &&\n  evnt.offset > 1",
            r#"line 2, column 3: unknown name "evnt"; expressions can use event and data"#,
        ),
        ("true &&\n  data.name.contain('é')", r#"line 2, column 13: unknown method "contain" with 1 argument"#),
        ("'é' == lower('é')", r#"line 1, column 8: unknown function "lower" with 1 argument"#),
        ("event.key == 5", "line 1, column 11: no matching overload for string == int"),
        ("event.key && true", "line 1, column 6: a condition must be a bool, got a string"),
        ("size(event.offset) > 1", "line 1, column 1: no matching overload for size(int)"),
        ("1 + 1.5 > 2.0", "line 1, column 3: no matching overload for int + double"),
        ("Order{id: 1} == data", "line 1, column 1: unknown message type Order; protobuf messages are not supported"),
        ("data.items.all(i, item, i > 0)", "line 1, column 12: invalid call; write list.all(element, expression)"),
        ("data.?name", "line 1, column 5: unsupported syntax '.?'"),
        ("has(data)", "line 1, column 5: invalid argument to has() macro"),
        ("data.name.matches(data.pattern)", "line 1, column 11: the pattern must be a string literal"),
        ("data.name.matches('a(')", "line 1, column 11: invalid pattern: unclosed group"),
        (
            "event.time.getHours('Europe/Paris') == 1",
            r#"line 1, column 12: invalid time zone "Europe/Paris"; use "UTC" or an offset such as "+02:00""#,
        ),
        (
            "event.time > timestamp('2026-02-30')",
            r#"line 1, column 14: invalid timestamp "2026-02-30"; write it like "2026-01-31T12:00:00Z""#,
        ),
        (
            "duration('1 day') < duration('2h')",
            r#"line 1, column 1: invalid duration "1 day"; write it like "1h30m" or "1.5s""#,
        ),
        ("data.a ==", "line 1, column 10: unexpected end of expression"),
        ("data.a = 1", "line 1, column 8: unexpected \"=\"; use == to compare"),
        ("data.a & data.b", r#"line 1, column 8: invalid token "&""#),
        ("(data.a", "line 1, column 8: missing ')' at the end"),
        ("data.a ? data.b ? 1 : 2 : 3", r#"line 1, column 17: unexpected "?""#),
        ("data.a data.b", r#"line 1, column 8: unexpected "data""#),
        ("data.a == 'x", "line 1, column 11: unterminated string"),
        ("", "line 1, column 1: unexpected end of expression"),
        ("event.offset", "line 1, column 1: the expression returns an int, expected a bool"),
    ];
    for (source, expected) in cases {
        assert_eq!(compile_error(source, ResultType::Bool), expected, "{source}");
    }
    let fields = "id, topic, partition, offset, time, schema, key, key_bytes, headers, payload, tombstone";
    assert_eq!(
        compile_error("event.name", ResultType::Any),
        format!("line 1, column 6: event has no field \"name\"; its fields are {fields}")
    );
    assert_eq!(
        compile_error("event", ResultType::Any),
        format!("line 1, column 1: event cannot be used as a value; select one of its fields: {fields}")
    );
    assert!(compile_error("[1]", ResultType::Key).contains("expected a key"));
}
