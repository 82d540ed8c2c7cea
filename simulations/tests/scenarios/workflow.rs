//! The scenario `workflow` does what the README's workflow does.

use lote_simulations::{Scenario, SimulationOptions, run, run_with};
use parking_lot::Mutex;
use std::sync::Arc;

/// The commands in the log of a real cluster after the README's workflow, from `lote up` to `lote
/// down`.
const README_COMMANDS: &str = "AccountAdd ApplicationChange Assign Blob(ContainerCreate Blob(Put \
    By CoordinatorFounded HostBoot HostCondition HostJoined HostSurvey HostUnknown JobsMake \
    MemberAdmit NodeGone NodeGrant NodeReport Output PoolAdd PoolDelete PoolsSampled Report \
    VersionRaise";
/// The commands of longer runs, larger jobs, retries, cancellations and deletions.
const FURTHER_COMMANDS: &str = "Blob(ContainerDelete Blob(Sweep Continue Facts HostLoad JobDelete \
    JobPatch JobTerminate PoolWoken Storing TaskReactivate TasksAdd";

fn scenario() -> Scenario {
    Scenario::named("workflow").expect("it is built in")
}

#[test]
fn every_command_of_the_readme_is_applied() {
    let names = README_COMMANDS.split(' ').chain(FURTHER_COMMANDS.split(' '));
    let missing: Vec<_> = names.map(|name| format!("action: {name}")).collect();
    let missing = Arc::new(Mutex::new(missing));

    for seed in 1..=100 {
        let unseen = Arc::clone(&missing);
        let options = SimulationOptions {
            listener: Some(Box::new(move |line| {
                if line.kind == "applied" {
                    unseen.lock().retain(|command| !line.detail.contains(command));
                }
            })),
            ..SimulationOptions::default()
        };

        run_with(&scenario(), seed, options);
        if missing.lock().is_empty() {
            return;
        }
    }
    panic!("never applied: {:?}", missing.lock());
}

#[test]
fn hints_and_the_shortcuts_of_short_tasks_are_used() {
    let missing = Arc::new(Mutex::new(vec!["hint-fetched", "hint-aborted", "small-results"]));
    for seed in 1..=100 {
        let unseen = Arc::clone(&missing);
        let options = SimulationOptions {
            listener: Some(Box::new(move |line| unseen.lock().retain(|kind| line.kind != *kind))),
            ..SimulationOptions::default()
        };

        run_with(&scenario(), seed, options);
        if missing.lock().is_empty() {
            return;
        }
    }
    panic!("never seen: {:?}", missing.lock());
}

#[test]
fn a_seed_gives_the_same_report_with_the_deleted_tasks() {
    let report = run(&scenario(), 2);
    assert_eq!(report, run(&scenario(), 2));
    assert!(report.tasks >= 2 && report.series.took.count >= 2, "{report}");
}

#[test]
fn a_setting_that_the_workflow_would_ignore_is_refused() {
    let text = include_str!("../../scenarios/workflow.toml");
    let change = ("job.depends_on".to_owned(), "2".to_owned());
    let error = Scenario::parse_with(text, &[change]).unwrap_err();
    assert_eq!(error.to_string(), "`job.depends_on` cannot be used with `workflow`");
}
