//! `glob.quote_meta`, and `regex.globs_match`, which tests whether any string matches both of two patterns. This
//! reproduces OPA's glob-intersection library, including where that deviates from its documentation.

use super::Value;

/// Longer patterns are rejected, because the recursion depth grows with their length.
const TOKEN_COUNT_MAX: usize = 512;
const STEP_COUNT_MAX: usize = 1_000_000;

pub(super) fn quote_meta(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if matches!(character, '*' | '?' | '\\' | '[' | ']' | '{' | '}') {
            out.push('\\');
        }
        out.push(character);
    }
    Some(out.into())
}

pub(super) fn globs_match(operands: &[Value]) -> Option<Value> {
    let [Value::String(left), Value::String(right)] = operands else { return None };
    let left = tokens(left)?;
    let right = tokens(right)?;
    let Some((left, right)) = trim(&left, &right) else { return Some(false.into()) };
    let mut search = Search { step_count: 0 };
    let found = search.normal(left, right);
    (search.step_count <= STEP_COUNT_MAX).then(|| found.into())
}

/// A character set and its quantifier.
#[derive(Clone, PartialEq)]
struct Token {
    /// Sorted ranges; `None` matches any character.
    set: Option<Vec<(char, char)>>,
    quantifier: Quantifier,
}

#[derive(Clone, Copy, PartialEq)]
enum Quantifier {
    Once,
    OneOrMore,
    ZeroOrMore,
}

impl Token {
    fn intersects(&self, other: &Token) -> bool {
        let (Some(left), Some(right)) = (&self.set, &other.set) else { return true };
        left.iter().any(|(first, last)| right.iter().any(|(low, high)| first <= high && low <= last))
    }
}

fn tokens(pattern: &str) -> Option<Vec<Token>> {
    let characters: Vec<char> = pattern.chars().collect();
    let mut tokens: Vec<Token> = Vec::new();
    let mut at = 0;
    while at < characters.len() {
        let (character, escaped) = next(&characters, &mut at)?;
        let set = match character {
            '.' if !escaped => None,
            '[' if !escaped => Some(set(&characters, &mut at)?),
            ']' | '+' | '*' if !escaped => return None,
            _ => Some(vec![(character, character)]),
        };
        let quantifier = match characters.get(at) {
            Some('+') => Quantifier::OneOrMore,
            Some('*') => Quantifier::ZeroOrMore,
            Some('\\') if at + 1 == characters.len() => return None,
            _ => Quantifier::Once,
        };
        at += usize::from(quantifier != Quantifier::Once);
        match tokens.last_mut() {
            Some(last) if last.set == set && last.quantifier != Quantifier::Once && quantifier != Quantifier::Once => {
                if quantifier == Quantifier::OneOrMore {
                    last.quantifier = quantifier;
                }
            }
            _ => tokens.push(Token { set, quantifier }),
        }
    }
    (tokens.len() <= TOKEN_COUNT_MAX).then_some(tokens)
}

fn next(characters: &[char], at: &mut usize) -> Option<(char, bool)> {
    let character = *characters.get(*at)?;
    *at += 1;
    if character != '\\' {
        return Some((character, false));
    }
    let escaped = *characters.get(*at)?;
    *at += 1;
    Some((escaped, true))
}

fn set(characters: &[char], at: &mut usize) -> Option<Vec<(char, char)>> {
    let mut ranges: Vec<(char, char)> = Vec::new();
    let mut previous = None;
    loop {
        match next(characters, at)? {
            (']', false) => break,
            ('-', false) => {
                let first = previous.take()?;
                let (last, escaped) = next(characters, at)?;
                if last < first || (!escaped && matches!(last, ']' | '-')) {
                    return None;
                }
                ranges.push((first, last));
            }
            (character, _) => {
                ranges.push((character, character));
                previous = Some(character);
            }
        }
    }
    ranges.sort_unstable();
    let mut merged: Vec<(char, char)> = Vec::new();
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if u32::from(first) <= u32::from(*end) + 1 => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    Some(merged)
}

/// Removes the common prefix and suffix, except for one token of each. `None` if they cannot match.
fn trim<'a>(left: &'a [Token], right: &'a [Token]) -> Option<(&'a [Token], &'a [Token])> {
    let once = |token: &Token| token.quantifier == Quantifier::Once;
    let mut start = 0;
    while let (Some(one), Some(other)) = (left.get(start), right.get(start))
        && once(one)
        && once(other)
    {
        if !one.intersects(other) {
            return None;
        }
        start += 1;
    }
    start = start.saturating_sub(1);
    let mut left_end = left.len();
    let mut right_end = right.len();
    while left_end > start && right_end > start && once(&left[left_end - 1]) && once(&right[right_end - 1]) {
        if !left[left_end - 1].intersects(&right[right_end - 1]) {
            return None;
        }
        (left_end, right_end) = (left_end - 1, right_end - 1);
    }
    let kept = usize::from(left_end < left.len());
    Some((&left[start..left_end + kept], &right[start..right_end + kept]))
}

struct Search {
    step_count: usize,
}

impl Search {
    fn normal(&mut self, left: &[Token], right: &[Token]) -> bool {
        for (index, (one, other)) in left.iter().zip(right).enumerate() {
            self.step_count += 1;
            if one.quantifier != Quantifier::Once {
                return self.special(&left[index..], &right[index..]);
            }
            if other.quantifier != Quantifier::Once {
                return self.special(&right[index..], &left[index..]);
            }
            if !one.intersects(other) {
                return false;
            }
        }
        left.len() == right.len()
    }

    /// `repeated` starts with a token that has the quantifier `+` or `*`.
    fn special(&mut self, repeated: &[Token], other: &[Token]) -> bool {
        if self.step_count > STEP_COUNT_MAX {
            return false;
        }
        if repeated[0].quantifier == Quantifier::ZeroOrMore {
            return self.star(repeated, other);
        }
        repeated[0].intersects(&other[0])
            && (self.star(repeated, &other[1..])
                || (other[0].quantifier != Quantifier::Once && self.normal(&repeated[1..], other)))
    }

    fn star(&mut self, repeated: &[Token], other: &[Token]) -> bool {
        let following = repeated.get(1);
        for (index, token) in other.iter().enumerate() {
            self.step_count += 1;
            if following.is_some_and(|following| token.intersects(following))
                && self.normal(&repeated[1..], &other[index..])
            {
                return true;
            }
            if !token.intersects(&repeated[0]) {
                return false;
            }
        }
        following.is_none()
    }
}
