//! Kafka requests and record batches. `spine/kafka/src/tests.rs` checks the same properties in every test run.
#![no_main]

use arqon_kafka::{DECODED_SIZE_MAX, IncomingBatch, Mechanism, OutgoingBatch, Request, consumer};
use arqon_proto::{Batch, DecodeError, EventType, check_each_record};
use bytes::Bytes;

fn to_native(batch: &Bytes) -> Option<Batch> {
    IncomingBatch::decode(batch).and_then(|batch| batch.convert(EventType::Event, 0)).ok()
}

fn to_kafka(batch: &Batch) -> Bytes {
    let mut out = OutgoingBatch::default();
    let checked = check_each_record::<DecodeError>(batch, |index, record| {
        assert!(out.push(index.into(), 0, record, &[], usize::MAX));
        Ok(())
    });
    checked.expect("a converted batch is valid");
    out.finish(0)
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let bytes = Bytes::copy_from_slice(data);
    if let Ok((header, request)) = Request::decode(&bytes) {
        assert!(header.decoded_size <= DECODED_SIZE_MAX);
        if let Request::Produce(request) = request {
            assert!(request.topics.check(0).is_err() || request.topics.decoded_size() <= DECODED_SIZE_MAX);
        }
    }
    let tokens = Mechanism::ALL.map(|mechanism| mechanism.token(data));
    std::hint::black_box((tokens, consumer::subscribed_topics(&bytes), consumer::assigned_partitions(&bytes)));

    // The input as the part of a batch that its checksum covers.
    let size = (data.len() as u32 + 9).to_be_bytes();
    let crc = crc32c::crc32c(data).to_be_bytes();
    if let Some(native) = to_native(&[&[0; 8][..], &size, &[0, 0, 0, 0, 2], &crc, data].concat().into()) {
        let fetched = to_kafka(&native);
        assert_eq!(to_native(&fetched).as_ref().map(to_kafka), Some(fetched));
    }
});
