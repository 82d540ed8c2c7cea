//! Which borrowing task is beyond its owner's limit, and to whom it gives way.

use super::is_raised;
use super::lab::{Lab, cores, submit};
use lote_core::state::Action;
use lote_core::state::preemption::RUN_BEFORE_PREEMPTION_MS;
use lote_core::state::testing::*;
use lote_types::model::*;
use lote_types::spec::{JobSpec, PoolRulesPatch};

fn preemptible(count: u32) -> TaskResources {
    TaskResources { is_preemptible: true, ..cores(count) }
}

/// One user runs two borrowing tasks, of which only one fits into the limit. The second has the
/// higher priority. Returns which of them are preempted for another user's job of low priority.
fn preempted_for(w: &mut World, name: &str, demand: TaskResources) -> [bool; 2] {
    let (lab, [node]) = Lab::new(w, name);
    lab.set_rules(w, PoolRulesPatch { lends: Some(true), ..PoolRulesPatch::default() });
    w.ok(Action::LimitEach { name: "cores".to_owned(), each: Some(2) });

    let tasks = [("first", 10), ("second", 20)].map(|(name, priority)| {
        submit(w, JobSpec { priority, ..lab.spec_of("first", name, preemptible(2)) })
    });
    let attempts = tasks.map(|task| w.run(node, task)).to_vec();

    w.pass_ms(RUN_BEFORE_PREEMPTION_MS);
    let waits = lab.task(w, "waits", demand);
    w.ok(Action::MakeRoom { job: w.record(waits).job, attempts });
    w.obey();

    w.ok(Action::LimitEach { name: "cores".to_owned(), each: None });
    tasks.map(|task| w.cluster.restart_cause(task) == Some(RestartCause::Preempted))
}

/// After the raise, borrowers fill the limit by priority instead of in the order of submission.
pub fn order_within_limit(w: &mut World) {
    let preempted = preempted_for(w, "order", cores(2));
    assert_eq!(preempted, [is_raised(w), !is_raised(w)]);
}

/// After the raise, a task beyond the limit also gives way to another user's borrower.
pub fn waiting_borrower(w: &mut World) {
    let preempted = preempted_for(w, "borrower", preemptible(2));
    assert_eq!(preempted, [is_raised(w), false]);
}
