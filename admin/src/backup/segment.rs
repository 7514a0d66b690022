//! Writes backup segments under a temporary name, and reads and verifies them.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use arqon_proto::{BATCH_HEADER_SIZE, Batch, BatchKind, Header, Offset};
use arqon_sdk::OutputFile;
use bytes::{Bytes, BytesMut};
use ring::digest::{Context, SHA256};

use super::manifest::{Segment, segment_file};
use crate::Error;

const WRITE_BUFFER_SIZE: usize = 1 << 20;
const READ_BUFFER_SIZE: usize = 1 << 20;

/// Computes a segment's manifest entry while its batches are written or read.
struct SegmentDigest {
    segment: Segment,
    hash: Context,
}

impl SegmentDigest {
    fn starting_at(file: String, offset: u64) -> Self {
        let segment = Segment {
            file,
            first_offset: offset,
            end_offset: offset,
            batches: 0,
            bytes: 0,
            first_time_ms: 0,
            last_time_ms: 0,
            sha256: String::new(),
        };
        Self { segment, hash: Context::new(&SHA256) }
    }

    /// Counts a batch. `encoded` is its bytes in the file.
    ///
    /// # Errors
    /// It is not a data batch, or its offset is not the next one.
    fn add(&mut self, header: &Header, encoded: &[u8]) -> Result<(), String> {
        let segment = &mut self.segment;
        if header.kind != BatchKind::Data {
            return Err("expected a data batch".to_owned());
        }
        if header.base_offset != Offset(segment.end_offset) {
            return Err(format!("found offset {}, expected {}", header.base_offset, segment.end_offset));
        }
        if segment.batches == 0 {
            segment.first_time_ms = header.time_ms;
        }
        segment.last_time_ms = header.time_ms;
        segment.end_offset = header.next_offset().0;
        segment.batches += 1;
        segment.bytes += encoded.len() as u64;
        self.hash.update(encoded);
        Ok(())
    }

    fn finish(self) -> Segment {
        Segment { sha256: hex::encode(self.hash.finish().as_ref()), ..self.segment }
    }
}

/// Writes one segment. The file gets its final name and is durable once [`Writer::finish`] has returned.
pub(super) struct Writer {
    out: BufWriter<OutputFile>,
    path: PathBuf,
    summary: SegmentDigest,
    encoded: BytesMut,
}

impl Writer {
    /// Starts an empty segment. The partition's directory must exist.
    ///
    /// # Errors
    /// The file cannot be created.
    pub(super) fn create(dir: &Path, partition: u32, offset: u64) -> Result<Self, Error> {
        let name = segment_file(partition, offset);
        let path = dir.join(&name);
        let file = OutputFile::create_exclusive(&path).map_err(|error| Error::failed(error).at(path.display()))?;
        let out = BufWriter::with_capacity(WRITE_BUFFER_SIZE, file);
        Ok(Self { out, path, summary: SegmentDigest::starting_at(name, offset), encoded: BytesMut::new() })
    }

    /// Starts a segment with a copy of `segment`, which it will replace. The copied bytes are identical, so the new
    /// file still matches the old manifest entry, followed by extra batches.
    ///
    /// # Errors
    /// `segment` can no longer be read, or the file cannot be written.
    pub(super) fn extend(dir: &Path, partition: u32, segment: &Segment) -> Result<Self, Error> {
        let mut writer = Self::create(dir, partition, segment.first_offset)?;
        let mut batches = BatchReader::open(dir, segment)?;
        while writer.bytes() < segment.bytes
            && let Some((batch, encoded)) = batches.next()?
        {
            writer.append(&batch.header, &encoded)?;
        }
        if writer.bytes() != segment.bytes || writer.end_offset() != segment.end_offset {
            return Err(Error::failed("the file changed while it was being copied").at(&batches.location));
        }
        Ok(writer)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.summary.segment.bytes
    }

    pub(super) fn end_offset(&self) -> u64 {
        self.summary.segment.end_offset
    }

    /// Whether it has the same batches as `segment`, judging by sizes and times. The digest is ignored, because the
    /// bytes differ between replicas.
    pub(super) fn matches(&self, segment: &Segment) -> bool {
        let own = &self.summary.segment;
        *own == Segment { file: own.file.clone(), sha256: own.sha256.clone(), ..segment.clone() }
    }

    /// Appends the next batch.
    ///
    /// # Errors
    /// The batch is not the next one, or the file cannot be written.
    pub(super) fn add(&mut self, batch: &Batch) -> Result<(), Error> {
        let mut encoded = std::mem::take(&mut self.encoded);
        encoded.clear();
        batch.encode_into(&mut encoded);
        let added = self.append(&batch.header, &encoded);
        self.encoded = encoded;
        added
    }

    fn append(&mut self, header: &Header, encoded: &[u8]) -> Result<(), Error> {
        self.summary.add(header, encoded).map_err(Error::failed)?;
        self.out.write_all(encoded).map_err(|error| Error::failed(error).at(self.path.display()))
    }

    /// Renames the segment to its final name. The contents and the name are durable when this returns.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(super) fn finish(self) -> Result<Segment, Error> {
        let Self { out, path, summary, .. } = self;
        let failed = |error: io::Error| Error::failed(error).at(path.display());
        let file = out.into_inner().map_err(|error| failed(error.into_error()))?;
        file.commit().map_err(failed)?;
        Ok(summary.finish())
    }
}

/// Reads the batches of one file, one at a time.
pub(super) struct BatchReader {
    reader: BufReader<File>,
    location: String,
    /// The byte positions of the batch that was read last and of the next one.
    at: u64,
    next_at: u64,
}

impl BatchReader {
    pub(super) fn open(dir: &Path, segment: &Segment) -> Result<Self, Error> {
        let path = dir.join(&segment.file);
        let location = path.display().to_string();
        let opened = File::open(&path).map_err(|error| Error::failed(error).at(&location))?;
        Ok(Self { reader: BufReader::with_capacity(READ_BUFFER_SIZE, opened), location, at: 0, next_at: 0 })
    }

    /// Reads the next batch and verifies its checksums. Returns it with its bytes, or `None` at the end of the file.
    ///
    /// # Errors
    /// The batch is corrupt or truncated. The error gives its byte position.
    pub(super) fn next(&mut self) -> Result<Option<(Batch, Bytes)>, Error> {
        self.at = self.next_at;
        let mut encoded = BytesMut::zeroed(BATCH_HEADER_SIZE);
        let read = self.fill(&mut encoded)?;
        if read == 0 {
            return Ok(None);
        }
        let header = Header::decode(&encoded[..read]).map_err(|error| self.damaged(error))?;
        encoded.resize(header.batch_size(), 0);
        let read = self.fill(&mut encoded[BATCH_HEADER_SIZE..])?;
        encoded.truncate(BATCH_HEADER_SIZE + read);
        let encoded = encoded.freeze();
        let batch = Batch::split_from(&mut encoded.clone()).map_err(|error| self.damaged(error))?;
        self.next_at += encoded.len() as u64;
        Ok(Some((batch, encoded)))
    }

    /// Reads until `buffer` is full or the file ends.
    fn fill(&mut self, buffer: &mut [u8]) -> Result<usize, Error> {
        let mut size = 0;
        while size < buffer.len() {
            match self.reader.read(&mut buffer[size..]) {
                Ok(0) => break,
                Ok(read) => size += read,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(Error::failed(error).at(&self.location)),
            }
        }
        Ok(size)
    }

    fn damaged(&self, error: impl std::fmt::Display) -> Error {
        Error::failed(format!("the batch at byte {} is damaged: {error}", self.at)).at(&self.location)
    }
}

/// The batches of these segments, without those past the end of a manifest entry.
pub(super) fn batches<'a>(dir: &'a Path, segments: &'a [Segment]) -> impl Iterator<Item = Result<Batch, Error>> + 'a {
    segments.iter().flat_map(move |segment| {
        let mut reader = BatchReader::open(dir, segment);
        std::iter::from_fn(move || {
            let next = tokio::task::block_in_place(|| reader.as_mut().map_err(|error| error.clone())?.next());
            let is_listed = |batch: &Batch| batch.header.base_offset.0 < segment.end_offset;
            next.map(|next| next.map(|(batch, _)| batch).filter(is_listed)).transpose()
        })
    })
}

/// Verifies a whole file against its manifest entry, and returns the last batch that the entry covers. Calls `read`
/// with the size of each batch.
///
/// The file may have further complete, contiguous batches: an interrupted run may have replaced it with a longer one
/// before updating the manifest. Those are not counted.
///
/// # Errors
/// The file does not match its entry.
pub(super) fn verify(dir: &Path, segment: &Segment, mut read: impl FnMut(u64)) -> Result<Option<Batch>, Error> {
    let mut batches = BatchReader::open(dir, segment)?;
    let mut summary = SegmentDigest::starting_at(segment.file.clone(), segment.first_offset);
    let mut last = None;
    while summary.segment.bytes < segment.bytes
        && let Some((batch, encoded)) = batches.next()?
    {
        summary.add(&batch.header, &encoded).map_err(|problem| batches.damaged(problem))?;
        read(encoded.len() as u64);
        last = Some(batch);
    }
    let found = summary.finish();
    if found != *segment {
        let problem = format!(
            "the file does not match the manifest: found offsets {} to {} in {} bytes with SHA-256 {}, expected \
             {} to {} in {} bytes with {}",
            found.first_offset,
            found.end_offset,
            found.bytes,
            found.sha256,
            segment.first_offset,
            segment.end_offset,
            segment.bytes,
            segment.sha256
        );
        return Err(Error::failed(problem).at(&batches.location));
    }
    let mut rest = SegmentDigest::starting_at(found.file, found.end_offset);
    while let Some((batch, encoded)) = batches.next()? {
        rest.add(&batch.header, &encoded).map_err(|problem| batches.damaged(problem))?;
    }
    Ok(last)
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;

    use arqon_proto::{BatchBuilder, Compression, Record};

    use super::super::manifest::partition_dir_name;
    use super::*;

    /// A batch of two records at `offset`.
    pub(in super::super) fn batch(offset: u64) -> Batch {
        let mut builder = BatchBuilder::new();
        for number in [offset, offset + 1] {
            let record = Record { payload: Bytes::from(format!("event {number}")), ..Record::default() };
            builder.push(&record).unwrap();
        }
        let mut batch = builder.build(Compression::None, None);
        batch.header.base_offset = Offset(offset);
        batch.header.time_ms = 1_000 + offset;
        batch
    }

    /// A segment of partition 0 with batches at `offsets`.
    pub(in super::super) fn segment(dir: &Path, offsets: &[u64]) -> Segment {
        fs::create_dir_all(dir.join(partition_dir_name(0))).unwrap();
        let mut writer = Writer::create(dir, 0, offsets[0]).unwrap();
        offsets.iter().for_each(|offset| writer.add(&batch(*offset)).unwrap());
        writer.finish().unwrap()
    }

    fn check(dir: &Path, segment: &Segment) -> Result<Option<Batch>, String> {
        verify(dir, segment, |_| {}).map_err(|error| error.to_string())
    }

    #[test]
    fn a_segment_gets_its_final_name_when_it_is_finished() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        fs::create_dir(dir.join(partition_dir_name(0))).unwrap();
        let mut writer = Writer::create(dir, 0, 7).unwrap();
        writer.add(&batch(7)).unwrap();
        let path = dir.join("partition-0/00000000000000000007.seg");
        assert!(!path.exists());
        let error = writer.add(&batch(10)).unwrap_err().to_string();
        assert!(error.contains("found offset 10, expected 9"), "{error}");
        writer.add(&batch(9)).unwrap();
        let segment = writer.finish().unwrap();
        assert_eq!(segment.bytes, fs::metadata(&path).unwrap().len());
        assert_eq!((segment.first_offset, segment.end_offset, segment.batches), (7, 11, 2));
        assert_eq!((segment.first_time_ms, segment.last_time_ms), (1_007, 1_009));
        let names: Vec<_> = fs::read_dir(dir.join("partition-0")).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert_eq!(names, [path]);
        assert_eq!(check(dir, &segment).unwrap(), Some(batch(9)));
    }

    #[test]
    fn any_corruption_is_reported_with_the_file_name() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        let segment = segment(dir, &[0, 2, 4]);
        let path = dir.join(&segment.file);
        let good = fs::read(&path).unwrap();
        let rejected = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            let error = check(dir, &segment).unwrap_err();
            assert!(error.starts_with(&path.display().to_string()), "{error}");
        };
        for at in 0..good.len() {
            let mut bytes = good.clone();
            bytes[at] ^= 1;
            rejected(&bytes);
        }
        for size in 0..good.len() {
            rejected(&good[..size]);
        }
        rejected(&[good.as_slice(), b"more".as_slice()].concat());
        // A valid batch with the wrong offset.
        let first = &good[..batch(0).header.batch_size()];
        rejected(&[good.as_slice(), first].concat());
        fs::write(&path, &good).unwrap();
        check(dir, &segment).unwrap();
        let other = Segment { sha256: "0".repeat(64), ..segment.clone() };
        assert!(check(dir, &other).unwrap_err().contains("does not match the manifest"));
        fs::remove_file(&path).unwrap();
        assert!(check(dir, &segment).is_err());
    }

    /// Power is lost after a segment was replaced by a longer one, and before the manifest was updated.
    #[test]
    fn an_extended_segment_still_matches_its_old_entry() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        let short = segment(dir, &[0, 2]);
        let mut writer = Writer::extend(dir, 0, &short).unwrap();
        writer.add(&batch(4)).unwrap();
        let long = writer.finish().unwrap();
        assert_eq!((&long.file, long.end_offset, long.batches), (&short.file, 6, 3));
        assert_eq!(check(dir, &long).unwrap(), Some(batch(4)));
        assert_eq!(check(dir, &short).unwrap(), Some(batch(2)));
        // It can also be extended from the old entry.
        assert_eq!(Writer::extend(dir, 0, &short).unwrap().finish().unwrap(), short);
        assert!(Writer::extend(dir, 0, &long).is_err());
    }
}
