//! Runs the tests of `tests/cluster`, which inject faults between hosts made of network namespaces.
//!
//! The tests need root, `ip` and `tc`. Without those they are skipped.

use crate::clients;
use crate::pytest::Pytest;
use crate::steps::Steps;
use crate::workspace::root;

/// Runs the tests one at a time, because some measure how soon a lost host is noticed. An empty
/// `tests` selects all tests; `extra_args` goes to pytest.
pub fn run_alone(steps: &mut Steps, tests: &[&str], extra_args: &[String]) {
    if let Some(pytest) = pytest(steps) {
        pytest.more(extra_args).run(steps, "cluster", &to_strings(tests));
    }
}

/// Runs several files at a time. Each test has its own namespaces, so they share only the cores.
pub fn run_side_by_side(steps: &mut Steps, tests: &[&str]) {
    if let Some(pytest) = pytest(steps) {
        pytest.parallel("loadfile").run(steps, "cluster, side by side", &to_strings(tests));
    }
}

pub fn pytest(steps: &mut Steps) -> Option<Pytest> {
    let python = clients::python(steps, clients::OLDEST)?;
    Some(Pytest::new(python, root().join("tests/cluster")))
}

fn to_strings(tests: &[&str]) -> Vec<String> {
    tests.iter().map(|test| (*test).to_owned()).collect()
}
