//! Expressions over a blob's tags, used in searches and in conditional requests. Pure.
//!
//! `"project" = 'x' AND ("size" > '5' OR size < '2')`; values are compared as text.

use super::error::{Code, Error};
use super::tier_and_tags::Tags;
use std::cmp::Ordering;

const LENGTH_MAX: usize = 8 * 1024;
const DEPTH_MAX: usize = 16;
/// The pseudo-tag that refers to the name of the blob's container.
const CONTAINER_TAG: &str = "@container";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TagExpression {
    Compare { key: String, operator: TagOperator, value: String },
    All(Vec<TagExpression>),
    Any(Vec<TagExpression>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TagOperator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// Longer operators come first, because shorter operators are their prefixes.
const OPERATORS: [(&str, TagOperator); 6] = [
    ("<>", TagOperator::NotEqual),
    ("<=", TagOperator::LessOrEqual),
    (">=", TagOperator::GreaterOrEqual),
    ("<", TagOperator::Less),
    (">", TagOperator::Greater),
    ("=", TagOperator::Equal),
];

impl TagOperator {
    /// `ordering` is the order of the tag's value relative to the expression's value; `None` if the
    /// tag is missing.
    fn holds(self, ordering: Option<Ordering>) -> bool {
        match self {
            TagOperator::Equal => ordering == Some(Ordering::Equal),
            TagOperator::NotEqual => ordering != Some(Ordering::Equal),
            TagOperator::Less => ordering == Some(Ordering::Less),
            TagOperator::LessOrEqual => ordering.is_some_and(Ordering::is_le),
            TagOperator::Greater => ordering == Some(Ordering::Greater),
            TagOperator::GreaterOrEqual => ordering.is_some_and(Ordering::is_ge),
        }
    }
}

impl TagExpression {
    pub fn parse(text: &str, code: Code) -> Result<TagExpression, Error> {
        let invalid = |reason: String| {
            Error::new(code).because(format!("`{text}` is not a valid tag condition: {reason}."))
        };
        if text.len() > LENGTH_MAX {
            return Err(Error::new(code)
                .because(format!("A tag condition can have at most {LENGTH_MAX} characters.")));
        }

        let mut parser = TagExpressionParser { rest: text };
        let expression = parser.parse_or(0).map_err(invalid)?;
        match parser.peek() {
            "" => Ok(expression),
            rest => Err(invalid(format!("`{rest}` is unexpected"))),
        }
    }

    pub fn holds(&self, container: &str, tags: &Tags) -> bool {
        match self {
            TagExpression::Compare { key, operator, value } => {
                let tag_value = match key.as_str() {
                    CONTAINER_TAG => Some(container),
                    key => tags
                        .iter()
                        .find(|(name, _)| name == key)
                        .map(|(_, tag_value)| tag_value.as_str()),
                };
                operator.holds(tag_value.map(|tag_value| tag_value.cmp(value)))
            }
            TagExpression::All(parts) => parts.iter().all(|part| part.holds(container, tags)),
            TagExpression::Any(parts) => parts.iter().any(|part| part.holds(container, tags)),
        }
    }

    /// Whether the expression refers to this tag.
    pub fn refers_to(&self, tag: &str) -> bool {
        match self {
            TagExpression::Compare { key, .. } => key == tag,
            TagExpression::All(parts) | TagExpression::Any(parts) => {
                parts.iter().any(|part| part.refers_to(tag))
            }
        }
    }
}

struct TagExpressionParser<'a> {
    rest: &'a str,
}

impl<'a> TagExpressionParser<'a> {
    fn peek(&mut self) -> &'a str {
        self.rest = self.rest.trim_start();
        self.rest
    }

    fn take(&mut self, token: &str) -> bool {
        let rest = self.peek().strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Consumes the keyword `AND` or `OR`, ignoring case.
    fn take_keyword(&mut self, keyword: &str) -> bool {
        let Some((found, rest)) = self.peek().split_at_checked(keyword.len()) else { return false };
        let is_whole = !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_');
        let matches = found.eq_ignore_ascii_case(keyword) && is_whole;
        if matches {
            self.rest = rest;
        }
        matches
    }

    fn parse_or(&mut self, depth: usize) -> Result<TagExpression, String> {
        let mut parts = vec![self.parse_and(depth)?];
        while self.take_keyword("or") {
            parts.push(self.parse_and(depth)?);
        }
        Ok(join_parts(parts, TagExpression::Any))
    }

    fn parse_and(&mut self, depth: usize) -> Result<TagExpression, String> {
        let mut parts = vec![self.parse_primary(depth)?];
        while self.take_keyword("and") {
            parts.push(self.parse_primary(depth)?);
        }
        Ok(join_parts(parts, TagExpression::All))
    }

    fn parse_primary(&mut self, depth: usize) -> Result<TagExpression, String> {
        if self.take("(") {
            if depth == DEPTH_MAX {
                return Err(format!("it has more than {DEPTH_MAX} nested parentheses"));
            }
            let inner = self.parse_or(depth + 1)?;
            return if self.take(")") { Ok(inner) } else { Err("a `)` is missing".to_owned()) };
        }

        let key = self.parse_key()?;
        let rest = self.peek();
        let Some((text, operator)) = OPERATORS.into_iter().find(|(text, _)| rest.starts_with(text))
        else {
            return Err(format!("`{key}` must be followed by `=`, `<>`, `<`, `<=`, `>` or `>=`"));
        };
        self.take(text);

        if self.peek().starts_with('\'') {
            Ok(TagExpression::Compare { key, operator, value: self.parse_quoted('\'')? })
        } else {
            Err(format!("the value of `{key}` must be in single quotes"))
        }
    }

    fn parse_key(&mut self) -> Result<String, String> {
        let rest = self.peek();
        if rest.starts_with('"') {
            return self.parse_quoted('"');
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
    fn parse_quoted(&mut self, quote: char) -> Result<String, String> {
        let mut text = String::new();
        let mut characters = self.rest.char_indices().skip(1).peekable();
        while let Some((index, character)) = characters.next() {
            if character != quote {
                text.push(character);
            } else if characters.next_if(|(_, next)| *next == quote).is_some() {
                text.push(quote);
            } else {
                self.rest = &self.rest[index + quote.len_utf8()..];
                return Ok(text);
            }
        }
        Err(format!("the closing {quote} is missing"))
    }
}

fn join_parts(
    mut parts: Vec<TagExpression>,
    join: fn(Vec<TagExpression>) -> TagExpression,
) -> TagExpression {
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

    fn parse(text: &str) -> Result<TagExpression, String> {
        TagExpression::parse(text, Code::InvalidHeaderValue).map_err(|error| error.detail)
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
        for (text, reason) in [
            ("", "the name of a tag is missing"),
            ("a", "`a` must be followed by"),
            ("a = 1", "single quotes"),
            ("a = '1", "the closing ' is missing"),
            ("a = '1' b", "`b` is unexpected"),
            ("(a = '1'", "a `)` is missing"),
            (&deep, "more than 16 nested parentheses"),
        ] {
            assert!(parse(text).unwrap_err().contains(reason), "{text}");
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
