use arqon_expressions::{Event, Expression, ResultType};

use crate::{order, payload};

#[test]
fn filters_match_on_event_content() {
    let matches =
        |source| Expression::compile(source, ResultType::Bool).unwrap().run(&order()).unwrap().to_bool().unwrap();
    for source in [
        "data.paid && data.price >= 10",
        "data.price > 9.99 && data.price < 10.01",
        "data.address.city in ['Paris', 'Rome']",
        "data.items.exists(item, item.name == 'ink')",
        "data.items.all(item, item.count > 0) && size(data.items) == 2",
        "has(data.note) && data.note == null && !has(data.discount)",
        "event.topic == 'orders' && event.headers.region == 'us' && !('size' in event.headers)",
        "event.schema.startsWith('shop.') && event.schema.matches('[.]v[0-9]+$')",
        "event.time > timestamp('2026-01-01T00:00:00Z') && event.time.getHours('+02:00') == 2",
        "has(event.key) && event.key == data.customer",
        // One operand decides, although the other fails.
        "data.discount > 5 || data.paid",
        "data['price'] == 10.0 && data.items[1].name == 'ink'",
    ] {
        assert!(matches(source), "{source}");
    }
    assert!(!matches("data.customer == 'bob'"));
}

#[test]
fn results_are_encoded_as_payloads() {
    let cases = [
        ("data.price * 1.2", "12"),
        ("data.price * 1.25", "12.5"),
        ("data.price / 4", "2"),
        ("data.price / 4.0", "2.5"),
        ("data.price + 1", "11"),
        ("data.weight + data.price", "11.5"),
        ("data.hash % 10", "5"),
        ("data.hash - data.id", "18446744073709551608"),
        ("{'total': data.price * data.weight, 'from': event.offset}", r#"{"total":15.0,"from":1000}"#),
        ("data.items.map(item, item.name)", r#"["pen","ink"]"#),
        ("data.items.filter(item, item.count > 1)", r#"[{"name":"pen","count":2}]"#),
        ("data.items.map(item, item.count > 1, item.count)", "[2]"),
        ("data.address.map(field, field)", r#"["city"]"#),
        ("{1: 'a', true: 'b', 'c': b'\\x00\\xff'}", r#"{"1":"a","true":"b","c":"AP8="}"#),
        ("[event.time, duration('3500ms')]", r#"["2026-01-01T00:00:00.5Z","3.5s"]"#),
        ("event.id", "01930000-0000-7000-8000-00000000002a"),
        ("'text stays \"as it is\"'", "text stays \"as it is\""),
        ("event.key_bytes + b'!'", "ada!"),
        ("data.customer + string(event.partition)", "ada3"),
        ("data.`customer`", "ada"),
        ("null", "null"),
    ];
    for (source, expected) in cases {
        assert_eq!(payload(source, &order()).unwrap(), expected, "{source}");
    }
}

#[test]
fn results_are_encoded_as_keys() {
    let key = |source| Expression::compile(source, ResultType::Key).unwrap().run(&order()).unwrap().to_key();
    assert_eq!(key("data.customer").unwrap(), "ada");
    assert_eq!(key("data.id").unwrap(), "7");
    assert_eq!(key("data.paid").unwrap(), "true");
    assert_eq!(key("event.key_bytes").unwrap(), "ada");
    assert_eq!(key("data.note").unwrap(), "");
    assert_eq!(key("data.weight").unwrap_err().to_string(), "a double cannot be an event key");
}

#[test]
fn evaluation_errors_name_the_cause() {
    let cases = [
        ("data.discount + 1", r#"no such field "discount""#),
        ("data.address.city.name", r#"a string has no field "name""#),
        ("data.items[2]", "index 2 is out of range for a list of size 2"),
        ("data.customer + 1", "no matching overload for string + int"),
        ("data.customer.contains(data.id)", "no matching overload for string.contains(int)"),
        ("data.price / 0", "division by zero"),
        ("data.id * 9223372036854775807", "the result is out of range"),
        ("int(data.customer)", r#"cannot convert "ada" to int"#),
        ("{data.customer: 1, 'ada': 2}", r#"duplicate map key "ada""#),
        ("[data.weight / 0.0]", "cannot encode Infinity as JSON"),
        ("{1: 1, string(data.id - 6): 2}", r#"two map keys have the same JSON name "1""#),
        ("event.time.getHours(data.customer)", r#"invalid time zone "ada"; use "UTC" or an offset such as "+02:00""#),
    ];
    for (source, expected) in cases {
        assert_eq!(payload(source, &order()).unwrap_err().to_string(), expected, "{source}");
    }
}

#[test]
fn only_expressions_that_use_data_require_json() {
    let event = Event { payload: b"\xffplain", key: b"\xff", ..Default::default() };
    assert_eq!(payload("string(size(event.payload))", &event).unwrap(), "6");
    let failure = payload("data.name", &event).unwrap_err().to_string();
    assert_eq!(failure, "the payload is not JSON: expected value at line 1 column 1");
    let failure = payload("event.key", &event).unwrap_err().to_string();
    assert_eq!(failure, "event.key is not UTF-8; use event.key_bytes");
}
