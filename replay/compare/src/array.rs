//! Results that are raw arrays of numbers, described by a NumPy type string and a shape. Elements are decoded on demand.

use std::fmt;

use crate::{Layout, limits::ARRAY_AXIS_COUNT_MAX};

/// Why a payload cannot be read as the array that its layout describes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("has the unsupported dtype {0:?}")]
    Dtype(String),
    #[error("has the shape {0:?}, which is not a list of at most {ARRAY_AXIS_COUNT_MAX} sizes")]
    Shape(String),
    #[error("has {0} bytes, which does not match its dtype and shape")]
    Size(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Bool,
    Signed,
    Unsigned,
    Float,
    Complex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Dtype {
    kind: Kind,
    /// Bytes per element.
    size: usize,
    is_big_endian: bool,
}

impl Dtype {
    /// Reads a type string such as `<f4`: byte order, kind and size in bytes.
    fn parse(text: &str) -> Option<Self> {
        let (order, rest) = text.split_at_checked(1)?;
        let (kind, size) = rest.split_at_checked(1)?;
        let size = size.parse().ok()?;
        let kind = match (kind, size) {
            ("b", 1) => Kind::Bool,
            ("i", 1 | 2 | 4 | 8) => Kind::Signed,
            ("u", 1 | 2 | 4 | 8) => Kind::Unsigned,
            ("f", 2 | 4 | 8) => Kind::Float,
            ("c", 8 | 16) => Kind::Complex,
            _ => return None,
        };
        matches!((order, size), ("<" | ">", _) | ("|", 1)).then_some(Self { kind, size, is_big_endian: order == ">" })
    }

    fn bits(self, bytes: &[u8]) -> u64 {
        let push = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        if self.is_big_endian { bytes.iter().fold(0, push) } else { bytes.iter().rev().fold(0, push) }
    }

    fn float(self, bytes: &[u8]) -> f64 {
        let bits = self.bits(bytes);
        match bytes.len() {
            2 => half(bits as u16),
            4 => f64::from(f32::from_bits(bits as u32)),
            _ => f64::from_bits(bits),
        }
    }

    fn element(self, bytes: &[u8]) -> Element {
        let unused_bit_count = 64 - 8 * self.size.min(8) as u32;
        match self.kind {
            Kind::Bool => Element::Integer((bytes[0] != 0).into()),
            Kind::Unsigned => Element::Integer(self.bits(bytes).into()),
            Kind::Signed => {
                Element::Integer((((self.bits(bytes) << unused_bit_count) as i64) >> unused_bit_count).into())
            }
            Kind::Float => Element::Real(self.float(bytes)),
            Kind::Complex => {
                let (real, imaginary) = bytes.split_at(self.size / 2);
                Element::Complex(self.float(real), self.float(imaginary))
            }
        }
    }
}

/// Decodes IEEE 754 binary16.
fn half(bits: u16) -> f64 {
    let exponent = i32::from(bits >> 10 & 0x1f);
    let fraction = f64::from(bits & 0x3ff);
    let magnitude = match exponent {
        0 => fraction * 2f64.powi(-24),
        31 if bits & 0x3ff == 0 => f64::INFINITY,
        31 => f64::NAN,
        _ => (1024.0 + fraction) * 2f64.powi(exponent - 25),
    };
    if bits >> 15 == 1 { -magnitude } else { magnitude }
}

/// One number of an array. Integers stay exact.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Element {
    Integer(i128),
    Real(f64),
    Complex(f64, f64),
}

impl Element {
    /// The real and the imaginary part.
    pub(crate) fn parts(self) -> [f64; 2] {
        match self {
            Self::Integer(value) => [value as f64, 0.0],
            Self::Real(value) => [value, 0.0],
            Self::Complex(real, imaginary) => [real, imaginary],
        }
    }

    pub(crate) fn is_finite(self) -> bool {
        self.parts().iter().all(|part| part.is_finite())
    }

    /// NaN equals NaN: both versions computed the same.
    pub(crate) fn is_equal(self, other: Self) -> bool {
        if let (Self::Integer(one), Self::Integer(other)) = (self, other) {
            return one == other;
        }
        self.parts().into_iter().zip(other.parts()).all(|(one, other)| one == other || (one.is_nan() && other.is_nan()))
    }

    /// The absolute difference and the larger magnitude, if both are finite.
    pub(crate) fn difference(self, other: Self) -> Option<(f64, f64)> {
        let [a, b] = self.parts();
        let [c, d] = other.parts();
        let absolute = match (self, other) {
            (Self::Integer(one), Self::Integer(other)) => one.abs_diff(other) as f64,
            _ => libm::hypot(a - c, b - d),
        };
        // `f64::hypot` would make the binary need glibc 2.35.
        let largest = libm::hypot(a, b).max(libm::hypot(c, d));
        (self.is_finite() && other.is_finite()).then_some((absolute.min(f64::MAX), largest.min(f64::MAX)))
    }
}

impl fmt::Display for Element {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The shortest text that identifies the value at its own precision.
        let short = |value: f64| {
            if f64::from(value as f32) == value { format!("{:?}", value as f32) } else { format!("{value:?}") }
        };
        match *self {
            Self::Integer(value) => write!(formatter, "{value}"),
            Self::Real(value) => formatter.write_str(&short(value)),
            Self::Complex(real, imaginary) => {
                let sign = if imaginary.is_sign_negative() { '-' } else { '+' };
                write!(formatter, "{}{sign}{}j", short(real), short(imaginary.abs()))
            }
        }
    }
}

/// A payload whose size matches its dtype and shape.
#[derive(Debug)]
pub(crate) struct Array<'a> {
    dtype: Dtype,
    shape: Vec<usize>,
    bytes: &'a [u8],
}

impl<'a> Array<'a> {
    /// # Errors
    /// The layout is malformed or unsupported, or describes another size.
    pub(crate) fn read(layout: &Layout, bytes: &'a [u8]) -> Result<Self, Error> {
        let dtype = Dtype::parse(&layout.dtype).ok_or_else(|| Error::Dtype(layout.dtype.clone()))?;
        let sizes = layout.shape.split_terminator(',').map(|size| size.trim().parse().ok());
        let shape: Option<Vec<usize>> = sizes.take(ARRAY_AXIS_COUNT_MAX + 1).collect();
        let shape = shape.filter(|shape| shape.len() <= ARRAY_AXIS_COUNT_MAX);
        let shape = shape.ok_or_else(|| Error::Shape(layout.shape.clone()))?;
        if shape.iter().try_fold(dtype.size, |size, length| size.checked_mul(*length)) != Some(bytes.len()) {
            return Err(Error::Size(bytes.len()));
        }
        Ok(Self { dtype, shape, bytes })
    }

    pub(crate) fn view(&self) -> View<'_> {
        View { dtype: self.dtype, shape: &self.shape, bytes: self.bytes }
    }
}

/// An array or a sub-array of it, in C order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View<'a> {
    dtype: Dtype,
    shape: &'a [usize],
    pub(crate) bytes: &'a [u8],
}

impl<'a> View<'a> {
    /// The element, if no axis is left.
    pub(crate) fn scalar(self) -> Option<Element> {
        self.shape.is_empty().then(|| self.dtype.element(self.bytes))
    }

    /// The length of the first axis. An array without elements has no rows, whatever its shape says.
    pub(crate) fn row_count(self) -> usize {
        if self.bytes.is_empty() { 0 } else { self.shape.first().copied().unwrap_or(0) }
    }

    /// `index` is below [`Self::row_count`].
    pub(crate) fn row(self, index: usize) -> Self {
        let size = self.bytes.len() / self.row_count();
        Self { shape: &self.shape[1..], bytes: &self.bytes[index * size..][..size], ..self }
    }

    pub(crate) fn element_count(self) -> usize {
        self.bytes.len() / self.dtype.size
    }

    /// The same elements in the shape of `other`, if it has as many.
    pub(crate) fn shaped_like(self, other: Self) -> Option<Self> {
        (self.element_count() == other.element_count()).then_some(Self { shape: other.shape, ..self })
    }

    pub(crate) fn elements(self) -> impl Iterator<Item = Element> + Clone + use<'a> {
        let dtype = self.dtype;
        self.bytes.chunks_exact(dtype.size).map(move |bytes| dtype.element(bytes))
    }

    /// Whether a cosine can be computed: it has an axis, and no NaN or infinity.
    pub(crate) fn is_vector(self) -> bool {
        !self.shape.is_empty() && self.elements().all(Element::is_finite)
    }

    /// The first elements, for a report.
    pub(crate) fn excerpt(self) -> String {
        const SHOWN_COUNT: usize = 6;
        let shown: Vec<_> = self.elements().take(SHOWN_COUNT).map(|element| element.to_string()).collect();
        let more = if self.element_count() > SHOWN_COUNT { ",…" } else { "" };
        if self.shape.is_empty() { shown.concat() } else { format!("[{}{more}]", shown.join(",")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(dtype: &str, shape: &str, bytes: &[u8]) -> Result<String, Error> {
        Array::read(&Layout { dtype: dtype.into(), shape: shape.into() }, bytes).map(|array| array.view().excerpt())
    }

    #[test]
    fn every_supported_dtype_is_decoded() {
        let complex = [1.5f32.to_be_bytes(), (-2f32).to_be_bytes()].concat();
        for (dtype, shape, bytes, expected) in [
            ("|b1", "2", &[0u8, 2][..], "[0,1]"),
            ("|u1", "1,2", &[255, 1], "[255,1]"),
            ("|i1", "", &[255], "-1"),
            ("<i2", "", &[0xfe, 0xff], "-2"),
            (">i8", "", &i64::MIN.to_be_bytes(), "-9223372036854775808"),
            ("<u8", "", &u64::MAX.to_le_bytes(), "18446744073709551615"),
            (">f2", "5", &[0x3c, 0, 0xc0, 0, 0x7b, 0xff, 0, 1, 0x7c, 0], "[1.0,-2.0,65504.0,5.9604645e-8,inf]"),
            ("<f4", "", &0.1f32.to_le_bytes(), "0.1"),
            (">f8", "", &0.1f64.to_be_bytes(), "0.1"),
            (">c8", "1", &complex, "[1.5-2.0j]"),
            ("<f4", "999999999999,0", &[], "[]"),
        ] {
            assert_eq!(read(dtype, shape, bytes).as_deref(), Ok(expected), "{dtype}");
        }
    }

    #[test]
    fn malformed_layouts_are_errors() {
        for dtype in ["", "f4", "|f4", "<f3", "<U4", "é4", "<f16"] {
            assert_eq!(read(dtype, "1", &[0; 4]), Err(Error::Dtype(dtype.into())));
        }
        for shape in ["-1", "1,,1", "x", &"1,".repeat(65)] {
            assert_eq!(read("<f4", shape, &[0; 4]), Err(Error::Shape(shape.into())));
        }
        for shape in ["2", "4294967296,4294967296"] {
            assert_eq!(read("<f4", shape, &[0; 4]), Err(Error::Size(4)));
        }
    }
}
