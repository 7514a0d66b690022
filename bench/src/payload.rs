//! Distinct payloads that a reader can verify: incompressible bytes, or JSON.

use rand::{RngExt, SeedableRng, rngs::StdRng};

/// Minimum payload size in bytes: the index plus some bytes to verify.
pub const SIZE_MIN: usize = 16;
/// Bytes of the index at the front.
const INDEX_SIZE: usize = 8;
/// Random bytes that payloads are cut from.
const POOL_SIZE: usize = 1 << 20;

/// Generates and verifies payloads of one size.
///
/// ```text
///   0  8  index of the message, little-endian
///   8  .  random bytes of the pool, from a position derived from the index
/// ```
pub struct Payloads {
    size: usize,
    pool: Vec<u8>,
    kind: Kind,
}

enum Kind {
    Random,
    Pulse,
    Event,
}

/// Events repeat after this many, apart from their ids. That is far more than a compressor sees at once.
pub const EVENT_COUNT: u64 = 16_384;
/// Where an event has its index, in hexadecimal.
const EVENT_ID: std::ops::Range<usize> = 7..23;

/// A shop's order of `size` bytes, with the mix of fixed names, small vocabularies and random ids of real events.
fn event(rng: &mut StdRng, size: usize) -> String {
    let mut text = format!(
        r#"{{"id":"0000000000000000","type":"order.{}","time_ms":{},"trace":"{:032x}","customer":{},"items":["#,
        ["created", "paid", "packed", "shipped"][rng.random_range(0..4usize)],
        1_790_000_000_000 + rng.random_range(0..60_000u64),
        rng.random::<u128>(),
        rng.random_range(0..1_000_000u32),
    );
    loop {
        let product = rng.random_range(0..5_000usize);
        let item = format!(
            r#"{{"sku":"SKU-{product:05}","category":"{}","quantity":{},"price":{}.99,"warehouse":"{}"}},"#,
            ["books", "garden", "electronics", "clothing", "toys", "groceries", "sports"][product % 7],
            rng.random_range(1..6u32),
            product % 199,
            ["Leipzig", "Lyon", "Reno", "Osaka"][rng.random_range(0..4usize)],
        );
        if text.len() + item.len() >= size {
            let text = text.trim_end_matches(',').to_owned() + "]}";
            return format!("{text:size$}");
        }
        text += &item;
    }
}

/// What fills a JSON job. Validation time depends on the number of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// One long string.
    Text,
    /// An array of numbers, with eight bytes for each.
    Numbers,
}

/// The JSON Schema of both shapes.
pub const JOB_SCHEMA: &str = r#"{
    "type": "object", "required": ["id", "model"], "additionalProperties": false,
    "properties": {
        "id": {"type": "string", "maxLength": 64},
        "model": {"enum": ["mpnet", "minilm"]},
        "top_k": {"type": "integer", "minimum": 1},
        "tags": {"type": "array", "items": {"type": "string"}},
        "limits": {"type": "object", "properties": {"seconds": {"type": "number"}, "joules": {"type": "number"}}},
        "text": {"type": "string"},
        "vector": {"type": "array", "items": {"type": "number"}}
    }
}"#;

/// A job of `size` bytes for an embedding model.
fn job(rng: &mut StdRng, size: usize, shape: Shape) -> String {
    let mut text = r#"{"id":"0000000000000000","model":"minilm","top_k":5,"tags":["en","news","x"],"#.to_owned();
    text += r#""limits":{"seconds":2.5,"joules":1},"#;
    let (open, close) = if shape == Shape::Text { (r#""text":""#, r#""}"#) } else { (r#""vector":["#, "]}") };
    text += open;
    for _ in 0..(size - text.len() - close.len()) / 8 {
        text += &format!("0.{:05},", rng.random_range(0..100_000u32));
    }
    let text = text.trim_end_matches(',').to_owned() + close;
    format!("{text:size$}")
}

/// Prefix and suffix of a JSON payload: a pulse that every policy allows.
const JSON: [&[u8]; 2] = [br#"{"device":"speaker","volts":1,"amperes":0.1,"seconds":1,"data":""#, br#""}"#];

impl Payloads {
    /// Payloads of `size` bytes, at least [`SIZE_MIN`], from `seed`.
    pub fn new(seed: u64, size: usize) -> Self {
        assert!(size >= SIZE_MIN, "payload size {size} is below {SIZE_MIN}");
        let mut pool = vec![0; POOL_SIZE + size];
        StdRng::seed_from_u64(seed).fill(&mut pool[..]);
        Self { size, pool, kind: Kind::Random }
    }

    /// JSON documents of `size` bytes, mostly random digits. They have no index and cannot be verified.
    pub fn json(seed: u64, size: usize) -> Self {
        let mut payloads = Self { kind: Kind::Pulse, ..Self::new(seed, size) };
        payloads.pool.iter_mut().for_each(|byte| *byte = b'0' + *byte % 10);
        payloads
    }

    /// Realistic JSON events of `size` bytes, at least 256.
    pub fn events(seed: u64, size: usize) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let pool: String = (0..EVENT_COUNT).map(|_| event(&mut rng, size)).collect();
        Self { size, pool: pool.into_bytes(), kind: Kind::Event }
    }

    /// JSON jobs of `size` bytes, at least 256, that fit [`JOB_SCHEMA`].
    pub fn jobs(seed: u64, size: usize, shape: Shape) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let pool: String = (0..EVENT_COUNT).map(|_| job(&mut rng, size, shape)).collect();
        Self { size, pool: pool.into_bytes(), kind: Kind::Event }
    }

    /// The parts of an event before and after its id.
    fn around_id(&self, index: u64) -> (&[u8], &[u8]) {
        let event = &self.pool[(index % EVENT_COUNT) as usize * self.size..][..self.size];
        (&event[..EVENT_ID.start], &event[EVENT_ID.end..])
    }

    fn random(&self, index: u64) -> &[u8] {
        // A step that is coprime with the pool size visits every position.
        let begin = (index.wrapping_mul(7_919) % POOL_SIZE as u64) as usize;
        &self.pool[begin..begin + self.size - INDEX_SIZE]
    }

    /// Payload size in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// The payload of message `index`.
    pub fn make(&self, index: u64) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.size);
        self.append(index, &mut out);
        out
    }

    /// Appends the payload of message `index`.
    pub fn append(&self, index: u64, out: &mut Vec<u8>) {
        match self.kind {
            Kind::Random => {
                out.extend_from_slice(&index.to_le_bytes());
                out.extend_from_slice(self.random(index));
            }
            Kind::Pulse => {
                out.extend_from_slice(JSON[0]);
                out.extend_from_slice(&self.random(index)[..self.size - JSON[0].len() - JSON[1].len()]);
                out.extend_from_slice(JSON[1]);
            }
            Kind::Event => {
                let (before, after) = self.around_id(index);
                out.extend_from_slice(before);
                out.extend((0..16u32).rev().map(|digit| b"0123456789abcdef"[(index >> (4 * digit)) as usize % 16]));
                out.extend_from_slice(after);
            }
        }
    }

    /// Returns the payload's index, or `None` if it is corrupt.
    pub fn check(&self, payload: &[u8]) -> Option<u64> {
        if matches!(self.kind, Kind::Event) {
            let index = u64::from_str_radix(std::str::from_utf8(payload.get(EVENT_ID)?).ok()?, 16).ok()?;
            return (self.around_id(index) == (&payload[..EVENT_ID.start], &payload[EVENT_ID.end..])).then_some(index);
        }
        let (index, random) = payload.split_first_chunk::<INDEX_SIZE>()?;
        let index = u64::from_le_bytes(*index);
        (random == self.random(index)).then_some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_of_both_shapes_are_json_and_can_be_verified() {
        for (shape, field) in [(Shape::Text, "text"), (Shape::Numbers, "vector")] {
            let payloads = Payloads::jobs(1, 256, shape);
            let payload = payloads.make(77);
            assert!(serde_json::from_slice::<serde_json::Value>(&payload).unwrap().get(field).is_some());
            assert_eq!((payload.len(), payloads.check(&payload)), (256, Some(77)));
        }
    }

    #[test]
    fn events_are_json_and_can_be_verified() {
        let payloads = Payloads::events(1, 512);
        let mut payload = payloads.make(0xabcde);
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&payload).unwrap()["id"], "00000000000abcde");
        assert_eq!((payload.len(), payloads.check(&payload)), (512, Some(0xabcde)));
        payload[300] ^= 1;
        assert_eq!(payloads.check(&payload), None);
    }

    #[test]
    fn verification_returns_the_index_and_detects_corruption() {
        let payloads = Payloads::new(1, 128);
        for index in [0, 1, 4_711, u64::MAX] {
            let mut payload = payloads.make(index);
            assert_eq!(payload.len(), 128);
            assert_eq!(payloads.check(&payload), Some(index));
            payload[127] ^= 1;
            assert_eq!(payloads.check(&payload), None);
            assert_eq!(payloads.check(&payload[..127]), None);
        }
        assert_ne!(payloads.make(1)[8..], payloads.make(2)[8..]);
        assert_eq!(Payloads::new(2, 128).check(&payloads.make(5)), None, "a different seed gives different bytes");
    }
}
