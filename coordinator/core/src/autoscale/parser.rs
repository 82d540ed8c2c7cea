//! Parses tokens into statements.
//!
//! Chains of operators with equal precedence, and chains of member accesses, are stored as flat
//! lists instead of left-leaning trees. So the depth of the syntax tree depends on a formula's
//! nesting, not on its length.

use super::lexer::Token;
use super::{STATEMENTS_MAX, SourcePosition, SyntaxError, functions};

/// Maximum nesting depth of brackets, unary operators and conditional branches.
const DEPTH_MAX: usize = 64;
/// Binary operators, from lowest to highest precedence.
const RANKS: [&[&str]; 6] =
    [&["||"], &["&&"], &["==", "!="], &["<", "<=", ">", ">="], &["+", "-"], &["*", "/"]];

#[derive(Debug, Clone)]
pub(super) enum Statement {
    Assign {
        to: Variable,
        value: Expression,
    },
    /// An expression without an assignment. The parser accepts it; [`Statement::check`] and
    /// evaluation reject it.
    Bare(Expression),
    Stop,
}

/// A variable's name and its position in the formula.
#[derive(Debug, Clone)]
pub(super) struct Variable {
    pub place: SourcePosition,
    pub name: String,
    pub dollar: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Expression {
    pub place: SourcePosition,
    pub kind: Kind,
}

#[derive(Debug, Clone)]
pub(super) enum Kind {
    Number(f64),
    Text(String),
    Vector(Vec<Expression>),
    Variable(Variable),
    Call {
        name: String,
        arguments: Vec<Expression>,
    },
    /// `value.name.name(…)`
    Members {
        of: Box<Expression>,
        members: Vec<Member>,
    },
    Sign {
        sign: &'static str,
        of: Box<Expression>,
    },
    /// A chain of operators with equal precedence, applied from left to right.
    Row {
        first: Box<Expression>,
        rest: Vec<(&'static str, Expression)>,
    },
    /// `when ? then : when ? then : otherwise`
    Choice {
        branches: Vec<(Expression, Expression)>,
        otherwise: Box<Expression>,
    },
}

/// `.name`, or with arguments `.name(…)`.
#[derive(Debug, Clone)]
pub(super) struct Member {
    pub name: String,
    pub arguments: Option<Vec<Expression>>,
}

impl Statement {
    pub(super) fn check(&self) -> Result<(), SyntaxError> {
        match self {
            Statement::Assign { value, .. } => value.check(),
            Statement::Bare(expression) => {
                Err(at(expression.place, "this assigns nothing to a variable"))
            }
            Statement::Stop => Ok(()),
        }
    }
}

impl Expression {
    fn check(&self) -> Result<(), SyntaxError> {
        let all = |expressions: &[Expression]| expressions.iter().try_for_each(Expression::check);

        match &self.kind {
            Kind::Number(_) | Kind::Text(_) | Kind::Variable(_) => Ok(()),
            Kind::Vector(parts) => all(parts),
            Kind::Call { name, arguments } => {
                functions::check(name, arguments.len()).map_err(|why| at(self.place, why))?;
                all(arguments)
            }
            Kind::Members { of, members } => {
                of.check()?;
                members
                    .iter()
                    .try_for_each(|member| all(member.arguments.as_deref().unwrap_or_default()))
            }
            Kind::Sign { of, .. } => of.check(),
            Kind::Row { first, rest } => {
                first.check()?;
                rest.iter().try_for_each(|(_, expression)| expression.check())
            }
            Kind::Choice { branches, otherwise } => {
                branches
                    .iter()
                    .try_for_each(|(when, then)| when.check().and_then(|()| then.check()))?;
                otherwise.check()
            }
        }
    }
}

fn at(place: SourcePosition, why: impl Into<String>) -> SyntaxError {
    SyntaxError::At { place, why: why.into() }
}

pub(super) fn parse(tokens: Vec<(SourcePosition, Token)>) -> Result<Vec<Statement>, SyntaxError> {
    let mut parser = Parser { tokens, next: 0, depth: 0 };
    let mut statements = Vec::new();
    loop {
        while parser.takes(";") {}
        if *parser.peek() == Token::End {
            return Ok(statements);
        }
        if statements.len() == STATEMENTS_MAX {
            return Err(parser.error(format!("there are more than {STATEMENTS_MAX} statements")));
        }

        statements.push(parser.statement()?);
        if *parser.peek() != Token::End && *parser.peek() != Token::Mark(";") {
            return Err(parser.error(format!("{} where a `;` was expected", parser.found())));
        }
    }
}

struct Parser {
    /// The formula's tokens with their positions. The last is [`Token::End`]; the parser never
    /// advances past that token.
    tokens: Vec<(SourcePosition, Token)>,
    next: usize,
    depth: usize,
}

impl Parser {
    fn peek(&self) -> &Token {
        self.tokens.get(self.next).map_or(&Token::End, |(_, token)| token)
    }

    fn place(&self) -> SourcePosition {
        self.tokens
            .get(self.next)
            .map_or(SourcePosition { line: 1, column: 1 }, |(place, _)| *place)
    }

    fn advance(&mut self) {
        if *self.peek() != Token::End {
            self.next += 1;
        }
    }

    fn takes(&mut self, mark: &'static str) -> bool {
        let takes = *self.peek() == Token::Mark(mark);
        if takes {
            self.advance();
        }
        takes
    }

    fn expect(&mut self, mark: &'static str) -> Result<(), SyntaxError> {
        if self.takes(mark) {
            Ok(())
        } else {
            Err(self.error(format!("{} where `{mark}` was expected", self.found())))
        }
    }

    fn error(&self, why: impl Into<String>) -> SyntaxError {
        at(self.place(), why)
    }

    /// Describes the next token for an error message.
    fn found(&self) -> String {
        match self.peek() {
            Token::Number(number) => format!("`{number}`"),
            Token::Text(_) => "a string".to_owned(),
            Token::Name { name, dollar } => format!("`{}{name}`", if *dollar { "$" } else { "" }),
            Token::Mark(mark) => format!("`{mark}`"),
            Token::End => "the end".to_owned(),
        }
    }

    fn statement(&mut self) -> Result<Statement, SyntaxError> {
        let place = self.place();
        let expression = self.expression()?;
        if *self.peek() != Token::Mark("=") {
            return Ok(match &expression.kind {
                Kind::Call { name, arguments }
                    if name.eq_ignore_ascii_case("stop") && arguments.is_empty() =>
                {
                    Statement::Stop
                }
                _ => Statement::Bare(expression),
            });
        }

        let Kind::Variable(to) = expression.kind else {
            return Err(at(place, "only a variable can be assigned to"));
        };
        if functions::constant(&to.name).is_some() {
            return Err(at(place, format!("`{}` is a value, not a variable", to.name)));
        }

        self.expect("=")?;
        Ok(Statement::Assign { to, value: self.expression()? })
    }

    fn deeper<T>(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<T, SyntaxError>,
    ) -> Result<T, SyntaxError> {
        if self.depth == DEPTH_MAX {
            return Err(
                self.error(format!("there are more than {DEPTH_MAX} levels in one another"))
            );
        }

        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn expression(&mut self) -> Result<Expression, SyntaxError> {
        self.deeper(|parser| {
            let place = parser.place();
            let mut branches = Vec::new();
            loop {
                let expression = parser.row(0)?;
                if !parser.takes("?") {
                    return Ok(if branches.is_empty() {
                        expression
                    } else {
                        Expression {
                            place,
                            kind: Kind::Choice { branches, otherwise: Box::new(expression) },
                        }
                    });
                }

                let then = parser.expression()?;
                parser.expect(":")?;
                branches.push((expression, then));
            }
        })
    }

    /// Parses an expression whose operators have precedence `rank` or higher.
    fn row(&mut self, rank: usize) -> Result<Expression, SyntaxError> {
        let Some(operators) = RANKS.get(rank) else { return self.signed() };
        let place = self.place();
        let first = self.row(rank + 1)?;
        let mut rest = Vec::new();
        while let Token::Mark(mark) = *self.peek()
            && operators.contains(&mark)
        {
            self.advance();
            rest.push((mark, self.row(rank + 1)?));
        }

        Ok(if rest.is_empty() {
            first
        } else {
            Expression { place, kind: Kind::Row { first: Box::new(first), rest } }
        })
    }

    fn signed(&mut self) -> Result<Expression, SyntaxError> {
        let place = self.place();
        match *self.peek() {
            Token::Mark(sign @ ("-" | "!")) => {
                self.advance();
                let of = Box::new(self.deeper(Parser::signed)?);
                Ok(Expression { place, kind: Kind::Sign { sign, of } })
            }
            _ => self.member(),
        }
    }

    fn member(&mut self) -> Result<Expression, SyntaxError> {
        let place = self.place();
        let of = self.primary()?;
        let mut members = Vec::new();
        while self.takes(".") {
            let Token::Name { name, dollar: false } = self.peek().clone() else {
                return Err(self.error(format!("{} where a name was expected", self.found())));
            };
            self.advance();
            let arguments = if self.takes("(") { Some(self.list(")")?) } else { None };
            members.push(Member { name, arguments });
        }

        Ok(if members.is_empty() {
            of
        } else {
            Expression { place, kind: Kind::Members { of: Box::new(of), members } }
        })
    }

    fn primary(&mut self) -> Result<Expression, SyntaxError> {
        let place = self.place();
        let token = self.peek().clone();
        let kind = match token {
            Token::Number(number) => Kind::Number(number),
            Token::Text(text) => Kind::Text(text),
            Token::Name { name, dollar } => {
                self.advance();
                let kind = if !dollar && self.takes("(") {
                    Kind::Call { name, arguments: self.list(")")? }
                } else {
                    Kind::Variable(Variable { place, name, dollar })
                };
                return Ok(Expression { place, kind });
            }
            Token::Mark("[") => {
                self.advance();
                return Ok(Expression { place, kind: Kind::Vector(self.list("]")?) });
            }
            Token::Mark("(") => {
                self.advance();
                let inner = self.expression()?;
                self.expect(")")?;
                return Ok(inner);
            }
            Token::Mark(_) | Token::End => {
                return Err(self.error(format!("{} where a value was expected", self.found())));
            }
        };

        self.advance();
        Ok(Expression { place, kind })
    }

    /// Parses comma-separated expressions and the closing mark `end`.
    fn list(&mut self, end: &'static str) -> Result<Vec<Expression>, SyntaxError> {
        let mut list = Vec::new();
        if self.takes(end) {
            return Ok(list);
        }

        loop {
            list.push(self.expression()?);
            if self.takes(end) {
                return Ok(list);
            }
            self.expect(",")?;
        }
    }
}
