//! The names and numbers of the codecs, and the compression of a batch.

use std::{borrow::Cow, str::FromStr};

use crate::{Batch, Compression, DecodeError, batches::zstandard, limits};

/// Compression must save more than this fraction (1/16) to be worth every reader's time.
const SAVING_DIVISOR: usize = 16;

impl Compression {
    const ALL: [Self; 3] = [Self::None, Self::Lz4, Self::Zstd];

    /// `none`, `lz4` or `zstd`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// The number in a batch header and in a topic's settings.
    #[must_use]
    pub fn number(self) -> u32 {
        self as u32
    }

    /// The codec of a topic's setting. One that this version does not know means no compression.
    #[must_use]
    pub fn of_setting(number: u32) -> Self {
        Self::ALL.into_iter().find(|codec| codec.number() == number).unwrap_or_default()
    }
}

impl FromStr for Compression {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let codec = Self::ALL.into_iter().find(|codec| codec.name() == text);
        codec.ok_or_else(|| format!("must be none, lz4 or zstd, not {text:?}"))
    }
}

impl Batch {
    /// Compresses the records of a data batch, unless they are compressed already or it saves too little.
    pub fn compress(&mut self, compression: Compression) {
        if self.header.compression == Compression::None
            && let Some(mut packed) = pack(&self.records, compression)
        {
            // A node's caches count only the stored size.
            packed.shrink_to_fit();
            self.header.compression = compression;
            self.header.records_size = packed.len() as u32;
            self.header.records_crc = crc32fast::hash(&packed);
            self.records = packed.into();
        }
    }

    /// The same batch without compression.
    ///
    /// # Errors
    /// The records do not decompress.
    pub fn decompressed(&self) -> Result<Self, DecodeError> {
        let mut batch = self.clone();
        if let Cow::Owned(records) = crate::batches::record::plain(&self.header, &self.records)? {
            batch.header.compression = Compression::None;
            batch.header.records_size = batch.header.records_size_plain;
            batch.header.records_crc = crc32fast::hash(&records);
            batch.records = records.into();
        }
        Ok(batch)
    }
}

/// `None` if the records are to be stored as they are: compression fails, saves too little, or exceeds the ratio that
/// readers accept.
pub(crate) fn pack(plain: &[u8], compression: Compression) -> Option<Vec<u8>> {
    let packed = match compression {
        Compression::None => return None,
        Compression::Lz4 => lz4_flex::block::compress(plain),
        Compression::Zstd => zstandard::compress(plain)?,
    };
    let sizes = plain.len().div_ceil(limits::COMPRESSION_RATIO_MAX)..plain.len() - plain.len() / SAVING_DIVISOR;
    sizes.contains(&packed.len()).then_some(packed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Record};

    #[test]
    fn a_batch_is_compressed_only_if_that_saves_enough() {
        for codec in [Compression::Lz4, Compression::Zstd] {
            for (zero_count, expected) in [(200, Compression::None), (2_000, codec)] {
                let noise =
                    (0..1_000_u64).flat_map(|seed| xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes()).to_le_bytes());
                let payload = std::iter::repeat_n(0_u8, zero_count).chain(noise).collect();
                let mut builder = BatchBuilder::new();
                builder.push(&Record { payload, ..Default::default() }).unwrap();
                let mut batch = builder.build(Compression::None, None);
                batch.compress(codec);
                assert_eq!(batch.header.compression, expected);
                let mut encoded = bytes::BytesMut::new();
                batch.encode_into(&mut encoded);
                crate::check_records(&Batch::split_from(&mut encoded.freeze()).unwrap()).unwrap();
            }
        }
    }
}
