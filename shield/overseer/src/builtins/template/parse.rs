//! Parses a template into an AST.

use std::collections::HashMap;
use std::iter::Peekable;
use std::vec::IntoIter;

use super::item::Item;

const DEPTH_MAX: usize = 100;

pub(super) struct Template {
    pub(super) main: Vec<Node>,
    /// Templates declared with `define` or `block`.
    pub(super) named: HashMap<String, Vec<Node>>,
}

pub(super) enum Node {
    Text(String),
    Print(Pipeline),
    If { condition: Pipeline, then: Vec<Node>, otherwise: Vec<Node> },
    With { value: Pipeline, then: Vec<Node>, otherwise: Vec<Node> },
    Range { items: Pipeline, each: Vec<Node>, otherwise: Vec<Node> },
    Call { name: String, argument: Option<Pipeline> },
    Break,
    Continue,
}

pub(super) struct Pipeline {
    /// Names without their `$`.
    pub(super) variables: Vec<String>,
    /// Whether the variables are declared (`:=`) rather than assigned (`=`).
    pub(super) declares: bool,
    pub(super) commands: Vec<Command>,
}

/// A function with its arguments, or one value.
pub(super) struct Command(pub(super) Vec<Operand>);

pub(super) enum Operand {
    Constant(Item),
    /// `.`, the current value.
    Dot,
    Variable(String),
    Function(String),
    Pipeline(Box<Pipeline>),
    Member {
        of: Box<Operand>,
        name: String,
    },
}

#[derive(Clone, Debug, PartialEq)]
enum Token {
    Field(String),
    Dot,
    Variable(String),
    Word(String),
    Text(String),
    Int(i64),
    Float(f64),
    /// `|`, `(`, `)`, `,`, `=`, or `:` for `:=`.
    Punctuator(char),
}

enum Piece {
    Text(String),
    /// Each token, and whether whitespace precedes it.
    Action(Vec<(Token, bool)>),
}

pub(super) fn parse(text: &str) -> Option<Template> {
    let mut parser = Parser { pieces: pieces(text)?.into_iter(), named: HashMap::new() };
    let (main, end) = parser.nodes(0, false)?;
    end.is_none().then_some(Template { main, named: parser.named })
}

fn pieces(text: &str) -> Option<Vec<Piece>> {
    let mut pieces = Vec::new();
    let mut rest = text;
    let mut trims = false;
    loop {
        let (before, after) = rest.split_once("{{").map_or((rest, None), |(before, after)| (before, Some(after)));
        let is_space = |it: char| matches!(it, ' ' | '\t' | '\r' | '\n');
        let before = if trims { before.trim_start_matches(is_space) } else { before };
        let Some(after) = after else {
            pieces.push(Piece::Text(before.to_owned()));
            return Some(pieces);
        };
        let inner = after.strip_prefix('-').filter(|inner| inner.starts_with(is_space));
        let before = if inner.is_some() { before.trim_end_matches(is_space) } else { before };
        pieces.push(Piece::Text(before.to_owned()));
        let inner = inner.unwrap_or(after);
        if let Some(comment) = inner.trim_start_matches(is_space).strip_prefix("/*") {
            let (_, after) = comment.split_once("*/")?;
            trims = after.starts_with(is_space) && after.trim_start_matches(is_space).starts_with("-}}");
            rest =
                if trims { after.trim_start_matches(is_space).strip_prefix("-}}") } else { after.strip_prefix("}}") }?;
            continue;
        }
        let mut lexer = Lexer(inner);
        let mut tokens = Vec::new();
        trims = loop {
            let spaced = lexer.0.len();
            lexer.0 = lexer.0.trim_start_matches(is_space);
            let spaced = spaced > lexer.0.len();
            if let Some(after) = lexer.0.strip_prefix("-}}").filter(|_| spaced) {
                rest = after;
                break true;
            }
            if let Some(after) = lexer.0.strip_prefix("}}") {
                rest = after;
                break false;
            }
            tokens.push((lexer.token()?, spaced));
        };
        pieces.push(Piece::Action(tokens));
    }
}

struct Lexer<'a>(&'a str);

impl Lexer<'_> {
    fn word(&mut self) -> String {
        let size = self.0.find(|it: char| !it.is_alphanumeric() && it != '_').unwrap_or(self.0.len());
        let (word, rest) = self.0.split_at(size);
        self.0 = rest;
        word.to_owned()
    }

    fn token(&mut self) -> Option<Token> {
        let first = self.0.chars().next()?;
        let second = self.0.chars().nth(1);
        if let Some(rest) = self.0.strip_prefix(":=") {
            self.0 = rest;
            return Some(Token::Punctuator(':'));
        }
        match first {
            '|' | '(' | ')' | ',' | '=' => {
                self.0 = &self.0[1..];
                Some(Token::Punctuator(first))
            }
            '.' if !second.is_some_and(|it| it.is_ascii_digit()) => {
                self.0 = &self.0[1..];
                let name = self.word();
                Some(if name.is_empty() { Token::Dot } else { Token::Field(name) })
            }
            '$' => {
                self.0 = &self.0[1..];
                Some(Token::Variable(self.word()))
            }
            '`' => {
                let (text, rest) = self.0[1..].split_once('`')?;
                self.0 = rest;
                Some(Token::Text(text.to_owned()))
            }
            '"' | '\'' => self.quoted(first),
            '0'..='9' | '+' | '-' | '.' => self.number(),
            _ if first.is_alphabetic() || first == '_' => Some(Token::Word(self.word())),
            _ => None,
        }
    }

    fn quoted(&mut self, mark: char) -> Option<Token> {
        let mut text = String::new();
        let mut characters = self.0[1..].char_indices();
        while let Some((at, character)) = characters.next() {
            match character {
                '\n' => return None,
                '\\' => {
                    let (_, escape) = characters.next()?;
                    let size = match escape {
                        'x' => 2,
                        'u' => 4,
                        'U' => 8,
                        _ => 0,
                    };
                    text.push(match escape {
                        'a' => '\u{7}',
                        'b' => '\u{8}',
                        'f' => '\u{c}',
                        'n' => '\n',
                        'r' => '\r',
                        't' => '\t',
                        'v' => '\u{b}',
                        '\\' => '\\',
                        '"' | '\'' if escape == mark => escape,
                        _ if size > 0 => {
                            let digits: String = characters.by_ref().take(size).map(|(_, digit)| digit).collect();
                            u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32)?
                        }
                        _ => return None,
                    });
                }
                _ if character == mark => {
                    self.0 = &self.0[at + 2..];
                    return match (mark, text.chars().next(), text.chars().nth(1)) {
                        ('"', ..) => Some(Token::Text(text)),
                        (_, Some(character), None) => Some(Token::Int(u32::from(character).into())),
                        _ => None,
                    };
                }
                _ => text.push(character),
            }
        }
        None
    }

    fn number(&mut self) -> Option<Token> {
        let is_part = |it: char| it.is_ascii_alphanumeric() || matches!(it, '.' | '_');
        let mut size = 0;
        for (at, character) in self.0.char_indices() {
            let after_exponent = at > 0 && self.0[..at].ends_with(['e', 'E']) && !self.0.starts_with("0x");
            if !is_part(character) && !(matches!(character, '+' | '-') && (at == 0 || after_exponent)) {
                break;
            }
            size = at + character.len_utf8();
        }
        let (text, rest) = self.0.split_at(size);
        self.0 = rest;
        let text = text.replace('_', "");
        let (negative, digits) = text.strip_prefix('-').map_or((false, text.as_str()), |digits| (true, digits));
        let digits = digits.strip_prefix('+').unwrap_or(digits);
        let int = match digits.get(..2).map(str::to_ascii_lowercase).as_deref() {
            Some("0x") => i64::from_str_radix(&digits[2..], 16).ok(),
            Some("0o") => i64::from_str_radix(&digits[2..], 8).ok(),
            Some("0b") => i64::from_str_radix(&digits[2..], 2).ok(),
            Some(_) if digits.starts_with('0') && !digits.contains(['.', 'e', 'E']) => {
                i64::from_str_radix(digits, 8).ok()
            }
            _ => digits.parse().ok(),
        };
        match int {
            Some(int) => Some(Token::Int(if negative { -int } else { int })),
            None => text.parse().ok().filter(|float: &f64| float.is_finite()).map(Token::Float),
        }
    }
}

/// The action that ended a list of nodes (`end` or `else`), with its remaining tokens.
type End = Option<(String, Tokens)>;
type Tokens = Peekable<IntoIter<(Token, bool)>>;

struct Parser {
    pieces: IntoIter<Piece>,
    named: HashMap<String, Vec<Node>>,
}

impl Parser {
    fn nodes(&mut self, depth: usize, in_range: bool) -> Option<(Vec<Node>, End)> {
        let mut nodes = Vec::new();
        if depth > DEPTH_MAX {
            return None;
        }
        while let Some(piece) = self.pieces.next() {
            let mut tokens = match piece {
                Piece::Text(text) => {
                    if !text.is_empty() {
                        nodes.push(Node::Text(text));
                    }
                    continue;
                }
                Piece::Action(tokens) => tokens.into_iter().peekable(),
            };
            let word = match tokens.peek()? {
                (Token::Word(word), _) => word.clone(),
                _ => String::new(),
            };
            if matches!(word.as_str(), "if" | "with" | "range" | "else" | "end" | "template" | "define" | "block") {
                tokens.next();
            }
            let node = match word.as_str() {
                "end" | "else" => return Some((nodes, Some((word, tokens)))),
                "if" | "with" | "range" => self.branch(&word, tokens, depth, in_range)?,
                "break" | "continue" if tokens.len() == 1 => {
                    if !in_range {
                        return None;
                    }
                    if word == "break" { Node::Break } else { Node::Continue }
                }
                "template" | "block" => {
                    let Some((Token::Text(name), _)) = tokens.next() else { return None };
                    let argument = if tokens.len() == 0 { None } else { Some(pipeline(&mut tokens, depth)?) };
                    if word == "block" {
                        argument.as_ref()?;
                        self.define(name.clone(), depth)?;
                    }
                    Node::Call { name, argument }
                }
                "define" => {
                    let Some((Token::Text(name), _)) = tokens.next() else { return None };
                    // `define` is allowed only at the top level.
                    if depth > 0 || tokens.next().is_some() {
                        return None;
                    }
                    self.define(name, depth)?;
                    continue;
                }
                _ => Node::Print(pipeline(&mut tokens, depth)?),
            };
            nodes.push(node);
        }
        Some((nodes, None))
    }

    fn define(&mut self, name: String, depth: usize) -> Option<()> {
        let (nodes, end) = self.nodes(depth + 1, false)?;
        (end?.0 == "end").then(|| self.named.insert(name, nodes))?;
        Some(())
    }

    fn branch(&mut self, word: &str, mut tokens: Tokens, depth: usize, in_range: bool) -> Option<Node> {
        let value = pipeline(&mut tokens, depth)?;
        let max = if word == "range" { 2 } else { 1 };
        if tokens.next().is_some() || value.variables.len() > max {
            return None;
        }
        let (then, end) = self.nodes(depth + 1, in_range || word == "range")?;
        let (end, mut tokens) = end?;
        let otherwise = match (end.as_str(), tokens.next()) {
            ("end", None) => Vec::new(),
            ("else", None) => {
                let (otherwise, end) = self.nodes(depth + 1, in_range)?;
                if end?.0 != "end" {
                    return None;
                }
                otherwise
            }
            // `else if` shares the `end` of the outer `if`.
            ("else", Some((Token::Word(next), _))) if next == word && word != "range" => {
                vec![self.branch(word, tokens, depth + 1, in_range)?]
            }
            _ => return None,
        };
        Some(match word {
            "if" => Node::If { condition: value, then, otherwise },
            "with" => Node::With { value, then, otherwise },
            _ => Node::Range { items: value, each: then, otherwise },
        })
    }
}

/// Parses up to the end of the action, or to a closing parenthesis.
fn pipeline(tokens: &mut Tokens, depth: usize) -> Option<Pipeline> {
    if depth > DEPTH_MAX {
        return None;
    }
    let mut variables = Vec::new();
    let mut declares = false;
    let mut ahead = tokens.clone();
    while let Some((Token::Variable(name), _)) = ahead.next() {
        variables.push(name);
        match ahead.next() {
            Some((Token::Punctuator(','), _)) => {}
            Some((Token::Punctuator(punctuator @ (':' | '=')), _)) => {
                declares = punctuator == ':';
                *tokens = ahead;
                break;
            }
            _ => {
                variables.clear();
                break;
            }
        }
    }
    let mut commands = Vec::new();
    loop {
        let mut operands = Vec::new();
        while let Some((token, _)) = tokens.peek()
            && !matches!(token, Token::Punctuator('|' | ')'))
        {
            operands.push(operand(tokens, depth, operands.is_empty())?);
        }
        if matches!(operands.first()?, Operand::Constant(Item::Nil)) {
            return None;
        }
        // Only functions take arguments, and nothing can be piped into a constant.
        let is_function = matches!(operands.first()?, Operand::Function(_));
        let is_constant = matches!(operands.first()?, Operand::Constant(_) | Operand::Dot);
        if (!is_function && operands.len() > 1) || (!commands.is_empty() && is_constant) {
            return None;
        }
        commands.push(Command(operands));
        if !matches!(tokens.peek(), Some((Token::Punctuator('|'), _))) {
            return Some(Pipeline { variables, declares, commands });
        }
        tokens.next();
    }
}

fn operand(tokens: &mut Tokens, depth: usize, is_first: bool) -> Option<Operand> {
    let (token, spaced) = tokens.next()?;
    if !spaced && !is_first && token != Token::Punctuator('(') {
        return None;
    }
    let mut operand = match token {
        Token::Dot => Operand::Dot,
        Token::Field(name) => Operand::Member { of: Box::new(Operand::Dot), name },
        Token::Variable(name) => Operand::Variable(name),
        Token::Text(text) => Operand::Constant(Item::Text(text.into())),
        Token::Int(int) => Operand::Constant(Item::Int(int)),
        Token::Float(float) => Operand::Constant(Item::Float(float)),
        Token::Word(word) => match word.as_str() {
            "true" | "false" => Operand::Constant(Item::Bool(word == "true")),
            "nil" => Operand::Constant(Item::Nil),
            _ => Operand::Function(super::functions::is_known(&word).then_some(word)?),
        },
        Token::Punctuator('(') => {
            let inner = pipeline(tokens, depth + 1)?;
            if tokens.next()?.0 != Token::Punctuator(')') {
                return None;
            }
            Operand::Pipeline(Box::new(inner))
        }
        Token::Punctuator(_) => return None,
    };
    while let Some((Token::Field(_), false)) = tokens.peek() {
        let Some((Token::Field(name), _)) = tokens.next() else { return None };
        operand = Operand::Member { of: Box::new(operand), name };
    }
    Some(operand)
}
