//! Functions and constants of the autoscale formula language.

use super::value::{FormulaValue, TICKS_PER_MS, TICKS_PER_SECOND};
use lote_types::model::DeallocationOption;

/// Each function's name, with its minimum and maximum number of arguments.
const FUNCTIONS: [(&str, usize, usize); 21] = [
    ("avg", 0, usize::MAX),
    ("len", 0, usize::MAX),
    ("max", 0, usize::MAX),
    ("min", 0, usize::MAX),
    ("sum", 0, usize::MAX),
    ("range", 0, usize::MAX),
    ("norm", 0, usize::MAX),
    ("std", 0, usize::MAX),
    ("vec", 0, usize::MAX),
    ("lg", 1, usize::MAX),
    ("ln", 1, usize::MAX),
    ("log", 1, usize::MAX),
    ("ceil", 1, usize::MAX),
    ("floor", 1, usize::MAX),
    ("round", 1, usize::MAX),
    ("percentile", 2, 2),
    ("val", 2, 2),
    ("rand", 0, 0),
    ("time", 0, 1),
    ("stop", 0, 0),
    ("doublevec", 0, usize::MAX),
];

/// Checks that the function exists and accepts this number of arguments.
pub(super) fn check(name: &str, arguments: usize) -> Result<(), String> {
    let known = FUNCTIONS.iter().find(|(known, ..)| known.eq_ignore_ascii_case(name));
    let (known, min, max) = known.ok_or_else(|| format!("there is no function `{name}`"))?;
    if (*min..=*max).contains(&arguments) {
        return Ok(());
    }

    let expected = match *max {
        max if *min == max => min.to_string(),
        usize::MAX => format!("at least {min}"),
        max => format!("{min} to {max}"),
    };
    Err(format!("`{known}` takes {expected} arguments, not {arguments}"))
}

/// The value of a reserved word.
pub(super) fn constant(name: &str) -> Option<FormulaValue> {
    let options = [
        ("requeue", DeallocationOption::Requeue),
        ("terminate", DeallocationOption::Terminate),
        ("taskcompletion", DeallocationOption::TaskCompletion),
        ("retaineddata", DeallocationOption::RetainedData),
    ];
    if let Some((_, option)) =
        options.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name))
    {
        return Some(FormulaValue::Option(option));
    }

    let (prefix, unit) = name.split_once('_')?;
    let units = [
        ("Zero", 0),
        ("100ns", 1),
        ("Microsecond", 10),
        ("Millisecond", TICKS_PER_MS),
        ("Second", TICKS_PER_SECOND),
        ("Minute", 60 * TICKS_PER_SECOND),
        ("Hour", 3_600 * TICKS_PER_SECOND),
        ("Day", 86_400 * TICKS_PER_SECOND),
        ("Week", 7 * 86_400 * TICKS_PER_SECOND),
        ("Year", 365 * 86_400 * TICKS_PER_SECOND),
    ];

    let unit = units.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(unit));
    unit.filter(|_| prefix.eq_ignore_ascii_case("TimeInterval"))
        .map(|(_, ticks)| FormulaValue::Interval(ticks))
}

/// Applies an aggregate function to `numbers`. Returns `None` if `name` is not an aggregate
/// function.
pub(super) fn aggregate(name: &str, numbers: &[f64]) -> Option<Result<FormulaValue, String>> {
    let count = numbers.len() as f64;
    let sum = || numbers.iter().sum::<f64>();
    let largest = || numbers.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    let smallest = || numbers.iter().copied().fold(f64::INFINITY, f64::min);
    let if_not_empty = |number: f64| {
        if numbers.is_empty() {
            Err(format!("`{name}` needs at least one number"))
        } else {
            Ok(FormulaValue::Double(number))
        }
    };

    Some(match name {
        "avg" => if_not_empty(sum() / count),
        "max" => if_not_empty(largest()),
        "min" => if_not_empty(smallest()),
        "range" => if_not_empty(largest() - smallest()),
        "std" if numbers.len() == 1 => Ok(FormulaValue::Double(0.0)),
        "std" => {
            let mean = sum() / count;
            let squares: f64 = numbers.iter().map(|number| (number - mean).powi(2)).sum();
            if_not_empty((squares / (count - 1.0)).sqrt())
        }
        "len" => Ok(FormulaValue::Double(count)),
        // The sum of no numbers is -0; adding 0 turns it into 0.
        "sum" => Ok(FormulaValue::Double(sum() + 0.0)),
        "norm" => Ok(FormulaValue::Double(
            numbers.iter().map(|number| number * number).sum::<f64>().sqrt(),
        )),
        "vec" | "doublevec" => Ok(FormulaValue::Vector(numbers.to_vec())),
        _ => return None,
    })
}

/// Returns the element-wise function with this name, if there is one.
pub(super) fn element_wise(name: &str) -> Option<fn(f64) -> f64> {
    Some(match name {
        "lg" => f64::log2,
        "ln" => f64::ln,
        "log" => f64::log10,
        "ceil" => f64::ceil,
        "floor" => f64::floor,
        // Halves round away from zero.
        "round" => f64::round,
        _ => return None,
    })
}

/// Returns the value below which `percent` of the numbers lie, interpolating linearly between the
/// two nearest numbers.
pub(super) fn percentile(mut numbers: Vec<f64>, percent: f64) -> Result<FormulaValue, String> {
    if !(0.0..=100.0).contains(&percent) || numbers.is_empty() {
        return Err(
            "`percentile` needs at least one number, and a percentage from 0 to 100".to_owned()
        );
    }

    numbers.sort_by(f64::total_cmp);
    let rank = percent / 100.0 * (numbers.len() - 1) as f64;
    let below = numbers[rank.floor() as usize];
    let above = numbers[rank.ceil() as usize];
    Ok(FormulaValue::Double(below + (above - below) * rank.fract()))
}

/// Returns the number at the zero-based index `index`.
pub(super) fn val(numbers: &[f64], index: f64) -> Result<FormulaValue, String> {
    let number = if index > -1.0 { numbers.get(index.trunc() as usize) } else { None };
    let out_of_range =
        || format!("the index {index} is out of range for a vector of length {}", numbers.len());
    number.map(|number| FormulaValue::Double(*number)).ok_or_else(out_of_range)
}
