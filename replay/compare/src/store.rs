//! The spool file for outcomes. Only their positions are kept in memory.

use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::{Buf, Bytes};

use crate::{Calls, Layout, Outcome, limits::BUFFER_SIZE_MAX};

/// A byte range in the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    position: u64,
    size: u32,
}

impl Span {
    pub(crate) fn size(self) -> usize {
        self.size as usize
    }
}

/// An append-only file that no other process writes.
///
/// ```text
/// 0        4           8         12      16      20      24
/// │ schema │ artifacts │ failure │ dtype │ shape │ calls │ the six texts… │ three times │ parts │ payload…
/// The sizes come first; 2^32 - 1 is none. The calls are JSON. The parts are a count and the spans of other outcomes:
/// the arguments of each call, and then the contents.
/// ```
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

const NO_TEXT: u32 = u32::MAX;
const NO_TIME: u64 = u64::MAX;

fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

impl<F: Read + Write + Seek> Store<F> {
    pub(crate) fn new(file: F) -> Self {
        Self { file, written: 0, buffer: Vec::new(), pages: vec![(0, Vec::new()); PAGE_COUNT] }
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
        let mut read = |position, bytes: &mut [u8]| {
            self.file.seek(SeekFrom::Start(position))?;
            self.file.read_exact(bytes)
        };
        let offset = span.position % PAGE_SIZE;
        let start = span.position - offset;
        let range = offset as usize..offset as usize + span.size();
        if range.end > PAGE_SIZE as usize {
            let mut bytes = vec![0; span.size()];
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

    pub(crate) fn append_outcome(&mut self, outcome: &Outcome) -> io::Result<Span> {
        let size = |text: &str| u32::try_from(text.len()).map_err(|_| invalid("a string must be smaller than 4 GiB"));
        let Outcome { schema, payload, artifacts, contents, layout, failure, calls, .. } = outcome;
        let Outcome { appended_ms, replay_created_ms, run_us, .. } = outcome;
        let (dtype, shape) = layout.as_ref().map(|layout| (&layout.dtype, &layout.shape)).unzip();
        let calls_text = (*calls != Calls::default()).then(|| serde_json::to_string(calls)).transpose()?;
        let texts = [Some(schema), Some(artifacts), failure.as_ref(), dtype, shape, calls_text.as_ref()];
        let mut header = Vec::with_capacity(64);
        for text in texts {
            header.extend(text.map_or(Ok(NO_TEXT), |text| size(text))?.to_le_bytes());
        }
        header.extend(texts.into_iter().flatten().flat_map(|text| text.bytes()));
        header.extend(
            [*appended_ms, *replay_created_ms, run_us.unwrap_or(NO_TIME)]
                .into_iter()
                .flat_map(|time| time.to_le_bytes()),
        );
        header.extend(((calls.made.len() + contents.len()) as u32).to_le_bytes());
        for part in calls.made.iter().map(|call| &call.arguments).chain(contents) {
            let Span { position, size } = self.append_outcome(part)?;
            header.extend(position.to_le_bytes().into_iter().chain(size.to_le_bytes()));
        }
        self.append(&[&header, payload])
    }

    /// An outcome without arguments and contents, and their spans.
    pub(crate) fn without_contents(&mut self, span: Span) -> io::Result<(Outcome, Vec<Span>)> {
        parsed(self.read(span)?.into()).ok_or_else(|| invalid("the temporary file is corrupt"))
    }

    pub(crate) fn outcome(&mut self, span: Span) -> io::Result<Outcome> {
        let (mut outcome, spans) = self.without_contents(span)?;
        let mut parts = spans.into_iter().map(|span| self.outcome(span));
        for (call, arguments) in outcome.calls.made.iter_mut().zip(&mut parts) {
            call.arguments = arguments?;
        }
        Ok(Outcome { contents: parts.collect::<io::Result<_>>()?, ..outcome })
    }
}

fn parsed(mut rest: Bytes) -> Option<(Outcome, Vec<Span>)> {
    let sizes = [(); 6].map(|()| rest.try_get_u32_le().ok());
    let [schema, artifacts, failure, dtype, shape, calls] = sizes.map(|size| match size? {
        NO_TEXT => Some(None),
        size => {
            let text = str::from_utf8(rest.get(..size as usize)?).ok()?.to_owned();
            rest.advance(text.len());
            Some(Some(text))
        }
    });
    let layout = dtype?.zip(shape?).map(|(dtype, shape)| Layout { dtype, shape });
    let appended_ms = rest.try_get_u64_le().ok()?;
    let replay_created_ms = rest.try_get_u64_le().ok()?;
    let run_us = Some(rest.try_get_u64_le().ok()?).filter(|time| *time != NO_TIME);
    let count = rest.try_get_u32_le().ok()?;
    let span = |_| Some(Span { position: rest.try_get_u64_le().ok()?, size: rest.try_get_u32_le().ok()? });
    let spans = (0..count).map(span).collect::<Option<_>>()?;
    let outcome = Outcome {
        schema: schema??,
        payload: rest,
        artifacts: artifacts??,
        contents: Vec::new(),
        layout,
        failure: failure?,
        appended_ms,
        replay_created_ms,
        run_us,
        calls: calls?.map_or(Ok(Calls::default()), |text| serde_json::from_str(&text)).ok()?,
    };
    Some((outcome, spans))
}
