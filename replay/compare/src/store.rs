//! The spool file for outcomes. Only their positions are kept in memory.

use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, de::DeserializeOwned, ser};

use crate::{Outcome, limits::BUFFER_SIZE_MAX};

/// A byte range in the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    position: u64,
    size: usize,
}

/// An append-only file that no other process writes.
#[derive(Debug)]
pub(crate) struct Store<F> {
    file: F,
    /// Bytes written to the file.
    written: u64,
    /// Appended bytes that have not been written yet.
    buffer: Vec<u8>,
    /// Recently read pages with their positions. Jobs are read in nearly the order in which they were written.
    pages: Vec<(u64, Vec<u8>)>,
}

const PAGE_SIZE: u64 = 8 << 10;
const PAGE_COUNT: usize = 509;

impl<F: Read + Write + Seek> Store<F> {
    pub(crate) fn new(file: F) -> Self {
        Self { file, written: 0, buffer: Vec::new(), pages: vec![(0, Vec::new()); PAGE_COUNT] }
    }

    /// # Errors
    /// Flushing earlier data failed. `bytes` are not stored in that case.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<Span> {
        if self.buffer.len() >= BUFFER_SIZE_MAX {
            self.flush()?;
        }
        let position = self.written + self.buffer.len() as u64;
        self.buffer.extend_from_slice(bytes);
        Ok(Span { position, size: bytes.len() })
    }

    /// Appends an outcome or a record.
    pub(crate) fn put(&mut self, value: &impl Serialize) -> io::Result<Span> {
        self.append(&postcard::to_io(value, Vec::with_capacity(512)).map_err(io::Error::other)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        // A failed write may have left partial data behind.
        self.file.seek(SeekFrom::Start(self.written))?;
        self.file.write_all(&self.buffer)?;
        self.file.flush()?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    pub(crate) fn read(&mut self, span: Span) -> io::Result<Vec<u8>> {
        if span.position + span.size as u64 > self.written {
            self.flush()?;
        }
        let mut read = |position, bytes: &mut [u8]| {
            self.file.seek(SeekFrom::Start(position))?;
            self.file.read_exact(bytes)
        };
        let offset = span.position % PAGE_SIZE;
        let start = span.position - offset;
        let range = offset as usize..offset as usize + span.size;
        if range.end > PAGE_SIZE as usize {
            let mut bytes = vec![0; span.size];
            return read(span.position, &mut bytes).map(|()| bytes);
        }
        let page = &mut self.pages[(start / PAGE_SIZE) as usize % PAGE_COUNT];
        if page.0 != start || page.1.len() < range.end {
            let mut bytes = std::mem::take(&mut page.1);
            bytes.resize(PAGE_SIZE.min(self.written - start) as usize, 0);
            read(start, &mut bytes)?;
            *page = (start, bytes);
        }
        Ok(page.1[range].to_vec())
    }

    pub(crate) fn outcome(&mut self, span: Span) -> io::Result<Outcome> {
        postcard::from_bytes(&self.read(span)?).map_err(io::Error::other)
    }
}

pub(crate) fn read_bytes<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    Deserialize::deserialize(from).map(Bytes::copy_from_slice)
}

pub(crate) fn write_bytes<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

/// The spool format does not describe its types, so a JSON value is stored as its text.
pub(crate) fn read_json<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    serde_json::from_str(Deserialize::deserialize(from)?).map_err(de::Error::custom)
}

pub(crate) fn write_json<S: Serializer>(value: &impl Serialize, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&serde_json::to_string(value).map_err(ser::Error::custom)?)
}
