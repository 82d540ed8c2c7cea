//! Runs the tests of `tests/cluster`, which inject faults between hosts made of network namespaces.
//!
//! The tests need root, `ip` and `tc`. They detect missing prerequisites themselves, and leave a note for the summary.

use crate::clients;
use crate::pytest::Pytest;
use crate::steps::Steps;
use crate::workspace::root;

/// Runs the tests one at a time, because they measure how soon a lost host is noticed. An empty `tests` selects all tests; `more` goes to
/// pytest.
pub fn run(steps: &mut Steps, tests: &[String], more: &[String]) {
    if let Some(python) = clients::python(steps, clients::OLDEST) {
        Pytest::new(python, root().join("tests/cluster")).more(more).run(steps, "cluster", tests);
    }
}
