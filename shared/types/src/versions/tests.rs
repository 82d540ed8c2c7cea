//! Tests of the conversions. The recorded logs check the bytes of stored forms;
//! `cargo xtask test released` checks those of messages.

use super::host::{HostMessage, LeaderMessage};
use super::job::ScheduleSpec;
use super::task::TaskSpec;
use crate::model::*;
use crate::protocol::host::{self as today, AttemptRole};
use crate::spec;
use crate::spec::tests::{container, full_schedule, full_task, plain_task};

const NODE: NodeKey = NodeKey(1);
const ATTEMPT: AttemptRef = AttemptRef { task: TaskKey(2), attempt: Attempt(3) };

fn host(is_first_release: bool) -> HostCapacity {
    let machine = Machine { id: "m".into(), has: Resources::default() };
    let labels = if is_first_release { Vec::new() } else { vec![machine.label()] };
    HostCapacity { cores: 1, memory_mib: 1, disk_mib: 1, labels }
}

#[test]
fn the_released_forms_hold_every_member_that_the_releases_had() {
    let (task, extras) = TaskSpec::split(full_task());
    assert_eq!(task.join(extras), full_task());
    let (schedule, extras) = ScheduleSpec::split(full_schedule());
    assert_eq!(schedule.join(extras), full_schedule());
}

#[test]
fn a_released_host_gets_the_shortest_message_that_holds_its_tasks() {
    let share =
        Grant { resources: Resources { cores: 2, ..Resources::default() }, ..Grant::default() };
    let cases = [
        (AttemptRole::Whole, Grant::default(), "Chunk"),
        (AttemptRole::Application, Grant::default(), "Parts"),
        (AttemptRole::Whole, share, "Granted"),
    ];
    for (part, grant, expected) in cases {
        let launch = today::TaskLaunch {
            attempt: ATTEMPT,
            job: 0,
            slots: 1,
            wall_clock_ms: Some(1),
            retention_ms: None,
            last_try: true,
            part,
            grant,
            spec: spec::TaskSpec { container: Some(container()), ..plain_task() },
        };
        let run = today::LeaderMessage::Run(today::TaskChunk {
            node: NODE,
            jobs: Vec::new(),
            tasks: vec![launch],
        });
        let released = LeaderMessage::for_host(run.clone(), &host(false)).unwrap();
        assert!(format!("{released:?}").starts_with(expected), "{released:?}");
        assert_eq!(released.into_today(), Some(run));
    }
}

#[test]
fn the_first_release_gets_nothing_that_it_cannot_decode() {
    let trust = || today::LeaderMessage::Trust("certificate".into());
    assert_eq!(LeaderMessage::for_host(trust(), &host(true)), None);
    assert!(LeaderMessage::for_host(trust(), &host(false)).is_some());
    assert!(!LeaderMessage::requests_for_facts(&host(true)).contains(&LeaderMessage::TellFailures));
    assert!(LeaderMessage::requests_for_facts(&host(false)).contains(&LeaderMessage::TellFailures));
}

#[test]
fn a_released_leader_gets_one_message_for_each_kind_of_fact_that_it_knows() {
    let usage = Usage { user_ms: 5, ..Usage::default() };
    let facts = ReportedAttemptDetails {
        usage: Some(usage),
        peak_mib: Some(7),
        ..ReportedAttemptDetails::of_others("{}".into())
    };
    let message = today::HostMessage::Facts { node: NODE, attempts: vec![(ATTEMPT, facts)] };
    let used = HostMessage::Used { node: NODE, attempts: vec![(ATTEMPT, usage)] };
    let peaked = HostMessage::Peaked { node: NODE, attempts: vec![(ATTEMPT, 7)] };
    assert_eq!(HostMessage::for_leader(message.clone(), true), [used.clone(), peaked]);
    assert_eq!(HostMessage::for_leader(message, false), [used]);
    assert_eq!(HostMessage::for_leader(today::HostMessage::Load(MachineLoad::default()), true), []);
}
