//! The tests of `tests/cluster`: several hosts as network namespaces, and everything that can go wrong between them.
//!
//! They need root, `ip` and `tc`. The tests find out themselves what the machine lacks, and leave a note for the summary.

use crate::clients;
use crate::pytest::Pytest;
use crate::steps::Steps;
use crate::workspace::root;

/// Runs the tests one at a time, because they measure how soon a lost host is noticed. `tests` names some, or is empty for all;
/// `more` goes to pytest.
pub fn run(steps: &mut Steps, tests: &[String], more: &[String]) {
    if let Some(python) = clients::python(steps, clients::OLDEST) {
        Pytest::new(python, root().join("tests/cluster")).more(more).run(steps, "cluster", tests);
    }
}
