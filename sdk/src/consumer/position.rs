//! A consumer's offsets in a topic, as a value that can be saved and restored.

use std::{fmt, str::FromStr, sync::Arc};

use arqon_proto::wire;
use bytes::Bytes;

use crate::error::{Error, invalid_name};

/// Bytes of a topic's id.
const TOPIC_ID_SIZE: usize = 16;

/// The offsets of a [`crate::Consumer`] in all partitions of its topic, just after the last event it returned.
///
/// The text form is one line without spaces, and future versions of this library will still parse it. It includes the
/// topic id as well as the name, so a consumer never resumes in the middle of a deleted and re-created topic.
///
/// ```
/// # fn main() -> Result<(), arqon_sdk::Error> {
/// use arqon_sdk::Position;
/// let stored = "v1:orders.events:00000000000000070123456789abcdef:1500,0,72";
/// let position: Position = stored.parse()?;
/// assert_eq!((position.topic(), position.offset(2)), ("orders.events", Some(72)));
/// assert_eq!(position.to_string(), stored);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    topic: Arc<str>,
    topic_id: Bytes,
    cursors: Vec<Option<Cursor>>,
}

/// The next event of one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) offset: u64,
    /// How often the partition was recovered after a permanent loss of quorum. A recovery may reuse offsets.
    pub(crate) recoveries: u32,
}

impl Position {
    pub(crate) fn new(topic: Arc<str>, topic_id: Bytes) -> Self {
        Self { topic, topic_id, cursors: Vec::new() }
    }

    /// The name of the topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The offset of the next event of a partition; `None` when the partition was not read.
    #[must_use]
    pub fn offset(&self, partition: u32) -> Option<u64> {
        self.cursor(partition).map(|cursor| cursor.offset)
    }

    pub(crate) fn topic_id(&self) -> &Bytes {
        &self.topic_id
    }

    pub(crate) fn cursor(&self, partition: u32) -> Option<Cursor> {
        self.cursors.get(partition as usize).copied().flatten()
    }

    /// Adopts the topic's identity if the position was saved without one.
    pub(crate) fn identify(&mut self, topic: &wire::TopicDescription) {
        if !self.topic_id.is_empty() {
            return;
        }
        self.topic_id = topic.topic_id.clone();
        for (cursor, now) in self.cursors.iter_mut().zip(&topic.partitions) {
            cursor.iter_mut().for_each(|cursor| cursor.recoveries = now.recoveries);
        }
    }

    /// One more than the highest partition that was read, or 0 if none was. Added partitions have higher numbers.
    pub(crate) fn partition_count(&self) -> usize {
        self.cursors.len()
    }

    pub(crate) fn set(&mut self, partition: u32, cursor: Cursor) {
        let index = partition as usize;
        if self.cursors.len() <= index {
            self.cursors.resize(index + 1, None);
        }
        self.cursors[index] = Some(cursor);
    }

    /// Records that the event before `offset` was delivered.
    pub(crate) fn pass(&mut self, partition: u32, offset: u64) {
        if let Some(Some(cursor)) = self.cursors.get_mut(partition as usize) {
            cursor.offset = offset;
        }
    }
}

/// `v1:TOPIC:ID:PLACES`. `ID` is hexadecimal or empty. `PLACES` has one comma-separated entry per partition: the
/// offset, followed by `r` and the recovery count if that is not 0, or nothing if the partition was not read.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v1:{}:{}", self.topic, hex::encode(&self.topic_id))?;
        for (index, cursor) in self.cursors.iter().enumerate() {
            f.write_str(if index == 0 { ":" } else { "," })?;
            match cursor {
                Some(Cursor { offset, recoveries: 0 }) => write!(f, "{offset}")?,
                Some(Cursor { offset, recoveries }) => write!(f, "{offset}r{recoveries}")?,
                None => {}
            }
        }
        Ok(())
    }
}

impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = |reason: &str| Error::invalid("position", reason);
        let mut parts = text.trim().split(':');
        match parts.next() {
            Some("v1") => {}
            Some(other) if is_version(other) => {
                return Err(invalid(&format!("has version {other}, this client supports only v1")));
            }
            _ => return Err(invalid("must start with a version, as in v1:orders.events:...")),
        }
        let (Some(topic), Some(id), Some(cursors), None) = (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(invalid("must have four parts separated by colons"));
        };
        arqon_proto::check_topic(topic).map_err(invalid_name)?;
        let topic_id = decode_id(id).ok_or_else(|| invalid("has an invalid topic id"))?;
        let cursors = cursors.split(',').map(parse_cursor).collect::<Option<Vec<_>>>();
        let cursors = cursors.ok_or_else(|| invalid("has an invalid offset"))?;
        Ok(Self { topic: topic.into(), topic_id, cursors })
    }
}

fn is_version(text: &str) -> bool {
    text.strip_prefix('v').is_some_and(|number| number.parse::<u32>().is_ok())
}

fn decode_id(text: &str) -> Option<Bytes> {
    if text.is_empty() {
        return Some(Bytes::new());
    }
    let is_id = text.len() == 2 * TOPIC_ID_SIZE && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let number = is_id.then(|| u128::from_str_radix(text, 16).ok()).flatten()?;
    Some(Bytes::copy_from_slice(&number.to_be_bytes()))
}

/// The outer `None` means a parse error.
fn parse_cursor(text: &str) -> Option<Option<Cursor>> {
    if text.is_empty() {
        return Some(None);
    }
    let (offset, recoveries) = text.split_once('r').unwrap_or((text, "0"));
    Some(Some(Cursor { offset: offset.parse().ok()?, recoveries: recoveries.parse().ok()? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_round_trips_through_text() {
        let mut position = Position::new("a-b.events".into(), Bytes::from(vec![0xf0; 16]));
        position.set(0, Cursor { offset: 7, recoveries: 0 });
        position.set(3, Cursor { offset: u64::MAX, recoveries: 2 });
        position.pass(0, 8);
        position.pass(1, 5);
        let text = position.to_string();
        assert_eq!(text, format!("v1:a-b.events:{}:8,,,18446744073709551615r2", "f0".repeat(16)));
        assert_eq!(format!("{text}\n").parse::<Position>().unwrap(), position);
        assert_eq!((position.offset(0), position.offset(1), position.offset(9)), (Some(8), None, None));
        let by_name: Position = "v1:a::0".parse().unwrap();
        assert!(by_name.topic_id().is_empty());
        assert_eq!(by_name.to_string(), "v1:a::0");
    }

    #[test]
    fn invalid_text_is_rejected_with_a_reason() {
        let id = "0".repeat(32);
        for (text, part) in [
            ("", "start with a version"),
            ("17", "start with a version"),
            ("v2:a:b", "version v2"),
            ("v1:a", "four parts"),
            ("v1:a::0:1", "four parts"),
            ("v1:a b::0", "topic"),
            ("v1:a:00:0", "topic id"),
            (&format!("v1:a:+{}:0", &id[1..]), "topic id"),
            ("v1:a::x", "offset"),
            ("v1:a::1r", "offset"),
        ] {
            let error = text.parse::<Position>().unwrap_err().to_string();
            assert!(error.contains(part) && !error.contains('\n'), "{text:?}: {error}");
        }
    }
}
