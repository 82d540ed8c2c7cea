//! Makes the checks: each module runs its probes, and judges their answers.
//!
//! Machines are checked at the same time, but each runs only one task of the doctor at once. So one
//! free core is enough.

mod folder;
mod gpu;
mod limits;
mod mpi;
mod network;
mod people;
mod services;

use crate::Arguments;
use crate::machines::{Machine, Place};
use crate::probes::Probe;
use crate::probes::system::SystemFacts;
use crate::report::{Check, Finding, Outcome, Topic};
use crate::runner::{Identity, Job, NoAnswer, Runner};
use futures::future::join_all;
use lote_shared::clock;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::ops::RangeInclusive;

/// The most machines that are checked at once, and compared with each other.
const GROUP_MAX: usize = 32;

/// A machine on which the doctor's tasks run.
struct Target<'a> {
    runner: &'a Runner,
    machine: &'a Machine,
    place: &'a Place,
    findings: &'a Findings,
    system: SystemFacts,
    /// The caller's clock before and after the task that read `system`.
    asked_ms: RangeInclusive<u64>,
    /// Whether a task ran as the caller; `None` if the caller's tasks never do that here.
    as_person: Option<Result<(), NoAnswer>>,
}

#[derive(Default)]
struct Findings(RefCell<Vec<Finding>>);

impl Findings {
    fn add(&self, machine: &Machine, check: Check, outcome: Outcome) {
        self.0.borrow_mut().push(Finding { check, host: machine.name.clone(), outcome });
    }
}

impl Arguments {
    fn includes(&self, topic: Topic) -> bool {
        self.only.is_empty() || self.only.contains(&topic)
    }
}

pub async fn make_all(
    runner: &Runner,
    machines: &[Machine],
    arguments: &Arguments,
) -> Vec<Finding> {
    let findings = Findings::default();
    // A worker reports its faults even while its machine is full or drained.
    for machine in machines {
        for fault in &machine.member.faults {
            findings.add(machine, Check::Worker, judge_fault(&fault.message, fault.is_fatal));
        }
    }

    // Groups of equal size leave no machine without a partner.
    let groups = machines.len().div_ceil(GROUP_MAX).max(1);
    for group in machines.chunks(machines.len().div_ceil(groups).max(1)) {
        runner.begin_group();
        let reached =
            join_all(group.iter().map(|machine| Target::reach(runner, machine, &findings))).await;
        let targets: Vec<Target> = reached.into_iter().flatten().collect();

        compare_machines(&targets, arguments).await;
        join_all(targets.iter().map(|target| check_machine(target, arguments))).await;
    }
    findings.0.into_inner()
}

/// A worker's message ends with the remedy, after a semicolon.
fn judge_fault(message: &str, is_fatal: bool) -> Outcome {
    let (cause, remedy) = message.rsplit_once("; ").unwrap_or((message, "read the worker's log"));
    if is_fatal { Outcome::failed(cause, remedy) } else { Outcome::warning(cause, remedy) }
}

async fn compare_machines(targets: &[Target<'_>], arguments: &Arguments) {
    let with_tasks = async {
        if arguments.includes(Topic::Network) {
            network::check(targets).await;
        }
        if arguments.includes(Topic::People) {
            people::check(targets).await;
        }
        if arguments.includes(Topic::Mpi) {
            mpi::check(targets).await;
        }
    };
    let without_tasks = async {
        if arguments.includes(Topic::Folder) {
            folder::check_sharing(targets).await;
        }
    };

    tokio::join!(with_tasks, without_tasks);
}

async fn check_machine(target: &Target<'_>, arguments: &Arguments) {
    if target.machine.member.faults.is_empty() {
        target.record(
            Check::Worker,
            Outcome::passed("the worker reports no fault of its machine or GPU driver"),
        );
    }

    if arguments.includes(Topic::Services) {
        services::check(target).await;
    }
    if let Some(mail) = &arguments.mail {
        target.record(Check::Mail, services::send_mail(target, mail).await);
    }
    if arguments.includes(Topic::Limits) {
        target.record(Check::MemoryLimit, limits::check(target).await);
    }
    if arguments.includes(Topic::Folder) {
        target.record(Check::Snapshot, folder::check_snapshot(target).await);
    }

    // GPUs come last, because a driver in trouble can take all the remaining time.
    if arguments.includes(Topic::Gpu) {
        gpu::check(target).await;
    }
}

impl<'a> Target<'a> {
    /// Runs a first task under each identity, and records the outcome. Returns `None` if no task
    /// runs.
    async fn reach(
        runner: &'a Runner,
        machine: &'a Machine,
        findings: &'a Findings,
    ) -> Option<Target<'a>> {
        let record = |outcome| findings.add(machine, Check::Tasks, outcome);
        let place = machine.place.as_ref().map_err(|why| record(Outcome::not_made(why))).ok()?;
        let ask = async |identity| {
            runner.ask::<SystemFacts>(&Job::new(place, identity, &Probe::System)).await
        };

        let before_ms = clock::wall().0;
        let system = ask(Identity::Default).await.map_err(|reason| record(reason.into())).ok()?;
        let asked_ms = before_ms..=clock::wall().0;

        let mut as_person = None;
        if machine.serves_people && runner.person(Identity::Person).is_some() {
            as_person = Some(ask(Identity::Person).await.map(drop));
        }

        let versions = format!("Lote {}, Linux {}", machine.software, system.kernel);
        record(match &as_person {
            None => Outcome::passed(format!("tasks run as the default user ({versions})")),
            Some(Ok(())) => {
                Outcome::passed(format!("tasks run as you and as the default user ({versions})"))
            }
            Some(Err(reason)) => {
                Outcome::from(reason.clone()).with_context(Identity::Person.phrase())
            }
        });
        Some(Target { runner, machine, place, findings, system, asked_ms, as_person })
    }

    /// The identity of the caller's usual jobs, if that works here.
    fn identity(&self) -> Identity {
        if matches!(self.as_person, Some(Ok(()))) { Identity::Person } else { Identity::Default }
    }

    fn identities(&self) -> Vec<Identity> {
        let mut identities = vec![self.identity(), Identity::Default];
        identities.dedup();
        identities
    }

    fn job(&self, probe: &Probe) -> Job {
        Job::new(self.place, self.identity(), probe)
    }

    fn record(&self, check: Check, outcome: Outcome) {
        self.findings.add(self.machine, check, outcome);
    }

    /// Runs the job. Without an answer, records the reason for each of the checks that needed it.
    async fn ask_for<T: DeserializeOwned>(&self, checks: &[Check], job: Job) -> Option<T> {
        let answer = self.runner.ask(&job).await;
        if let Err(reason) = &answer {
            checks.iter().for_each(|check| self.record(*check, reason.clone().into()));
        }
        answer.ok()
    }
}

/// Runs a job on each machine, and returns the answers that came.
async fn ask_all<'a, T: DeserializeOwned>(
    targets: &'a [Target<'a>],
    checks: &[Check],
    job: impl Fn(&Target) -> Job,
) -> Vec<(&'a Target<'a>, T)> {
    let answers = join_all(targets.iter().map(|target| target.ask_for(checks, job(target)))).await;
    targets.iter().zip(answers).filter_map(|(target, answer)| Some((target, answer?))).collect()
}

/// Rounds a short time up, so that sound machines share a line of the report.
fn within(time: std::time::Duration) -> String {
    format!("within {} s", time.as_secs() + 1)
}
