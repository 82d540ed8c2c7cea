//! `$filter`: parser and evaluator for the grammar of `batch-wire.md` §8.1.
//!
//! ```text
//! expr := and ('or' and)* ; and := prim ('and' prim)*
//! prim := '(' expr ')' | startswith '(' path ',' string ')' | path op literal
//! op := eq|ne|gt|ge|lt|le ; literal := 'string' | integer | true | false | DateTime'…'
//! ```
//!
//! Each list has a table of its filterable members and their operators ([`FilterField`]). Filters
//! come from the network: length, depth and number of comparisons are bounded. For an absent
//! member, `eq` is always false and `ne` is always true.

use lote_types::model::Timestamp;
use std::cmp::Ordering;
use std::collections::BTreeSet;

const LENGTH_MAX: usize = 16 * 1024;
const DEPTH_MAX: usize = 32;
const COMPARISONS_MAX: usize = 512;

/// The type of a filterable property.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilterFieldKind {
    /// Ids and enums, which are compared case-insensitively.
    Text,
    Number,
    Boolean,
    Time,
}

/// The operators that a property supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilterOperators {
    /// `eq`
    Equal,
    /// `eq`, `ne`
    Equality,
    /// All six comparison operators.
    Ordered,
    /// All six comparison operators and `startswith`.
    OrderedAndPrefix,
    /// `startswith` alone.
    Prefix,
}

/// A property by which a list can be filtered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FilterField {
    /// The path as filters write it, such as `executionInfo/exitCode`.
    pub path: &'static str,
    pub kind: FilterFieldKind,
    pub operators: FilterOperators,
}

/// The value of a record's property during filter evaluation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FilterValue<'a> {
    Absent,
    Text(&'a str),
    Number(i64),
    Boolean(bool),
    Time(Timestamp),
}

impl<'a> FilterValue<'a> {
    pub fn time(value: Option<Timestamp>) -> FilterValue<'a> {
        value.map_or(FilterValue::Absent, FilterValue::Time)
    }

    pub fn number(value: Option<i32>) -> FilterValue<'a> {
        value.map_or(FilterValue::Absent, |value| FilterValue::Number(value.into()))
    }

    pub fn text(value: Option<&'a str>) -> FilterValue<'a> {
        value.map_or(FilterValue::Absent, FilterValue::Text)
    }
}

/// Why a filter is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} at position {position}")]
pub struct Error {
    pub what: String,
    /// Byte offset of the error in the filter.
    pub position: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ComparisonOperator {
    Eq,
    Ne,
    Gt,
    Ge,
    Lt,
    Le,
}

impl ComparisonOperator {
    fn parse(word: &str) -> Option<ComparisonOperator> {
        const WORDS: [(&str, ComparisonOperator); 6] = [
            ("eq", ComparisonOperator::Eq),
            ("ne", ComparisonOperator::Ne),
            ("gt", ComparisonOperator::Gt),
            ("ge", ComparisonOperator::Ge),
            ("lt", ComparisonOperator::Lt),
            ("le", ComparisonOperator::Le),
        ];
        WORDS
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(word))
            .map(|(_, operator)| *operator)
    }

    fn holds(self, ordering: Option<Ordering>) -> bool {
        match (self, ordering) {
            (ComparisonOperator::Ne, None) => true,
            (_, None) => false,
            (ComparisonOperator::Eq, Some(o)) => o.is_eq(),
            (ComparisonOperator::Ne, Some(o)) => o.is_ne(),
            (ComparisonOperator::Gt, Some(o)) => o.is_gt(),
            (ComparisonOperator::Ge, Some(o)) => o.is_ge(),
            (ComparisonOperator::Lt, Some(o)) => o.is_lt(),
            (ComparisonOperator::Le, Some(o)) => o.is_le(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Literal {
    Text(String),
    Number(i64),
    Boolean(bool),
    Time(Timestamp),
}

impl Literal {
    fn kind(&self) -> FilterFieldKind {
        match self {
            Literal::Text(_) => FilterFieldKind::Text,
            Literal::Number(_) => FilterFieldKind::Number,
            Literal::Boolean(_) => FilterFieldKind::Boolean,
            Literal::Time(_) => FilterFieldKind::Time,
        }
    }

    fn compare(&self, value: &FilterValue) -> Option<Ordering> {
        match (value, self) {
            (FilterValue::Text(value), Literal::Text(literal)) => {
                Some(compare_texts(value, literal))
            }
            (FilterValue::Number(value), Literal::Number(literal)) => Some(value.cmp(literal)),
            (FilterValue::Boolean(value), Literal::Boolean(literal)) => Some(value.cmp(literal)),
            (FilterValue::Time(value), Literal::Time(literal)) => Some(value.cmp(literal)),
            _ => None,
        }
    }
}

fn compare_texts(a: &str, b: &str) -> Ordering {
    let fold = |text: &str| text.bytes().map(|b| b.to_ascii_lowercase()).collect::<Vec<u8>>();
    if a.eq_ignore_ascii_case(b) { Ordering::Equal } else { fold(a).cmp(&fold(b)) }
}

fn starts_with(text: &str, prefix: &str) -> bool {
    let start = text.as_bytes().get(..prefix.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum FilterExpression {
    And(Vec<FilterExpression>),
    Or(Vec<FilterExpression>),
    Compare(&'static str, ComparisonOperator, Literal),
    StartsWith(&'static str, String),
}

/// A parsed filter, ready to evaluate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ODataFilter(FilterExpression);

impl ODataFilter {
    /// Parses a filter that may refer to `fields`.
    pub fn parse(text: &str, fields: &[FilterField]) -> Result<ODataFilter, Error> {
        if text.len() > LENGTH_MAX {
            let message = format!("the filter has more than {LENGTH_MAX} characters");
            return Err(Error { what: message, position: LENGTH_MAX });
        }

        let mut parser = FilterParser {
            tokens: tokenize(text)?,
            next: 0,
            end: text.len(),
            fields,
            comparisons: 0,
        };
        let expression = parser.parse_or(0)?;
        match parser.peek() {
            None => Ok(ODataFilter(expression)),
            Some(_) => Err(parser.unexpected("`and`, `or` or the end")),
        }
    }

    /// Whether a record passes the filter. `property` looks up the record's values.
    pub fn matches<'a>(&self, property: &impl Fn(&str) -> FilterValue<'a>) -> bool {
        fn holds<'a>(
            expression: &FilterExpression,
            property: &impl Fn(&str) -> FilterValue<'a>,
        ) -> bool {
            match expression {
                FilterExpression::And(all) => all.iter().all(|inner| holds(inner, property)),
                FilterExpression::Or(any) => any.iter().any(|inner| holds(inner, property)),
                FilterExpression::Compare(path, operator, literal) => {
                    operator.holds(literal.compare(&property(path)))
                }
                FilterExpression::StartsWith(path, prefix) => match property(path) {
                    FilterValue::Text(text) => starts_with(text, prefix),
                    _ => false,
                },
            }
        }

        holds(&self.0, property)
    }

    /// If the filter restricts this member with `eq`, returns the only values that can pass, in
    /// lower case.
    pub fn pinned(&self, path: &str) -> Option<BTreeSet<String>> {
        fn pinned(expression: &FilterExpression, path: &str) -> Option<BTreeSet<String>> {
            match expression {
                FilterExpression::Compare(found, ComparisonOperator::Eq, Literal::Text(text))
                    if *found == path =>
                {
                    Some(BTreeSet::from([text.to_ascii_lowercase()]))
                }
                FilterExpression::And(all) => all.iter().find_map(|inner| pinned(inner, path)),
                FilterExpression::Or(any) => {
                    let sets: Option<Vec<_>> =
                        any.iter().map(|inner| pinned(inner, path)).collect();
                    Some(sets?.into_iter().flatten().collect())
                }
                _ => None,
            }
        }

        pinned(&self.0, path)
    }

    /// Returns the prefix if the whole filter is `startswith(path, 'prefix')`.
    pub(crate) fn only_prefix(&self, path: &str) -> Option<&str> {
        match &self.0 {
            FilterExpression::StartsWith(found, prefix) if *found == path => Some(prefix),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum FilterToken {
    Open,
    Close,
    Comma,
    /// A keyword, a path, an operator or a number.
    Word(String),
    Text(String),
    Time(Timestamp),
}

/// Splits a filter into tokens, each with its byte offset.
fn tokenize(text: &str) -> Result<Vec<(FilterToken, usize)>, Error> {
    let mut tokens = Vec::new();
    let mut rest = text.char_indices().peekable();
    while let Some((position, c)) = rest.next() {
        let token = match c {
            c if c.is_whitespace() => continue,
            '(' => FilterToken::Open,
            ')' => FilterToken::Close,
            ',' => FilterToken::Comma,
            '\'' => {
                let mut content = String::new();
                loop {
                    match rest.next() {
                        None => {
                            return Err(Error {
                                what: "a quoted string is not closed".into(),
                                position,
                            });
                        }
                        // A doubled quote inside a string stands for one quote.
                        Some((_, '\'')) if rest.next_if(|(_, c)| *c == '\'').is_some() => {
                            content.push('\'')
                        }
                        Some((_, '\'')) => break,
                        Some((_, c)) => content.push(c),
                    }
                }
                time_or_text(&mut tokens, content, position)?
            }
            first => {
                let mut word = String::from(first);
                while let Some((_, c)) =
                    rest.next_if(|(_, c)| !c.is_whitespace() && !"(),'".contains(*c))
                {
                    word.push(c);
                }
                FilterToken::Word(word)
            }
        };
        tokens.push((token, position));
    }
    Ok(tokens)
}

/// Makes a token from a quoted string: a time literal if the string directly follows `DateTime`,
/// otherwise a text literal.
fn time_or_text(
    tokens: &mut Vec<(FilterToken, usize)>,
    content: String,
    position: usize,
) -> Result<FilterToken, Error> {
    const PREFIX: &str = "datetime";
    let is_time = matches!(tokens.last(), Some((FilterToken::Word(word), start))
        if word.eq_ignore_ascii_case(PREFIX) && start + PREFIX.len() == position);
    if !is_time {
        return Ok(FilterToken::Text(content));
    }

    tokens.pop();
    let message = "a DateTime is neither ISO 8601 nor RFC 1123";
    Timestamp::parse(&content)
        .map(FilterToken::Time)
        .ok_or(Error { what: message.into(), position })
}

struct FilterParser<'f> {
    tokens: Vec<(FilterToken, usize)>,
    next: usize,
    /// Length of the filter, for errors at its end.
    end: usize,
    fields: &'f [FilterField],
    comparisons: usize,
}

impl FilterParser<'_> {
    fn peek(&self) -> Option<&FilterToken> {
        self.tokens.get(self.next).map(|(token, _)| token)
    }

    fn position(&self) -> usize {
        self.tokens.get(self.next).map_or(self.end, |(_, position)| *position)
    }

    fn unexpected(&self, expected: &str) -> Error {
        Error { what: format!("expected {expected}"), position: self.position() }
    }

    fn expect(&mut self, token: &FilterToken, name: &str) -> Result<(), Error> {
        if self.peek() != Some(token) {
            return Err(self.unexpected(name));
        }
        self.next += 1;
        Ok(())
    }

    fn take_keyword(&mut self, keyword: &str) -> bool {
        let found = matches!(
            self.peek(),
            Some(FilterToken::Word(word)) if word.eq_ignore_ascii_case(keyword)
        );
        self.next += usize::from(found);
        found
    }

    fn parse_or(&mut self, depth: usize) -> Result<FilterExpression, Error> {
        let mut any = vec![self.parse_and(depth)?];
        while self.take_keyword("or") {
            any.push(self.parse_and(depth)?);
        }
        Ok(if any.len() == 1 { any.remove(0) } else { FilterExpression::Or(any) })
    }

    fn parse_and(&mut self, depth: usize) -> Result<FilterExpression, Error> {
        let mut all = vec![self.parse_primary(depth)?];
        while self.take_keyword("and") {
            all.push(self.parse_primary(depth)?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { FilterExpression::And(all) })
    }

    fn parse_primary(&mut self, depth: usize) -> Result<FilterExpression, Error> {
        let start = self.position();
        if self.peek() == Some(&FilterToken::Open) {
            if depth >= DEPTH_MAX {
                let message = format!("more than {DEPTH_MAX} nested parentheses");
                return Err(Error { what: message, position: start });
            }
            self.next += 1;
            let inner = self.parse_or(depth + 1)?;
            self.expect(&FilterToken::Close, "`)`")?;
            return Ok(inner);
        }

        self.comparisons += 1;
        if self.comparisons > COMPARISONS_MAX {
            return Err(Error {
                what: format!("more than {COMPARISONS_MAX} comparisons"),
                position: start,
            });
        }

        let is_starts_with =
            matches!(
                self.peek(),
                Some(FilterToken::Word(word)) if word.eq_ignore_ascii_case("startswith")
            ) && matches!(self.tokens.get(self.next + 1), Some((FilterToken::Open, _)));
        if is_starts_with { self.parse_starts_with() } else { self.parse_comparison() }
    }

    fn parse_starts_with(&mut self) -> Result<FilterExpression, Error> {
        self.next += 2;
        let start = self.position();
        let field = self.parse_field()?;
        if !matches!(field.operators, FilterOperators::OrderedAndPrefix | FilterOperators::Prefix) {
            return Err(Error {
                what: format!("`{}` cannot be used in startswith", field.path),
                position: start,
            });
        }

        self.expect(&FilterToken::Comma, "`,`")?;
        let Some(FilterToken::Text(prefix)) = self.peek().cloned() else {
            return Err(self.unexpected("a quoted string"));
        };
        self.next += 1;
        self.expect(&FilterToken::Close, "`)`")?;
        Ok(FilterExpression::StartsWith(field.path, prefix))
    }

    fn parse_field(&mut self) -> Result<FilterField, Error> {
        let Some(FilterToken::Word(path)) = self.peek() else {
            return Err(self.unexpected("the name of a property"));
        };

        let field = self.fields.iter().find(|field| field.path == path);
        let field = *field.ok_or_else(|| Error {
            what: format!("`{path}` is not a property that this list can be filtered by"),
            position: self.position(),
        })?;
        self.next += 1;
        Ok(field)
    }

    fn parse_comparison(&mut self) -> Result<FilterExpression, Error> {
        let field = self.parse_field()?;

        let position = self.position();
        let operator = match self.peek() {
            Some(FilterToken::Word(word)) => ComparisonOperator::parse(word),
            _ => None,
        };
        let Some(operator) = operator else {
            return Err(self.unexpected("one of eq, ne, gt, ge, lt, le"));
        };

        let is_allowed = match field.operators {
            FilterOperators::Equal => operator == ComparisonOperator::Eq,
            FilterOperators::Equality => {
                matches!(operator, ComparisonOperator::Eq | ComparisonOperator::Ne)
            }
            FilterOperators::Ordered | FilterOperators::OrderedAndPrefix => true,
            FilterOperators::Prefix => false,
        };
        if !is_allowed {
            let message = format!("`{}` does not support this operator", field.path);
            return Err(Error { what: message, position });
        }
        self.next += 1;

        let position = self.position();
        let literal = match self.peek() {
            Some(FilterToken::Text(text)) => Some(Literal::Text(text.clone())),
            Some(FilterToken::Time(time)) => Some(Literal::Time(*time)),
            Some(FilterToken::Word(word)) if word.eq_ignore_ascii_case("true") => {
                Some(Literal::Boolean(true))
            }
            Some(FilterToken::Word(word)) if word.eq_ignore_ascii_case("false") => {
                Some(Literal::Boolean(false))
            }
            Some(FilterToken::Word(word)) => word.parse().ok().map(Literal::Number),
            _ => None,
        };

        match literal {
            Some(literal) if literal.kind() == field.kind => {
                self.next += 1;
                Ok(FilterExpression::Compare(field.path, operator, literal))
            }
            Some(_) => {
                let message =
                    format!("`{}` cannot be compared with this kind of value", field.path);
                Err(Error { what: message, position })
            }
            None => Err(self.unexpected("a value")),
        }
    }
}

#[cfg(test)]
mod tests;
