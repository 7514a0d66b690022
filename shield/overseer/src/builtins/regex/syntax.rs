//! Translates Go's regex syntax to that of the `regex` crate. In Go, `\d`, `\s`, `\w` and `\b` are ASCII-only, a `{`
//! that starts no repetition is a literal, and some syntax that the crate accepts is invalid.

use std::fmt::Write as _;

/// Maximum repetition count. Nested repetitions multiply.
const REPEAT_COUNT_MAX: usize = 1_000;
const DEPTH_MAX: usize = 200;
/// Estimated matching costs: a non-ASCII character has several bytes, and a Unicode class many byte sequences.
const MULTIBYTE_COST: usize = 4;
const UNICODE_CLASS_COST: usize = 100;
const NAMED_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "word",
    "xdigit",
];

pub(super) struct Translated {
    pub(super) pattern: String,
    pub(super) names: Vec<(String, usize)>,
    pub(super) cost: usize,
}

/// `None` if Go rejects the pattern.
pub(super) fn translate(pattern: &str) -> Option<Translated> {
    let mut translator = Translator { rest: pattern, out: String::new(), names: Vec::new(), group_count: 0 };
    let part = translator.alternatives(0)?;
    translator.rest.is_empty().then_some(())?;
    Some(Translated { pattern: translator.out, names: translator.names, cost: part.cost.max(1) })
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
    names: Vec<(String, usize)>,
    group_count: usize,
}

#[derive(Clone, Copy)]
struct Expression {
    cost: usize,
    /// The largest product of nested repetition counts.
    repeat_count: usize,
}

impl Expression {
    fn new(cost: usize) -> Self {
        Expression { cost, repeat_count: 1 }
    }
}

impl Translator<'_> {
    fn next(&mut self) -> Option<char> {
        let character = self.rest.chars().next()?;
        self.rest = &self.rest[character.len_utf8()..];
        Some(character)
    }

    fn take(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Translates up to the end of the pattern or of the current group.
    fn alternatives(&mut self, depth: usize) -> Option<Expression> {
        if depth > DEPTH_MAX {
            return None;
        }
        let mut total = Expression::new(0);
        let mut last: Option<Expression> = None;
        while !self.rest.is_empty() && !self.rest.starts_with(')') {
            let before = self.rest;
            let part = match self.next()? {
                '|' => {
                    self.out.push('|');
                    total = add(total, last.take());
                    continue;
                }
                '(' => match self.group(depth)? {
                    Some(part) => part,
                    None => continue,
                },
                '[' => {
                    self.class()?;
                    Expression::new(MULTIBYTE_COST)
                }
                '\\' if self.take("Q") => {
                    let (text, rest) = self.rest.split_once("\\E").unwrap_or((self.rest, ""));
                    self.rest = rest;
                    text.chars().for_each(|character| self.literal(character));
                    if text.is_empty() {
                        continue;
                    }
                    Expression::new(text.len())
                }
                '\\' => self.escape()?,
                character @ ('*' | '+' | '?' | '{') => {
                    let count = if character == '{' { self.count() } else { Some((0, None)) };
                    let Some((min, max)) = count else {
                        self.literal('{');
                        total = add(total, last.replace(Expression::new(1)));
                        continue;
                    };
                    let part = last.as_mut()?;
                    if character == '{' {
                        let times = max.unwrap_or(min);
                        if min > REPEAT_COUNT_MAX || times > REPEAT_COUNT_MAX || times < min {
                            return None;
                        }
                        part.repeat_count *= times.max(1);
                        if part.repeat_count > REPEAT_COUNT_MAX {
                            return None;
                        }
                        part.cost = part.cost.saturating_mul(times.max(1));
                    }
                    self.take("?");
                    // Go rejects repeated quantifiers such as `a**`.
                    let after = self.rest;
                    let is_repeated =
                        self.rest.starts_with(['*', '+', '?']) || (self.take("{") && self.count().is_some());
                    self.rest = after;
                    if is_repeated {
                        return None;
                    }
                    self.out.push_str(&before[..before.len() - after.len()]);
                    continue;
                }
                character @ ('.' | '^' | '$') => {
                    self.out.push(character);
                    Expression::new(MULTIBYTE_COST)
                }
                character => {
                    self.literal(character);
                    Expression::new(character.len_utf8())
                }
            };
            total = add(total, last.replace(part));
        }
        Some(add(total, last))
    }

    fn literal(&mut self, character: char) {
        self.out.push_str(&regex::escape(character.encode_utf8(&mut [0; 4])));
    }

    /// Parses `n}`, `n,}` or `n,m}`. Consumes nothing otherwise.
    fn count(&mut self) -> Option<(usize, Option<usize>)> {
        let (counts, rest) = self.rest.split_once('}')?;
        let (min, max) = counts.split_once(',').map_or((counts, None), |(min, max)| (min, Some(max)));
        let number = |text: &str| {
            let plain = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            let plain = plain && (text == "0" || !text.starts_with('0'));
            plain.then(|| text.parse().unwrap_or(usize::MAX))
        };
        let min = number(min)?;
        let max = match max {
            None => Some(min),
            Some("") => None,
            Some(max) => Some(number(max)?),
        };
        self.rest = rest;
        Some((min, max))
    }

    /// Translates a group, after its `(`. `Some(None)` if it only sets flags.
    fn group(&mut self, depth: usize) -> Option<Option<Expression>> {
        if self.take("?P<") || self.take("?<") {
            let (name, rest) = self.rest.split_once('>')?;
            self.rest = rest;
            let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            self.group_count += 1;
            is_name.then(|| self.names.push((name.to_owned(), self.group_count)))?;
            self.out.push('(');
        } else if self.take("?") {
            let end = self.rest.find([':', ')'])?;
            let (flags, rest) = self.rest.split_at(end);
            self.rest = &rest[1..];
            let (on, off) = flags.split_once('-').unwrap_or((flags, ""));
            if !flags.chars().all(|flag| "imsU-".contains(flag)) || off.contains('-') || flags.ends_with('-') {
                return None;
            }
            let off: String = "imsU".chars().filter(|flag| off.contains(*flag)).collect();
            let on: String = "imsU".chars().filter(|flag| on.contains(*flag) && !off.contains(*flag)).collect();
            let flags = if off.is_empty() { on } else { format!("{on}-{off}") };
            if rest.starts_with(')') {
                if !flags.is_empty() {
                    self.out.push_str(&format!("(?{flags})"));
                }
                return Some(None);
            }
            self.out.push_str(&format!("(?{flags}:"));
        } else {
            self.group_count += 1;
            self.out.push('(');
        }
        let part = self.alternatives(depth + 1)?;
        self.take(")").then(|| self.out.push(')'))?;
        Some(Some(Expression { cost: part.cost.max(1), ..part }))
    }

    /// Translates an escape outside a character class, after its backslash.
    fn escape(&mut self) -> Option<Expression> {
        let word = match self.rest.chars().next()? {
            'A' => r"\A",
            'z' => r"\z",
            'b' => r"(?-u:\b)",
            'B' => r"(?-u:\B)",
            _ => {
                let before = self.rest;
                if let Some(class) = self.named_class() {
                    let class = class?;
                    self.out.push_str(&format!("[{class}]"));
                    return Some(Expression::new(if class.starts_with(r"\p") {
                        UNICODE_CLASS_COST
                    } else {
                        MULTIBYTE_COST
                    }));
                }
                self.rest = before;
                let character = self.character()?;
                self.literal(character);
                return Some(Expression::new(character.len_utf8()));
            }
        };
        self.next();
        self.out.push_str(word);
        Some(Expression::new(1))
    }

    /// Translates a class escape such as `\d` for use inside brackets. `None` for any other escape.
    fn named_class(&mut self) -> Option<Option<String>> {
        let class = match self.next()? {
            'd' => "0-9",
            'D' => "[^0-9]",
            's' => r"\t\n\x0C\r\x20",
            'S' => r"[^\t\n\x0C\r\x20]",
            'w' => "0-9A-Za-z_",
            'W' => "[^0-9A-Za-z_]",
            letter @ ('p' | 'P') => return Some(self.unicode_class(letter == 'P')),
            _ => return None,
        };
        Some(Some(class.to_owned()))
    }

    fn unicode_class(&mut self, negated: bool) -> Option<String> {
        let name = if self.take("{") {
            let (name, rest) = self.rest.split_once('}')?;
            self.rest = rest;
            name.to_owned()
        } else {
            self.next()?.to_string()
        };
        let (name, negated) = name.strip_prefix('^').map_or((name.as_str(), negated), |name| (name, !negated));
        let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
        is_name.then(|| format!(r"\{}{{{name}}}", if negated { 'P' } else { 'p' }))
    }

    /// Parses an escaped character, after its backslash.
    fn character(&mut self) -> Option<char> {
        let first = self.next()?;
        let code = match first {
            'a' => 7,
            'f' => 12,
            'n' => 10,
            'r' => 13,
            't' => 9,
            'v' => 11,
            'x' if self.take("{") => {
                let (digits, rest) = self.rest.split_once('}')?;
                self.rest = rest;
                digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| u32::from_str_radix(digits, 16).ok())??
            }
            'x' => {
                let digits = self.rest.get(..2).filter(|it| it.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
                self.rest = &self.rest[2..];
                u32::from_str_radix(digits, 16).ok()?
            }
            '0'..='7' => {
                let more = self.rest.bytes().take(2).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
                if more == 0 && first != '0' {
                    return None;
                }
                let digits = format!("{first}{}", &self.rest[..more]);
                self.rest = &self.rest[more..];
                u32::from_str_radix(&digits, 8).ok()?
            }
            _ if first.is_ascii() && !first.is_ascii_alphanumeric() => u32::from(first),
            _ => return None,
        };
        char::from_u32(code)
    }

    /// Translates a character class, after its `[`.
    fn class(&mut self) -> Option<()> {
        let open = if self.take("^") { "[^" } else { "[" };
        self.out.push_str(open);
        let mut first = true;
        while first || !self.take("]") {
            first = false;
            if self.rest.starts_with("[:")
                && let Some(end) = self.rest.find(":]")
            {
                if !NAMED_CLASSES.contains(&self.rest[2..end].trim_start_matches('^')) {
                    return None;
                }
                self.out.push_str(&self.rest[..end + 2]);
                self.rest = &self.rest[end + 2..];
                continue;
            }
            let before = self.rest;
            if self.take("\\")
                && let Some(class) = self.named_class()
            {
                self.out.push_str(&class?);
                continue;
            }
            self.rest = before;
            let low = self.class_character()?;
            let high = if self.rest.starts_with('-') && !self.rest.starts_with("-]") {
                self.take("-");
                self.class_character()?
            } else {
                low
            };
            if high < low {
                return None;
            }
            write!(self.out, r"\x{{{:x}}}-\x{{{:x}}}", u32::from(low), u32::from(high)).ok()?;
        }
        self.out.push(']');
        Some(())
    }

    fn class_character(&mut self) -> Option<char> {
        if self.take("\\") { self.character() } else { self.next() }
    }
}

fn add(total: Expression, part: Option<Expression>) -> Expression {
    let part = part.unwrap_or(Expression::new(0));
    Expression { cost: total.cost.saturating_add(part.cost), repeat_count: total.repeat_count.max(part.repeat_count) }
}
