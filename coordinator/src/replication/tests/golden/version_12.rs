//! The history for the log `version-12/new`: the raise to version 12, and the commands, rows and
//! rules that this version added.

mod folders;
mod gangs;
mod hosts;
mod jobs;
mod lab;
mod maintenance;
mod scheduling;

use lab::{Lab, cores, preemptible};
use lote_core::state::invariants::InvariantChecker;
use lote_core::state::keys::StoreTable;
use lote_core::state::preemption::RUN_BEFORE_PREEMPTION_MS;
use lote_core::state::testing::*;
use lote_core::state::{Action, ClusterVersion, RefusalCode, keys};
use lote_types::model::*;
use lote_types::spec::PoolRulesPatch;

/// These parts run before and after the raise, so that the log holds both sides of each rule.
const CHANGED_RULES: &[fn(&mut World)] = &[
    folders::storage_quota,
    gangs::confirmed_exit,
    gangs::silent_host,
    gangs::missing_folder,
    gangs::failed_subtask,
    hosts::gained_cores,
    jobs::eligible,
    jobs::growth,
    jobs::failures_without_line,
    scheduling::overdue_by_priority,
    scheduling::overdue_while_served,
    scheduling::successors,
    maintenance::host_history,
    maintenance::departed_node,
];

const ADDITIONS: &[fn(&mut World)] = &[
    folders::results,
    gangs::lost_subtask,
    gangs::unsaved_files,
    gangs::cancelled_exit,
    gangs::division,
    hosts::health,
    hosts::prolog_of_host,
    hosts::prolog_of_owner,
    jobs::changed_fault_rules,
    jobs::restore,
    jobs::schedules,
    scheduling::new_fields,
    scheduling::lending,
    scheduling::idle_gpus,
    maintenance::full_history,
    maintenance::reboot,
    maintenance::failed_reboot,
    maintenance::survey,
    maintenance::backup,
    maintenance::trust_token,
    maintenance::disturbed_reboots,
];

/// Some commands are refused on purpose: a build that accepts one of them comes to another state.
pub fn history() -> World {
    let mut w = World::unsaid();
    w.ok(Action::VersionRaise { to: ClusterVersion::V11, witnesses: Vec::new() });

    for part in [CHANGED_RULES, &[raise], CHANGED_RULES, ADDITIONS].concat() {
        w.pass_ms(1_000);
        w.take_events();
        part(&mut w);
        check(&w);
    }
    w
}

/// Checks the invariants, and that the rows hold the whole state.
#[track_caller]
fn check(w: &World) {
    InvariantChecker::every_step().check(&w.cluster).unwrap();
    assert_eq!(w.reload().digest(), w.cluster.digest());
}

fn is_raised(w: &World) -> bool {
    w.cluster.version() >= ClusterVersion::V12
}

fn count_rows(w: &World, table: StoreTable) -> usize {
    w.rows.keys().filter(|key| keys::split(key).is_some_and(|(_, found, _)| found == table)).count()
}

/// Two jobs run across the raise. The preemptible job keeps its old rules, and the multi-node job
/// ends by the new ones.
fn raise(w: &mut World) {
    let (lab, [node, first, second]) = Lab::new(w, "raise");
    let wide = gangs::add(w, lab.spec("wide", cores(2)));
    gangs::run(w, wide, [first, second]);
    let old = lab.task(w, "old", preemptible(2));
    let across = w.run(node, old);

    let hold = Action::RestoredJobs { jobs: vec![w.record(old).job], are_held: true };
    assert_eq!(code(w.act(hold)), RefusalCode::OperationInvalidForCurrentState);
    w.ok(Action::VersionRaise { to: ClusterVersion::V12, witnesses: Vec::new() });
    assert!(w.rows.contains_key(&keys::last_job_before_lending()[..]));

    lab.set_rules(w, PoolRulesPatch { lends: Some(true), ..PoolRulesPatch::default() });
    scheduling::limit_cores(w, Some(2));
    let beyond_limit = w.task(&lab.job("old"), "beyond-limit");
    assert!(w.assign(node, &[beyond_limit]).is_empty(), "an old job does not borrow");
    scheduling::limit_cores(w, None);

    let new = lab.task(w, "new", preemptible(2));
    let attempts = vec![across, w.run(node, new)];
    w.pass_ms(RUN_BEFORE_PREEMPTION_MS);
    let later = lab.task(w, "later", cores(4));
    w.ok(Action::MakeRoom { job: w.record(later).job, attempts });
    w.obey();
    assert_eq!(
        [old, new].map(|task| w.cluster.restart_cause(task)),
        [None, Some(RestartCause::Preempted)]
    );

    gangs::end_command(w, wide, exited(0));
    assert!(w.cluster.is_exit_unconfirmed(wide));
    w.obey();
    assert_eq!(w.record(wide).state(), TaskState::Completed);
}
