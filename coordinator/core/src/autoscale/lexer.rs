//! Splits a formula's text into tokens.

use super::{SourcePosition, SyntaxError};

#[derive(Debug, Clone, PartialEq)]
pub(super) enum FormulaToken {
    Number(f64),
    Text(String),
    /// A name, and whether it has a `$` prefix.
    Name {
        name: String,
        dollar: bool,
    },
    /// An operator or a bracket.
    Symbol(&'static str),
    End,
}

/// Skipped as whitespace, because text copied from web pages contains no-break spaces.
const NO_BREAK_SPACE: char = '\u{a0}';
/// Skipped as whitespace, because some editors write a byte order mark.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Operators and punctuation. Longer symbols come first, so that the longest match wins.
const SYMBOLS: [&str; 25] = [
    "<=", ">=", "==", "!=", "&&", "||", "<", ">", "=", "!", "+", "-", "*", "/", "?", ":", ";", ",",
    ".", "(", ")", "[", "]", "{", "}",
];

/// Returns all tokens with their positions. The last token is [`FormulaToken::End`].
pub(super) fn tokenise(text: &str) -> Result<Vec<(SourcePosition, FormulaToken)>, SyntaxError> {
    let mut lexer = Lexer { rest: text, position: SourcePosition { line: 1, column: 1 } };
    let mut tokens = Vec::new();
    loop {
        lexer.skip_blanks();
        let position = lexer.position;
        let token =
            lexer.token().map_err(|reason| SyntaxError::At { place: position, why: reason })?;
        let is_end = token == FormulaToken::End;
        tokens.push((position, token));
        if is_end {
            return Ok(tokens);
        }
    }
}

struct Lexer<'a> {
    rest: &'a str,
    position: SourcePosition,
}

impl<'a> Lexer<'a> {
    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    /// Consumes `bytes` bytes, which must end at a character boundary.
    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        for character in taken.chars() {
            if character == '\n' {
                self.position = SourcePosition { line: self.position.line + 1, column: 1 };
            } else {
                self.position.column += 1;
            }
        }
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, predicate: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|character| !predicate(character)).unwrap_or(self.rest.len());
        self.take(end)
    }

    fn skip_blanks(&mut self) {
        loop {
            self.take_while(|character| {
                matches!(character, ' ' | '\t' | '\r' | '\n' | NO_BREAK_SPACE | BYTE_ORDER_MARK)
            });
            if !self.rest.starts_with("//") {
                return;
            }
            self.take_while(|character| character != '\n');
        }
    }

    fn token(&mut self) -> Result<FormulaToken, String> {
        let Some(first) = self.peek() else { return Ok(FormulaToken::End) };
        let second = self.rest.chars().nth(1);
        if first.is_ascii_digit()
            || (first == '.' && second.is_some_and(|next| next.is_ascii_digit()))
        {
            return self.number();
        }
        if first == '"' {
            return self.text();
        }

        let starts_name = |character: char| character.is_ascii_alphabetic() || character == '_';
        let dollar = first == '$';
        if starts_name(first) || (dollar && second.is_some_and(starts_name)) {
            self.take(usize::from(dollar));
            let name =
                self.take_while(|character| character.is_ascii_alphanumeric() || character == '_');
            return Ok(FormulaToken::Name { name: name.to_owned(), dollar });
        }

        let symbol = SYMBOLS.into_iter().find(|symbol| self.rest.starts_with(symbol));
        let symbol = symbol.ok_or_else(|| {
            if first.is_ascii_graphic() || first.is_alphanumeric() {
                format!("unexpected character `{first}`")
            } else {
                // Many of these characters are invisible, so show the code point too.
                format!("unexpected character `{first}` (U+{:04X})", u32::from(first))
            }
        })?;
        self.take(symbol.len());
        Ok(FormulaToken::Symbol(symbol))
    }

    fn number(&mut self) -> Result<FormulaToken, String> {
        let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
        let mut end = digits(self.rest);
        if self.rest[end..].starts_with('.') {
            end += 1 + digits(&self.rest[end + 1..]);
        }
        if self.rest[end..].starts_with(['e', 'E']) {
            let sign = usize::from(self.rest[end + 1..].starts_with(['+', '-']));
            let exponent = digits(&self.rest[end + 1 + sign..]);
            end += if exponent > 0 { 1 + sign + exponent } else { 0 };
        }

        let number = self.take(end);
        number.parse().map(FormulaToken::Number).map_err(|_| format!("`{number}` is not a number"))
    }

    fn text(&mut self) -> Result<FormulaToken, String> {
        let mut text = String::new();
        let mut characters = self.rest.char_indices().skip(1);
        while let Some((offset, character)) = characters.next() {
            match character {
                '"' => {
                    self.take(offset + 1);
                    return Ok(FormulaToken::Text(text));
                }
                '\\' => match characters.next() {
                    Some((_, escaped @ ('"' | '\\'))) => text.push(escaped),
                    _ => {
                        return Err("in a string, `\\` must be followed by `\"` or `\\`".to_owned());
                    }
                },
                '\n' => break,
                other => text.push(other),
            }
        }
        Err("the string has no closing quote on its line".to_owned())
    }
}
