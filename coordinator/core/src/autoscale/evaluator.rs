//! Evaluates a formula.

use super::parser::{ExpressionKind, FormulaExpression, MemberAccess, Statement, Variable};
use super::sampling::{self, SampleError};
use super::value::{self, FormulaValue, option_name};
use super::{
    FormulaInputs, FormulaOutcome, RunError, RunErrorCode, SourcePosition, Targets, functions,
};
use lote_types::model::DeallocationOption;
use std::collections::BTreeMap;

/// Maximum number of vector elements that a run may process. For comparison, a whole day has 2,880
/// samples.
const WORK_MAX: usize = 5_000_000;
/// Maximum length of a vector.
const VECTOR_MAX: usize = 100_000;
/// Maximum length in bytes of the results text, which is stored with the pool.
const RESULTS_MAX: usize = 16 * 1024;

/// The pool's system variables that a formula can assign.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SystemVariable {
    Dedicated,
    DedicatedAlias,
    LowPriority,
    LowPriorityAlias,
    Option,
}

fn system_variable(name: &str) -> Option<SystemVariable> {
    let known = [
        ("TargetDedicatedNodes", SystemVariable::Dedicated),
        ("TargetDedicated", SystemVariable::DedicatedAlias),
        ("TargetLowPriorityNodes", SystemVariable::LowPriority),
        ("TargetLowPriority", SystemVariable::LowPriorityAlias),
        ("NodeDeallocationOption", SystemVariable::Option),
    ];
    known
        .into_iter()
        .find(|(known, _)| known.eq_ignore_ascii_case(name))
        .map(|(_, variable)| variable)
}

pub(super) fn evaluate(statements: &[Statement], inputs: &FormulaInputs<'_>) -> FormulaOutcome {
    let mut evaluator = FormulaEvaluator {
        inputs,
        assigned: BTreeMap::new(),
        option: DeallocationOption::Requeue,
        variables: BTreeMap::new(),
        random_state: inputs.seed,
        work: 0,
    };

    match evaluator.run(statements) {
        Ok(targets) => FormulaOutcome {
            targets,
            option: evaluator.option,
            results: evaluator.results(targets),
            error: None,
        },
        Err(error) => {
            let option = DeallocationOption::Requeue;
            let results = system_results(inputs.targets, option);
            FormulaOutcome { targets: inputs.targets, option, results, error: Some(error) }
        }
    }
}

struct FormulaEvaluator<'a> {
    inputs: &'a FormulaInputs<'a>,
    /// The targets assigned so far, not yet converted to whole numbers, each with the position of
    /// its assignment.
    assigned: BTreeMap<SystemVariable, (SourcePosition, FormulaValue)>,
    option: DeallocationOption,
    /// User-defined variables, each with a flag that says whether its first assignment had a `$`
    /// prefix.
    variables: BTreeMap<String, (bool, FormulaValue)>,
    random_state: u64,
    /// Number of vector elements processed so far.
    work: usize,
}

fn evaluation_error(position: SourcePosition, reason: impl std::fmt::Display) -> RunError {
    RunError { code: RunErrorCode::FormulaEvaluation, detail: format!("{position}: {reason}") }
}

fn not_a_number(argument: &FormulaExpression, value: &FormulaValue) -> RunError {
    evaluation_error(
        argument.position,
        format!("expected a number, but found {}", value.type_name()),
    )
}

/// Converts a [`SampleError`] to a run error, worded as in Azure Batch.
fn sample_error(position: SourcePosition, name: &str, error: SampleError) -> RunError {
    match error {
        SampleError::Insufficient { required: wanted, received } => RunError {
            code: RunErrorCode::InsufficientSampleData,
            detail: format!(
                "{position}: Insufficient data from data set: ${name} wanted {}%, received {}%",
                wanted.trunc(),
                received.trunc()
            ),
        },
        SampleError::Invalid(reason) => evaluation_error(position, reason),
    }
}

fn system_results(targets: Targets, option: DeallocationOption) -> String {
    let Targets { dedicated, low_priority } = targets;
    let option = option_name(option);
    format!(
        "$TargetDedicatedNodes={dedicated};$TargetLowPriorityNodes={low_priority};\
         $NodeDeallocationOption={option}"
    )
}

impl FormulaEvaluator<'_> {
    fn run(&mut self, statements: &[Statement]) -> Result<Targets, RunError> {
        for statement in statements {
            match statement {
                Statement::Stop => break,
                Statement::Bare(expression) => {
                    self.evaluate(expression)?;
                    return Err(evaluation_error(
                        expression.position,
                        "this statement does not assign a value to a variable",
                    ));
                }
                Statement::Assign { target, value } => {
                    let value = self.evaluate(value)?;
                    self.assign(target, value)?;
                }
            }
        }

        let Targets { dedicated, low_priority } = self.inputs.targets;
        Ok(Targets {
            dedicated: self
                .target([SystemVariable::Dedicated, SystemVariable::DedicatedAlias], dedicated)?,
            low_priority: self.target(
                [SystemVariable::LowPriority, SystemVariable::LowPriorityAlias],
                low_priority,
            )?,
        })
    }

    /// Returns the target assigned under its full name, otherwise the one assigned under its alias,
    /// otherwise `current`.
    fn target(&self, names: [SystemVariable; 2], current: u32) -> Result<u32, RunError> {
        let Some((position, value)) = names.iter().find_map(|name| self.assigned.get(name)) else {
            return Ok(current);
        };
        let FormulaValue::Double(number) = value.clone().unwrap_single() else {
            return Err(evaluation_error(
                *position,
                format!("the target number of nodes must be a number, not {}", value.type_name()),
            ));
        };

        // The target is rounded toward zero, and negative values become 0.
        if !number.is_finite() || number > f64::from(i32::MAX) {
            return Err(evaluation_error(
                *position,
                format!("{number} is not a valid number of nodes"),
            ));
        }
        Ok(number.max(0.0) as u32)
    }

    fn results(&self, targets: Targets) -> String {
        let mut results = system_results(targets, self.option);
        for (name, (dollar, value)) in &self.variables {
            let entry = format!(";{}{name}={}", if *dollar { "$" } else { "" }, value.format());
            if results.len() + entry.len() > RESULTS_MAX {
                results.push_str(";…");
                break;
            }
            results.push_str(&entry);
        }
        results
    }

    fn assign(&mut self, target: &Variable, value: FormulaValue) -> Result<(), RunError> {
        match system_variable(&target.name).filter(|_| target.dollar) {
            Some(SystemVariable::Option) => match value {
                FormulaValue::Option(option) => self.option = option,
                other => {
                    return Err(evaluation_error(
                        target.position,
                        format!("{} is not a deallocation option", other.type_name()),
                    ));
                }
            },
            Some(variable) => drop(self.assigned.insert(variable, (target.position, value))),
            None if target.dollar && sampling::find_metric(&target.name).is_some() => {
                return Err(evaluation_error(
                    target.position,
                    format!("`${}` cannot be assigned to", target.name),
                ));
            }
            None => self.assign_user_variable(target, value),
        }
        Ok(())
    }

    fn assign_user_variable(&mut self, target: &Variable, value: FormulaValue) {
        let variable = self
            .variables
            .entry(target.name.clone())
            .or_insert_with(|| (target.dollar, FormulaValue::Double(0.0)));
        variable.1 = value;
    }

    fn read(&self, variable: &Variable) -> Result<FormulaValue, RunError> {
        let Variable { position, name, dollar } = variable;
        if *dollar {
            let Targets { dedicated, low_priority } = self.inputs.targets;
            let read = |names: [SystemVariable; 2], current: u32| {
                let assigned = names.iter().find_map(|name| self.assigned.get(name));
                assigned
                    .map_or(FormulaValue::Double(f64::from(current)), |(_, value)| value.clone())
            };

            match system_variable(name) {
                Some(SystemVariable::Option) => return Ok(FormulaValue::Option(self.option)),
                Some(SystemVariable::Dedicated | SystemVariable::DedicatedAlias) => {
                    return Ok(read(
                        [SystemVariable::Dedicated, SystemVariable::DedicatedAlias],
                        dedicated,
                    ));
                }
                Some(SystemVariable::LowPriority | SystemVariable::LowPriorityAlias) => {
                    return Ok(read(
                        [SystemVariable::LowPriority, SystemVariable::LowPriorityAlias],
                        low_priority,
                    ));
                }
                None => {}
            }

            if let Some(sampled) = sampling::find_metric(name) {
                return sampling::newest(self.inputs, sampled)
                    .map_err(|error| sample_error(*position, name, error));
            }
        }

        let user_value = self.variables.get(name).map(|(_, value)| value.clone());
        let undefined = || {
            evaluation_error(
                *position,
                format!("the variable `{name}` is used before it is assigned a value"),
            )
        };
        functions::constant(name).or(user_value).ok_or_else(undefined)
    }

    /// Limits the duration of a run: every operation whose cost grows with a vector's length is
    /// counted here.
    fn count_work(&mut self, position: SourcePosition, numbers: usize) -> Result<(), RunError> {
        self.work = self.work.saturating_add(numbers);
        if self.work > WORK_MAX || numbers > VECTOR_MAX {
            return Err(evaluation_error(
                position,
                "this expression exceeds the limit on the amount of computation in a formula",
            ));
        }
        Ok(())
    }

    /// Returns `value`, after counting its elements if it is a vector.
    fn count_vector_work(
        &mut self,
        position: SourcePosition,
        value: FormulaValue,
    ) -> Result<FormulaValue, RunError> {
        if let FormulaValue::Vector(numbers) = &value {
            self.count_work(position, numbers.len())?;
        }
        Ok(value)
    }

    fn evaluate(&mut self, expression: &FormulaExpression) -> Result<FormulaValue, RunError> {
        let position = expression.position;
        match &expression.kind {
            ExpressionKind::Number(number) => Ok(FormulaValue::Double(*number)),
            ExpressionKind::Text(text) => Ok(FormulaValue::Text(text.clone())),
            ExpressionKind::Vector(parts) => {
                Ok(FormulaValue::Vector(self.evaluate_numbers(position, parts)?))
            }
            ExpressionKind::Variable(variable) => {
                self.count_vector_work(position, self.read(variable)?)
            }
            ExpressionKind::Call { name, arguments } => self.call(position, name, arguments),
            ExpressionKind::Members { object: operand, members } => {
                self.evaluate_members(position, operand, members)
            }
            ExpressionKind::Unary { operator, operand } => {
                let value = self.evaluate(operand)?.unwrap_single();
                match (*operator, value) {
                    ("-", FormulaValue::Double(number)) => Ok(FormulaValue::Double(-number)),
                    ("-", FormulaValue::Interval(ticks)) => {
                        Ok(FormulaValue::Interval(ticks.saturating_neg()))
                    }
                    ("-", FormulaValue::Vector(numbers)) => self.count_vector_work(
                        position,
                        FormulaValue::Vector(numbers.iter().map(|n| -n).collect()),
                    ),
                    ("!", FormulaValue::Double(number)) => {
                        Ok(FormulaValue::from_bool(number == 0.0))
                    }
                    (operator, value) => Err(evaluation_error(
                        position,
                        format!("`{operator}` cannot be applied to {}", value.type_name()),
                    )),
                }
            }
            ExpressionKind::BinaryChain { first, rest } => self.evaluate_chain(first, rest),
            ExpressionKind::Conditional { branches, otherwise } => {
                for (condition, then) in branches {
                    if self.is_true(condition)? {
                        return self.evaluate(then);
                    }
                }
                self.evaluate(otherwise)
            }
        }
    }

    fn is_true(&mut self, expression: &FormulaExpression) -> Result<bool, RunError> {
        match self.evaluate(expression)?.unwrap_single() {
            FormulaValue::Double(number) => Ok(number != 0.0),
            other => Err(evaluation_error(
                expression.position,
                format!("{} cannot be used as a condition", other.type_name()),
            )),
        }
    }

    fn evaluate_chain(
        &mut self,
        first: &FormulaExpression,
        rest: &[(&'static str, FormulaExpression)],
    ) -> Result<FormulaValue, RunError> {
        if let Some((operator @ ("&&" | "||"), _)) = rest.first() {
            // Short-circuit: stop at the first operand that decides the result.
            let deciding_value = *operator == "||";
            for expression in
                std::iter::once(first).chain(rest.iter().map(|(_, expression)| expression))
            {
                if self.is_true(expression)? == deciding_value {
                    return Ok(FormulaValue::from_bool(deciding_value));
                }
            }
            return Ok(FormulaValue::from_bool(!deciding_value));
        }

        let mut left = self.evaluate(first)?;
        for (operator, expression) in rest {
            let right = self.evaluate(expression)?;
            let length = |value: &FormulaValue| {
                if let FormulaValue::Vector(numbers) = value { numbers.len() } else { 0 }
            };
            self.count_work(expression.position, length(&left).max(length(&right)))?;
            left = apply_operator(operator, left.unwrap_single(), right.unwrap_single())
                .map_err(|reason| evaluation_error(first.position, reason))?;
        }
        Ok(left)
    }

    /// Evaluates a list of numbers and vectors, and flattens it into one vector.
    fn evaluate_numbers(
        &mut self,
        position: SourcePosition,
        arguments: &[FormulaExpression],
    ) -> Result<Vec<f64>, RunError> {
        let mut numbers = Vec::new();
        for argument in arguments {
            match self.evaluate(argument)? {
                FormulaValue::Double(number) => numbers.push(number),
                FormulaValue::Vector(elements) => numbers.extend(elements),
                other => return Err(not_a_number(argument, &other)),
            }
            if numbers.len() > VECTOR_MAX {
                break;
            }
        }

        self.count_work(position, numbers.len())?;
        Ok(numbers)
    }

    fn call(
        &mut self,
        position: SourcePosition,
        name: &str,
        arguments: &[FormulaExpression],
    ) -> Result<FormulaValue, RunError> {
        functions::check(name, arguments.len())
            .map_err(|reason| evaluation_error(position, reason))?;
        let name = name.to_ascii_lowercase();

        if let Some(function) = functions::element_wise(&name) {
            // Evaluate the argument only once: otherwise each level of nested calls would double
            // the work.
            let numbers = match arguments {
                [argument] => match self.evaluate(argument)? {
                    FormulaValue::Double(number) => {
                        return Ok(FormulaValue::Double(function(number)));
                    }
                    FormulaValue::Vector(numbers) => {
                        self.count_work(position, numbers.len()).map(|()| numbers)?
                    }
                    other => return Err(not_a_number(argument, &other)),
                },
                _ => self.evaluate_numbers(position, arguments)?,
            };
            return Ok(FormulaValue::Vector(numbers.into_iter().map(function).collect()));
        }

        let result = match (name.as_str(), arguments) {
            ("rand", _) => Ok(FormulaValue::Double(self.next_random())),
            ("time", []) => Ok(FormulaValue::from_timestamp(self.inputs.now)),
            ("time", [text]) => match self.evaluate(text)? {
                FormulaValue::Text(text) if text.is_empty() => {
                    Ok(FormulaValue::from_timestamp(self.inputs.now))
                }
                FormulaValue::Text(text) => value::parse_time(&text)
                    .map(FormulaValue::Time)
                    .ok_or_else(|| format!("\"{text}\" is not a valid time")),
                other => Err(format!("`time` takes a string, not {}", other.type_name())),
            },
            ("percentile" | "val", [numbers, number]) => {
                let numbers = self.evaluate_numbers(position, std::slice::from_ref(numbers))?;
                match self.evaluate(number)?.unwrap_single() {
                    FormulaValue::Double(number) if name == "val" => {
                        functions::val(&numbers, number)
                    }
                    FormulaValue::Double(number) => functions::percentile(numbers, number),
                    other => Err(format!(
                        "the second argument of `{name}` must be a number, not {}",
                        other.type_name()
                    )),
                }
            }
            _ => {
                let numbers = self.evaluate_numbers(position, arguments)?;
                functions::aggregate(&name, &numbers).unwrap_or_else(|| {
                    Err(format!("the function `{name}` does not return a value"))
                })
            }
        };

        result.map_err(|reason| evaluation_error(position, reason))
    }

    fn evaluate_members(
        &mut self,
        position: SourcePosition,
        object: &FormulaExpression,
        members: &[MemberAccess],
    ) -> Result<FormulaValue, RunError> {
        let (mut value, rest) = match (&object.kind, members) {
            (
                ExpressionKind::Variable(Variable { position, name, dollar: true }),
                [MemberAccess { name: method, arguments: Some(arguments) }, rest @ ..],
            ) if let Some(sampled) = sampling::find_metric(name) => {
                let values = arguments
                    .iter()
                    .map(|argument| self.evaluate(argument))
                    .collect::<Result<_, _>>()?;
                let value = sampling::call_method(self.inputs, sampled, method, values);
                let value = value.map_err(|error| sample_error(*position, name, error))?;
                (self.count_vector_work(*position, value)?, rest)
            }
            _ => (self.evaluate(object)?, members),
        };

        for member in rest {
            value =
                time_field(&value, member).map_err(|reason| evaluation_error(position, reason))?;
        }
        Ok(value)
    }

    /// Returns a pseudo-random number in `[0, 1)`, using SplitMix64.
    fn next_random(&mut self) -> f64 {
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random_state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) >> 11) as f64 / (1_u64 << 53) as f64
    }
}

/// Returns a field of a timestamp. No other type of value has members.
fn time_field(
    value: &FormulaValue,
    MemberAccess { name, arguments }: &MemberAccess,
) -> Result<FormulaValue, String> {
    let FormulaValue::Time(ticks) = value else {
        return Err(format!("{} has no member `{name}`", value.type_name()));
    };
    let civil = value::civil(*ticks).ok_or("the time is out of range")?;

    let part = match name.to_ascii_lowercase().as_str() {
        "year" => i32::from(civil.year()),
        "month" => i32::from(civil.month()),
        "day" => i32::from(civil.day()),
        // Monday is 1, Sunday 7.
        "weekday" => i32::from(civil.weekday().to_monday_one_offset()),
        "hour" => i32::from(civil.hour()),
        "minute" => i32::from(civil.minute()),
        "second" => i32::from(civil.second()),
        _ => return Err(format!("a timestamp has no member `{name}`")),
    };

    match arguments {
        None => Ok(FormulaValue::Double(f64::from(part))),
        Some(_) => Err(format!("`{name}` is not a method; write it without parentheses")),
    }
}

/// Applies a binary operator. The caller has already converted one-element vectors to numbers.
fn apply_operator(
    operator: &str,
    left: FormulaValue,
    right: FormulaValue,
) -> Result<FormulaValue, String> {
    if let Some(compares) = comparison(operator) {
        let order = match (&left, &right) {
            (FormulaValue::Double(left), FormulaValue::Double(right)) => left.partial_cmp(right),
            (FormulaValue::Text(left), FormulaValue::Text(right)) => Some(left.cmp(right)),
            (FormulaValue::Time(left), FormulaValue::Time(right))
            | (FormulaValue::Interval(left), FormulaValue::Interval(right)) => {
                Some(left.cmp(right))
            }
            _ => return Err(type_mismatch(operator, &left, &right)),
        };
        // NaN is unequal to every value.
        return Ok(FormulaValue::from_bool(order.map_or(operator == "!=", compares)));
    }

    let number = |left: f64, right: f64| match operator {
        "+" => left + right,
        "-" => left - right,
        "*" => left * right,
        _ => left / right,
    };
    let interval = |ticks: f64| FormulaValue::Interval(ticks.round() as i64);

    Ok(match (left, operator, right) {
        (FormulaValue::Double(left), _, FormulaValue::Double(right)) => {
            FormulaValue::Double(number(left, right))
        }
        (FormulaValue::Vector(left), _, FormulaValue::Double(right)) => {
            FormulaValue::Vector(left.into_iter().map(|left| number(left, right)).collect())
        }
        (FormulaValue::Double(left), _, FormulaValue::Vector(right)) => {
            FormulaValue::Vector(right.into_iter().map(|right| number(left, right)).collect())
        }
        (FormulaValue::Vector(left), _, FormulaValue::Vector(right)) => {
            if left.len() != right.len() {
                return Err(format!(
                    "vectors of different lengths ({} and {}) cannot be combined",
                    left.len(),
                    right.len()
                ));
            }
            FormulaValue::Vector(
                left.into_iter().zip(right).map(|(left, right)| number(left, right)).collect(),
            )
        }
        (FormulaValue::Double(factor), "*", FormulaValue::Interval(ticks))
        | (FormulaValue::Interval(ticks), "*", FormulaValue::Double(factor)) => {
            interval(ticks as f64 * factor)
        }
        (FormulaValue::Interval(ticks), "/", FormulaValue::Double(divisor)) => {
            interval(ticks as f64 / divisor)
        }
        (FormulaValue::Interval(left), "+", FormulaValue::Interval(right)) => {
            FormulaValue::Interval(left.saturating_add(right))
        }
        (FormulaValue::Interval(left), "-", FormulaValue::Interval(right)) => {
            FormulaValue::Interval(left.saturating_sub(right))
        }
        (FormulaValue::Interval(interval), "+", FormulaValue::Time(time))
        | (FormulaValue::Time(time), "+", FormulaValue::Interval(interval)) => {
            FormulaValue::Time(time.saturating_add(interval))
        }
        (FormulaValue::Time(time), "-", FormulaValue::Interval(interval)) => {
            FormulaValue::Time(time.saturating_sub(interval))
        }
        (FormulaValue::Time(left), "-", FormulaValue::Time(right)) => {
            FormulaValue::Interval(left.saturating_sub(right))
        }
        (left, operator, right) => return Err(type_mismatch(operator, &left, &right)),
    })
}

fn comparison(operator: &str) -> Option<fn(std::cmp::Ordering) -> bool> {
    use std::cmp::Ordering;
    Some(match operator {
        "<" => Ordering::is_lt,
        "<=" => Ordering::is_le,
        ">" => Ordering::is_gt,
        ">=" => Ordering::is_ge,
        "==" => Ordering::is_eq,
        "!=" => Ordering::is_ne,
        _ => return None,
    })
}

fn type_mismatch(operator: &str, left: &FormulaValue, right: &FormulaValue) -> String {
    format!("`{operator}` cannot be applied to {} and {}", left.type_name(), right.type_name())
}
