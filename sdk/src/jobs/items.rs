//! The items of a job, as lines of JSON: how an attempt sends them, and how a reader puts them together (ADR 67).
//!
//! The result is the array of all items, and names the stream that they were sent in. So a reader can tell whether it
//! has followed the attempt that counts, and take from the result what it has not received.

use arqon_proto::{Outcome, limits::ITEM_PART_SIZE_MAX, provenance::ITEMS_HEADER, wire::ItemPart};
use bytes::{Bytes, BytesMut};
use serde_json::value::RawValue;

use crate::{
    error::Error,
    event::{Event, NewEvent},
    limits::LARGE_PAYLOAD_SIZE_MAX,
};

/// The items of one attempt.
pub(crate) struct ItemWriter {
    stream: u64,
    lines: Vec<u8>,
    count: u64,
    /// The bytes that the leader has stored. `None` once no more are sent.
    sent_size: Option<usize>,
}

impl Default for ItemWriter {
    fn default() -> Self {
        Self { stream: rand::random::<u64>().max(1), lines: Vec::new(), count: 0, sent_size: Some(0) }
    }
}

impl ItemWriter {
    pub(crate) fn push(&mut self, json: &[u8]) -> Result<(), Error> {
        let size = (self.lines.len() + json.len() + "[]".len()) as u64;
        if size > LARGE_PAYLOAD_SIZE_MAX {
            let reason =
                format!("has {size} bytes of items, the limit is {LARGE_PAYLOAD_SIZE_MAX}; use a stream instead");
            return Err(Error::invalid("result", reason));
        }
        // In JSON, a newline can only be white space.
        self.lines.extend(json.iter().map(|byte| if *byte == b'\n' { b' ' } else { *byte }));
        self.lines.push(b'\n');
        self.count += 1;
        Ok(())
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.sent_size.is_some_and(|size| size < self.lines.len())
    }

    pub(crate) fn next_part(&self) -> Option<ItemPart> {
        let start = self.sent_size.filter(|_| self.has_unsent())?;
        let lines = &self.lines[start..self.lines.len().min(start + ITEM_PART_SIZE_MAX)];
        Some(ItemPart { stream: self.stream, start: start as u64, lines: Bytes::copy_from_slice(lines) })
    }

    pub(crate) fn confirm(&mut self, sent: Option<&ItemPart>) {
        if let (Some(size), Some(sent)) = (&mut self.sent_size, sent) {
            *size += sent.lines.len();
        }
    }

    pub(crate) fn stop_sending(&mut self) {
        self.sent_size = None;
    }

    pub(crate) fn result(&self) -> NewEvent {
        let mut array = [b"[", self.lines.strip_suffix(b"\n").unwrap_or_default(), b"]"].concat();
        array.iter_mut().for_each(|byte| *byte = if *byte == b'\n' { b',' } else { *byte });
        NewEvent::new(array)
            .header(ITEMS_HEADER, format!("{:x}/{}", self.stream, self.count))
            .outcome(Outcome::Succeeded)
    }
}

/// The stream and the count of the items that a result holds.
pub(super) fn items_of(result: &Event) -> Option<(u64, u64)> {
    let (stream, count) =
        result.headers.get(ITEMS_HEADER).filter(|_| result.outcome().is_success())?.split_once('/')?;
    Some((u64::from_str_radix(stream, 16).ok()?, count.parse().ok()?))
}

/// The items of a result's payload.
pub(super) fn split_result(payload: &Bytes) -> Result<Vec<Bytes>, Error> {
    let items: Vec<&RawValue> = serde_json::from_slice(payload)
        .map_err(|error| Error::invalid("result", format!("is not the list of the job's items: {error}")))?;
    Ok(items.into_iter().map(|item| payload.slice_ref(item.get().as_bytes())).collect())
}

/// Joins the parts of the latest stream into items.
#[derive(Default)]
pub(super) struct ItemReader {
    /// 0 before the first part.
    pub(super) stream: u64,
    size: u64,
    count: u64,
    /// The start of an item.
    unfinished: BytesMut,
}

impl ItemReader {
    /// Returns the items that `part` completes, each with its index. It ignores what is repeated, what follows a gap,
    /// and what belongs to an earlier stream.
    pub(super) fn add(&mut self, part: &ItemPart) -> Vec<(u64, Bytes)> {
        if part.stream != self.stream && part.start == 0 {
            *self = Self { stream: part.stream, ..Self::default() };
        }
        let known_size = self.size.checked_sub(part.start).filter(|_| part.stream == self.stream);
        let new = known_size.and_then(|size| part.lines.get(size as usize..)).unwrap_or_default();
        self.size += new.len() as u64;
        let mut items = Vec::new();
        for piece in new.split_inclusive(|byte| *byte == b'\n') {
            self.unfinished.extend_from_slice(piece.strip_suffix(b"\n").unwrap_or(piece));
            if piece.ends_with(b"\n") {
                items.push((self.count, self.unfinished.split().freeze()));
                self.count += 1;
            }
        }
        items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts_of(writer: &mut ItemWriter) -> Vec<ItemPart> {
        Vec::from_iter(std::iter::from_fn(|| writer.next_part().inspect(|part| writer.confirm(Some(part)))))
    }

    #[test]
    fn the_parts_and_the_result_have_the_same_items() {
        let large = format!("\"{}\"", "x".repeat(2 * ITEM_PART_SIZE_MAX));
        for items in [vec![], vec!["1"], vec![r#""a\n,""#, &large, "[1, {}]"]] {
            let mut writer = ItemWriter::default();
            items.iter().for_each(|item| writer.push(item.as_bytes()).unwrap());
            let mut reader = ItemReader::default();
            let repeated = parts_of(&mut writer).into_iter().flat_map(|part| [part.clone(), part]);
            let read = Vec::from_iter(repeated.flat_map(|part| reader.add(&part)).map(|(_, item)| item));
            assert_eq!(read, items);
            assert_eq!(split_result(&writer.result().payload).unwrap(), items);
        }
    }

    #[test]
    fn a_reader_follows_the_latest_stream_and_stops_at_a_gap() {
        let mut reader = ItemReader::default();
        let mut add = |stream, start, lines: &'static str| reader.add(&ItemPart { stream, start, lines: lines.into() });
        assert_eq!(add(1, 0, "1\n2"), [(0, "1".into())]);
        assert_eq!(add(2, 0, "7\n"), [(0, "7".into())]);
        assert_eq!(add(1, 3, "2\n"), []);
        assert_eq!(add(2, 0, "7\n8\n"), [(1, "8".into())]);
        assert_eq!(add(2, 6, "9\n"), []);
    }
}
