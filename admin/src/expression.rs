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
        headers: stored_headers(event).collect(),
        payload: &event.payload,
        is_tombstone: event.is_tombstone(),
        ..Default::default()
    }
}

/// An event's headers, without the one that the SDK adds to a tombstone.
pub fn stored_headers(event: &Event) -> impl Iterator<Item = (&str, &str)> {
    event
        .headers
        .iter()
        .map(|(name, value)| (&**name, &**value))
        .filter(|(name, _)| *name != arqon_sdk::TOMBSTONE_HEADER || !event.is_tombstone())
}
