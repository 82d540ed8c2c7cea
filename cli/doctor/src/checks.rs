//! Runs the checks: each module runs its probes, and judges their answers.
//!
//! Machines are checked at the same time, but each runs only one task of the doctor at once. So one
//! free core is enough.

pub mod cluster_status;
mod gpu;
mod machine_setup;
mod memory_limit;
mod mpi;
mod network;
mod scripts;
mod shared_folder;
mod user_ids;
mod writable_folders;

use crate::DoctorArguments;
use crate::find_machines::{CheckedMachine, PoolPlacement};
use crate::probe_jobs::{ProbeError, ProbeIdentity, ProbeJob, ProbeRunner};
use crate::probe_programs::Probe;
use crate::probe_programs::machine_survey::SystemProbeResult;
use crate::report::{CheckOutcome, DoctorCheck, Finding, Topic};
use clap::ValueEnum;
use futures::future::join_all;
use lote_shared::clock;
use serde::de::DeserializeOwned;
use std::cell::{OnceCell, RefCell};
use std::ops::RangeInclusive;
use std::path::PathBuf;

/// The most machines that are checked at once, and compared with each other.
const GROUP_SIZE_MAX: usize = 32;

/// A machine on which the doctor's tasks run.
struct CheckTarget<'a> {
    runner: &'a ProbeRunner,
    machine: &'a CheckedMachine,
    placement: &'a PoolPlacement,
    findings: &'a Findings,
    system: SystemProbeResult,
    /// The caller's clock before and after the task that read `system`.
    probe_window_ms: RangeInclusive<u64>,
    /// Whether a task ran as the caller; `None` if the caller's tasks never do that here.
    as_person: Option<Result<(), ProbeError>>,
    /// The caller's current folder, if the machine has it and runs tasks as the caller.
    own_folder: OnceCell<PathBuf>,
}

#[derive(Default)]
struct Findings(RefCell<Vec<Finding>>);

impl Findings {
    fn add(&self, machine: &CheckedMachine, check: DoctorCheck, outcome: CheckOutcome) {
        let host = machine.name.clone();
        self.0.borrow_mut().push(Finding { check, host, outcome, is_listed: true });
    }

    /// Records the checks that a machine without tasks misses, so that the report counts them.
    fn skip_all(&self, machine: &CheckedMachine, arguments: &DoctorArguments) {
        let topics = Topic::value_variants().iter().filter(|topic| arguments.includes(**topic));
        let checks = topics.flat_map(|topic| topic.checks()).copied();
        let mail = arguments.mail.as_ref().map(|_| DoctorCheck::Mail);

        self.0.borrow_mut().extend(checks.chain(mail).map(|check| Finding {
            check,
            host: machine.name.clone(),
            outcome: CheckOutcome::skipped("no task ran on the machine"),
            is_listed: false,
        }));
    }
}

impl DoctorArguments {
    fn includes(&self, topic: Topic) -> bool {
        self.only.is_empty() || self.only.contains(&topic)
    }
}

pub async fn run_all(
    runner: &ProbeRunner,
    machines: &[CheckedMachine],
    arguments: &DoctorArguments,
) -> Vec<Finding> {
    let findings = Findings::default();
    // A worker reports its faults even while its machine is full or drained.
    for machine in machines {
        for fault in &machine.member.faults {
            findings.add(machine, DoctorCheck::Worker, judge_fault(&fault.message, fault.is_fatal));
        }
    }

    // Groups of equal size leave no machine without a partner.
    let groups = machines.len().div_ceil(GROUP_SIZE_MAX).max(1);
    for group in machines.chunks(machines.len().div_ceil(groups).max(1)) {
        runner.begin_group();
        let reached =
            join_all(group.iter().map(|machine| CheckTarget::connect(runner, machine, &findings)))
                .await;
        for (machine, _) in group.iter().zip(&reached).filter(|(_, target)| target.is_none()) {
            findings.skip_all(machine, arguments);
        }
        let targets: Vec<CheckTarget> = reached.into_iter().flatten().collect();

        compare_machines(&targets, arguments).await;
        join_all(targets.iter().map(|target| check_machine(target, arguments))).await;
    }
    findings.0.into_inner()
}

/// A worker's message ends with the remedy, after a semicolon.
fn judge_fault(message: &str, is_fatal: bool) -> CheckOutcome {
    let (cause, remedy) = message.rsplit_once("; ").unwrap_or((message, "check the worker's log"));
    if is_fatal {
        CheckOutcome::failed(cause, remedy)
    } else {
        CheckOutcome::warning(cause, remedy)
    }
}

async fn compare_machines(targets: &[CheckTarget<'_>], arguments: &DoctorArguments) {
    let with_tasks = async {
        if arguments.includes(Topic::Network) {
            network::check(targets).await;
        }
        if arguments.includes(Topic::People) {
            user_ids::check(targets).await;
        }
        if arguments.includes(Topic::Mpi) {
            mpi::check(targets).await;
        }
    };
    let without_tasks = async {
        if arguments.includes(Topic::Folder) {
            shared_folder::check_sharing(targets).await;
        }
    };

    tokio::join!(with_tasks, without_tasks);
}

async fn check_machine(target: &CheckTarget<'_>, arguments: &DoctorArguments) {
    if target.machine.member.faults.is_empty() {
        target.record(
            DoctorCheck::Worker,
            CheckOutcome::passed("the worker reports no problem with its machine or GPU driver"),
        );
    }

    if arguments.includes(Topic::Network) {
        target.record(DoctorCheck::Coordinator, network::check_coordinator(target).await);
    }
    if arguments.includes(Topic::Services) {
        machine_setup::check(target).await;
    }
    if let Some(mail) = &arguments.mail {
        target.record(DoctorCheck::Mail, machine_setup::send_mail(target, mail).await);
    }
    if arguments.includes(Topic::Limits) {
        target.record(DoctorCheck::MemoryLimit, memory_limit::check(target).await);
    }
    if arguments.includes(Topic::Folder) {
        target.record(DoctorCheck::Write, writable_folders::check(target).await);
        target.record(DoctorCheck::Script, scripts::check(target).await);
        target.record(DoctorCheck::Snapshot, shared_folder::check_snapshot(target).await);
        target.record(DoctorCheck::Observe, check_observation(target));
    }

    // GPUs come last, because a driver in trouble can take all the remaining time.
    if arguments.includes(Topic::Gpu) {
        gpu::check(target).await;
    }
}

fn check_observation(target: &CheckTarget<'_>) -> CheckOutcome {
    match &target.system.tracing_obstacle {
        None => CheckOutcome::passed("`lote make` can observe which files a task reads"),
        Some(reason) => CheckOutcome::warning(
            format!(
                "`lote make` cannot observe a task, because {reason}; it compares only what the \
                 task was sent"
            ),
            "use Linux 5.5 or later on x86-64, set `sysctl kernel.yama.ptrace_scope` to 1 or less, \
             and run the worker outside any sandbox that forbids ptrace or seccomp",
        ),
    }
}

impl<'a> CheckTarget<'a> {
    /// Runs a first task under each identity, and records the outcome. Returns `None` if no task
    /// runs.
    async fn connect(
        runner: &'a ProbeRunner,
        machine: &'a CheckedMachine,
        findings: &'a Findings,
    ) -> Option<CheckTarget<'a>> {
        let record = |outcome| findings.add(machine, DoctorCheck::Tasks, outcome);
        let placement = machine
            .placement
            .as_ref()
            .map_err(|reason| record(CheckOutcome::skipped(reason)))
            .ok()?;
        let probe_system = async |identity| {
            runner
                .run_probe::<SystemProbeResult>(&ProbeJob::new(placement, identity, &Probe::System))
                .await
        };

        let before_ms = clock::wall().0;
        let system = probe_system(ProbeIdentity::Default)
            .await
            .map_err(|reason| record(reason.into()))
            .ok()?;
        let probe_window_ms = before_ms..=clock::wall().0;

        let mut as_person = None;
        if machine.serves_people && runner.person(ProbeIdentity::Person).is_some() {
            as_person = Some(probe_system(ProbeIdentity::Person).await.map(drop));
        }

        let versions = format!("Lote {}, Linux {}", machine.software, system.kernel);
        record(match &as_person {
            None => CheckOutcome::passed(format!("tasks run as the default user ({versions})")),
            Some(Ok(())) => CheckOutcome::passed(format!(
                "tasks run as you and as the default user ({versions})"
            )),
            Some(Err(reason)) => {
                CheckOutcome::from(reason.clone()).with_context(ProbeIdentity::Person.phrase())
            }
        });
        Some(CheckTarget {
            runner,
            machine,
            placement,
            findings,
            system,
            probe_window_ms,
            as_person,
            own_folder: OnceCell::new(),
        })
    }

    /// The identity of the caller's usual jobs, if that works here.
    fn identity(&self) -> ProbeIdentity {
        if matches!(self.as_person, Some(Ok(()))) {
            ProbeIdentity::Person
        } else {
            ProbeIdentity::Default
        }
    }

    fn identities(&self) -> Vec<ProbeIdentity> {
        let mut identities = vec![self.identity(), ProbeIdentity::Default];
        identities.dedup();
        identities
    }

    fn job(&self, probe: &Probe) -> ProbeJob {
        ProbeJob::new(self.placement, self.identity(), probe)
    }

    fn record(&self, check: DoctorCheck, outcome: CheckOutcome) {
        self.findings.add(self.machine, check, outcome);
    }

    /// Runs the job. Without an answer, records the reason for each of the checks that needed it.
    async fn probe_for_checks<T: DeserializeOwned>(
        &self,
        checks: &[DoctorCheck],
        job: ProbeJob,
    ) -> Option<T> {
        let answer = self.runner.run_probe(&job).await;
        if let Err(reason) = &answer {
            checks.iter().for_each(|check| self.record(*check, reason.clone().into()));
        }
        answer.ok()
    }
}

/// Runs a job on each machine, and returns the answers that came.
async fn probe_all<'a, T: DeserializeOwned>(
    targets: &'a [CheckTarget<'a>],
    checks: &[DoctorCheck],
    job: impl Fn(&CheckTarget) -> ProbeJob,
) -> Vec<(&'a CheckTarget<'a>, T)> {
    let answers =
        join_all(targets.iter().map(|target| target.probe_for_checks(checks, job(target)))).await;
    targets.iter().zip(answers).filter_map(|(target, answer)| Some((target, answer?))).collect()
}

/// Rounds a short time up, so that sound machines share a line of the report.
fn format_within(time: std::time::Duration) -> String {
    format!("within {} s", time.as_secs() + 1)
}
