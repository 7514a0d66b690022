//! Reads Kafka's primitive types. No length is trusted before it is checked against the input and the memory limit.

use bytes::Bytes;

/// Memory for the lists and strings of one decoded request, in bytes. Byte fields share the request's buffer.
pub const DECODED_SIZE_MAX: usize = 4 << 20;
/// Each list element counts as at least this many bytes, because each causes work and a part of the response.
pub(crate) const ELEMENT_SIZE_MIN: usize = 64;

/// Why bytes are not a valid message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub &'static str);

pub(crate) const TRUNCATED: Malformed = Malformed("it ends within a field");
pub(crate) const NULL: Malformed = Malformed("a required field is null");

pub(crate) struct Decoder<'a> {
    pub source: &'a Bytes,
    pub rest: &'a [u8],
    pub version: i16,
    /// Lengths are varints, and structures end with tagged fields (KIP-482).
    pub is_flexible: bool,
    pub allocated_size: usize,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(source: &'a Bytes) -> Self {
        Self { source, rest: source, version: 0, is_flexible: false, allocated_size: 0 }
    }

    pub(crate) fn read<T: Decode>(&mut self) -> Result<T, Malformed> {
        T::decode(self)
    }

    #[inline]
    pub(crate) fn take(&mut self, size: usize) -> Result<&'a [u8], Malformed> {
        self.rest.split_off(..size).ok_or(TRUNCATED)
    }

    #[inline]
    fn unsigned_varint(&mut self) -> Result<u64, Malformed> {
        prost::encoding::decode_varint(&mut self.rest).map_err(|_| Malformed("a varint is invalid"))
    }

    /// A zigzag varint, as in records.
    #[inline]
    pub(crate) fn varint(&mut self) -> Result<i64, Malformed> {
        self.unsigned_varint().map(|value| (value >> 1) as i64 ^ -((value & 1) as i64))
    }

    /// Nullable bytes with a zigzag length, as in records.
    #[inline]
    pub(crate) fn varbytes(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        usize::try_from(self.varint()?).ok().map(|size| self.take(size)).transpose()
    }

    /// A length, which is a `T` unless the version is flexible. `None` stands for null.
    pub(crate) fn unchecked_length<T: Decode + Into<i64>>(&mut self) -> Result<Option<usize>, Malformed> {
        let length = match self.is_flexible {
            true => self.unsigned_varint()?.checked_sub(1),
            false => u64::try_from(self.read::<T>()?.into()).ok(),
        };
        Ok(length.map(|length| usize::try_from(length).unwrap_or(usize::MAX)))
    }

    /// The same for a field that must be within the input.
    fn length<T: Decode + Into<i64>>(&mut self) -> Result<Option<usize>, Malformed> {
        match self.unchecked_length::<T>()? {
            Some(length) if length > self.rest.len() => Err(TRUNCATED),
            length => Ok(length),
        }
    }

    pub(crate) fn allocate(&mut self, size: usize) -> Result<(), Malformed> {
        self.allocated_size = self.allocated_size.saturating_add(size);
        if self.allocated_size > DECODED_SIZE_MAX { Err(Malformed("it lists too many items")) } else { Ok(()) }
    }

    /// Skips the tagged fields at the end of a structure.
    pub(crate) fn skip_tags(&mut self) -> Result<(), Malformed> {
        let count = if self.is_flexible { self.unsigned_varint()? } else { 0 };
        for _ in 0..count {
            let _tag = self.unsigned_varint()?;
            let size = self.unsigned_varint()?;
            self.take(size as usize)?;
        }
        Ok(())
    }
}

pub(crate) trait Decode: Sized {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed>;
}

impl<const SIZE: usize> Decode for [u8; SIZE] {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        input.take(SIZE)?.try_into().map_err(|_| TRUNCATED)
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Decode for $integer {
            fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
                input.read().map(Self::from_be_bytes)
            }
        }
    )*};
}
integers!(i8, i16, i32, u32, i64);

impl Decode for bool {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(input.read::<i8>()? != 0)
    }
}

impl Decode for Option<String> {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let Some(size) = input.length::<i16>()? else { return Ok(None) };
        if size > i16::MAX as usize {
            return Err(Malformed("a string is too long"));
        }
        input.allocate(size)?;
        let text = str::from_utf8(input.take(size)?).map_err(|_| Malformed("a string is not UTF-8"))?;
        Ok(Some(text.to_owned()))
    }
}

impl Decode for String {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        input.read::<Option<Self>>()?.ok_or(NULL)
    }
}

/// Null is read as empty.
impl Decode for Bytes {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let size = input.length::<i32>()?.unwrap_or(0);
        Ok(input.source.slice_ref(input.take(size)?))
    }
}

impl<T: Decode> Decode for Option<Vec<T>> {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let Some(count) = input.length::<i32>()? else { return Ok(None) };
        input.allocate(count.saturating_mul(size_of::<T>().max(ELEMENT_SIZE_MIN)))?;
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(input.read()?);
        }
        Ok(Some(items))
    }
}

/// Null is read as empty.
impl<T: Decode> Decode for Vec<T> {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(input.read::<Option<Self>>()?.unwrap_or_default())
    }
}
