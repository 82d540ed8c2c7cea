//! Autoscale formulas: every run is fast, its results text is a formula that gives the same
//! results, and arithmetic matches `f64`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_core::autoscale::{
    Formula, FormulaInputs, FormulaOutcome, LENGTH_MAX, SAMPLE_INTERVAL_MS, SampleSource,
    SampledMetric, Targets,
};
use lote_fuzz::{bounded, within};
use lote_types::model::Timestamp;
use std::time::Duration;

const NOW: Timestamp = Timestamp(1_705_492_800_000);

/// A history with this number of samples for every variable.
struct History(u64);

impl SampleSource for History {
    fn of(&self, _: SampledMetric) -> Vec<(Timestamp, f64)> {
        (1..=self.0)
            .rev()
            .map(|k| (Timestamp(NOW.0 - SAMPLE_INTERVAL_MS * k), (k % 7) as f64))
            .collect()
    }
}

fn run(formula: &Formula, samples: &History) -> FormulaOutcome {
    let targets = Targets { dedicated: 3, low_priority: 1 };
    let inputs = FormulaInputs { now: NOW, targets, samples, seed: 7 };
    let run = within(Duration::from_millis(500), 128 << 20, || formula.evaluate(&inputs));
    assert!(run.error.is_none() || run.targets == targets);
    run
}

fuzz_target!(|text: &str| {
    calculates(text.as_bytes());
    let Ok(formula) = bounded(text.len(), || Formula::parse(text)) else { return };
    let _ = bounded(text.len(), || formula.check());
    for samples in [History(0), History(2_880)] {
        let found = run(&formula, &samples);
        let of_pool: Vec<&str> = found.results.split(';').take(3).collect();
        let again =
            run(&Formula::parse(&of_pool.join(";")).expect("its results are a formula"), &samples);
        assert_eq!((again.targets, again.option, again.error), (found.targets, found.option, None));
        let spaced = format!(" // a remark\n{text}\n;");
        if spaced.chars().count() <= LENGTH_MAX {
            let spaced =
                run(&Formula::parse(&spaced).expect("blanks and remarks mean nothing"), &samples);
            assert_eq!((spaced.targets, spaced.results), (found.targets, found.results));
        }
    }
});

/// A subexpression: its text, its value, and its precedence.
type Part = (String, f64, u8);

/// Builds an arithmetic expression with minimal parentheses from these bytes, and checks its value.
fn calculates(bytes: &[u8]) {
    let mut parts: Vec<Part> = vec![("2".to_owned(), 2.0, 8)];
    for byte in bytes.iter().take(50) {
        let (operator, rank, calculate): (&str, u8, fn(f64, f64) -> f64) = match byte % 24 {
            0 => ("||", 1, |a, b| f64::from(a != 0.0 || b != 0.0)),
            1 => ("&&", 2, |a, b| f64::from(a != 0.0 && b != 0.0)),
            2 => ("==", 3, |a, b| f64::from(a == b)),
            3 => ("!=", 3, |a, b| f64::from(a != b)),
            4 => ("<", 4, |a, b| f64::from(a < b)),
            5 => ("<=", 4, |a, b| f64::from(a <= b)),
            6 => (">", 4, |a, b| f64::from(a > b)),
            7 => (">=", 4, |a, b| f64::from(a >= b)),
            8 | 9 => ("+", 5, |a, b| a + b),
            10 | 11 => ("-", 5, |a, b| a - b),
            12 | 13 => ("*", 6, |a, b| a * b),
            14 => ("/", 6, |a, b| a / b),
            15 | 16 => {
                let (text, value, rank) = parts.pop().expect("there is always one");
                let text = format!("-{}", bracketed(text, rank, 7));
                parts.push((text, -value, 7));
                continue;
            }
            17 if parts.len() > 2 => {
                let mut take = || parts.pop().expect("there are three");
                let otherwise = take();
                let then = take();
                let when = take();
                let text = format!("{}?{}:{}", bracketed(when.0, when.2, 1), then.0, otherwise.0);
                parts.push((text, if when.1 != 0.0 { then.1 } else { otherwise.1 }, 0));
                continue;
            }
            _ => {
                let number = f64::from(*byte) / 16.0;
                parts.push((number.to_string(), number, 8));
                continue;
            }
        };
        if parts.len() > 1 {
            let right = parts.pop().expect("there are two");
            let left = parts.pop().expect("there are two");
            let of_left = bracketed(left.0, left.2, rank);
            let of_right = bracketed(right.0, right.2, rank + 1);
            parts.push((
                format!("{of_left}{operator}{of_right}"),
                calculate(left.1, right.1),
                rank,
            ));
        }
    }
    let (text, expected, _) = parts.pop().expect("there is always one");
    let results = run(&Formula::parse(&format!("x={text}")).expect(&text), &History(0)).results;
    let found: f64 =
        results.rsplit_once("x=").and_then(|(_, number)| number.parse().ok()).expect(&results);
    assert!(
        found == expected || found.is_nan() && expected.is_nan(),
        "{text} is {expected}, not {found}"
    );
}

fn bracketed(text: String, rank: u8, wanted: u8) -> String {
    if rank < wanted { format!("({text})") } else { text }
}
