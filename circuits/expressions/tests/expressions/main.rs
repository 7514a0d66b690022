//! Tests of the public API.
#![expect(clippy::unwrap_used, reason = "tests may panic")]

mod compile_errors;
mod limits;
mod numbers;
mod random;
mod results;

use arqon_expressions::{EvalError, Event, Expression, ResultType};

/// A sample order.
const ORDER: &[u8] = br#"{
    "id": 7, "customer": "ada", "price": 10, "weight": 1.5, "paid": true, "hash": 18446744073709551615,
    "items": [{"name": "pen", "count": 2}, {"name": "ink", "count": 1}], "address": {"city": "Paris"}, "note": null
}"#;

fn order() -> Event<'static> {
    Event {
        id: *b"\x01\x93\x00\x00\x00\x00\x70\x00\x80\x00\x00\x00\x00\x00\x00\x2a",
        topic: "orders",
        partition: 3,
        offset: 1_000,
        time_ms: 1_767_225_600_500,
        schema: "shop.order.v1",
        key: b"ada",
        headers: vec![("region", "eu"), ("region", "us")],
        payload: ORDER,
        ..Default::default()
    }
}

fn payload(source: &str, event: &Event<'_>) -> Result<String, EvalError> {
    let expression = Expression::compile(source, ResultType::Any).unwrap_or_else(|error| panic!("{source}: {error}"));
    let payload = expression.run(event)?.to_payload()?;
    Ok(String::from_utf8(payload.to_vec()).unwrap())
}
