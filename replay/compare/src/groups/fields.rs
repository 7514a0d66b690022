//! The features of an input by which jobs are grouped.

use crate::{
    Outcome,
    excerpt::excerpt,
    json::{self, Value},
    limits::{FIELD_DEPTH_MAX, FIELD_ELEMENT_COUNT_MAX, FIELD_VALUE_SIZE_MAX, PATH_SIZE_MAX},
};

/// What is measured at a path, the plainest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Named,
    Label,
    Number,
    Characters,
    Length,
}

impl Kind {
    pub(super) fn name(self, path: &str) -> String {
        let path = excerpt(if path.is_empty() { "input" } else { path });
        match self {
            Self::Named | Self::Label | Self::Number => path,
            Self::Characters => format!("characters in {path}"),
            Self::Length => format!("length of {path}"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Feature<'a> {
    Label(&'a str),
    Number(f64),
}

/// Calls `add` with each feature, and with the depth and the text of its path.
pub(super) fn visit(input: &Outcome, add: impl FnMut(Kind, &(usize, String), Feature<'_>)) {
    let mut visitor = Visitor { add, path: (0, String::new()) };
    let layout = input.layout.iter().flat_map(|layout| [("(dtype)", &layout.dtype), ("(shape)", &layout.shape)]);
    for (name, text) in layout.chain([("(schema)", &input.schema)]).filter(|(_, text)| !text.is_empty()) {
        visitor.below(name, |visitor| visitor.label(text));
    }
    visitor.below("(bytes)", |visitor| visitor.number(Kind::Number, input.payload.len() as f64));
    if let Ok(value) = json::read(&input.payload) {
        visitor.value(&value);
    } else if let Ok(text) = str::from_utf8(&input.payload) {
        visitor.text(text);
    } else {
        // File formats start with a magic number.
        let start = input.payload[..input.payload.len().min(3)].escape_ascii().to_string();
        visitor.below("(first bytes)", |visitor| visitor.label(&start));
    }
}

struct Visitor<F> {
    add: F,
    path: (usize, String),
}

impl<F: FnMut(Kind, &(usize, String), Feature<'_>)> Visitor<F> {
    fn below(&mut self, name: &str, visit: impl FnOnce(&mut Self)) {
        let size = self.path.1.len();
        if self.path.0 < FIELD_DEPTH_MAX && size + name.len() < PATH_SIZE_MAX {
            self.path.0 += 1;
            self.path.1.extend([if size == 0 || name == "[*]" { "" } else { "." }, name]);
            visit(self);
            self.path.0 -= 1;
            self.path.1.truncate(size);
        }
    }

    fn label(&mut self, text: &str) {
        let label = match text.len() {
            0 => "(empty)",
            1..=FIELD_VALUE_SIZE_MAX => text,
            _ => "(long text)",
        };
        (self.add)(Kind::Label, &self.path, Feature::Label(label));
    }

    fn number(&mut self, kind: Kind, number: f64) {
        (self.add)(kind, &self.path, Feature::Number(number));
    }

    fn text(&mut self, text: &str) {
        self.label(text);
        self.number(Kind::Length, text.chars().count() as f64);
        let mut classes = vec![if text.is_ascii() { "ASCII only" } else { "non-ASCII" }];
        for class in text.chars().filter_map(class_of) {
            if !classes.contains(&class) {
                classes.push(class);
            }
        }
        classes.iter().rev().for_each(|class| (self.add)(Kind::Characters, &self.path, Feature::Label(class)));
    }

    fn value(&mut self, value: &Value<'_>) {
        match value {
            Value::Null => self.label("null"),
            Value::Bool(value) => self.label(if *value { "true" } else { "false" }),
            Value::Number(number) => self.number(Kind::Number, number.to_double().unwrap_or(f64::NAN)),
            Value::String(text) => self.text(text),
            Value::Array(elements) => {
                self.number(Kind::Length, elements.len() as f64);
                let elements = elements.iter().take(FIELD_ELEMENT_COUNT_MAX);
                self.below("[*]", |visitor| elements.for_each(|element| visitor.value(element)));
            }
            Value::Object(fields) => {
                fields.iter().for_each(|(name, value)| self.below(name, |visitor| visitor.value(value)));
            }
        }
    }
}

/// A script, by Unicode block, or a class of ASCII that text processing tends to treat specially.
fn class_of(character: char) -> Option<&'static str> {
    Some(match character {
        'a'..='z' | ' ' => return None,
        'A'..='Z' => "capitals",
        '0'..='9' => "digits",
        '\n' | '\r' => "line breaks",
        '<' | '>' | '&' => "markup",
        '"' | '\'' | '\\' => "quotes",
        '\0'..='\u{7f}' => "punctuation",
        '\u{c0}'..='\u{36f}' | '\u{1e00}'..='\u{1eff}' => "accented Latin",
        '\u{370}'..='\u{3ff}' => "Greek",
        '\u{400}'..='\u{52f}' => "Cyrillic",
        '\u{590}'..='\u{5ff}' => "Hebrew",
        '\u{600}'..='\u{6ff}' => "Arabic",
        '\u{900}'..='\u{dff}' => "Indic",
        '\u{e00}'..='\u{e7f}' => "Thai",
        '\u{3040}'..='\u{30ff}' => "Kana",
        '\u{3400}'..='\u{9fff}' => "Han",
        '\u{1100}'..='\u{11ff}' | '\u{ac00}'..='\u{d7af}' => "Hangul",
        '\u{2600}'..='\u{27bf}' | '\u{1f000}'..='\u{1faff}' => "emoji",
        _ => "other Unicode",
    })
}
