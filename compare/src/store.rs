//! Outcomes in a file: memory keeps where they stand.

use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::{Buf, Bytes};

use crate::{Outcome, limits::BUFFER_SIZE_MAX};

/// Where something stands in the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    position: u64,
    size: u32,
}

/// Only ever appended to. Nothing that a read finds was written by anybody else.
///
/// ```text
/// 0          4             8           12
/// │ schema s │ artifacts a │ failure f │ schema… │ artifacts… │ failure… │ payload…     a failure of 2^32 - 1 bytes is none
/// ```
#[derive(Debug)]
pub(crate) struct Store<F> {
    file: F,
    /// Bytes in the file.
    written: u64,
    /// What follows them.
    buffer: Vec<u8>,
}

const NO_FAILURE: u32 = u32::MAX;

fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

impl<F: Read + Write + Seek> Store<F> {
    pub(crate) fn new(file: F) -> Self {
        Self { file, written: 0, buffer: Vec::new() }
    }

    /// # Errors
    /// The file did not take what was appended before; this part is not in the store then.
    pub(crate) fn append(&mut self, parts: &[&[u8]]) -> io::Result<Span> {
        if self.buffer.len() >= BUFFER_SIZE_MAX {
            self.flush()?;
        }
        let size = parts.iter().map(|part| part.len()).sum::<usize>();
        let size = u32::try_from(size).map_err(|_| invalid("an outcome of 4 GiB or more"))?;
        let position = self.written + self.buffer.len() as u64;
        parts.iter().for_each(|part| self.buffer.extend_from_slice(part));
        Ok(Span { position, size })
    }

    fn flush(&mut self) -> io::Result<()> {
        // A write that failed may have left a part of it behind.
        self.file.seek(SeekFrom::Start(self.written))?;
        self.file.write_all(&self.buffer)?;
        self.file.flush()?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    pub(crate) fn read(&mut self, span: Span) -> io::Result<Vec<u8>> {
        if span.position + u64::from(span.size) > self.written {
            self.flush()?;
        }
        let mut bytes = vec![0; span.size as usize];
        self.file.seek(SeekFrom::Start(span.position))?;
        self.file.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn append_outcome(&mut self, outcome: &Outcome) -> io::Result<Span> {
        let size = |text: &str| u32::try_from(text.len()).map_err(|_| invalid("a text of 4 GiB or more"));
        let Outcome { schema, payload, artifacts, failure } = outcome;
        let sizes = [size(schema)?, size(artifacts)?, failure.as_deref().map_or(Ok(NO_FAILURE), size)?];
        let (sizes, failure) = (sizes.map(u32::to_le_bytes), failure.as_deref().unwrap_or_default());
        self.append(&[sizes.as_flattened(), schema.as_bytes(), artifacts.as_bytes(), failure.as_bytes(), payload])
    }

    pub(crate) fn outcome(&mut self, span: Span) -> io::Result<Outcome> {
        let bytes = Bytes::from(self.read(span)?);
        parsed(&bytes).ok_or_else(|| invalid("the temporary file was changed by somebody else"))
    }
}

fn parsed(bytes: &Bytes) -> Option<Outcome> {
    let mut rest = bytes.clone();
    let (schema_size, artifacts_size) = (rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?);
    let failure_size = rest.try_get_u32_le().ok()?;
    let mut text = |size: u32| {
        let bytes = (size as usize <= rest.len()).then(|| rest.split_to(size as usize))?;
        String::from_utf8(bytes.to_vec()).ok()
    };
    let (schema, artifacts) = (text(schema_size)?, text(artifacts_size)?);
    let failure = if failure_size == NO_FAILURE { None } else { Some(text(failure_size)?) };
    Some(Outcome { schema, payload: rest, artifacts, failure })
}
