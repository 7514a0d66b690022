//! Takes tokens from the start of a JSON text.

#[inline]
pub(super) fn skip(rest: &mut &[u8], expected: &[u8]) -> Option<()> {
    *rest = rest.strip_prefix(expected)?;
    Some(())
}

/// Takes the text before the first of the bytes `ends`.
pub(super) fn take_until<'a>(rest: &mut &'a [u8], ends: [u8; 2]) -> Option<&'a str> {
    let taken;
    (taken, *rest) = rest.split_at(rest.iter().position(|byte| ends.contains(byte))?);
    str::from_utf8(taken).ok()
}

/// Takes a number without a sign. A leading zero is taken alone, so the caller refuses the digit that follows.
#[inline]
pub(super) fn take_digits(rest: &mut &[u8]) -> Option<u64> {
    let mut value = u64::from(rest.split_off_first().filter(|first| first.is_ascii_digit())? - b'0');
    while let [digit @ b'0'..=b'9', after @ ..] = *rest
        && value > 0
    {
        value = value.checked_mul(10)?.checked_add(u64::from(digit - b'0'))?;
        *rest = after;
    }
    Some(value)
}
