//! Tests the worked examples of `autoscale.md` (§12), by number, and the limits that a formula must
//! not exceed.

use super::*;
use proptest::prelude::*;

/// 2024-01-17T12:00:00Z, a Wednesday.
const NOW: Timestamp = Timestamp(1_705_492_800_000);

/// A pool with `count` samples. `value` returns a variable's value for a sample index, where 0 is
/// the newest sample.
struct Fixture {
    targets: Targets,
    count: u64,
    value: fn(SampledMetric, u64) -> Option<f64>,
}

impl SampleSource for Fixture {
    fn of(&self, variable: SampledMetric) -> Vec<(Timestamp, f64)> {
        let at = |k: u64| Timestamp(NOW.0 - 15_000 - SAMPLE_INTERVAL_MS * k);
        (0..self.count).rev().filter_map(|k| Some((at(k), (self.value)(variable, k)?))).collect()
    }
}

/// A pool with an hour's history.
const A: Fixture = Fixture {
    targets: Targets { dedicated: 10, low_priority: 4 },
    count: 120,
    value: |variable, k| {
        Some(match variable {
            SampledMetric::ActiveTasks => {
                if k < 10 {
                    40.0
                } else {
                    20.0
                }
            }
            SampledMetric::RunningTasks => 8.0,
            SampledMetric::PendingTasks => {
                if k < 10 {
                    48.0
                } else {
                    28.0
                }
            }
            SampledMetric::CpuPercent => {
                if k < 20 {
                    0.8
                } else {
                    0.5
                }
            }
            SampledMetric::CurrentDedicatedNodes => 10.0,
            SampledMetric::CurrentLowPriorityNodes => 4.0,
            SampledMetric::PreemptedNodeCount => {
                if k < 2 {
                    3.0
                } else {
                    0.0
                }
            }
            SampledMetric::TaskSlotsPerNode => 4.0,
            _ => return None,
        })
    },
};

/// A new pool with only three samples.
const B: Fixture = Fixture {
    targets: Targets { dedicated: 1, low_priority: 0 },
    count: 3,
    value: |variable, _| {
        Some(match variable {
            SampledMetric::ActiveTasks | SampledMetric::PendingTasks => 5.0,
            SampledMetric::RunningTasks => 0.0,
            SampledMetric::CurrentDedicatedNodes | SampledMetric::TaskSlotsPerNode => 1.0,
            _ => return None,
        })
    },
};

/// A pool without samples.
const C: Fixture =
    Fixture { targets: Targets { dedicated: 0, low_priority: 0 }, count: 0, value: |_, _| None };

fn run(fixture: &Fixture, formula: &str) -> FormulaOutcome {
    let inputs = FormulaInputs { now: NOW, targets: fixture.targets, samples: fixture, seed: 7 };
    Formula::parse(formula).unwrap_or_else(|error| panic!("{formula}: {error}")).evaluate(&inputs)
}

fn short(results: &str) -> String {
    results
        .replace("$TargetDedicatedNodes", "TD")
        .replace("$TargetLowPriorityNodes", "TL")
        .replace("$NodeDeallocationOption", "ND")
}

/// The formula that examples 2 and 3 share.
const CAPPED: &str = "cap = 20; seen = $PendingTasks.GetSamplePercent(5 * TimeInterval_Minute); \
                      load = seen < 70 ? 1 : avg($PendingTasks.GetSample(5 * \
                      TimeInterval_Minute)); $TargetDedicatedNodes = min(cap, load / \
                      $TaskSlotsPerNode); $NodeDeallocationOption = taskcompletion;";

#[test]
fn worked_examples_that_come_to_something() {
    let examples = [
        (1, A, "$TargetDedicatedNodes = 3;", "TD=3;TL=4;ND=requeue"),
        (2, A, CAPPED, "TD=12;TL=4;ND=taskcompletion;cap=20;load=48;seen=100"),
        (3, B, CAPPED, "TD=1;TL=0;ND=taskcompletion;cap=20;load=1;seen=30"),
        (
            5,
            B,
            "$TargetDedicatedNodes = avg($ActiveTasks.GetSample(TimeInterval_Minute * 5));",
            "TD=5;TL=0;ND=requeue",
        ),
        (
            7,
            A,
            "spot = 14; $TargetDedicatedNodes = min(spot, $PreemptedNodeCount.GetSample(2 * \
             TimeInterval_Minute)); $TargetLowPriorityNodes = spot - $TargetDedicatedNodes;",
            "TD=0;TL=14;ND=requeue;spot=14",
        ),
        (
            8,
            A,
            "spot = 14; lost = max($PreemptedNodeCount.GetSample(2 * TimeInterval_Minute)); \
             $TargetDedicatedNodes = min(spot, lost); $TargetLowPriorityNodes = spot - \
             $TargetDedicatedNodes;",
            "TD=3;TL=11;ND=requeue;lost=3;spot=14",
        ),
        (
            9,
            A,
            "now = time(); busy = now.weekday >= 1 && now.weekday <= 5 && now.hour >= 8 && \
             now.hour < 18; $TargetDedicatedNodes = busy ? 20 : 2;",
            "TD=20;TL=4;ND=requeue;busy=1;now=2024-01-17T12:00:00.000Z",
        ),
        (
            10,
            A,
            "local = time(\"2024-01-21T03:00:00Z\") + (-6 * TimeInterval_Hour); wd = \
             local.weekday; h = local.hour; $TargetDedicatedNodes = wd >= 1 && wd <= 5 ? 20 : 3;",
            "TD=3;TL=4;ND=requeue;h=21;local=2024-01-20T21:00:00.000Z;wd=6",
        ),
        (
            11,
            A,
            "hot = avg($CPUPercent.GetSample(10 * TimeInterval_Minute, 80)) > 0.7; \
             $TargetDedicatedNodes = hot ? $CurrentDedicatedNodes * 1.25 : $CurrentDedicatedNodes;",
            "TD=12;TL=4;ND=requeue;hot=1",
        ),
        (
            12,
            A,
            "wait = max($ActiveTasks.GetSample(0 * TimeInterval_Minute, 2 * \
             TimeInterval_Minute)); before = avg($ActiveTasks.GetSample(10 * TimeInterval_Minute, \
             5 * TimeInterval_Minute)); $TargetLowPriorityNodes = wait > before ? 10 : 0;",
            "TD=10;TL=10;ND=requeue;before=20;wait=40",
        ),
        (
            13,
            A,
            "g = $ActiveTasks.GetSample(time(\"2024-01-17T11:50:00Z\"), \
             time(\"2024-01-17T11:55:00Z\"), 90); $TargetDedicatedNodes = avg(g) / len(g);",
            "TD=2;TL=4;ND=requeue;g=[20,20,20,20,20,20,20,20,20,20]",
        ),
        (
            14,
            A,
            "last = $ActiveTasks.GetSample(3); $TargetDedicatedNodes = sum(last) / len(last) > 30 \
             || 1 / 0 > 5 ? 4 : 2;",
            "TD=4;TL=4;ND=requeue;last=[40,40,40]",
        ),
        (
            15,
            C,
            "$TargetDedicatedNodes = max(0, $PendingTasks.GetSample(1));",
            "TD=0;TL=0;ND=requeue",
        ),
        (
            17,
            A,
            "v = [1, 2, 3] * 2; w = v + [1, 1, 1]; x = val(w, 2); $TargetDedicatedNodes = avg(v, \
             7) + x;",
            "TD=11;TL=4;ND=requeue;v=[2,4,6];w=[3,5,7];x=7",
        ),
        (
            19,
            A,
            "v = [4, 8, 15, 16, 23, 42]; p = percentile(v, 50); $TargetDedicatedNodes = round(p) \
             - floor(std(1, 3));",
            "TD=15;TL=4;ND=requeue;p=15.5;v=[4,8,15,16,23,42]",
        ),
        (
            20,
            A,
            "a = -2.5; b = round(a); c = ceil(a); d = floor(a); e = lg(8); f = log(1000); \
             $TargetDedicatedNodes = b + e + f;",
            "TD=3;TL=4;ND=requeue;a=-2.5;b=-3;c=-2;d=-3;e=3;f=3",
        ),
        (
            21,
            A,
            "$TargetDedicatedNodes = norm(3, 4) + range([9, 2], 4) + min(5) + len(1, [2, 3]) + \
             sum();",
            "TD=20;TL=4;ND=requeue",
        ),
        (
            22,
            A,
            "age = time() - $ActiveTasks.HistoryBeginTime(); $TargetDedicatedNodes = age > 30 * \
             TimeInterval_Minute ? 1 : 5;",
            "TD=1;TL=4;ND=requeue;age=PT59M45S",
        ),
        (
            23,
            A,
            "n = $ActiveTasks.Count(); s = $ActiveTasks.GetSamplePeriod(); full = n * s >= \
             TimeInterval_Hour; $TargetDedicatedNodes = full ? 6 : 1;",
            "TD=6;TL=4;ND=requeue;full=1;n=120;s=PT30S",
        ),
        (
            24,
            A,
            "born = time(\"2024-01-17T11:55:00Z\"); life = time() - born; $TargetDedicatedNodes = \
             life > 10 * TimeInterval_Minute ? (max($RunningTasks.GetSample(5 * \
             TimeInterval_Minute, 50), $ActiveTasks.GetSample(5 * TimeInterval_Minute, 50)) == 0 \
             ? 0 : $TargetDedicatedNodes) : 4;",
            "TD=4;TL=4;ND=requeue;born=2024-01-17T11:55:00.000Z;life=PT5M",
        ),
        (
            25,
            A,
            "idle = max($PendingTasks.GetSample(15 * TimeInterval_Minute)) == 0; \
             $TargetDedicatedNodes = idle ? 0 : $TargetDedicatedNodes;",
            "TD=10;TL=4;ND=requeue;idle=0",
        ),
        (
            26,
            A,
            "ramp = $CurrentDedicatedNodes + 2; need = ceil(max($PendingTasks.GetSample(5 * \
             TimeInterval_Minute)) / $TaskSlotsPerNode); $TargetDedicatedNodes = max(1, min(ramp, \
             need)); $TargetLowPriorityNodes = max(0, need - $TargetDedicatedNodes); \
             $NodeDeallocationOption = taskcompletion;",
            "TD=12;TL=0;ND=taskcompletion;need=12;ramp=12",
        ),
        (
            27,
            A,
            "$TargetDedicated = 9; $TargetDedicatedNodes = 2.9; $TargetLowPriority = -1;",
            "TD=2;TL=0;ND=requeue",
        ),
        (
            28,
            A,
            "$TargetDedicatedNodes = $CurrentDedicatedNodes * 1.1; half = 0.5; \
             $TargetLowPriorityNodes = half;",
            "TD=11;TL=0;ND=requeue;half=0.5",
        ),
        (
            29,
            A,
            "$TargetDedicatedNodes = 7; stop(); $TargetDedicatedNodes = 1;",
            "TD=7;TL=4;ND=requeue",
        ),
        (
            34,
            A,
            "$NodeDeallocationOption = $ActiveTasks > 30 ? taskcompletion : requeue;",
            "TD=10;TL=4;ND=taskcompletion",
        ),
        (
            35,
            A,
            "// weekend burst\nt0 = time(\"2024-01-20T00:00:00Z\");\n$TargetLowPriorityNodes = \
             t0.weekday > 5 ? 50 : 5; // Saturday is 6",
            "TD=10;TL=50;ND=requeue;t0=2024-01-20T00:00:00.000Z",
        ),
    ];
    for (number, fixture, formula, expected) in examples {
        let run = run(&fixture, formula);
        assert_eq!((run.error, short(&run.results).as_str()), (None, expected), "example {number}");
    }
}

#[test]
fn worked_examples_that_fail_change_nothing() {
    use RunErrorCode::{FormulaEvaluation, InsufficientSampleData};
    let examples = [
        (
            4,
            B,
            "q = avg($ActiveTasks.GetSample(TimeInterval_Minute * 5, 70)); $TargetDedicatedNodes \
             = q;",
            InsufficientSampleData,
            "Line 1, Col 9: Insufficient data from data set: $ActiveTasks wanted 70%, received 30%",
        ),
        (
            6,
            B,
            "$TargetDedicatedNodes = max($CPUPercent.GetSample(TimeInterval_Minute * 5));",
            InsufficientSampleData,
            "Line 1, Col 29: Insufficient data from data set: $CPUPercent wanted 10%, received 0%",
        ),
        (
            16,
            C,
            "$TargetDedicatedNodes = $PendingTasks.GetSample(1);",
            FormulaEvaluation,
            "Line 1, Col 1: ",
        ),
        (
            18,
            A,
            "v = [1, 2, 3] + [1, 2];",
            FormulaEvaluation,
            "Line 1, Col 5: vectors of different lengths (3 and 2)",
        ),
        (30, A, "$TargetDedicatedNodes = [1, 2];", FormulaEvaluation, "Line 1, Col 1: "),
        (
            31,
            A,
            "$something",
            FormulaEvaluation,
            "Line 1, Col 1: the variable `something` is used before it is assigned a value",
        ),
        (
            32,
            A,
            "$TargetDedicatedNodes = 5; $CurrentDedicatedNodes = 3;",
            FormulaEvaluation,
            "Line 1, Col 28: `$CurrentDedicatedNodes` cannot be assigned to",
        ),
    ];
    for (number, fixture, formula, code, detail) in examples {
        let run = run(&fixture, formula);
        let error = run.error.unwrap_or_else(|| panic!("example {number} went well"));
        assert_eq!(
            (error.code, error.detail.get(..detail.len())),
            (code, Some(detail)),
            "example {number}"
        );
        let Targets { dedicated, low_priority } = fixture.targets;
        assert_eq!(
            short(&run.results),
            format!("TD={dedicated};TL={low_priority};ND=requeue"),
            "example {number}"
        );
        assert_eq!(run.targets, fixture.targets, "example {number}");
    }
}

fn refused(formula: &str) -> String {
    match Formula::parse(formula) {
        Ok(_) => panic!("{formula}: was taken"),
        Err(error) => error.to_string(),
    }
}

#[test]
fn what_is_no_formula_is_refused_with_its_place() {
    let missing = "$TargetDedicatedNodes = 5 $TargetLowPriorityNodes = 2";
    assert_eq!(
        refused(missing),
        "Line 1, Col 27: found `$TargetLowPriorityNodes` where a `;` was expected"
    );
    for (formula, place) in [
        ("x = 5 % 2", "Line 1, Col 7"),
        ("x = 1;\ny = (2", "Line 2, Col 7"),
        ("x = 'a'", "Line 1, Col 5"),
        ("x = \"a\n\"", "Line 1, Col 5"),
        ("requeue = 5", "Line 1, Col 1"),
        ("TimeInterval_Minute = 5", "Line 1, Col 1"),
        ("5 = x", "Line 1, Col 1"),
        ("x = ", "Line 1, Col 5"),
        ("x = v[0]", "Line 1, Col 6"),
        ("/* no */ x = 1", "Line 1, Col 1"),
    ] {
        assert!(refused(formula).starts_with(place), "{formula}: {}", refused(formula));
    }
}

#[test]
fn a_pool_takes_less_than_a_trial() {
    for (formula, is_good) in [
        ("x = 1; stop()", true),
        ("$something", false),
        ("x = nothing(1)", false),
        ("x = percentile([1, 2])", false),
        ("x = true_ ? avg(median(1)) : 2", false),
        ("x = AVG(1)", true),
    ] {
        assert_eq!(Formula::parse(formula).unwrap().check().is_ok(), is_good, "{formula}");
    }
    assert!(Formula::parse(" ;; // nothing").unwrap().is_empty());
}

#[test]
fn length_and_number_of_statements_are_bounded() {
    let padded = |length: usize| format!("x=1//{}", "é".repeat(length - 5));
    assert!(Formula::parse(&padded(LENGTH_MAX)).is_ok());
    assert_eq!(
        Formula::parse(&padded(LENGTH_MAX + 1)).unwrap_err(),
        SyntaxError::TooLong(LENGTH_MAX + 1)
    );
    assert!(Formula::parse(&"x=1;".repeat(STATEMENTS_MAX)).is_ok());
    assert!(refused(&"x=1;".repeat(STATEMENTS_MAX + 1)).contains("more than 100 statements"));
}

#[test]
fn only_what_decides_is_evaluated() {
    let formula = "a = 0 && nowhere; b = 1 || nowhere; c = 1 ? 2 : nowhere; d = 0 ? nowhere : 0 ? \
                   nowhere : 3;";
    assert!(run(&A, formula).results.ends_with(";a=0;b=1;c=2;d=3"));
}

#[test]
fn names_of_the_service_are_known_in_any_case_and_variables_are_not() {
    let formula = "$targetDedicatedNodes = AVG($ACTIVETASKS.getsample(timeinterval_minute * 5)); \
                   $x = 1; X = x + 1;";
    let run = run(&A, formula);
    assert_eq!((run.error, short(&run.results).as_str()), (None, "TD=40;TL=4;ND=requeue;X=2;$x=1"));
}

#[test]
fn intervals_and_times_are_written_as_clients_read_them() {
    let formula = "a = TimeInterval_Zero; b = 36 * TimeInterval_Hour; \
                   c = -1 * TimeInterval_Millisecond; d = TimeInterval_Day; \
                   e = time(\"Wed, 17 Jan 2024 11:55:00 GMT\"); f = time(\"2024-01-17\"); \
                   g = (e - f) / 2; h = 1 / 0; i = -0.0;";
    let expected = "a=PT0S;b=P1DT12H;c=-PT0.001S;d=P1D;\
                    e=2024-01-17T11:55:00.000Z;f=2024-01-17T00:00:00.000Z;\
                    g=PT5H57M30S;h=Infinity;i=0";
    let run = run(&A, formula);
    assert_eq!((run.error, run.results.split_once("requeue;").unwrap().1), (None, expected));
    assert!(super::tests::run(&A, "x = time(\"2024-01-17T11:55:00.123456789Z\")").error.is_some());
}

#[test]
fn the_work_of_a_run_is_bounded() {
    let doubling = format!("v = [1, 2];{}", "v = vec(v, v);".repeat(90));
    let many = format!(
        "v = $ActiveTasks.GetSample(120);{}",
        format!("x = avg({});", "v,".repeat(1000) + "v").repeat(3)
    );
    let large = format!("v = [1, 2];{}$TargetDedicatedNodes = v;", "v = vec(v, v);".repeat(15));
    let negated = format!("{large}{}", format!("x = {}v;", "-".repeat(50)).repeat(3));
    let of_target = format!("{large}{}", "x = $TargetDedicatedNodes;".repeat(80));
    for (formula, fails) in [(&doubling, true), (&many, true), (&negated, true), (&of_target, true)]
    {
        let error = run(&A, formula).error;
        assert_eq!(
            error.is_some_and(|error| error.detail.contains("amount of computation")),
            fails,
            "{formula}"
        );
    }
}

#[test]
fn nested_calls_evaluate_their_argument_once() {
    let nested = |of: &str| format!("x = len({}{of}{})", "ceil(".repeat(50), ")".repeat(50));
    for (vector, length) in [("[1.5, 2]", "x=2"), ("[]", "x=0")] {
        let run = run(&A, &nested(vector));
        assert!(run.results.ends_with(length), "{run:?}");
    }
}

#[test]
fn what_is_told_of_a_run_is_bounded() {
    let long = "v = $ActiveTasks.GetSample(120) / 7; t = \"é\";";
    let copies: String = (0..90).map(|n| format!("v{n} = v; t{n} = t;")).take(49).collect();
    let run = run(&A, &format!("{long}{copies}"));
    assert!(run.error.is_none());
    assert!(
        run.results.ends_with(";…") && run.results.len() <= 16 * 1024 + ";…".len(),
        "{}",
        run.results.len()
    );
}

#[test]
fn neither_brackets_nor_rows_are_too_deep_for_the_stack() {
    let nested = |levels: usize| format!("x = {}1{}", "(".repeat(levels), ")".repeat(levels));
    assert!(run(&A, &nested(60)).error.is_none());
    assert!(refused(&nested(4_000)).contains("levels"));
    assert!(refused(&format!("x = {}1", "-".repeat(4_000))).contains("levels"));
    // Nested parentheses around chains of member accesses, as deep as the two can be combined.
    let members = |levels: usize| {
        "(".repeat(levels) + "time()" + &format!("{})", ".b".repeat(60)).repeat(levels)
    };
    assert!(
        run(&A, &format!("x = {}", members(60)))
            .error
            .unwrap()
            .detail
            .contains("has no member `b`")
    );
    assert!(run(&A, &format!("x = 1{}", "+1".repeat(4_000))).results.ends_with("x=4001"));
    assert!(run(&A, &format!("x = {}7", "0?1:".repeat(2_000))).results.ends_with("x=7"));
}

#[test]
fn samples_of_any_time_can_be_asked_for() {
    let far = "-1e30 * TimeInterval_Year";
    let formula = format!(
        "a = len($ActiveTasks.GetSample({far}, {far}, 0)); b = \
         $ActiveTasks.GetSamplePercent({far});"
    );
    let run = run(&A, &formula);
    assert_eq!((run.error, run.results.split_once("requeue;").unwrap().1), (None, "a=0;b=0"));
}

#[test]
fn chance_is_the_seeds() {
    let draw = |seed| {
        let inputs = FormulaInputs { now: NOW, targets: A.targets, samples: &A, seed };
        let run = Formula::parse(
            "a = rand(); b = rand(); $TargetDedicatedNodes = a < 1 && a >= 0 ? 1 : 0",
        )
        .unwrap();
        run.evaluate(&inputs)
    };
    assert_eq!(draw(1), draw(1));
    assert_ne!(draw(1).results, draw(2).results);
    assert_eq!(draw(1).targets.dedicated, 1);
}

proptest! {
    /// Any input gives a result that stays within the limits, and a second run gives the same
    /// result.
    #[test]
    fn any_text_is_answered(parts in proptest::collection::vec(proptest::sample::select(vec![
        "x", "$x", "=", ";", "1", "2.5", "1e308", "(", ")", "[", "]", ",", "?", ":",
        "+", "-", "*", "/", "<", "==", "!", "&&", "||", ".",
        "weekday", "GetSample", "$ActiveTasks", "$TargetDedicatedNodes", "avg", "val", "percentile",
        "time", "TimeInterval_Year", "\"2024-01-17\"", "requeue", "vec",
        "é", "\"", "//", "\n", "std",
    ]), 0..60)) {
        let text = parts.concat();
        if let Ok(formula) = Formula::parse(&text) {
            let inputs = FormulaInputs { now: NOW, targets: A.targets, samples: &A, seed: 1 };
            let run = formula.evaluate(&inputs);
            prop_assert!(run.error.is_none() || run.targets == A.targets);
            prop_assert_eq!(run, formula.evaluate(&inputs));
        }
    }
}
