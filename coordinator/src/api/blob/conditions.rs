//! Expressions over a blob's tags, used in searches and in conditional requests. Pure.
//!
//! `"project" = 'x' AND ("size" > '5' OR size < '2')`; values are compared as text.

use super::error::{Code, Error};
use super::labels::Tags;
use std::cmp::Ordering;

const LENGTH_MAX: usize = 8 * 1024;
const DEPTH_MAX: usize = 16;
/// The pseudo-tag that refers to the name of the blob's container.
const CONTAINER: &str = "@container";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expression {
    Is { key: String, operator: Operator, value: String },
    All(Vec<Expression>),
    Any(Vec<Expression>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// Longer operators come first, because shorter operators are their prefixes.
const OPERATORS: [(&str, Operator); 6] = [
    ("<>", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
    ("=", Operator::Equal),
];

impl Operator {
    /// `found` is the order of the tag's value relative to the expression's value; `None` if the
    /// tag is missing.
    fn holds(self, found: Option<Ordering>) -> bool {
        match self {
            Operator::Equal => found == Some(Ordering::Equal),
            Operator::NotEqual => found != Some(Ordering::Equal),
            Operator::Less => found == Some(Ordering::Less),
            Operator::LessOrEqual => found.is_some_and(Ordering::is_le),
            Operator::Greater => found == Some(Ordering::Greater),
            Operator::GreaterOrEqual => found.is_some_and(Ordering::is_ge),
        }
    }
}

impl Expression {
    pub fn parse(text: &str, code: Code) -> Result<Expression, Error> {
        let bad = |why: String| {
            Error::new(code).because(format!("`{text}` is no condition on tags: {why}."))
        };
        if text.len() > LENGTH_MAX {
            return Err(Error::new(code)
                .because(format!("A condition on tags has at most {LENGTH_MAX} characters.")));
        }

        let mut reader = Reader { rest: text };
        let expression = reader.any(0).map_err(bad)?;
        match reader.peek() {
            "" => Ok(expression),
            rest => Err(bad(format!("`{rest}` does not belong there"))),
        }
    }

    pub fn holds(&self, container: &str, tags: &Tags) -> bool {
        match self {
            Expression::Is { key, operator, value } => {
                let found = match key.as_str() {
                    CONTAINER => Some(container),
                    key => {
                        tags.iter().find(|(name, _)| name == key).map(|(_, found)| found.as_str())
                    }
                };
                operator.holds(found.map(|found| found.cmp(value)))
            }
            Expression::All(parts) => parts.iter().all(|part| part.holds(container, tags)),
            Expression::Any(parts) => parts.iter().any(|part| part.holds(container, tags)),
        }
    }

    /// Whether the expression refers to this tag.
    pub fn names(&self, tag: &str) -> bool {
        match self {
            Expression::Is { key, .. } => key == tag,
            Expression::All(parts) | Expression::Any(parts) => {
                parts.iter().any(|part| part.names(tag))
            }
        }
    }
}

struct Reader<'a> {
    rest: &'a str,
}

impl<'a> Reader<'a> {
    fn peek(&mut self) -> &'a str {
        self.rest = self.rest.trim_start();
        self.rest
    }

    fn take(&mut self, what: &str) -> bool {
        let rest = self.peek().strip_prefix(what);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Consumes the keyword `AND` or `OR`, ignoring case.
    fn take_word(&mut self, word: &str) -> bool {
        let Some((found, rest)) = self.peek().split_at_checked(word.len()) else { return false };
        let is_whole = !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_');
        let is_there = found.eq_ignore_ascii_case(word) && is_whole;
        if is_there {
            self.rest = rest;
        }
        is_there
    }

    fn any(&mut self, depth: usize) -> Result<Expression, String> {
        let mut parts = vec![self.all(depth)?];
        while self.take_word("or") {
            parts.push(self.all(depth)?);
        }
        Ok(joined(parts, Expression::Any))
    }

    fn all(&mut self, depth: usize) -> Result<Expression, String> {
        let mut parts = vec![self.one(depth)?];
        while self.take_word("and") {
            parts.push(self.one(depth)?);
        }
        Ok(joined(parts, Expression::All))
    }

    fn one(&mut self, depth: usize) -> Result<Expression, String> {
        if self.take("(") {
            if depth == DEPTH_MAX {
                return Err(format!("it has more than {DEPTH_MAX} brackets in each other"));
            }
            let inner = self.any(depth + 1)?;
            return if self.take(")") { Ok(inner) } else { Err("a `)` is missing".to_owned()) };
        }

        let key = self.key()?;
        let rest = self.peek();
        let Some((text, operator)) = OPERATORS.into_iter().find(|(text, _)| rest.starts_with(text))
        else {
            return Err(format!("`=`, `<>`, `<`, `<=`, `>` or `>=` has to follow `{key}`"));
        };
        self.take(text);

        if self.peek().starts_with('\'') {
            Ok(Expression::Is { key, operator, value: self.quoted('\'')? })
        } else {
            Err(format!("the value of `{key}` has to stand in single quotes"))
        }
    }

    fn key(&mut self) -> Result<String, String> {
        let rest = self.peek();
        if rest.starts_with('"') {
            return self.quoted('"');
        }

        let end =
            rest.find(|c: char| !(c.is_alphanumeric() || "_@".contains(c))).unwrap_or(rest.len());
        let (key, rest) = rest.split_at(end);
        self.rest = rest;
        if key.is_empty() {
            Err("the name of a tag is missing".to_owned())
        } else {
            Ok(key.to_owned())
        }
    }

    /// Reads a quoted string, in which a quote is escaped by doubling it.
    fn quoted(&mut self, quote: char) -> Result<String, String> {
        let mut text = String::new();
        let mut letters = self.rest.char_indices().skip(1).peekable();
        while let Some((at, letter)) = letters.next() {
            if letter != quote {
                text.push(letter);
            } else if letters.next_if(|(_, next)| *next == quote).is_some() {
                text.push(quote);
            } else {
                self.rest = &self.rest[at + quote.len_utf8()..];
                return Ok(text);
            }
        }
        Err(format!("a {quote} is missing"))
    }
}

fn joined(mut parts: Vec<Expression>, join: fn(Vec<Expression>) -> Expression) -> Expression {
    match (parts.pop(), parts.is_empty()) {
        (Some(only), true) => only,
        (last, _) => {
            parts.extend(last);
            join(parts)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse(text: &str) -> Result<Expression, String> {
        Expression::parse(text, Code::InvalidHeaderValue).map_err(|error| error.detail)
    }

    #[test]
    fn expressions_hold_or_not() {
        let tags =
            vec![("run".to_owned(), "17".to_owned()), ("who's".to_owned(), "ann's".to_owned())];
        for (text, expected) in [
            ("run = '17'", true),
            ("\"run\"='17' and \"who's\" = 'ann''s'", true),
            ("run > '16' AND run <= '17'", true),
            // Values are compared as text.
            ("run < '2'", true),
            ("run <> '17'", false),
            ("other <> '17'", true),
            ("other >= ''", false),
            ("@container = 'c' AND run = '17'", true),
            ("@container = 'd'", false),
            ("run = '1' OR run = '17' AND other = '1'", false),
            ("(run = '1' OR run = '17') AND other <> '1'", true),
        ] {
            assert_eq!(parse(text).map(|found| found.holds("c", &tags)), Ok(expected), "{text}");
        }
    }

    #[test]
    fn what_is_wrong_is_named() {
        let deep = format!("{}a = '1'", "(".repeat(20));
        for (text, why) in [
            ("", "the name of a tag is missing"),
            ("a", "has to follow `a`"),
            ("a = 1", "single quotes"),
            ("a = '1", "a ' is missing"),
            ("a = '1' b", "`b` does not belong there"),
            ("(a = '1'", "a `)` is missing"),
            (&deep, "more than 16 brackets"),
        ] {
            assert!(parse(text).unwrap_err().contains(why), "{text}");
        }
    }

    proptest! {
        #[test]
        fn nothing_makes_it_panic(parts in proptest::collection::vec(proptest::sample::select(vec![
            "a", "é", "\"", "'", "=", "<", ">", "(", ")", " and ", "or", "'1'", " ",
        ]), 0..20)) {
            let _ = parse(&parts.concat());
        }
    }
}
