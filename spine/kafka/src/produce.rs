//! A produce request. It may be larger than a node's memory for frames, so its topics are decoded piece by piece.

use std::mem::take;

use bytes::{Buf, Bytes};

use crate::decode::{Decode, Decoder, ELEMENT_SIZE_MIN, Malformed, TRUNCATED};

pub struct ProduceRequest {
    pub transactional_id: Option<String>,
    pub acks: i16,
    pub timeout_ms: i32,
    pub topics: ProduceTopics,
}

#[derive(Debug, PartialEq, Eq)]
pub enum ProducePiece {
    /// The batches up to the next topic belong to this one.
    Topic(String),
    /// The caller takes the batch's `size` bytes from the input before it reads on.
    Batch { partition: u32, size: usize },
}

/// The rest of a produce request.
#[derive(Clone)]
pub struct ProduceTopics {
    /// What has been received and not yet decoded.
    pub input: Bytes,
    is_flexible: bool,
    position: Position,
}

#[derive(Clone, Copy, Default)]
struct Position {
    topics_left: usize,
    batches_left: usize,
    /// Whether the tagged fields at the end of a topic, or of a batch, are still to come.
    is_in_topic: bool,
    is_in_batch: bool,
    decoded_size: usize,
}

fn read_count(input: &mut Decoder<'_>) -> Result<usize, Malformed> {
    let count = input.unchecked_length::<i32>()?.unwrap_or(0);
    input.allocate(count.saturating_mul(ELEMENT_SIZE_MIN))?;
    Ok(count)
}

impl Decode for ProduceRequest {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let transactional_id = input.read()?;
        let acks = input.read()?;
        let timeout_ms = input.read()?;
        let topics_left = input.unchecked_length::<i32>()?.unwrap_or(0);
        let decoded_size = topics_left.saturating_mul(ELEMENT_SIZE_MIN).saturating_add(input.allocated_size);
        let position = Position { topics_left, decoded_size, ..Default::default() };
        let topics =
            ProduceTopics { input: input.source.slice_ref(input.rest), is_flexible: input.is_flexible, position };
        Ok(Self { transactional_id, acks, timeout_ms, topics })
    }
}

impl ProduceTopics {
    /// The next piece, or `None` at the end of the request.
    ///
    /// # Errors
    /// The input is malformed or incomplete. Nothing is consumed, so the call can be repeated with more input.
    pub fn read(&mut self) -> Result<Option<ProducePiece>, Malformed> {
        let mut position = self.position;
        let mut input = Decoder::new(&self.input);
        input.is_flexible = self.is_flexible;
        input.allocate(position.decoded_size)?;
        let piece = position.advance(&mut input)?;
        self.position = Position { decoded_size: input.allocated_size, ..position };
        let read_size = self.input.len() - input.rest.len();
        self.input.advance(read_size);
        Ok(piece)
    }

    /// The memory that the lists and strings so far count as, in bytes.
    #[must_use]
    pub fn decoded_size(&self) -> usize {
        self.position.decoded_size
    }

    /// Checks the rest of a request that has been received in full. It starts with `batch_size` bytes of a batch.
    ///
    /// # Errors
    /// The request is malformed.
    pub fn check(&self, mut batch_size: usize) -> Result<(), Malformed> {
        let mut rest = self.clone();
        while batch_size <= rest.input.len() {
            rest.input.advance(batch_size);
            batch_size = match rest.read()? {
                Some(ProducePiece::Batch { size, .. }) => size,
                Some(ProducePiece::Topic(_)) => 0,
                None => return Ok(()),
            };
        }
        Err(TRUNCATED)
    }
}

impl Position {
    fn advance(&mut self, input: &mut Decoder<'_>) -> Result<Option<ProducePiece>, Malformed> {
        if take(&mut self.is_in_batch) {
            input.skip_tags()?;
        }
        if self.batches_left > 0 {
            self.batches_left -= 1;
            self.is_in_batch = true;
            let partition = input.read()?;
            return Ok(Some(ProducePiece::Batch { partition, size: input.unchecked_length::<i32>()?.unwrap_or(0) }));
        }
        if take(&mut self.is_in_topic) {
            input.skip_tags()?;
        }
        if self.topics_left == 0 {
            return input.skip_tags().map(|()| None);
        }
        self.topics_left -= 1;
        self.is_in_topic = true;
        let name = input.read()?;
        self.batches_left = read_count(input)?;
        Ok(Some(ProducePiece::Topic(name)))
    }
}

#[cfg(test)]
mod tests {
    use super::{ProducePiece::*, *};
    use crate::Request;

    /// Version 9, with two topics.
    const HEAD: &[u8] = b"\0\0\0\x09\0\0\0\x01\0\0\0\0\xff\xff\0\0\0\0\x03";
    /// The first topic has two empty batches, one of them with a tagged field.
    const TOPICS: &[u8] = b"\x02a\x03\0\0\0\x07\x01\x01\x05\x01x\0\0\0\x08\0\0\0\x02b\x01\0\0";

    fn topics(body: &[u8]) -> ProduceTopics {
        match Request::decode(&[HEAD, body].concat().into()) {
            Ok((_, Request::Produce(request))) => request.topics,
            _ => panic!("not a produce request"),
        }
    }

    #[test]
    fn the_input_may_end_at_any_byte() {
        assert_eq!(topics(TOPICS).check(0), Ok(()));
        for cut in 0..TOPICS.len() {
            let mut topics = topics(&TOPICS[..cut]);
            assert!(topics.check(0).is_err());
            let mut pieces: Vec<_> = std::iter::from_fn(|| topics.read().ok()?).collect();
            topics.input = [&topics.input[..], &TOPICS[cut..]].concat().into();
            pieces.extend(std::iter::from_fn(|| topics.read().unwrap()));
            let batch = |partition| Batch { partition, size: 0 };
            assert_eq!(pieces, [Topic("a".into()), batch(7), batch(8), Topic("b".into())]);
        }
    }

    #[test]
    fn the_number_of_batches_is_bounded() {
        assert_eq!(topics(b"\x02a\xff\xff\x7f").read(), Err(Malformed("it lists too many items")));
    }
}
