//! Shortens two strings to the part where they differ.

use crate::limits::EXCERPT_LENGTH_MAX;

/// Characters before the first difference that are kept.
const CONTEXT_LENGTH: usize = 30;

/// Length in bytes of the common prefix, ending on a character boundary.
fn common_prefix_size(old: &str, new: &str) -> usize {
    let same = old.char_indices().zip(new.chars()).take_while(|((_, one), other)| one == other);
    same.last().map_or(0, |((at, character), _)| at + character.len_utf8())
}

fn common_suffix_size(old: &str, new: &str) -> usize {
    let same = old.chars().rev().zip(new.chars().rev()).take_while(|(one, other)| one == other);
    same.map(|(character, _)| character.len_utf8()).sum()
}

/// Shortens both strings for display, keeping the text around the first difference.
pub(crate) fn excerpts(old: &str, new: &str) -> [String; 2] {
    excerpts_within(old, new, EXCERPT_LENGTH_MAX, CONTEXT_LENGTH)
}

/// Keeps at most `length` characters of each string, plus ellipses. If they do not fit, the common prefix is shortened
/// to `context` characters.
pub(crate) fn excerpts_within(old: &str, new: &str, length: usize, context: usize) -> [String; 2] {
    let is_short = |text: &str| text.chars().nth(length).is_none();
    let before = if is_short(old) && is_short(new) { "" } else { &old[..common_prefix_size(old, new)] };
    let skipped = match before.char_indices().rev().nth(context) {
        // The ellipsis replaces one character.
        Some((at, _)) if at > 1 => at,
        _ => 0,
    };
    let skip = if skipped == 0 { "" } else { "…" };
    [old, new].map(|text| format!("{skip}{}", shortened(&text[skipped..], length)))
}

/// Keeps `length` characters, and adds an ellipsis if there were more.
pub(crate) fn shortened(text: &str, length: usize) -> String {
    text.char_indices().nth(length).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// Shortens a single string, keeping its start.
pub(crate) fn excerpt(text: &str) -> String {
    shortened(text, EXCERPT_LENGTH_MAX)
}

/// The first `count` bytes in hexadecimal, and an ellipsis if there are more.
pub(crate) fn hexadecimal(bytes: &[u8], count: usize) -> String {
    let shown: Vec<_> = bytes.iter().take(count).map(|byte| format!("{byte:02x}")).collect();
    shown.join(" ") + if bytes.len() > count { " …" } else { "" }
}

/// Shortens an error in the middle, because the last line of a traceback names the cause.
pub(crate) fn error_excerpt(error: &str) -> String {
    let length = error.chars().count();
    let start_length = EXCERPT_LENGTH_MAX / 4;
    if length <= EXCERPT_LENGTH_MAX {
        return error.to_owned();
    }
    let end = error.chars().skip(length - (EXCERPT_LENGTH_MAX - start_length));
    error.chars().take(start_length).chain(['…']).chain(end).collect()
}

/// Splits each string into the common prefix, the differing part and the common suffix.
pub(crate) fn parts<'a>(old: &'a str, new: &'a str) -> [[&'a str; 3]; 2] {
    let start = common_prefix_size(old, new);
    let end = common_suffix_size(&old[start..], &new[start..]);
    [old, new].map(|text| [&text[..start], &text[start..text.len() - end], &text[text.len() - end..]])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excerpts_show_the_first_difference() {
        assert_eq!(excerpts("abc", "abd"), ["abc", "abd"]);
        let long = |middle: &str| format!("{}{middle}{}", "é".repeat(5000), "z".repeat(5000));
        let [old, new] = excerpts(&long("old"), &long("new"));
        assert!(old.starts_with("…é") && old.contains("éoldz") && old.ends_with("z…"), "{old}");
        assert!(new.contains("énewz") && new.chars().count() <= EXCERPT_LENGTH_MAX + 2, "{new}");
        let [short, longer] = excerpts("", &long("x"));
        assert!(short.is_empty() && longer.starts_with('é'), "{longer}");
        let [cut, whole] = excerpts(&"a".repeat(300), &"a".repeat(301));
        assert!(cut.len() < whole.len(), "{cut} and {whole}");
    }

    #[test]
    fn parts_concatenate_to_the_original() {
        for (old, new, differing) in [
            ("1.25", "1.35", ["2", "3"]),
            ("aa", "aaa", ["", "a"]),
            ("é", "è", ["é", "è"]),
            ("same", "same", ["", ""]),
            ("", "x", ["", "x"]),
        ] {
            let [one, two] = parts(old, new);
            assert_eq!((one.concat(), two.concat()), (old.to_owned(), new.to_owned()));
            assert_eq!([one[1], two[1]], differing, "{old} and {new}");
        }
    }
}
