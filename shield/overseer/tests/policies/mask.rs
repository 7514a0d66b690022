//! A transform that masks numbers of four or more digits, blocks passports and quarantines empty payloads.

use redpanda_transform_sdk::{on_record_written, BorrowedRecord, RecordWriter, WriteError, WriteEvent, WriteOptions};

fn main() {
    on_record_written(judge);
}

fn judge(event: WriteEvent, writer: &mut RecordWriter) -> Result<(), WriteError> {
    let text = String::from_utf8(event.record.value().unwrap_or_default().to_vec()).expect("text");
    if text.contains("passport") {
        eprintln!("documents are not drawn here");
        return Ok(());
    }
    let mut masked = String::new();
    let mut rest = &text[..];
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let size = rest[start..].find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len() - start);
        masked += &rest[..start];
        masked += if size < 4 { &rest[start..start + size] } else { "#" };
        rest = &rest[start + size..];
    }
    masked += rest;
    let record =
        BorrowedRecord::new_with_headers(event.record.key(), Some(masked.as_bytes()), event.record.headers().to_vec());
    if text.is_empty() {
        return writer.write_with_options(record, WriteOptions::to_topic("quarantine"));
    }
    writer.write(record)
}
