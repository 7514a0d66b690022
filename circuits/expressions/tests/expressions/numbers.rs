use arqon_expressions::{Event, Expression, ResultType};

use crate::payload;

const NUMBERS: [&str; 13] = [
    "10.0",
    "-0.0",
    "-0",
    "1.50",
    "1E5",
    "1e400",
    "1e-400",
    "0.1234567890123456789012345678901234567890",
    "9007199254740993",
    "18446744073709551616",
    "-9223372036854775809",
    "340282366920938463463374607431768211455",
    "115792089237316195423570985008687907853269984665640564039457584007913129639935",
];

fn run(source: &str, data: &str) -> Result<String, String> {
    payload(source, &Event { payload: data.as_bytes(), ..Default::default() }).map_err(|failure| failure.to_string())
}

#[test]
fn copied_numbers_keep_their_text() {
    for number in NUMBERS {
        let data = r#"{"n":N,"list":[N,{"deep":N}]}"#.replace('N', number);
        for (source, expected) in [
            ("data", data.as_str()),
            ("data.n", "N"),
            ("{'m': data['n']}", r#"{"m":N}"#),
            ("data.list + [dyn(data.n)]", r#"[N,{"deep":N},N]"#),
            ("data.list.filter(item, item == data.n)", "[N]"),
            ("has(data.n) ? data.list[1].deep : 0", "N"),
            ("'id-' + string(data.n)", "id-N"),
        ] {
            assert_eq!(run(source, &data).unwrap(), expected.replace('N', number), "{source}");
        }
    }
}

#[test]
fn arithmetic_on_a_double_of_the_payload_gives_a_double() {
    let data = r#"{"a":10.0,"b":2.5,"count":120}"#;
    for (source, expected) in [
        ("data.a / 4", "2.5"),
        ("data.b * 4", "10.0"),
        ("data.a + data.b - 0.5", "12.0"),
        ("-data.a", "-10.0"),
        ("int(data.a)", "10"),
        ("data.count * 1.2", "144"),
        ("data.a == 10 && type(data.a) == double && [7][data.a - 10] == 7 && data.a in {10: 1}", "true"),
    ] {
        assert_eq!(run(source, data).unwrap(), expected, "{source}");
    }
}

#[test]
fn large_integers_are_compared_and_computed_without_rounding() {
    let huge = "1".repeat(60);
    let data = format!(r#"{{"a":18446744073709551616,"b":18446744073709551617,"c":{huge}1,"d":{huge}2,"e":-{huge}}}"#);
    for (source, expected) in [
        ("data.a == data.b || data.c == data.d || data.a == 18446744073709551615u", "false"),
        ("data.a < data.b && data.b < data.c && data.c < data.d && data.e < data.a && data.e < 0", "true"),
        ("data.b + 1", "18446744073709551618"),
        ("data.b - data.a", "1"),
        ("data.b % 10", "7"),
        ("-data.b", "-18446744073709551617"),
        ("data.a / 4611686018427387904.0", "4.0"),
    ] {
        assert_eq!(run(source, &data).unwrap(), expected, "{source}");
    }
    assert_eq!(run("data.c + 1", &data).unwrap_err(), "the result is out of range");
    let event = Event { payload: data.as_bytes(), ..Default::default() };
    let key = Expression::compile("data.b", ResultType::Key).unwrap().run(&event).unwrap().to_key().unwrap();
    assert_eq!(key, "18446744073709551617");
}

#[test]
fn the_first_language_version_still_rounds() {
    let event = Event { payload: b"[10.0,18446744073709551617]", ..Default::default() };
    let exact = Expression::compile("data", ResultType::Any).unwrap();
    let rounding = exact.clone().with_rounded_numbers();
    assert_eq!(rounding.run(&event).unwrap().to_payload().unwrap(), "[10,18446744073709552000]");
    assert_eq!(exact.run(&event).unwrap().to_payload().unwrap(), event.payload);
}
