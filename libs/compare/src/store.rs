//! The spool file for outcomes. Only their positions are kept in memory.

use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::{Buf, Bytes};

use crate::{Layout, Outcome, limits::BUFFER_SIZE_MAX};

/// A byte range in the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    position: u64,
    size: u32,
}

/// An append-only file that no other process writes.
///
/// ```text
/// 0        4           8         12      16      20
/// │ schema │ artifacts │ failure │ dtype │ shape │ the five texts… │ payload…     sizes first; 2^32 - 1 is none
/// ```
#[derive(Debug)]
pub(crate) struct Store<F> {
    file: F,
    /// Bytes written to the file.
    written: u64,
    /// Appended bytes that have not been written yet.
    buffer: Vec<u8>,
}

const NO_TEXT: u32 = u32::MAX;

fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

impl<F: Read + Write + Seek> Store<F> {
    pub(crate) fn new(file: F) -> Self {
        Self { file, written: 0, buffer: Vec::new() }
    }

    /// # Errors
    /// Flushing earlier data failed. `parts` is not stored in that case.
    pub(crate) fn append(&mut self, parts: &[&[u8]]) -> io::Result<Span> {
        if self.buffer.len() >= BUFFER_SIZE_MAX {
            self.flush()?;
        }
        let size = parts.iter().map(|part| part.len()).sum::<usize>();
        let size = u32::try_from(size).map_err(|_| invalid("an outcome must be smaller than 4 GiB"))?;
        let position = self.written + self.buffer.len() as u64;
        parts.iter().for_each(|part| self.buffer.extend_from_slice(part));
        Ok(Span { position, size })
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
        if span.position + u64::from(span.size) > self.written {
            self.flush()?;
        }
        let mut bytes = vec![0; span.size as usize];
        self.file.seek(SeekFrom::Start(span.position))?;
        self.file.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn append_outcome(&mut self, outcome: &Outcome) -> io::Result<Span> {
        let size = |text: &str| u32::try_from(text.len()).map_err(|_| invalid("a string must be smaller than 4 GiB"));
        let Outcome { schema, payload, artifacts, layout, failure } = outcome;
        let (dtype, shape) = layout.as_ref().map(|layout| (&layout.dtype, &layout.shape)).unzip();
        let texts = [Some(schema), Some(artifacts), failure.as_ref(), dtype, shape];
        let mut header = Vec::new();
        for text in texts {
            header.extend(text.map_or(Ok(NO_TEXT), |text| size(text))?.to_le_bytes());
        }
        header.extend(texts.into_iter().flatten().flat_map(|text| text.bytes()));
        self.append(&[&header, payload])
    }

    pub(crate) fn outcome(&mut self, span: Span) -> io::Result<Outcome> {
        let bytes = Bytes::from(self.read(span)?);
        parsed(&bytes).ok_or_else(|| invalid("the temporary file is corrupt"))
    }
}

fn parsed(bytes: &Bytes) -> Option<Outcome> {
    let mut rest = bytes.clone();
    let sizes = [(); 5].map(|()| rest.try_get_u32_le().ok());
    let [schema, artifacts, failure, dtype, shape] = sizes.map(|size| match size? {
        NO_TEXT => Some(None),
        size => {
            let bytes = (size as usize <= rest.len()).then(|| rest.split_to(size as usize))?;
            String::from_utf8(bytes.to_vec()).ok().map(Some)
        }
    });
    let layout = dtype?.zip(shape?).map(|(dtype, shape)| Layout { dtype, shape });
    Some(Outcome { schema: schema??, payload: rest, artifacts: artifacts??, layout, failure: failure? })
}
