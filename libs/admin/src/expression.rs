//! Events as the input of an expression.

use arqon_sdk::Event;

/// Borrows an event for [`arqon_expressions::Expression::run`].
#[must_use]
pub fn expression_input(event: &Event) -> arqon_expressions::Event<'_> {
    arqon_expressions::Event {
        id: event.id,
        topic: &event.topic,
        partition: event.partition,
        offset: event.offset,
        time_ms: event.time_ms,
        schema: &event.schema,
        key: &event.key,
        headers: event.headers.iter().map(|(name, value)| (&**name, &**value)).collect(),
        payload: &event.payload,
        ..Default::default()
    }
}
