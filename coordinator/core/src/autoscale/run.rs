//! Evaluates a formula.

use super::parser::{Expression, Kind, Member, Statement, Variable};
use super::sampling::{self, Lack};
use super::value::{self, Value, option_name};
use super::{Inputs, Run, RunError, RunErrorCode, SourcePosition, Targets, functions};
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
enum Own {
    Dedicated,
    DedicatedAlias,
    LowPriority,
    LowPriorityAlias,
    Option,
}

fn own(name: &str) -> Option<Own> {
    let known = [
        ("TargetDedicatedNodes", Own::Dedicated),
        ("TargetDedicated", Own::DedicatedAlias),
        ("TargetLowPriorityNodes", Own::LowPriority),
        ("TargetLowPriority", Own::LowPriorityAlias),
        ("NodeDeallocationOption", Own::Option),
    ];
    known.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, own)| own)
}

pub(super) fn run(statements: &[Statement], inputs: &Inputs<'_>) -> Run {
    let mut runner = Runner {
        inputs,
        assigned: BTreeMap::new(),
        option: DeallocationOption::Requeue,
        variables: BTreeMap::new(),
        random: inputs.seed,
        work: 0,
    };

    match runner.run(statements) {
        Ok(targets) => {
            Run { targets, option: runner.option, results: runner.results(targets), error: None }
        }
        Err(error) => {
            let option = DeallocationOption::Requeue;
            let results = system_results(inputs.targets, option);
            Run { targets: inputs.targets, option, results, error: Some(error) }
        }
    }
}

struct Runner<'a> {
    inputs: &'a Inputs<'a>,
    /// The targets assigned so far, not yet converted to whole numbers, each with the position of
    /// its assignment.
    assigned: BTreeMap<Own, (SourcePosition, Value)>,
    option: DeallocationOption,
    /// User-defined variables, each with a flag that says whether its first assignment had a `$`
    /// prefix.
    variables: BTreeMap<String, (bool, Value)>,
    random: u64,
    /// Number of vector elements processed so far.
    work: usize,
}

fn fault(place: SourcePosition, why: impl std::fmt::Display) -> RunError {
    RunError { code: RunErrorCode::FormulaEvaluation, detail: format!("{place}: {why}") }
}

fn no_number(argument: &Expression, value: &Value) -> RunError {
    fault(argument.place, format!("{} is no number", value.kind()))
}

/// Converts a failure to read samples ([`Lack`]) to a run error, worded as in Azure Batch.
fn lacking(place: SourcePosition, name: &str, lack: Lack) -> RunError {
    match lack {
        Lack::Samples { wanted, received } => RunError {
            code: RunErrorCode::InsufficientSampleData,
            detail: format!(
                "{place}: Insufficient data from data set: ${name} wanted {}%, received {}%",
                wanted.trunc(),
                received.trunc()
            ),
        },
        Lack::Fault(why) => fault(place, why),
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

impl Runner<'_> {
    fn run(&mut self, statements: &[Statement]) -> Result<Targets, RunError> {
        for statement in statements {
            match statement {
                Statement::Stop => break,
                Statement::Bare(expression) => {
                    self.value(expression)?;
                    return Err(fault(expression.place, "this assigns nothing to a variable"));
                }
                Statement::Assign { to, value } => {
                    let value = self.value(value)?;
                    self.assign(to, value)?;
                }
            }
        }

        let Targets { dedicated, low_priority } = self.inputs.targets;
        Ok(Targets {
            dedicated: self.target([Own::Dedicated, Own::DedicatedAlias], dedicated)?,
            low_priority: self.target([Own::LowPriority, Own::LowPriorityAlias], low_priority)?,
        })
    }

    /// Returns the target assigned under its full name, otherwise the one assigned under its alias,
    /// otherwise `current`.
    fn target(&self, names: [Own; 2], current: u32) -> Result<u32, RunError> {
        let Some((place, value)) = names.iter().find_map(|name| self.assigned.get(name)) else {
            return Ok(current);
        };
        let Value::Double(number) = value.clone().plain() else {
            return Err(fault(
                *place,
                format!("a number of nodes is a number, not {}", value.kind()),
            ));
        };

        // The target is rounded toward zero, and negative values become 0.
        if !number.is_finite() || number > f64::from(i32::MAX) {
            return Err(fault(*place, format!("{number} is no number of nodes")));
        }
        Ok(number.max(0.0) as u32)
    }

    fn results(&self, targets: Targets) -> String {
        let mut results = system_results(targets, self.option);
        for (name, (dollar, value)) in &self.variables {
            let written = format!(";{}{name}={}", if *dollar { "$" } else { "" }, value.write());
            if results.len() + written.len() > RESULTS_MAX {
                results.push_str(";…");
                break;
            }
            results.push_str(&written);
        }
        results
    }

    fn assign(&mut self, to: &Variable, value: Value) -> Result<(), RunError> {
        match own(&to.name).filter(|_| to.dollar) {
            Some(Own::Option) => match value {
                Value::Option(option) => self.option = option,
                other => {
                    return Err(fault(
                        to.place,
                        format!("{} is no deallocation option", other.kind()),
                    ));
                }
            },
            Some(target) => drop(self.assigned.insert(target, (to.place, value))),
            None if to.dollar && sampling::variable(&to.name).is_some() => {
                return Err(fault(to.place, format!("`${}` cannot be assigned to", to.name)));
            }
            None => self.assign_own(to, value),
        }
        Ok(())
    }

    fn assign_own(&mut self, to: &Variable, value: Value) {
        let variable = self
            .variables
            .entry(to.name.clone())
            .or_insert_with(|| (to.dollar, Value::Double(0.0)));
        variable.1 = value;
    }

    fn read(&self, variable: &Variable) -> Result<Value, RunError> {
        let Variable { place, name, dollar } = variable;
        if *dollar {
            let Targets { dedicated, low_priority } = self.inputs.targets;
            let read = |names: [Own; 2], current: u32| {
                let assigned = names.iter().find_map(|name| self.assigned.get(name));
                assigned.map_or(Value::Double(f64::from(current)), |(_, value)| value.clone())
            };

            match own(name) {
                Some(Own::Option) => return Ok(Value::Option(self.option)),
                Some(Own::Dedicated | Own::DedicatedAlias) => {
                    return Ok(read([Own::Dedicated, Own::DedicatedAlias], dedicated));
                }
                Some(Own::LowPriority | Own::LowPriorityAlias) => {
                    return Ok(read([Own::LowPriority, Own::LowPriorityAlias], low_priority));
                }
                None => {}
            }

            if let Some(sampled) = sampling::variable(name) {
                return sampling::newest(self.inputs, sampled)
                    .map_err(|lack| lacking(*place, name, lack));
            }
        }

        let own = self.variables.get(name).map(|(_, value)| value.clone());
        let undefined = || fault(*place, format!("`{name}` has no value yet"));
        functions::constant(name).or(own).ok_or_else(undefined)
    }

    /// Limits the duration of a run: every operation whose cost grows with a vector's length is
    /// counted here.
    fn count(&mut self, place: SourcePosition, numbers: usize) -> Result<(), RunError> {
        self.work = self.work.saturating_add(numbers);
        if self.work > WORK_MAX || numbers > VECTOR_MAX {
            return Err(fault(place, "this is more than a formula may compute"));
        }
        Ok(())
    }

    /// Returns `value`, after counting its elements if it is a vector.
    fn counted(&mut self, place: SourcePosition, value: Value) -> Result<Value, RunError> {
        if let Value::Vector(numbers) = &value {
            self.count(place, numbers.len())?;
        }
        Ok(value)
    }

    fn value(&mut self, expression: &Expression) -> Result<Value, RunError> {
        let place = expression.place;
        match &expression.kind {
            Kind::Number(number) => Ok(Value::Double(*number)),
            Kind::Text(text) => Ok(Value::Text(text.clone())),
            Kind::Vector(parts) => Ok(Value::Vector(self.numbers(place, parts)?)),
            Kind::Variable(variable) => self.counted(place, self.read(variable)?),
            Kind::Call { name, arguments } => self.call(place, name, arguments),
            Kind::Members { of, members } => self.members(place, of, members),
            Kind::Sign { sign, of } => {
                let value = self.value(of)?.plain();
                match (*sign, value) {
                    ("-", Value::Double(number)) => Ok(Value::Double(-number)),
                    ("-", Value::Interval(ticks)) => Ok(Value::Interval(ticks.saturating_neg())),
                    ("-", Value::Vector(numbers)) => {
                        self.counted(place, Value::Vector(numbers.iter().map(|n| -n).collect()))
                    }
                    ("!", Value::Double(number)) => Ok(Value::truth(number == 0.0)),
                    (sign, value) => {
                        Err(fault(place, format!("`{sign}` does not go before {}", value.kind())))
                    }
                }
            }
            Kind::Row { first, rest } => self.row(first, rest),
            Kind::Choice { branches, otherwise } => {
                for (when, then) in branches {
                    if self.is_true(when)? {
                        return self.value(then);
                    }
                }
                self.value(otherwise)
            }
        }
    }

    fn is_true(&mut self, expression: &Expression) -> Result<bool, RunError> {
        match self.value(expression)?.plain() {
            Value::Double(number) => Ok(number != 0.0),
            other => {
                Err(fault(expression.place, format!("{} is neither true nor false", other.kind())))
            }
        }
    }

    fn row(
        &mut self,
        first: &Expression,
        rest: &[(&'static str, Expression)],
    ) -> Result<Value, RunError> {
        if let Some((operator @ ("&&" | "||"), _)) = rest.first() {
            // Short-circuit: stop at the first operand that decides the result.
            let decides = *operator == "||";
            for expression in
                std::iter::once(first).chain(rest.iter().map(|(_, expression)| expression))
            {
                if self.is_true(expression)? == decides {
                    return Ok(Value::truth(decides));
                }
            }
            return Ok(Value::truth(!decides));
        }

        let mut left = self.value(first)?;
        for (operator, expression) in rest {
            let right = self.value(expression)?;
            let length =
                |value: &Value| if let Value::Vector(numbers) = value { numbers.len() } else { 0 };
            self.count(expression.place, length(&left).max(length(&right)))?;
            left = operate(operator, left.plain(), right.plain())
                .map_err(|why| fault(first.place, why))?;
        }
        Ok(left)
    }

    /// Evaluates a list of numbers and vectors, and flattens it into one vector.
    fn numbers(
        &mut self,
        place: SourcePosition,
        arguments: &[Expression],
    ) -> Result<Vec<f64>, RunError> {
        let mut numbers = Vec::new();
        for argument in arguments {
            match self.value(argument)? {
                Value::Double(number) => numbers.push(number),
                Value::Vector(more) => numbers.extend(more),
                other => return Err(no_number(argument, &other)),
            }
            if numbers.len() > VECTOR_MAX {
                break;
            }
        }

        self.count(place, numbers.len())?;
        Ok(numbers)
    }

    fn call(
        &mut self,
        place: SourcePosition,
        name: &str,
        arguments: &[Expression],
    ) -> Result<Value, RunError> {
        functions::check(name, arguments.len()).map_err(|why| fault(place, why))?;
        let name = name.to_ascii_lowercase();

        if let Some(function) = functions::of_each(&name) {
            // Evaluate the argument only once: otherwise each level of nested calls would double
            // the work.
            let numbers = match arguments {
                [argument] => match self.value(argument)? {
                    Value::Double(number) => return Ok(Value::Double(function(number))),
                    Value::Vector(numbers) => self.count(place, numbers.len()).map(|()| numbers)?,
                    other => return Err(no_number(argument, &other)),
                },
                _ => self.numbers(place, arguments)?,
            };
            return Ok(Value::Vector(numbers.into_iter().map(function).collect()));
        }

        let done = match (name.as_str(), arguments) {
            ("rand", _) => Ok(Value::Double(self.draw())),
            ("time", []) => Ok(Value::of_time(self.inputs.now)),
            ("time", [text]) => match self.value(text)? {
                Value::Text(text) if text.is_empty() => Ok(Value::of_time(self.inputs.now)),
                Value::Text(text) => value::read_time(&text)
                    .map(Value::Time)
                    .ok_or_else(|| format!("\"{text}\" is no time")),
                other => Err(format!("`time` takes a string, not {}", other.kind())),
            },
            ("percentile" | "val", [numbers, number]) => {
                let numbers = self.numbers(place, std::slice::from_ref(numbers))?;
                match self.value(number)?.plain() {
                    Value::Double(number) if name == "val" => functions::val(&numbers, number),
                    Value::Double(number) => functions::percentile(numbers, number),
                    other => Err(format!(
                        "`{name}` takes a number in the second place, not {}",
                        other.kind()
                    )),
                }
            }
            _ => {
                let numbers = self.numbers(place, arguments)?;
                functions::of_all(&name, &numbers)
                    .unwrap_or_else(|| Err(format!("`{name}` gives no value")))
            }
        };

        done.map_err(|why| fault(place, why))
    }

    fn members(
        &mut self,
        place: SourcePosition,
        of: &Expression,
        members: &[Member],
    ) -> Result<Value, RunError> {
        let (mut value, rest) = match (&of.kind, members) {
            (
                Kind::Variable(Variable { place, name, dollar: true }),
                [Member { name: method, arguments: Some(arguments) }, rest @ ..],
            ) if let Some(sampled) = sampling::variable(name) => {
                let values =
                    arguments.iter().map(|one| self.value(one)).collect::<Result<_, _>>()?;
                let value = sampling::method(self.inputs, sampled, method, values);
                let value = value.map_err(|lack| lacking(*place, name, lack))?;
                (self.counted(*place, value)?, rest)
            }
            _ => (self.value(of)?, members),
        };

        for member in rest {
            value = part_of_time(&value, member).map_err(|why| fault(place, why))?;
        }
        Ok(value)
    }

    /// Returns a pseudo-random number in `[0, 1)`, using SplitMix64.
    fn draw(&mut self) -> f64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) >> 11) as f64 / (1_u64 << 53) as f64
    }
}

/// Returns a field of a timestamp. No other type of value has members.
fn part_of_time(value: &Value, Member { name, arguments }: &Member) -> Result<Value, String> {
    let Value::Time(ticks) = value else {
        return Err(format!("{} has no `{name}`", value.kind()));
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
        _ => return Err(format!("a timestamp has no `{name}`")),
    };

    match arguments {
        None => Ok(Value::Double(f64::from(part))),
        Some(_) => Err(format!("`{name}` is no method")),
    }
}

/// Applies a binary operator. The caller has already converted one-element vectors to numbers.
fn operate(operator: &str, left: Value, right: Value) -> Result<Value, String> {
    if let Some(compares) = comparison(operator) {
        let order = match (&left, &right) {
            (Value::Double(left), Value::Double(right)) => left.partial_cmp(right),
            (Value::Text(left), Value::Text(right)) => Some(left.cmp(right)),
            (Value::Time(left), Value::Time(right))
            | (Value::Interval(left), Value::Interval(right)) => Some(left.cmp(right)),
            _ => return Err(does_not_fit(operator, &left, &right)),
        };
        // NaN is unequal to every value.
        return Ok(Value::truth(order.map_or(operator == "!=", compares)));
    }

    let number = |left: f64, right: f64| match operator {
        "+" => left + right,
        "-" => left - right,
        "*" => left * right,
        _ => left / right,
    };
    let interval = |ticks: f64| Value::Interval(ticks.round() as i64);

    Ok(match (left, operator, right) {
        (Value::Double(left), _, Value::Double(right)) => Value::Double(number(left, right)),
        (Value::Vector(left), _, Value::Double(right)) => {
            Value::Vector(left.into_iter().map(|left| number(left, right)).collect())
        }
        (Value::Double(left), _, Value::Vector(right)) => {
            Value::Vector(right.into_iter().map(|right| number(left, right)).collect())
        }
        (Value::Vector(left), _, Value::Vector(right)) => {
            if left.len() != right.len() {
                return Err(format!(
                    "vectors of {} and {} numbers do not go together",
                    left.len(),
                    right.len()
                ));
            }
            Value::Vector(
                left.into_iter().zip(right).map(|(left, right)| number(left, right)).collect(),
            )
        }
        (Value::Double(factor), "*", Value::Interval(ticks))
        | (Value::Interval(ticks), "*", Value::Double(factor)) => interval(ticks as f64 * factor),
        (Value::Interval(ticks), "/", Value::Double(divisor)) => interval(ticks as f64 / divisor),
        (Value::Interval(left), "+", Value::Interval(right)) => {
            Value::Interval(left.saturating_add(right))
        }
        (Value::Interval(left), "-", Value::Interval(right)) => {
            Value::Interval(left.saturating_sub(right))
        }
        (Value::Interval(interval), "+", Value::Time(time))
        | (Value::Time(time), "+", Value::Interval(interval)) => {
            Value::Time(time.saturating_add(interval))
        }
        (Value::Time(time), "-", Value::Interval(interval)) => {
            Value::Time(time.saturating_sub(interval))
        }
        (Value::Time(left), "-", Value::Time(right)) => Value::Interval(left.saturating_sub(right)),
        (left, operator, right) => return Err(does_not_fit(operator, &left, &right)),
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

fn does_not_fit(operator: &str, left: &Value, right: &Value) -> String {
    format!("`{operator}` does not go between {} and {}", left.kind(), right.kind())
}
