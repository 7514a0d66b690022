//! Finds PEM blocks as Go's `pem.Decode` does, and decodes them with the `pem` crate.

use pem::Pem;

pub(super) const BEGIN: &[u8] = b"-----BEGIN ";

/// Each block, with the text after it. Unlike `pem::parse_many`, this skips malformed blocks, and allows blank lines
/// inside a block.
pub(super) fn blocks(text: &[u8]) -> impl Iterator<Item = (Pem, &[u8])> {
    let mut lines = Vec::new();
    let mut end = 0;
    text.split_inclusive(|byte| *byte == b'\n').filter_map(move |line| {
        end += line.len();
        let is_header = lines.len() == 1 && line.contains(&b':');
        if line.starts_with(BEGIN) {
            lines = vec![line];
        } else if !lines.is_empty() && !is_header && !line.trim_ascii().is_empty() {
            lines.push(line);
            if line.starts_with(b"-----END ") {
                return Some((pem::parse(std::mem::take(&mut lines).concat()).ok()?, &text[end..]));
            }
        }
        None
    })
}
