//! Splits the input into payloads: one per line, or the whole input as one.

use std::io::{self, SeekFrom};
use std::path::Path;
use std::time::Duration;

use arqon_proto::{DecodeError, RecordLimit, TopicClass, limits, wire};
use bytes::Bytes;
use encoding_rs::{Encoding, UTF_8, UTF_16LE};
use serde::de::IgnoredAny;
use tokio::fs::File;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncSeekExt, AsyncWriteExt, BufReader, BufWriter, stdin,
};
use tokio::time::{Instant, timeout_at};

use crate::Failure;

/// How long the rest of an oversized payload is read to report its size. The input may be endless.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(5);

/// The read buffer is large, because each read is a round trip to a blocking thread.
const BUFFER_SIZE: usize = 256 << 10;

/// The most JSON input from a pipe that is kept in a temporary file while it is validated.
const SPOOL_SIZE_MAX: usize = 1 << 30;

/// The input format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// One payload per line, with any content; a queue gets no jobs for blank lines
    Lines,
    /// One JSON document per line; all are validated before any is sent, and blank lines are skipped
    Jsonl,
    #[value(skip)]
    Whole,
}

/// The size of the longest byte order mark.
const MARK_SIZE_MAX: u64 = 3;

/// How large a payload may be. Little more than that is read, so that an endless line cannot exhaust memory.
#[derive(Clone, Debug)]
pub(super) struct SizeLimit {
    size_max: usize,
    /// Appended to the error for a larger payload.
    advice: String,
}

impl Default for SizeLimit {
    fn default() -> Self {
        Self { size_max: limits::PAYLOAD_SIZE_MAX, advice: String::new() }
    }
}

impl SizeLimit {
    pub(super) fn of(topic: &wire::TopicDescription) -> Self {
        let mut limit = Self::default();
        if topic.queue.as_ref().is_some_and(|queue| queue.large_payloads) {
            limit.size_max = arqon_sdk::LARGE_PAYLOAD_SIZE_MAX as usize;
        } else if topic.class == TopicClass::Jobs.name() {
            limit.advice = format!(", or run `arqon queue set {} --large-payloads`", topic.topic);
        } else if topic.class == TopicClass::Events.name() {
            limit.size_max = RecordLimit::of(topic.message_size_max).payload_size();
            if limit.size_max < RecordLimit::LARGEST.payload_size() {
                limit.advice = format!(", or run `arqon topic alter {} --max-message-size 3MiB`", topic.topic);
            }
        }
        limit
    }

    fn exceeded(&self, size: usize) -> Failure {
        let error = DecodeError::TooLarge { field: "payload", size, limit: self.size_max };
        Failure::failed(error).followed_by(&self.advice)
    }
}

/// Reads the payloads in order.
pub(super) struct Input {
    reader: Box<dyn AsyncBufRead + Send + Unpin>,
    format: Format,
    limit: SizeLimit,
    /// From the byte order mark. Lines in UTF-8 are not decoded, so they may be binary.
    encoding: &'static Encoding,
    /// CR in a text without any LF, as Excel for Mac saves it, and otherwise LF.
    ending: u8,
    skips_blank_lines: bool,
    /// The number of the last line read, from 1.
    number: u64,
}

impl Input {
    /// Opens a file, or standard input. JSON input is validated in full here.
    ///
    /// # Errors
    /// The input cannot be read, or a line is not valid JSON.
    pub(super) async fn open(path: Option<&Path>, format: Format, limit: SizeLimit) -> Result<Self, Failure> {
        let Some(path) = path else { return Self::new(stdin(), format, limit).checked(SPOOL_SIZE_MAX).await };
        let failed = |error| Failure::failed(error).at(path.display());
        let mut file = File::open(path).await.map_err(failed)?;
        let metadata = file.metadata().await.map_err(failed)?;
        if metadata.is_dir() {
            return Err(Failure::failed("expected a file, found a directory").at(path.display()));
        }
        if format == Format::Whole && metadata.is_file() && metadata.len() > limit.size_max as u64 {
            return Err(limit.exceeded(metadata.len() as usize).at(path.display()));
        }
        if format != Format::Jsonl || !metadata.is_file() {
            return Self::new(file, format, limit)
                .checked(SPOOL_SIZE_MAX)
                .await
                .map_err(|failure| failure.at(path.display()));
        }
        let mut checked = Self::new(file.try_clone().await.map_err(failed)?, format, limit.clone());
        while checked.next().await.map_err(|failure| unsent(failure).at(path.display()))?.is_some() {}
        file.seek(SeekFrom::Start(0)).await.map_err(failed)?;
        Ok(Self::new(file, format, limit))
    }

    /// An input of one empty payload.
    pub(super) fn empty_payload() -> Self {
        Self::new(tokio::io::empty(), Format::Whole, SizeLimit::default())
    }

    /// Skips blank lines, unless one is the whole input, as from `echo`.
    pub(super) fn skip_blank_lines(&mut self) {
        self.skips_blank_lines = true;
    }

    fn new(reader: impl AsyncRead + Send + Unpin + 'static, format: Format, limit: SizeLimit) -> Self {
        Self {
            reader: Box::new(BufReader::with_capacity(BUFFER_SIZE, reader)),
            format,
            limit,
            encoding: UTF_8,
            ending: b'\n',
            skips_blank_lines: false,
            number: 0,
        }
    }

    /// Validates JSON input that can only be read once, spooling it to a temporary file.
    async fn checked(mut self, size_max: usize) -> Result<Self, Failure> {
        if self.format != Format::Jsonl {
            return Ok(self);
        }
        let failed = |error: io::Error| {
            Failure::failed(format!("cannot write the input to a temporary file for validation: {error}"))
        };
        let mut kept = BufWriter::new(File::from_std(tempfile::tempfile().map_err(failed)?));
        let mut size = 0;
        while let Some(mut line) = self.line().await.map_err(unsent)? {
            self.check(&line).map_err(unsent)?;
            line.push(b'\n');
            size += line.len();
            if size > size_max {
                return Err(unsent(Failure::failed(format!(
                    "the piped input is over {size_max} bytes, the limit for validating it first; use --file with a \
                     regular file, or --format lines"
                ))));
            }
            kept.write_all(&line).await.map_err(failed)?;
        }
        kept.flush().await.map_err(failed)?;
        let mut kept = kept.into_inner();
        kept.seek(SeekFrom::Start(0)).await.map_err(failed)?;
        Ok(Self::new(kept, Format::Jsonl, self.limit))
    }

    /// The next payload.
    ///
    /// # Errors
    /// The input cannot be read, or is invalid.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        if self.format == Format::Whole {
            if self.number > 0 {
                return Ok(None);
            }
            self.number = 1;
            let mut payload = Vec::new();
            let mut limited = (&mut self.reader).take(self.limit.size_max as u64 + 1);
            limited.read_to_end(&mut payload).await.map_err(unreadable)?;
            if payload.len() > self.limit.size_max {
                return Err(self.measure(&payload).await);
            }
            return Ok(Some(payload.into()));
        }
        let mut only_line = None;
        while let Some(line) = self.line().await? {
            if self.format == Format::Lines && self.skips_blank_lines && line.trim_ascii().is_empty() {
                only_line = (self.number == 1).then_some(line);
            } else if self.format == Format::Lines || self.check(&line)? {
                return Ok(Some(line.into()));
            }
        }
        Ok(only_line.map(Bytes::from))
    }

    /// The number of the line that [`Input::next`] last returned.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// The next line, without its line ending or a byte order mark. UTF-16 is converted to UTF-8.
    async fn line(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        if self.number == 0 {
            self.read_mark().await.map_err(unreadable)?;
        }
        let mut line = self.encoded_line().await.map_err(unreadable)?;
        if self.number == 0 && has_cr_endings(&self.encoding.decode_without_bom_handling(&line).0) {
            self.ending = b'\r';
            self.unread(line);
            line = self.encoded_line().await.map_err(unreadable)?;
        }
        if line.is_empty() {
            return Ok(None);
        }
        self.number += 1;
        if self.encoding != UTF_8 {
            let text = self.encoding.decode_without_bom_handling_and_without_replacement(&line).map(String::from);
            let invalid =
                || Failure::failed("invalid UTF-16; save the input as UTF-8").at(format_args!("line {}", self.number));
            line = text.ok_or_else(invalid)?.into_bytes();
        }
        let is_complete = line.last() == Some(&self.ending);
        if is_complete {
            line.pop();
            if line.last() == Some(&b'\r') {
                line.pop();
            }
        }
        if line.len() > self.limit.size_max {
            let failure = if is_complete { self.limit.exceeded(line.len()) } else { self.measure(&line).await };
            return Err(failure.at(format_args!("line {}", self.number)));
        }
        Ok(Some(line))
    }

    /// The error for an oversized payload that starts with `read`. Skips the rest of it to report its true size.
    async fn measure(&mut self, read: &[u8]) -> Failure {
        let mut size = read.len();
        let mut last = read.last().copied();
        let deadline = Instant::now() + MEASURE_TIMEOUT;
        while self.encoding == UTF_8
            && Instant::now() < deadline
            && let Ok(Ok(buffer)) = timeout_at(deadline, self.reader.fill_buf()).await
        {
            let end = buffer.iter().position(|byte| *byte == self.ending).filter(|_| self.format != Format::Whole);
            let count = end.unwrap_or(buffer.len());
            size += count;
            last = buffer[..count].last().copied().or(last);
            if end.is_some() || count == 0 {
                return self.limit.exceeded(size - usize::from(end.is_some() && last == Some(b'\r')));
            }
            self.reader.consume(count);
        }
        Failure::failed(self.limit.exceeded(size).to_string().replacen("has", "has at least", 1))
    }

    /// Consumes the byte order mark, if any. It stops at a line ending, so that a short line in an open pipe is not held
    /// back until the next one arrives.
    async fn read_mark(&mut self) -> io::Result<()> {
        let mut start = Vec::new();
        (&mut self.reader).take(MARK_SIZE_MAX).read_until(b'\n', &mut start).await?;
        let (encoding, mark_size) = Encoding::for_bom(&start).unwrap_or((UTF_8, 0));
        self.unread(start.split_off(mark_size));
        self.encoding = encoding;
        Ok(())
    }

    /// Puts `bytes` back before the rest of the input.
    fn unread(&mut self, bytes: Vec<u8>) {
        let rest = std::mem::replace(&mut self.reader, Box::new(tokio::io::empty()));
        self.reader = Box::new(io::Cursor::new(bytes).chain(rest));
    }

    /// Reads a line in the input's encoding, including its line ending.
    async fn encoded_line(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if self.encoding == UTF_8 {
            // Allow for the line ending.
            (&mut self.reader).take(self.limit.size_max as u64 + 2).read_until(self.ending, &mut bytes).await?;
            return Ok(bytes);
        }
        let ending = if self.encoding == UTF_16LE { [self.ending, 0] } else { [0, self.ending] };
        while bytes.len() / 2 <= self.limit.size_max + 1 && !bytes.ends_with(&ending) {
            if (&mut self.reader).take(2).read_to_end(&mut bytes).await? < 2 {
                break;
            }
        }
        Ok(bytes)
    }

    /// Validates the last line read as JSON. Returns `false` if it is blank.
    fn check(&self, line: &[u8]) -> Result<bool, Failure> {
        let rejected = |problem: String| Err(Failure::failed(problem).at(format_args!("line {}", self.number)));
        let Ok(text) = std::str::from_utf8(line) else { return rejected("not UTF-8".to_owned()) };
        if text.trim().is_empty() {
            return Ok(false);
        }
        match serde_json::from_str::<IgnoredAny>(text) {
            Ok(_) => Ok(true),
            Err(error) => {
                let problem = error.to_string();
                let problem = problem.split(" at line ").next().unwrap_or_default();
                rejected(format!("invalid JSON: {problem} at column {}", error.column()))
            }
        }
    }
}

/// Whether the input up to its first LF has none, but is text with a CR.
fn has_cr_endings(start: &str) -> bool {
    start.contains('\r') && start.bytes().all(|byte| !byte.is_ascii_control() || matches!(byte, b'\r' | b'\t'))
}

fn unreadable(error: io::Error) -> Failure {
    Failure::failed(format!("input: {error}"))
}

fn unsent(failure: Failure) -> Failure {
    failure.followed_by("; nothing was published")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input_of(input: &[u8], format: Format) -> Input {
        Input::new(io::Cursor::new(input.to_vec()), format, SizeLimit::default())
    }

    async fn payloads(input: &[u8], format: Format) -> Result<Vec<Bytes>, Failure> {
        read_all(input_of(input, format).checked(SPOOL_SIZE_MAX).await?).await
    }

    async fn read_all(mut input: Input) -> Result<Vec<Bytes>, Failure> {
        let mut out = Vec::new();
        while let Some(payload) = input.next().await? {
            out.push(payload);
        }
        Ok(out)
    }

    #[tokio::test]
    async fn only_line_endings_are_stripped() {
        assert_eq!(payloads(b"one\r\n\nthree\nlast", Format::Lines).await.unwrap(), ["one", "", "three", "last"]);
        assert_eq!(payloads(b"\n", Format::Lines).await.unwrap(), [""]);
        assert_eq!(payloads(b"", Format::Lines).await.unwrap(), [""; 0]);
        assert_eq!(payloads(b"one\r\n\n", Format::Whole).await.unwrap(), ["one\r\n\n"]);
        assert_eq!(payloads(b"", Format::Whole).await.unwrap(), [""]);
    }

    #[tokio::test]
    async fn cr_ends_lines_only_in_a_text_without_lf() {
        assert_eq!(payloads(b"one\r\rthree\r", Format::Lines).await.unwrap(), ["one", "", "three"]);
        assert_eq!(payloads(b"{}\r[]", Format::Jsonl).await.unwrap(), ["{}", "[]"]);
        assert_eq!(payloads(b"\xff\xfea\0\r\0b\0", Format::Lines).await.unwrap(), ["a", "b"]);
        assert_eq!(payloads(b"a\rb\nc\rd", Format::Lines).await.unwrap(), ["a\rb", "c\rd"]);
        assert_eq!(payloads(b"\x01\r\x02", Format::Lines).await.unwrap(), ["\x01\r\x02"]);
        let line = "x".repeat(limits::PAYLOAD_SIZE_MAX / 2) + "\r";
        assert_eq!(payloads(line.repeat(5).as_bytes(), Format::Lines).await.unwrap().len(), 5);
    }

    #[tokio::test]
    async fn a_blank_line_is_a_job_only_if_it_is_the_whole_input() {
        for (text, jobs) in [("\na\r\n \t\r\nb\n\n", vec!["a", "b"]), ("\n\n", vec![]), ("\n", vec![""])] {
            let mut input = input_of(text.as_bytes(), Format::Lines);
            input.skip_blank_lines();
            assert_eq!(read_all(input).await.unwrap(), jobs);
        }
    }

    #[tokio::test]
    async fn piped_json_is_spooled_up_to_a_limit() {
        assert!(input_of(b"{}\n{}\n", Format::Jsonl).checked(6).await.is_ok());
        let error = input_of(b"{}\n{}\n", Format::Jsonl).checked(5).await.err().unwrap().to_string();
        assert!(error.contains("over 5 bytes") && error.contains("--file"), "{error}");
    }

    #[tokio::test]
    async fn the_longest_payload_fits_a_line_and_a_longer_one_is_reported_with_its_size() {
        let line = |size: usize, end: &str| [&vec![b'x'; size][..], end.as_bytes()].concat();
        let max = limits::PAYLOAD_SIZE_MAX;
        assert_eq!(payloads(&line(max, "\r\n"), Format::Lines).await.unwrap(), [line(max, "")]);
        for (size, end, format) in [
            (max + 1, "\n", Format::Lines),
            (max + 1, "\r\nnext", Format::Lines),
            (3 * max, "\r\nnext", Format::Jsonl),
            (3 * max, "", Format::Lines),
            (3 * max, "", Format::Whole),
        ] {
            let error = payloads(&line(size, end), format).await.unwrap_err().to_string();
            assert!(error.contains(&format!("payload has {size} bytes, the limit is {max}")), "{error}");
            assert!(error.contains("artifact"), "{error}");
        }
    }

    #[tokio::test]
    async fn byte_order_marks_select_the_encoding() {
        let text = "Größe\r\n\n👩 10\u{20ac}\n";
        let wide = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        let little = wide(u16::to_le_bytes);
        let big = wide(u16::to_be_bytes);
        for input in [
            text.into(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", &little[..]].concat(),
            [b"\xfe\xff", &big[..]].concat(),
        ] {
            assert_eq!(payloads(&input, Format::Lines).await.unwrap(), ["Größe", "", "👩 10€"]);
        }
        for input in [&b"\xff\xfea\0\n"[..], b"\xff\xfe\x00\xd8\n\0"] {
            let error = payloads(input, Format::Lines).await.unwrap_err().to_string();
            assert!(error.contains("UTF-16"), "{error}");
        }
        // A partial byte order mark is part of the line, and binary data is unchanged.
        for line in [&b"\xef\xbbx"[..], b"\xef", b"\xff\xff", b"\x00\x01\x02", b"a\0b\0"] {
            assert_eq!(payloads(&[line, b"\nx"].concat(), Format::Lines).await.unwrap(), [line, b"x"]);
        }
        assert_eq!(payloads(b"\xef\xbb\xbfa", Format::Whole).await.unwrap(), [&b"\xef\xbb\xbfa"[..]]);
    }

    #[tokio::test]
    async fn invalid_json_is_reported_with_its_line() {
        assert_eq!(payloads(b"{\"a\": 1}\r\n\n[2]\n  \n", Format::Jsonl).await.unwrap(), ["{\"a\": 1}", "[2]"]);
        for (invalid, part) in [
            (&b"{}\n\n{\"a\": 1,}\n{}"[..], "line 3: invalid JSON: key must be a string at column 9"),
            (b"{}\n{} {}\n", "line 2: invalid JSON"),
            (b"{}\n\"\xe4\"\n", "line 2: not UTF-8"),
        ] {
            let error = payloads(invalid, Format::Jsonl).await.unwrap_err().to_string();
            assert!(error.contains(part) && error.contains("nothing was published"), "{error}");
        }
    }
}
