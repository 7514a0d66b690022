//! Properties of the codec. Real clients check the message layouts, in `testing/kafka/`.

use std::io::Write;

use arqon_proto::{
    Batch, BatchBuilder, Compression, DecodeError, EventType, Record, check_records,
    headers::{from_text, to_text},
    limits, records,
    wire::RecordExtension,
};
use bytes::Bytes;
use proptest::{collection::vec, option, prelude::*};
use prost::Message;

use crate::{
    apis::APIS,
    outgoing::{put_varbytes, put_varint},
    *,
};

fn to_kafka(batch: &Batch) -> Vec<u8> {
    let mut out = OutgoingBatch::default();
    records(batch, |index, record| {
        assert!(out.push(index.into(), 7, &record, &[], usize::MAX));
        Ok::<_, DecodeError>(())
    })
    .unwrap();
    out.finish(0).into()
}

fn kafka_batch(all: &[Record]) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    all.iter().for_each(|record| builder.push(record).unwrap());
    to_kafka(&builder.build(Compression::None, None))
}

/// Converts a batch after correcting its size and CRC.
fn convert(mut batch: Vec<u8>) -> Result<Batch, Refusal> {
    let size = batch.len() as u32 - 12;
    let crc = crc32c::crc32c(&batch[21..]);
    batch[8..12].copy_from_slice(&size.to_be_bytes());
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    IncomingBatch::decode(&batch.into())?.convert(EventType::Event, 1)
}

/// The batch with `plain` as its records, in each codec.
fn compressed(batch: &[u8], plain: &[u8]) -> [Vec<u8>; 5] {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    gzip.write_all(plain).and(lz4.write_all(plain)).unwrap();
    let snappy = snap::raw::Encoder::new().compress_vec(plain).unwrap();
    let java = [&b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01"[..], &(snappy.len() as u32).to_be_bytes(), &snappy].concat();
    [
        (1, gzip.finish().unwrap()),
        (2, snappy),
        (2, java),
        (3, lz4.finish().unwrap()),
        (4, zstd::encode_all(plain, 1).unwrap()),
    ]
    .map(|(codec, packed)| [&batch[..22], &[codec], &batch[23..61], &packed].concat())
}

#[test]
fn every_codec_gives_the_same_records_and_refuses_a_bomb() {
    let batch = kafka_batch(&[Record { payload: "order ".repeat(100).into(), ..Record::default() }]);
    for packed in compressed(&batch, &batch[61..]) {
        assert_eq!(convert(packed).unwrap(), convert(batch.clone()).unwrap());
    }
    for bomb in compressed(&batch, &vec![0; limits::BATCH_SIZE_MAX + 1]) {
        assert_eq!(convert(bomb).unwrap_err().code, Code::MessageTooLarge);
    }
}

#[test]
fn a_batch_ends_before_an_offset_delta_exceeds_31_bits() {
    let mut builder = BatchBuilder::new();
    let mut out = OutgoingBatch::default();
    builder.push(&Record::default()).unwrap();
    records(&builder.build(Compression::None, None), |_, record| {
        let pushed = [1, 1 << 31, (1 << 31) + 1].map(|offset| out.push(offset, 7, &record, &[], usize::MAX));
        assert_eq!(pushed, [true, true, false]);
        Ok::<_, DecodeError>(())
    })
    .unwrap();
    assert_eq!(out.finish(0)[23..27], i32::MAX.to_be_bytes());
}

#[test]
fn sequences_continue_past_31_bits() {
    let end = 1 << 31;
    assert_eq!(widen_sequence(5, 0), 5);
    assert_eq!(widen_sequence(end - 1, 0), end - 1);
    assert_eq!(widen_sequence(3, end - 10), end + 3);
    assert_eq!(widen_sequence(end - 10, 3 * end + 3), 3 * end - 10);
}

#[test]
fn lengths_are_checked_before_anything_is_allocated() {
    let metadata = |count: u32, rest: &[u8]| {
        Request::decode(&[&[0, 3, 0, 1, 0, 0, 0, 9, 0, 0][..], &count.to_be_bytes(), rest].concat().into()).err()
    };
    assert_eq!(metadata(2, &[0; 4]), None);
    assert_eq!(metadata(i32::MAX as u32, &[0; 4]), Some(Malformed("it ends within a field")));
    assert_eq!(metadata(1 << 20, &vec![0; 2 << 20]), Some(Malformed("it lists too many items")));
}

#[test]
fn a_newer_api_versions_request_is_answered_in_version_0() {
    let (header, _) = Request::decode(&Bytes::from_static(&[0, 18, 0, 99, 0, 0, 0, 9])).unwrap();
    let response = header.respond(&header.api_versions()).concat();
    assert_eq!(response[4..14], [0, 0, 0, 9, 0, 35, 0, 0, 0, APIS.len() as u8]);
    assert_eq!(response.len(), 14 + 6 * APIS.len());
}

type KafkaHeader = (Vec<u8>, Option<Vec<u8>>);

fn header(name: &[u8], value: &[u8]) -> KafkaHeader {
    (name.to_vec(), Some(value.to_vec()))
}

/// A batch of one record with a null value. Its size and CRC are wrong.
fn batch_with(key: &[u8], headers: &[KafkaHeader]) -> Vec<u8> {
    let mut record = vec![0; 3];
    put_varbytes(Some(key), &mut record);
    put_varbytes(None, &mut record);
    put_varint(headers.len() as i64, &mut record);
    for (name, value) in headers {
        put_varbytes(Some(name), &mut record);
        put_varbytes(value.as_deref(), &mut record);
    }
    let mut batch = kafka_batch(&[Record::default()])[..61].to_vec();
    put_varbytes(Some(&record), &mut batch);
    batch
}

#[test]
fn headers_are_bounded_only_by_the_size_of_the_record() {
    // Each with the number that all native clients see.
    for (mut headers, ordinary_count) in [
        (vec![header(b"attempt", b"\xff"); 70], 71),
        (vec![header(&[b'n'; 300], &vec![b'x'; 1_000_000])], 2),
        (vec![header(b"arqonbus-schema", b"no version"), header(b"arqonbus-large-payload", b"?")], 3),
        (vec![(Vec::new(), None); 70_000], 4_096),
        (vec![header(b"a", b""), header(b"binary", &vec![0xff; 1_000_000])], 1),
        (vec![header(&vec![b'n'; 70_000], b"")], 0),
        (vec![header(b"\xff", b"")], 0),
    ] {
        headers.push(header(b"last", b"1"));
        let batch = batch_with(b"key", &headers);
        let native = convert(batch.clone()).unwrap();
        check_records(&native).unwrap();
        assert!(to_kafka(&native)[21..] == batch[21..]);
        records(&native, |_, record| {
            assert_eq!(record.headers().count(), ordinary_count);
            assert_eq!(record.excess_headers().len(), headers.len() - ordinary_count);
            BatchBuilder::new().push(&record.to_record())
        })
        .unwrap();
    }
    let too_large = batch_with(b"", &[header(b"a", &vec![0; limits::RECORD_SIZE_MAX])]);
    assert_eq!(convert(too_large).unwrap_err().code, Code::MessageTooLarge);
}

#[test]
fn a_job_option_after_an_excess_header_takes_effect() {
    let native = convert(batch_with(b"", &[header(b"\xff", b""), header(b"arqonbus-priority", b"5")])).unwrap();
    records(&native, |_, record| {
        assert_eq!(record.header("arqonbus-priority"), Some("5"));
        Ok::<_, DecodeError>(())
    })
    .unwrap();
}

#[test]
fn a_key_may_be_as_long_as_the_record_format_allows() {
    let batch = batch_with(&vec![1; limits::KAFKA_KEY_SIZE_MAX], &[]);
    assert!(to_kafka(&convert(batch.clone()).unwrap())[21..] == batch[21..]);
    let too_long = batch_with(&vec![1; limits::KAFKA_KEY_SIZE_MAX + 1], &[]);
    assert_eq!(convert(too_long).unwrap_err().code, Code::InvalidRecord);
}

fn header_value() -> impl Strategy<Value = Option<Vec<u8>>> {
    option::of(prop_oneof![vec(any::<u8>(), 0..4), "arqonbus:(null|base64:(AA==)?)".prop_map(String::into_bytes)])
}

fn record() -> impl Strategy<Value = Record> {
    let bytes = || vec(any::<u8>(), 0..3).prop_map(Bytes::from);
    let headers = vec(("[ab]?", header_value().prop_map(|value| to_text(value.as_deref()))), 0..4);
    (bytes(), bytes(), headers, any::<(Option<i64>, bool, bool)>()).prop_map(|(key, payload, headers, marks)| {
        let extension = RecordExtension {
            create_time_ms: marks.0,
            null_payload: marks.1,
            empty_key: marks.2,
            excess_headers: None,
        };
        Record { key, payload, headers, extension: extension.encode_to_vec().into(), ..Record::default() }
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(7), ..Default::default() })]

    #[test]
    fn header_values_come_back_unchanged(value in header_value()) {
        prop_assert_eq!(from_text(&to_text(value.as_deref())).map(Vec::from), value);
    }

    #[test]
    fn batches_come_back_unchanged(all in vec(record(), 1..5)) {
        let batch = kafka_batch(&all);
        prop_assert_eq!(to_kafka(&convert(batch.clone()).unwrap()), batch);
    }

    #[test]
    fn a_damaged_batch_is_refused_or_valid(all in vec(record(), 1..5), byte: u8) {
        let batch = kafka_batch(&all);
        for at in 21..batch.len() {
            let mut damaged = batch.clone();
            damaged[at] = byte;
            prop_assert!(convert(damaged).ok().is_none_or(|native| check_records(&native).is_ok()));
        }
    }

    #[test]
    fn any_request_is_refused_or_bounded(body in vec(prop_oneof![6 => Just(0), 3 => 0..4_u8, 1 => any::<u8>()], 0..90)) {
        for (key, version) in APIS.iter().flat_map(|&(key, min, max, _)| (min..=max).map(move |version| (key, version))) {
            let frame = [&key.to_be_bytes()[..], &version.to_be_bytes(), &[0; 6], &body].concat();
            let decoded_size = Request::decode(&frame.into()).map_or(0, |(header, request)| match request {
                Request::Produce(request) => request.topics.check(0).map_or(0, |()| request.topics.decoded_size()),
                _ => header.decoded_size,
            });
            prop_assert!(decoded_size <= 128 * body.len());
        }
    }
}
