//! Writes Kafka's primitive types.

use bytes::Bytes;
use prost::encoding::encode_varint;

use crate::{Code, Refusal};

/// Larger byte fields are not copied.
const COPIED_SIZE_MAX: usize = 4 << 10;

/// A message that is being written, in pieces.
#[derive(Default)]
pub struct Encoder {
    pieces: Vec<Bytes>,
    tail: Vec<u8>,
    pub(crate) version: i16,
    pub(crate) is_flexible: bool,
}

impl Encoder {
    pub(crate) fn finish(mut self) -> Vec<Bytes> {
        self.pieces.push(self.tail.into());
        self.pieces
    }

    /// A length of `width` bytes, or a varint in a flexible version. `None` stands for null.
    fn length(&mut self, length: Option<usize>, width: usize) {
        let length = length.map_or(-1, |length| length as i64);
        match self.is_flexible {
            true => encode_varint((length + 1) as u64, &mut self.tail),
            false => self.tail.extend_from_slice(&length.to_be_bytes()[8 - width..]),
        }
    }

    /// Ends a structure, without tagged fields.
    pub(crate) fn end_structure(&mut self) {
        self.tail.extend(self.is_flexible.then_some(0));
    }
}

/// A response, or a field of one.
pub trait Encode {
    fn encode(&self, out: &mut Encoder);
}

impl<const SIZE: usize> Encode for [u8; SIZE] {
    fn encode(&self, out: &mut Encoder) {
        out.tail.extend_from_slice(self);
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Encode for $integer {
            fn encode(&self, out: &mut Encoder) {
                self.to_be_bytes().encode(out);
            }
        }
    )*};
}
integers!(i8, i16, i32, u32, i64);

impl Encode for bool {
    fn encode(&self, out: &mut Encoder) {
        i8::from(*self).encode(out);
    }
}

impl Encode for Code {
    fn encode(&self, out: &mut Encoder) {
        (*self as i16).encode(out);
    }
}

/// Two fields: the code, then the message.
impl Encode for Refusal {
    fn encode(&self, out: &mut Encoder) {
        self.code.encode(out);
        self.message.encode(out);
    }
}

impl Encode for String {
    fn encode(&self, out: &mut Encoder) {
        // Only an error message that quotes a request can be too long.
        let text = &self[..self.floor_char_boundary(i16::MAX as usize)];
        out.length(Some(text.len()), 2);
        out.tail.extend_from_slice(text.as_bytes());
    }
}

impl Encode for Option<String> {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Some(text) => text.encode(out),
            None => out.length(None, 2),
        }
    }
}

impl Encode for Bytes {
    fn encode(&self, out: &mut Encoder) {
        out.length(Some(self.len()), 4);
        if self.len() <= COPIED_SIZE_MAX {
            out.tail.extend_from_slice(self);
        } else {
            out.pieces.extend([std::mem::take(&mut out.tail).into(), self.clone()]);
        }
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn encode(&self, out: &mut Encoder) {
        out.length(Some(self.len()), 4);
        self.iter().for_each(|item| item.encode(out));
    }
}
