//! Arrays as nested JSON lists.

use memchr::memmem;

use super::{
    Element, Part,
    text::{skip, take_until},
};

type PartWithBytes = (Part, Vec<u8>);

const TAG: &[u8] = br#"{"$array":""#;

/// Appends an array that has at least one element. `None` if `json` has grown beyond `size_max`.
pub(super) fn write(element: Element, shape: &[u64], bytes: &[u8], size_max: usize, json: &mut Vec<u8>) -> Option<()> {
    let Some((count, inner)) = shape.split_first() else {
        element.write(bytes, json);
        return Some(());
    };
    let mut separator = b'[';
    for row in bytes.chunks_exact(bytes.len() / *count as usize) {
        json.push(std::mem::replace(&mut separator, b','));
        match inner {
            [] => element.write(row, json),
            _ => write(element, inner, row, size_max, json)?,
        }
        if json.len() > size_max {
            return None;
        }
    }
    json.push(b']');
    Some(())
}

/// The text without the data of its arrays, and those as parts with their bytes. `None` if it has none.
pub(super) fn extract(json: &[u8]) -> Option<(Vec<u8>, Vec<PartWithBytes>)> {
    let mut text = Vec::new();
    let mut found = Vec::new();
    let mut start = 0;
    // Inside a string, the quotes would be escaped.
    for tag in memmem::find_iter(json, TAG) {
        let mut rest = &json[tag + TAG.len()..];
        let Some((element, part)) = read_layout(&mut rest) else { continue };
        let data_start = json.len() - rest.len();
        let mut bytes = Vec::new();
        if read(element, &part.shape, &mut rest, &mut bytes).is_some() && rest.starts_with(b"}") {
            text.extend_from_slice(&json[start..data_start]);
            found.push((Part { position: text.len() as u64, ..part }, bytes));
            start = json.len() - rest.len();
        }
    }
    (!found.is_empty()).then(|| ([&text, &json[start..]].concat(), found))
}

/// Reads from the name of the type up to the data.
fn read_layout(rest: &mut &[u8]) -> Option<(Element, Part)> {
    let dtype = take_until(rest, [b'"'; 2])?;
    let element = Element::named(dtype)?;
    skip(rest, br#"","shape":["#)?;
    let shape = take_until(rest, [b']', b'{'])?.split(',').map(|count| count.parse().ok()).collect::<Option<_>>()?;
    skip(rest, br#"],"data":"#)?;
    let part = Part { position: 0, dtype: dtype.to_owned(), shape };
    part.size().map(|_| (element, part))
}

fn read(element: Element, shape: &[u64], rest: &mut &[u8], bytes: &mut Vec<u8>) -> Option<()> {
    let Some((count, inner)) = shape.split_first() else { return element.read(rest, bytes) };
    for index in 0..*count {
        rest.split_off_first().filter(|byte| **byte == if index == 0 { b'[' } else { b',' })?;
        match inner {
            [] => element.read(rest, bytes)?,
            _ => read(element, inner, rest, bytes)?,
        }
    }
    skip(rest, b"]")
}
