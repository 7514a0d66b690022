//! Batches, their records and their stamps.

use arqon_proto::{
    BATCH_HEADER_SIZE, Batch, BatchBuilder, Compression, DecodeError, Header, LeaseKey, ProducerStamp, Record,
    RecordCursor, StampIndex, check_records, decode_job_stamps, decode_stamps, limits, may_have_causes,
    records as visit_records,
};
use bytes::{Bytes, BytesMut};

use super::Source;

/// Decodes arbitrary bytes as a batch. A decoded batch re-encodes to the same bytes, and no byte is read twice or
/// skipped.
pub fn batch(data: &[u8]) {
    decode(data);
    decode(&with_checksums(data));
    if let Ok(header) = Header::decode(data) {
        assert_eq!(Header::decode(&header.encode()), Ok(header));
    }
    let keys = [LeaseKey::new(1, &[7; 32])];
    assert!(LeaseKey::verify(&keys, data).is_err(), "an unsigned lease token was accepted");
}

fn decode(data: &[u8]) {
    let mut rest = Bytes::copy_from_slice(data);
    while let Ok(batch) = Batch::split_from(&mut rest) {
        assert_eq!(batch.check_crcs(), Ok(()));
        let mut reencoded = BytesMut::new();
        batch.encode_into(&mut reencoded);
        assert_eq!(reencoded.len(), batch.header.batch_size());
        assert_eq!(Batch::split_from(&mut reencoded.freeze()).as_ref(), Ok(&batch));
        read(&batch);
    }
    // A failed decode consumes nothing.
    let before = rest.clone();
    let _ = Batch::split_from(&mut rest);
    assert_eq!(rest, before);
}

/// Reads the records of a batch in every way; all must agree.
fn read(batch: &Batch) {
    let mut count = 0;
    let mut size = 0;
    let visited = visit_records(batch, |number, record| {
        assert_eq!(number, count);
        count += 1;
        let record = record.to_record();
        size += record.encoded_size();
        assert!(record.headers.iter().all(|(name, value)| name.len() + value.len() <= record.encoded_size()));
        Ok::<_, DecodeError>(())
    });
    assert!(size <= limits::BATCH_RECORDS_SIZE_MAX, "records of {size} bytes came out of a batch");
    if visited.is_ok() {
        assert_eq!((count, size), (batch.header.record_count, batch.header.records_size_plain as usize));
    }
    if check_records(batch).is_ok() {
        assert_eq!(visited, Ok(()));
    }
    let Ok(mut cursor) = RecordCursor::new(batch) else {
        assert!(visited.is_err(), "the visitor reads records that the cursor rejects");
        return;
    };
    let mut skipper = cursor.clone();
    let mut read_count = 0;
    let ended = loop {
        match cursor.read() {
            Ok(Some(_)) => read_count += 1,
            Ok(None) => break Ok(()),
            Err(error) => break Err(error),
        }
        assert_eq!(skipper.skip(), Ok(()));
    };
    assert_eq!((read_count, ended.is_ok()), (count, visited.is_ok()), "the cursor and the visitor disagree");
    let _ = decode_stamps(&batch.stamps, batch.header.record_count);
}

/// Fixes the magic, version, sizes and checksums so that all of `data` is one batch.
fn with_checksums(data: &[u8]) -> Vec<u8> {
    let mut bytes = data.to_vec();
    if bytes.len() < BATCH_HEADER_SIZE {
        return bytes;
    }
    bytes[..5].copy_from_slice(b"ARQB\x01");
    bytes[5] = 1 + bytes[5] % 3;
    bytes[6] %= 3;
    let size = bytes.len() as u32;
    bytes[8..12].copy_from_slice(&size.to_le_bytes());
    let stamps_size = u32::from_le_bytes([bytes[12], bytes[13], 0, 0]) % (size - BATCH_HEADER_SIZE as u32 + 1);
    bytes[12..16].copy_from_slice(&stamps_size.to_le_bytes());
    let (stamps, records) = bytes[BATCH_HEADER_SIZE..].split_at(stamps_size as usize);
    let stamps_crc = if stamps.is_empty() { 0 } else { crc32fast::hash(stamps) };
    let records_crc = crc32fast::hash(records);
    bytes[24..28].copy_from_slice(&records_crc.to_le_bytes());
    bytes[28..32].copy_from_slice(&stamps_crc.to_le_bytes());
    let crc = crc32fast::hash(&bytes[..124]);
    bytes[124..128].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn compression(number: u8) -> Compression {
    [Compression::None, Compression::Lz4, Compression::Zstd][usize::from(number) % 3]
}

/// Records built from the input round-trip through a batch. The input is also read as a records section, plain or
/// compressed, under an arbitrary header.
pub fn records(data: &[u8]) {
    let mut source = Source(data);
    let codec = compression(source.byte());
    let mut builder = BatchBuilder::new();
    let mut written = Vec::new();
    while !source.is_empty() && written.len() < 100 {
        let mut id = [0; 16];
        id.fill_with(|| source.byte());
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let size = |source: &mut Source<'_>| usize::from(source.byte());
        let record = Record {
            id,
            event_type: source.byte() % 7,
            schema: {
                let size = size(&mut source) % 16;
                text(source.take(size))
            },
            key: {
                let size = size(&mut source);
                Bytes::copy_from_slice(source.take(size))
            },
            headers: (0..source.byte() % 4)
                .map(|_| {
                    let size = size(&mut source) % 32;
                    (text(source.take(size)), text(source.take(size)))
                })
                .collect(),
            extension: {
                let size = size(&mut source);
                Bytes::copy_from_slice(source.take(size))
            },
            payload: {
                let size = source.number();
                Bytes::copy_from_slice(source.take(size))
            },
        };
        if builder.push(&record).is_ok() {
            written.push(record);
        }
    }
    if !written.is_empty() {
        let producer = ProducerStamp { id: [1; 16], epoch: 1, base_sequence: 9 };
        let batch = builder.build(codec, Some(producer));
        let mut bytes = BytesMut::new();
        batch.encode_into(&mut bytes);
        let found = Batch::split_from(&mut bytes.freeze()).expect("a built batch decodes");
        assert_eq!(found, batch);
        assert_eq!(check_records(&found), Ok(()));
        let mut read = Vec::new();
        visit_records(&found, |_, record| {
            read.push(record.to_record());
            Ok::<_, DecodeError>(())
        })
        .expect("a built batch is readable");
        assert_eq!(read, written);
    }

    let mut source = Source(data);
    let mut batch = Batch::internal(arqon_proto::BatchKind::Control, Bytes::new());
    batch.header.kind = arqon_proto::BatchKind::Data;
    batch.header.compression = compression(source.byte());
    batch.header.record_count = source.number() as u32;
    batch.header.records_size_plain = source.number() as u32 * (1 + u32::from(source.byte()) * 16);
    batch.records = Bytes::copy_from_slice(source.0);
    batch.header.records_size = batch.records.len() as u32;
    read(&batch);
}

/// Decodes arbitrary bytes as a batch's stamps. Decoded stamps have a source for every record, and the partial decoders
/// agree with the full one.
pub fn stamps(data: &[u8]) {
    let mut source = Source(data);
    let count = u32::from(source.byte());
    let bytes = Bytes::copy_from_slice(source.0);
    let jobs = decode_job_stamps(&bytes);
    let may_have_causes = may_have_causes(&bytes);
    let index = StampIndex::new(&bytes, count);
    if let Ok(Some(stamps)) = decode_stamps(&bytes, count) {
        assert_eq!(jobs, Ok(stamps.jobs()));
        let index = index.ok().flatten().expect("decodable stamps can be indexed");
        for (at, stamp) in (0..).zip(stamps.iter()) {
            assert_eq!(index.read(at, |found| found == stamp), Ok(true));
            assert!(may_have_causes || !stamp.has_cause());
        }
        let views: Vec<_> = stamps.iter().map(|stamp| (stamp.source.clone(), stamp.offset, stamp.attempt)).collect();
        assert_eq!(views.len(), count as usize);
        let reencoded = arqon_proto::encode_stamps(views.iter().cloned());
        let found = decode_stamps(&reencoded, count).expect("encoded stamps decode");
        let found = found
            .map(|stamps| stamps.iter().map(|stamp| (stamp.source.clone(), stamp.offset, stamp.attempt)).collect());
        assert_eq!(found, (count > 0).then_some(views));
    }
}
