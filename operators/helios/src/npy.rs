//! numpy's `.npy` format (`numpy.lib.format`), for grids and for lists of changed cells.
//!
//! ```text
//!   \x93NUMPY | major | minor | header size: u16 in version 1, else u32 | header: a Python dict | elements
//! ```

use std::sync::Arc;

use ring::digest::{Context, SHA256};

use crate::grid::{CELL_COUNT_MAX, Change, Grid, check_shape};

const MAGIC: &[u8] = b"\x93NUMPY";
/// numpy's own limit.
const HEADER_SIZE_MAX: usize = 10_000;
const CHANGE_DTYPE: &str = "[('index','<u4'),('value','<f8')]";
const CHANGE_SIZE: usize = 12;
/// The largest valid file: a change to every cell of the largest grid.
pub(crate) const FILE_SIZE_MAX: u64 = (CELL_COUNT_MAX * CHANGE_SIZE + 2 * HEADER_SIZE_MAX) as u64;

struct Array<'a> {
    dtype: String,
    is_fortran_order: bool,
    shape: Vec<usize>,
    elements: &'a [u8],
}

impl<'a> Array<'a> {
    fn parse(file: &'a [u8]) -> Result<Self, String> {
        match file.strip_prefix(MAGIC) {
            Some(rest) => Self::parse_after_magic(rest).ok_or_else(|| "has an invalid .npy header".to_owned()),
            None if file.starts_with(b"PK") => Err("is a .npz archive; save one array with numpy.save".to_owned()),
            None => Err("is not a .npy file; use numpy.save or put_array".to_owned()),
        }
    }

    fn parse_after_magic(bytes: &'a [u8]) -> Option<Self> {
        let (size, rest) = match *bytes {
            [1, _, a, b, ref rest @ ..] => (u32::from_le_bytes([a, b, 0, 0]), rest),
            [2 | 3, _, a, b, c, d, ref rest @ ..] => (u32::from_le_bytes([a, b, c, d]), rest),
            _ => return None,
        };
        let (header, elements) = rest.split_at_checked(size as usize).filter(|_| size as usize <= HEADER_SIZE_MAX)?;
        let header = String::from_utf8_lossy(header).replace(' ', "").replace('"', "'");
        let value = |key: &str| Some(header.split_once(&format!("'{key}':"))?.1);
        let descr = value("descr")?;
        let dtype = match descr.strip_prefix('\'') {
            Some(plain) => plain.split_once('\'')?.0,
            None => descr.split_inclusive(']').next()?,
        };
        let sizes = value("shape")?.strip_prefix('(')?.split_once(')')?.0.split_terminator(',');
        Some(Self {
            dtype: dtype.to_owned(),
            is_fortran_order: value("fortran_order")?.starts_with("True"),
            shape: sizes.map(|size| size.parse().ok()).collect::<Option<_>>()?,
            elements,
        })
    }

    /// Converts the elements with `number`, which takes little-endian bytes.
    fn grid<const SIZE: usize>(&self, number: impl Fn([u8; SIZE]) -> f64) -> Result<Grid, String> {
        let [row_count, column_count] = self.shape[..] else {
            return Err(format!("has shape {:?}, must have 2 dimensions", self.shape));
        };
        check_shape(row_count, column_count)?;
        let size = self.elements.len();
        let expected = row_count * column_count * SIZE;
        if size != expected {
            return Err(format!("has {size} bytes of data, its shape and dtype need {expected}"));
        }
        let elements = self.elements.as_chunks::<SIZE>().0;
        let is_big_endian = self.dtype.starts_with('>');
        let (row_stride, column_stride) = if self.is_fortran_order { (1, row_count) } else { (column_count, 1) };
        let cell = |row: usize, column: usize| {
            let mut bytes = elements[row * row_stride + column * column_stride];
            if is_big_endian {
                bytes.reverse();
            }
            number(bytes)
        };
        Grid::new((0..row_count).map(|row| (0..column_count).map(|column| cell(row, column)).collect::<Arc<[f64]>>()))
    }
}

/// Reads a 2-D array, converted as by `astype("float64")`.
pub(crate) fn decode(file: &[u8]) -> Result<Grid, String> {
    let array = Array::parse(file)?;
    match array.dtype.strip_prefix(['<', '>', '|']).unwrap_or_default() {
        "f8" => array.grid(f64::from_le_bytes),
        "f4" => array.grid(|bytes| f32::from_le_bytes(bytes).into()),
        "i8" => array.grid(|bytes| i64::from_le_bytes(bytes) as f64),
        "i4" => array.grid(|bytes| i32::from_le_bytes(bytes).into()),
        "i2" => array.grid(|bytes| i16::from_le_bytes(bytes).into()),
        "i1" => array.grid(|bytes| i8::from_le_bytes(bytes).into()),
        "u8" => array.grid(|bytes| u64::from_le_bytes(bytes) as f64),
        "u4" => array.grid(|bytes| u32::from_le_bytes(bytes).into()),
        "u2" => array.grid(|bytes| u16::from_le_bytes(bytes).into()),
        "u1" | "b1" => array.grid(|bytes| u8::from_le_bytes(bytes).into()),
        _ => Err(format!(
            "has dtype {:.80}, must be float32, float64, an integer or bool; convert it with astype",
            array.dtype
        )),
    }
}

fn header(dtype: &str, shape: &str) -> Vec<u8> {
    // With its prefix and newline it has 128 bytes, as numpy pads it.
    let dict = format!("{{'descr': {dtype}, 'fortran_order': False, 'shape': ({shape}), }}");
    let text = format!("{dict:<117}\n");
    [MAGIC, &[1, 0], &(text.len() as u16).to_le_bytes(), text.as_bytes()].concat()
}

/// Passes the bytes that `numpy.save` would write to `sink`.
fn write(grid: &Grid, mut sink: impl FnMut(&[u8])) {
    let [row_count, column_count] = grid.shape();
    sink(&header("'<f8'", &format!("{row_count}, {column_count}")));
    for row in grid.rows() {
        sink(row.iter().map(|value| value.to_le_bytes()).collect::<Vec<_>>().as_flattened());
    }
}

pub(crate) fn encode(grid: &Grid) -> Vec<u8> {
    let mut file = Vec::with_capacity(128 + grid.cell_count() * size_of::<f64>());
    write(grid, |bytes| file.extend_from_slice(bytes));
    file
}

/// The SHA-256 of [`encode`], in hexadecimal.
pub(crate) fn sha256(grid: &Grid) -> String {
    let mut context = Context::new(&SHA256);
    write(grid, |bytes| context.update(bytes));
    hex::encode(context.finish())
}

/// A structured array with the fields `index` and `value`.
pub(crate) fn encode_changes(changes: &[Change]) -> Vec<u8> {
    let mut file = header(CHANGE_DTYPE, &format!("{},", changes.len()));
    for (index, value) in changes {
        file.extend(index.to_le_bytes());
        file.extend(value.to_le_bytes());
    }
    file
}

pub(crate) fn decode_changes(file: &[u8]) -> Result<Vec<Change>, String> {
    let array = Array::parse(file)?;
    let (elements, rest) = array.elements.as_chunks::<CHANGE_SIZE>();
    if array.dtype != CHANGE_DTYPE || array.shape != [elements.len()] || !rest.is_empty() {
        return Err("is not a list of changed cells".to_owned());
    }
    let change =
        |&[a, b, c, d, value @ ..]: &[u8; CHANGE_SIZE]| (u32::from_le_bytes([a, b, c, d]), f64::from_le_bytes(value));
    Ok(elements.iter().map(change).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grids_and_changes_round_trip() {
        let grid = Grid::new([[1.5, -0.0, 3.0], [5e-324, 1e300, -6.0]]).unwrap();
        assert_eq!(decode(&encode(&grid)).unwrap().changes_since(&grid), []);
        for changes in [&[][..], &[(0, 1.5), (70_000, -2.0)]] {
            assert_eq!(decode_changes(&encode_changes(changes)).unwrap(), changes);
        }
        assert!(decode_changes(&encode(&grid)).is_err());
    }

    #[test]
    fn damaged_files_never_panic() {
        let file = encode(&Grid::new([[1.0, 2.0], [3.0, 4.0]]).unwrap());
        for at in 0..file.len() {
            assert!(decode(&file[..at]).is_err(), "cut at {at}");
            for byte in *b"\0\xff9,()'" {
                let mut damaged = file.clone();
                damaged[at] = byte;
                assert!(decode(&damaged).map_or(true, |grid| grid.shape() == [2, 2]), "byte {at}");
            }
        }
        let huge = header("'<f8'", "9223372036854775807, 9223372036854775807");
        assert!(decode(&huge).unwrap_err().contains("the limits are"));
    }
}
