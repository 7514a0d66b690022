//! The spool file.

use std::io::{self, Cursor, Read, Seek, SeekFrom, Write};

use arqon_compare::Error;

use super::*;

#[test]
fn duplicate_and_late_outcomes_are_rejected() {
    let mut comparison = Comparison::with_file(Rules::default(), Cursor::new(Vec::new()));
    comparison.put_new(job(1), &succeeded("1")).unwrap();
    assert!(matches!(comparison.put_new(job(1), &succeeded("2")), Err(Error::Duplicate(twice)) if twice == job(1)));
    comparison.put_baseline(job(1), &succeeded("1")).unwrap();
    comparison.put_old(job(1), &succeeded("1")).unwrap();
    comparison.put_old(job(2), &succeeded("1")).unwrap();
    for offset in [1, 2] {
        assert!(matches!(comparison.put_old(job(offset), &succeeded("1")), Err(Error::Duplicate(_))));
    }
    assert!(matches!(comparison.put_new(job(3), &succeeded("1")), Err(Error::OutOfOrder(_))));
    let counts = comparison.finish().unwrap().counts;
    assert_eq!((counts.jobs, counts.equal, counts.missing), (2, 1, 1));
}

/// A disk with limited free space.
struct Disk {
    file: Cursor<Vec<u8>>,
    free_size: usize,
}

impl Write for Disk {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let size = bytes.len().min(self.free_size);
        if size == 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.free_size -= size;
        self.file.write(&bytes[..size])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Disk {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.file.read(bytes)
    }
}

impl Seek for Disk {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

#[test]
fn a_full_disk_returns_an_error() {
    let payload = |number: u64| succeeded(&format!("[{number}{}]", " ".repeat(700_000)));
    let mut free_size = 1_000_000;
    loop {
        let mut comparison = Comparison::with_file(Rules::default(), Disk { file: Cursor::default(), free_size });
        let mut put = || {
            (0..6).try_for_each(|number| comparison.put_new(job(number), &payload(number)))?;
            (0..6).try_for_each(|number| comparison.put_old(job(number), &payload(number / 2)).map(drop))
        };
        match put() {
            Err(Error::File(error)) => assert_eq!(error.kind(), io::ErrorKind::StorageFull),
            Err(error) => panic!("{error}"),
            Ok(()) => match comparison.finish() {
                Err(error) => assert!(matches!(error, Error::File(_))),
                Ok(summary) => {
                    assert_eq!((summary.counts.equal, summary.counts.changed), (1, 5));
                    break;
                }
            },
        }
        free_size += 1_000_000;
    }
    assert!(free_size > 4_000_000, "the payloads went to the file");
}
