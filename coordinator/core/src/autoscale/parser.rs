//! Parses tokens into statements.
//!
//! Chains of operators with equal precedence, and chains of member accesses, are stored as flat
//! lists instead of left-leaning trees. So the depth of the syntax tree depends on a formula's
//! nesting, not on its length.

use super::lexer::FormulaToken;
use super::{STATEMENTS_MAX, SourcePosition, SyntaxError, functions};

/// Maximum nesting depth of brackets, unary operators and conditional branches.
const DEPTH_MAX: usize = 64;
/// Binary operators, from lowest to highest precedence.
const PRECEDENCE_LEVELS: [&[&str]; 6] =
    [&["||"], &["&&"], &["==", "!="], &["<", "<=", ">", ">="], &["+", "-"], &["*", "/"]];

#[derive(Debug, Clone)]
pub(super) enum Statement {
    Assign {
        target: Variable,
        value: FormulaExpression,
    },
    /// An expression without an assignment. The parser accepts it; [`Statement::check`] and
    /// evaluation reject it.
    Bare(FormulaExpression),
    Stop,
}

/// A variable's name and its position in the formula.
#[derive(Debug, Clone)]
pub(super) struct Variable {
    pub position: SourcePosition,
    pub name: String,
    pub dollar: bool,
}

#[derive(Debug, Clone)]
pub(super) struct FormulaExpression {
    pub position: SourcePosition,
    pub kind: ExpressionKind,
}

#[derive(Debug, Clone)]
pub(super) enum ExpressionKind {
    Number(f64),
    Text(String),
    Vector(Vec<FormulaExpression>),
    Variable(Variable),
    Call {
        name: String,
        arguments: Vec<FormulaExpression>,
    },
    /// `value.name.name(…)`
    Members {
        object: Box<FormulaExpression>,
        members: Vec<MemberAccess>,
    },
    Unary {
        operator: &'static str,
        operand: Box<FormulaExpression>,
    },
    /// A chain of operators with equal precedence, applied from left to right.
    BinaryChain {
        first: Box<FormulaExpression>,
        rest: Vec<(&'static str, FormulaExpression)>,
    },
    /// `when ? then : when ? then : otherwise`
    Conditional {
        branches: Vec<(FormulaExpression, FormulaExpression)>,
        otherwise: Box<FormulaExpression>,
    },
}

/// `.name`, or with arguments `.name(…)`.
#[derive(Debug, Clone)]
pub(super) struct MemberAccess {
    pub name: String,
    pub arguments: Option<Vec<FormulaExpression>>,
}

impl Statement {
    pub(super) fn check(&self) -> Result<(), SyntaxError> {
        match self {
            Statement::Assign { value, .. } => value.check(),
            Statement::Bare(expression) => Err(syntax_error(
                expression.position,
                "this statement does not assign a value to a variable",
            )),
            Statement::Stop => Ok(()),
        }
    }
}

impl FormulaExpression {
    fn check(&self) -> Result<(), SyntaxError> {
        let check_all = |expressions: &[FormulaExpression]| {
            expressions.iter().try_for_each(FormulaExpression::check)
        };

        match &self.kind {
            ExpressionKind::Number(_) | ExpressionKind::Text(_) | ExpressionKind::Variable(_) => {
                Ok(())
            }
            ExpressionKind::Vector(parts) => check_all(parts),
            ExpressionKind::Call { name, arguments } => {
                functions::check(name, arguments.len())
                    .map_err(|reason| syntax_error(self.position, reason))?;
                check_all(arguments)
            }
            ExpressionKind::Members { object, members } => {
                object.check()?;
                members.iter().try_for_each(|member| {
                    check_all(member.arguments.as_deref().unwrap_or_default())
                })
            }
            ExpressionKind::Unary { operand: object, .. } => object.check(),
            ExpressionKind::BinaryChain { first, rest } => {
                first.check()?;
                rest.iter().try_for_each(|(_, expression)| expression.check())
            }
            ExpressionKind::Conditional { branches, otherwise } => {
                branches.iter().try_for_each(|(condition, then)| {
                    condition.check().and_then(|()| then.check())
                })?;
                otherwise.check()
            }
        }
    }
}

fn syntax_error(position: SourcePosition, reason: impl Into<String>) -> SyntaxError {
    SyntaxError::At { place: position, why: reason.into() }
}

pub(super) fn parse(
    tokens: Vec<(SourcePosition, FormulaToken)>,
) -> Result<Vec<Statement>, SyntaxError> {
    let mut parser = FormulaParser { tokens, next: 0, depth: 0 };
    let mut statements = Vec::new();
    loop {
        while parser.accept(";") {}
        if *parser.peek() == FormulaToken::End {
            return Ok(statements);
        }
        if statements.len() == STATEMENTS_MAX {
            return Err(
                parser.error(format!("the formula has more than {STATEMENTS_MAX} statements"))
            );
        }

        statements.push(parser.statement()?);
        if *parser.peek() != FormulaToken::End && *parser.peek() != FormulaToken::Symbol(";") {
            return Err(
                parser.error(format!("found {} where a `;` was expected", parser.describe_next()))
            );
        }
    }
}

struct FormulaParser {
    /// The formula's tokens with their positions. The last is [`FormulaToken::End`]; the parser
    /// never advances past that token.
    tokens: Vec<(SourcePosition, FormulaToken)>,
    next: usize,
    depth: usize,
}

impl FormulaParser {
    fn peek(&self) -> &FormulaToken {
        self.tokens.get(self.next).map_or(&FormulaToken::End, |(_, token)| token)
    }

    fn position(&self) -> SourcePosition {
        self.tokens
            .get(self.next)
            .map_or(SourcePosition { line: 1, column: 1 }, |(position, _)| *position)
    }

    fn advance(&mut self) {
        if *self.peek() != FormulaToken::End {
            self.next += 1;
        }
    }

    fn accept(&mut self, symbol: &'static str) -> bool {
        let is_match = *self.peek() == FormulaToken::Symbol(symbol);
        if is_match {
            self.advance();
        }
        is_match
    }

    fn expect(&mut self, symbol: &'static str) -> Result<(), SyntaxError> {
        if self.accept(symbol) {
            Ok(())
        } else {
            Err(self.error(format!("found {} where `{symbol}` was expected", self.describe_next())))
        }
    }

    fn error(&self, reason: impl Into<String>) -> SyntaxError {
        syntax_error(self.position(), reason)
    }

    /// Describes the next token for an error message.
    fn describe_next(&self) -> String {
        match self.peek() {
            FormulaToken::Number(number) => format!("`{number}`"),
            FormulaToken::Text(_) => "a string".to_owned(),
            FormulaToken::Name { name, dollar } => {
                format!("`{}{name}`", if *dollar { "$" } else { "" })
            }
            FormulaToken::Symbol(symbol) => format!("`{symbol}`"),
            FormulaToken::End => "the end of the formula".to_owned(),
        }
    }

    fn statement(&mut self) -> Result<Statement, SyntaxError> {
        let position = self.position();
        let expression = self.expression()?;
        if *self.peek() != FormulaToken::Symbol("=") {
            return Ok(match &expression.kind {
                ExpressionKind::Call { name, arguments }
                    if name.eq_ignore_ascii_case("stop") && arguments.is_empty() =>
                {
                    Statement::Stop
                }
                _ => Statement::Bare(expression),
            });
        }

        let ExpressionKind::Variable(target) = expression.kind else {
            return Err(syntax_error(position, "only a variable can be assigned to"));
        };
        if functions::constant(&target.name).is_some() {
            return Err(syntax_error(
                position,
                format!("`{}` is a value, not a variable", target.name),
            ));
        }

        self.expect("=")?;
        Ok(Statement::Assign { target, value: self.expression()? })
    }

    fn nested<T>(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<T, SyntaxError>,
    ) -> Result<T, SyntaxError> {
        if self.depth == DEPTH_MAX {
            return Err(
                self.error(format!("the expression is nested more than {DEPTH_MAX} levels deep"))
            );
        }

        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn expression(&mut self) -> Result<FormulaExpression, SyntaxError> {
        self.nested(|parser| {
            let position = parser.position();
            let mut branches = Vec::new();
            loop {
                let expression = parser.binary_chain(0)?;
                if !parser.accept("?") {
                    return Ok(if branches.is_empty() {
                        expression
                    } else {
                        FormulaExpression {
                            position,
                            kind: ExpressionKind::Conditional {
                                branches,
                                otherwise: Box::new(expression),
                            },
                        }
                    });
                }

                let then = parser.expression()?;
                parser.expect(":")?;
                branches.push((expression, then));
            }
        })
    }

    /// Parses an expression whose operators have this precedence or a higher one.
    fn binary_chain(&mut self, precedence: usize) -> Result<FormulaExpression, SyntaxError> {
        let Some(operators) = PRECEDENCE_LEVELS.get(precedence) else { return self.unary() };
        let position = self.position();
        let first = self.binary_chain(precedence + 1)?;
        let mut rest = Vec::new();
        while let FormulaToken::Symbol(symbol) = *self.peek()
            && operators.contains(&symbol)
        {
            self.advance();
            rest.push((symbol, self.binary_chain(precedence + 1)?));
        }

        Ok(if rest.is_empty() {
            first
        } else {
            FormulaExpression {
                position,
                kind: ExpressionKind::BinaryChain { first: Box::new(first), rest },
            }
        })
    }

    fn unary(&mut self) -> Result<FormulaExpression, SyntaxError> {
        let position = self.position();
        match *self.peek() {
            FormulaToken::Symbol(operator @ ("-" | "!")) => {
                self.advance();
                let operand = Box::new(self.nested(FormulaParser::unary)?);
                Ok(FormulaExpression {
                    position,
                    kind: ExpressionKind::Unary { operator, operand },
                })
            }
            _ => self.member(),
        }
    }

    fn member(&mut self) -> Result<FormulaExpression, SyntaxError> {
        let position = self.position();
        let object = self.primary()?;
        let mut members = Vec::new();
        while self.accept(".") {
            let FormulaToken::Name { name, dollar: false } = self.peek().clone() else {
                return Err(
                    self.error(format!("found {} where a name was expected", self.describe_next()))
                );
            };
            self.advance();
            let arguments = if self.accept("(") { Some(self.list(")")?) } else { None };
            members.push(MemberAccess { name, arguments });
        }

        Ok(if members.is_empty() {
            object
        } else {
            FormulaExpression {
                position,
                kind: ExpressionKind::Members { object: Box::new(object), members },
            }
        })
    }

    fn primary(&mut self) -> Result<FormulaExpression, SyntaxError> {
        let position = self.position();
        let token = self.peek().clone();
        let kind = match token {
            FormulaToken::Number(number) => ExpressionKind::Number(number),
            FormulaToken::Text(text) => ExpressionKind::Text(text),
            FormulaToken::Name { name, dollar } => {
                self.advance();
                let kind = if !dollar && self.accept("(") {
                    ExpressionKind::Call { name, arguments: self.list(")")? }
                } else {
                    ExpressionKind::Variable(Variable { position, name, dollar })
                };
                return Ok(FormulaExpression { position, kind });
            }
            FormulaToken::Symbol("[") => {
                self.advance();
                return Ok(FormulaExpression {
                    position,
                    kind: ExpressionKind::Vector(self.list("]")?),
                });
            }
            FormulaToken::Symbol("(") => {
                self.advance();
                let inner = self.expression()?;
                self.expect(")")?;
                return Ok(inner);
            }
            FormulaToken::Symbol(_) | FormulaToken::End => {
                return Err(self
                    .error(format!("found {} where a value was expected", self.describe_next())));
            }
        };

        self.advance();
        Ok(FormulaExpression { position, kind })
    }

    /// Parses comma-separated expressions and the closing symbol `end`.
    fn list(&mut self, end: &'static str) -> Result<Vec<FormulaExpression>, SyntaxError> {
        let mut list = Vec::new();
        if self.accept(end) {
            return Ok(list);
        }

        loop {
            list.push(self.expression()?);
            if self.accept(end) {
                return Ok(list);
            }
            self.expect(",")?;
        }
    }
}
