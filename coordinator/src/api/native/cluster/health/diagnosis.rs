//! The rules that turn the facts about a cluster into a list of problems. Pure.

use super::{Assessment, CoordinatorHealth, HealthInputs, Problem, ProblemKind, verdict};
use crate::chunks::census::{Doubt, STALLED_AFTER_MS, SpareLosses, Verdict};
use crate::health::health_exchange::refuses_clients;
use crate::membership::replaced_coordinators::STOP_COMMAND;
use crate::replication::CLOCK_OFF_MS;
use lote_api::cluster::status::WaitProgress;
use lote_core::state::BackupFault;
use lote_types::format::{age, size};
use lote_types::model::FullWorkerDisk;
use lote_types::parse::shell::quote_for_terminal;
use lote_types::protocol::coordinator_health::CoordinatorCondition;
use lote_types::protocol::disk_health::{DiskFault, DiskState};
use std::path::Path;
use std::time::Duration;

/// Do not report a cluster time that is ahead by less than this: it corrects itself within minutes.
const AHEAD_MAX_MS: u64 = 60_000;
/// A disk with this many damaged chunks in a day is failing. Fewer can be chance.
const FAILING_DISK_CHUNKS: u64 = 10;

/// Lists the problems, each with one sentence, and what else maintenance has to wait for.
pub(super) fn diagnose(inputs: &HealthInputs) -> Assessment {
    let verdict = verdict(&inputs.copies, &inputs.coordinators, inputs.ticket);
    let assessment =
        Assessment { unreachable_chunks: verdict.unreachable, ..Assessment::default() };
    let mut diagnosis = Diagnosis { inputs, verdict, assessment };

    diagnosis.check_versions();
    diagnosis.check_replaced_coordinators();
    diagnosis.check_coordinators();
    diagnosis.check_coordinator_disks();
    diagnosis.check_shared_folders();
    diagnosis.check_quorum();
    diagnosis.check_voter_progress();
    diagnosis.check_clocks();
    diagnosis.check_cluster_time();
    diagnosis.check_uploads();
    diagnosis.check_copies();
    diagnosis.check_count();
    diagnosis.check_single_copies();
    diagnosis.check_backups();
    diagnosis.check_worker_disks();
    diagnosis.check_lost_workers();
    diagnosis.check_unfit_workers();
    diagnosis.check_held_jobs();
    diagnosis.check_remotes();
    diagnosis.check_nodes();

    let mut assessment = diagnosis.assessment;
    if !assessment.problems.is_empty() {
        assessment.notes.clear();
    }
    assessment.wait = inputs.ticket.map(|ticket| WaitProgress { ticket: ticket.to_string() });
    assessment
}

/// Collects problems in the order in which they are shown.
struct Diagnosis<'a> {
    inputs: &'a HealthInputs,
    verdict: Verdict,
    assessment: Assessment,
}

impl Diagnosis<'_> {
    fn report(&mut self, kind: ProblemKind, is_risky: bool, text: String) {
        self.assessment.problems.push(Problem { kind, text, is_risky });
    }

    fn has_majority(&self) -> bool {
        self.verdict.spare_losses != SpareLosses::NoMajority
    }

    /// Says how many more losses the cluster survives, as the end of a sentence.
    fn outlook(&self) -> String {
        let text = match self.verdict.spare_losses {
            SpareLosses::NoMajority if self.inputs.coordinators.len() == 1 => {
                "nothing can be written"
            }
            SpareLosses::NoMajority => "the remaining coordinators are not a majority",
            SpareLosses::NoSpareVote => "one more loss stops the cluster",
            SpareLosses::UnknownCopies => {
                "it is not known yet whether all files would survive one more loss"
            }
            SpareLosses::NoSpareCopy => "one more loss could make files unreachable",
            SpareLosses::AtLeast(spare) => {
                return format!(
                    "the cluster can survive the loss of {spare} more of its coordinators"
                );
            }
        };
        text.to_owned()
    }

    fn check_replaced_coordinators(&mut self) {
        for coordinator in &self.inputs.replaced_coordinators {
            let text = format!(
                "the replaced coordinator {coordinator} is running, and may run jobs a second time \
                 (stop it with `{STOP_COMMAND}` on that machine)"
            );
            self.report(ProblemKind::ReplacedCoordinator, false, text);
        }
    }

    /// Reports the coordinators that do not answer or have a full disk.
    fn check_coordinators(&mut self) {
        let inputs = self.inputs;
        let consequence = self.outlook();

        let silent =
            inputs.coordinators.iter().filter(|coordinator| coordinator.condition.is_none());
        let silent: Vec<&str> = silent.map(|coordinator| coordinator.name.as_str()).collect();
        if !silent.is_empty() {
            let names = silent.join(", ");
            let (plural, verb) = if silent.len() == 1 { ("", "does") } else { ("s", "do") };
            let text = format!("coordinator{plural} {names} {verb} not answer, and {consequence}");
            self.report(ProblemKind::SilentCoordinator, true, text);
        }

        for (coordinator, full) in inputs
            .conditions()
            .filter_map(|(member, condition)| Some((member, condition.full.as_ref()?)))
        {
            let details =
                if inputs.is_operator { format!(" ({})", full.details()) } else { String::new() };
            let text = format!(
                "the disk of {} is full, and {consequence}{details}",
                inputs.display_name(coordinator)
            );
            self.report(ProblemKind::FullDisk, true, text);
        }
    }

    fn check_coordinator_disks(&mut self) {
        let inputs = self.inputs;

        for coordinator in &inputs.coordinators {
            let name = inputs.display_name(coordinator);
            if let Some(fault) = &coordinator.disk_faults.log {
                let text = format!(
                    "the disk of {name} {}, and {}{}",
                    fault.state,
                    self.outlook(),
                    inputs.fault_details(fault)
                );
                self.report(ProblemKind::DiskFault, true, text);
            }

            if let Some(fault) = &coordinator.disk_faults.storage {
                let consequence = if fault.state.is_readable() {
                    "it accepts no uploads"
                } else {
                    "its copies of files are unavailable"
                };
                let text = format!(
                    "the storage disk of {name} {}, so {consequence}{}",
                    fault.state,
                    inputs.fault_details(fault)
                );
                self.report(ProblemKind::DiskFault, true, text);
            } else if coordinator.recent_damage >= FAILING_DISK_CHUNKS {
                let text = format!(
                    "the storage disk of {name} had {} damaged or unreadable chunks within a day; \
                     check that disk, and replace it if it is failing",
                    coordinator.recent_damage
                );
                self.report(ProblemKind::DiskFault, false, text);
            }
        }
    }

    fn check_shared_folders(&mut self) {
        for name in &self.inputs.shared_folders {
            let text = format!(
                "coordinator {name} shares its storage folder with another coordinator, so one \
                 file may count as two copies; give each its own folder `coordinator/chunks`"
            );
            self.report(ProblemKind::DiskFault, true, text);
        }
    }

    /// Reports too few voters, and a local state that is behind although a majority works.
    fn check_quorum(&mut self) {
        let inputs = self.inputs;
        let has_no_spare_vote = self.verdict.spare_losses == SpareLosses::NoSpareVote;
        let staying = inputs.staying_count();
        let consequence = self.outlook();

        let voters = inputs.coordinators.iter().filter(|coordinator| coordinator.is_voter);
        if has_no_spare_vote && staying > 1 && voters.clone().all(CoordinatorHealth::can_vote) {
            let text = format!(
                "only {} of {staying} coordinators can vote, and {consequence}; a cluster needs \
                 three coordinators to survive the loss of one",
                voters.count()
            );
            self.report(ProblemKind::FewVoters, true, text);
        }

        if !inputs.is_current && self.has_majority() {
            let text = "this coordinator does not have the latest state: it is catching up, or \
                        there is no leader";
            self.report(ProblemKind::Behind, true, text.to_owned());
        }
    }

    fn check_voter_progress(&mut self) {
        let inputs = self.inputs;

        // A voter that cannot write its log always falls behind, which is no second problem.
        let stalled = inputs.coordinators.iter().filter(|coordinator| {
            coordinator.is_voter && coordinator.is_operational() && coordinator.is_stalled()
        });
        for coordinator in stalled {
            let text = format!(
                "coordinator {} is behind and has made no progress for {} s, and {}; check its \
                 network and its disk",
                coordinator.name,
                STALLED_AFTER_MS / 1_000,
                self.outlook()
            );
            self.report(ProblemKind::Behind, true, text);
        }

        for name in &self.verdict.lagging_voters {
            self.assessment.delays.push(format!("coordinator {name} has not caught up yet"));
        }
    }

    fn check_clocks(&mut self) {
        let inputs = self.inputs;

        for (coordinator, condition) in inputs.conditions() {
            let offset_ms = condition.clock_off_ms;
            if offset_ms.unsigned_abs() > CLOCK_OFF_MS {
                let refuses = refuses_clients(offset_ms);
                let seconds = offset_ms.unsigned_abs() / 1_000;
                let direction = if offset_ms > 0 { "ahead" } else { "behind" };
                let consequence =
                    if refuses { ", so that coordinator refuses clients" } else { "" };
                let text = format!(
                    "the clock of {} is {seconds} s {direction}{consequence}",
                    inputs.display_name(coordinator)
                );
                self.report(ProblemKind::WrongClock, refuses, text);
            }
        }
    }

    fn check_cluster_time(&mut self) {
        let inputs = self.inputs;

        let text = if inputs.ahead_ms > AHEAD_MAX_MS {
            format!(
                "the cluster's time is {} ahead of the clock on the coordinator's machine; if that \
                 machine's clock is correct, run `lote host clock --set` to reset the cluster's \
                 time",
                age(inputs.ahead_ms)
            )
        } else if let Some(step) = inputs.clock_step {
            let when = if step.is_disputed {
                "only when the clocks of all coordinators agree"
            } else {
                "within a minute"
            };
            format!(
                "the clock on the coordinator's machine has jumped {} ahead; the cluster's time \
                 will follow {when}",
                age(step.ahead_ms)
            )
        } else if inputs.unconfirmed_steps_ms > 0 {
            format!(
                "the cluster's time has followed a clock that jumped {} ahead, and old jobs and \
                 files are kept that much longer; if the clock is correct now, run `lote host \
                 clock --set`",
                age(inputs.unconfirmed_steps_ms)
            )
        } else {
            return;
        };
        self.report(ProblemKind::WrongClock, false, text);
    }

    fn check_uploads(&mut self) {
        let inputs = self.inputs;

        // Without a majority all writes fail, so refused uploads are not a separate problem.
        if !self.has_majority() {
            return;
        }

        let staying = inputs.staying_count();
        let accepting =
            inputs.coordinators.iter().filter(|member| member.accepts_uploads()).count();
        let wanted_copies = inputs.copies_per_upload();

        let low_on_space = inputs
            .conditions()
            .filter(|(coordinator, _)| coordinator.disk_faults.storage.is_none())
            .filter(|(_, condition)| condition.refuses_content && condition.full.is_none());
        let names: Vec<String> =
            low_on_space.map(|(coordinator, _)| inputs.display_name(coordinator)).collect();
        if accepting < wanted_copies && staying > 1 {
            let text = format!(
                "uploads are refused: each file must be stored on {wanted_copies} coordinators, \
                 but only {accepting} of {staying} are reachable and have free space"
            );
            self.report(ProblemKind::RefusedUploads, true, text);
        } else if !names.is_empty() {
            let text = format!(
                "uploads to {} are refused: there is too little free disk space",
                names.join(", ")
            );
            self.report(ProblemKind::RefusedUploads, accepting < wanted_copies, text);
        }
    }

    fn check_copies(&mut self) {
        let Verdict { missing, unreachable, may_be_unreachable, lost, .. } = self.verdict;
        let silent = self.verdict.silent_holders.join(", ");

        if lost > 0 {
            let text = format!(
                "{lost} chunks of files are missing from every coordinator (see `lote storage \
                 status`)"
            );
            self.report(ProblemKind::LostFiles, true, text);
        }
        if unreachable > 0 {
            let text = format!(
                "{unreachable} chunks of files are unreachable without coordinator {silent}"
            );
            self.report(ProblemKind::MissingCopies, true, text);
        } else if may_be_unreachable && self.has_majority() && !self.inputs.is_sole_holder() {
            let text = format!("some files may be unreachable without coordinator {silent}");
            self.report(ProblemKind::MissingCopies, true, text);
        }
        if missing > 0 {
            let text = format!(
                "{missing} chunks of files have too few copies; Lote is making more, but files \
                 could be lost if another coordinator fails first"
            );
            self.report(ProblemKind::MissingCopies, true, text);
        }
        if let Some(text) = self.verdict.room_warning() {
            // Waiting would not help, and one coordinator can be spared with two copies.
            self.report(ProblemKind::MissingCopies, false, text);
        }
    }

    /// Keeps maintenance waiting while no count shows that all copies exist.
    fn check_count(&mut self) {
        let Some(doubt) = self.verdict.doubt else { return };
        let has_bad_news = self.verdict.missing + self.verdict.unreachable + self.verdict.lost > 0;
        if has_bad_news || self.inputs.is_sole_holder() {
            return;
        }

        let text = match doubt {
            Doubt::Uncounted => "the copies of files are being counted".to_owned(),
            Doubt::SilentHolders => format!(
                "the copies of files on coordinator {} cannot be counted",
                self.verdict.silent_holders.join(", ")
            ),
            Doubt::Incomplete => "not all copies of files could be counted (see `lote storage \
                                  status`); Lote will try again"
                .to_owned(),
            Doubt::OldWrites => "the copies of files will be counted once the uploads from before \
                                 the last restart, fault or change of coordinators have ended"
                .to_owned(),
        };

        if self.verdict.was_whole {
            self.assessment.notes.push(text.clone());
            self.assessment.delays.push(text);
        } else {
            self.report(ProblemKind::MissingCopies, true, text);
        }
    }

    fn check_single_copies(&mut self) {
        let inputs = self.inputs;
        let staying = inputs.staying_count();

        for account in inputs.single_copy_accounts.iter().filter(|_| staying > 1) {
            let text = format!(
                "account {account} keeps one copy of each file, so losing any coordinator means \
                 losing files (run `lote storage copies 2` to keep two copies)"
            );
            self.report(ProblemKind::SingleCopy, true, text);
        }
    }

    fn check_backups(&mut self) {
        let inputs = self.inputs;

        for (name, fault) in &inputs.backup_faults {
            let text = match fault {
                // The reason names paths.
                BackupFault::Failed { reason } if inputs.is_operator => {
                    format!("the last scheduled backup on {name} failed: {reason}")
                }
                BackupFault::Failed { .. } => format!("the last scheduled backup on {name} failed"),
                BackupFault::Late { without_success_ms } => format!(
                    "no scheduled backup on {name} has succeeded for {} (check the backup timer; \
                     if you no longer want these backups, run `lote backup --forget-schedule` on \
                     that machine)",
                    age(*without_success_ms)
                ),
            };
            self.report(ProblemKind::Backup, false, text);
        }
    }

    fn check_worker_disks(&mut self) {
        for (name, fault) in &self.inputs.worker_disk_faults {
            let mut details = self.inputs.fault_details(fault);
            if self.inputs.is_operator && fault.state != DiskState::Stalled {
                details += "; before `umount`, stop the worker and then its process `lote keeper`";
            }

            let text =
                format!("the disk of worker {name} {}, so it takes no tasks{details}", fault.state);
            self.report(ProblemKind::DiskFault, false, text);
        }
    }

    fn check_lost_workers(&mut self) {
        let inputs = self.inputs;

        if let Some(first) = &inputs.first_lost {
            let (verb, which) =
                if inputs.lost_workers.len() == 1 { ("is", "it") } else { ("are", "the first") };
            let names = inputs.lost_workers.join(", ");
            let mut text = format!("worker {names} {verb} lost");
            // A worker for which tasks wait gets its own remedy below.
            if !inputs.awaited_workers.contains(first) {
                text += &format!(" (`lote host remove {first}` removes {which} permanently)");
            }
            self.report(ProblemKind::LostWorker, false, text);
        }
        for worker in &inputs.blocked_workers {
            self.report(ProblemKind::LostWorker, false, worker.to_string());
        }
        if !inputs.unresponsive_workers.is_empty() {
            let names = inputs.unresponsive_workers.join(", ");
            let is_one = inputs.unresponsive_workers.len() == 1;
            let (noun, verb) = if is_one { ("worker", "does") } else { ("workers", "do") };
            self.report(
                ProblemKind::LostWorker,
                false,
                format!("{noun} {names} {verb} not answer; tasks may still be running there"),
            );
        }

        for name in &inputs.awaited_workers {
            let text = format!(
                "tasks wait for worker {name}, because they may still be writing in their folders; \
                 if its machine is off, restart them with `lote host remove --force {name}`"
            );
            self.report(ProblemKind::LostWorker, false, text);
        }

        for name in &inputs.overdue_reboots {
            let text = format!(
                "worker {name} has not finished its reboot in time (see `lote host show {name}`)"
            );
            self.report(ProblemKind::LostWorker, false, text);
        }
    }

    fn check_unfit_workers(&mut self) {
        let inputs = self.inputs;

        for (name, reason) in &inputs.failed_workers {
            let text = format!(
                "worker {name} is drained, as {reason}; fix the problem, and then run `lote host \
                 resume {name}`"
            );
            self.report(ProblemKind::UnfitWorker, false, text);
        }
        for (name, message) in &inputs.machine_faults {
            self.report(ProblemKind::UnfitWorker, false, format!("worker {name}: {message}"));
        }
        for (name, (job, reason)) in &inputs.unfit_workers {
            let reason = reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
            let text = format!(
                "tasks of job {job} start elsewhere, but not on worker {name}{reason}; fix the \
                 problem, and then run `lote host resume {name}`"
            );
            self.report(ProblemKind::UnfitWorker, false, text);
        }
    }

    fn check_versions(&mut self) {
        for text in &self.inputs.old_versions {
            self.report(ProblemKind::OldVersion, false, text.clone());
        }
    }

    fn check_held_jobs(&mut self) {
        for text in &self.inputs.hold_descriptions {
            self.report(ProblemKind::HeldJobs, false, text.clone());
        }
    }

    fn check_remotes(&mut self) {
        for text in &self.inputs.stopped_remotes {
            self.report(ProblemKind::StoppedRemote, false, text.clone());
        }
    }

    fn check_nodes(&mut self) {
        let inputs = self.inputs;

        for (name, disk) in &inputs.full_disk_workers {
            let remedy = match disk.as_ref().filter(|_| inputs.is_operator) {
                Some(disk) => remedy_for_full_worker(disk),
                None => "`lote disk show` on that machine shows what uses the space".to_owned(),
            };
            let text = format!("worker {name} takes no tasks, because its disk is full ({remedy})");
            self.report(ProblemKind::UnusableNodes, false, text);
        }

        for pool in &inputs.mixed_pools {
            let text = format!(
                "only some nodes of pool {pool} have their own operating system; give all workers \
                 the same --node-image, and then use `lote node reimage` on the other nodes"
            );
            self.report(ProblemKind::MixedSystems, false, text);
        }

        for (pool, nodes) in &inputs.unprepared_nodes {
            let text = format!(
                "the start task has failed on {nodes} of the nodes of pool {pool}, but tasks run \
                 there anyway (`lote node list {pool}` says why it failed)"
            );
            self.report(ProblemKind::FailedStartTask, false, text);
        }

        for (pool, nodes) in &inputs.unusable_nodes {
            let text = format!(
                "{nodes} of the nodes of pool {pool} cannot be used (see `lote node list {pool}`)"
            );
            self.report(ProblemKind::UnusableNodes, false, text);
        }
        if inputs.unusable_elsewhere > 0 {
            let text = format!(
                "{} of the nodes in other accounts' pools cannot be used",
                inputs.unusable_elsewhere
            );
            self.report(ProblemKind::UnusableNodes, false, text);
        }
    }
}

fn remedy_for_full_worker(disk: &FullWorkerDisk) -> String {
    let quoted = |path: &str| quote_for_terminal(&[path.to_owned()]);
    let data_dir = quoted(&disk.data_dir);
    // A task chooses the name, which must not control the operator's terminal.
    let Some(file) = disk.largest_file.as_ref().filter(|file| !file.contains(char::is_control))
    else {
        return format!(
            "`lote disk show --data-dir {data_dir}` on that machine shows what uses the space"
        );
    };

    let command = if Path::new(file).starts_with(&disk.data_dir) {
        format!("lote disk remove --data-dir {data_dir}")
    } else {
        "rm".to_owned()
    };
    let bytes = size(disk.largest_bytes);
    let removal = format!("run `{command} {}` on that machine", quoted(file));

    match file.rsplit_once("/root/workitems/").filter(|(_, job)| !job.contains('/')) {
        Some((_, job)) => format!(
            "the largest job there is `{job}`, whose files have {bytes}; if they are not needed, \
             delete the job, or {removal}"
        ),
        None => {
            format!("the largest file of its tasks has {bytes}; if it is not needed, {removal}")
        }
    }
}

impl HealthInputs {
    /// The coordinators that answer, each with the condition that it has reported.
    fn conditions(&self) -> impl Iterator<Item = (&CoordinatorHealth, &CoordinatorCondition)> {
        self.coordinators
            .iter()
            .filter_map(|coordinator| Some((coordinator, coordinator.condition.as_ref()?)))
    }

    /// Whether enough other coordinators for all copies were ready and had room when asked after
    /// `since`. Older reports do not count: if a shared file server fails, every coordinator would
    /// otherwise leave the load balancer in favour of the others.
    pub(super) fn have_others_had_room_since(&self, since: Duration) -> bool {
        let with_room = self.conditions().filter(|(coordinator, condition)| {
            coordinator.asked_at.is_some_and(|asked_at| asked_at > since)
                && coordinator.accepts_uploads()
                && !refuses_clients(condition.clock_off_ms)
        });
        with_room.count() >= self.copies_per_upload()
    }

    fn copies_per_upload(&self) -> usize {
        self.staying_count().min(usize::from(self.copies_wanted)).max(1)
    }

    fn fault_details(&self, fault: &DiskFault) -> String {
        if self.is_operator { format!(" ({})", fault.details()) } else { String::new() }
    }

    fn staying_count(&self) -> usize {
        self.coordinators.iter().filter(|coordinator| coordinator.is_staying).count()
    }

    /// Whether there can be no second copy, so that maintenance waits for no count.
    pub(super) fn is_sole_holder(&self) -> bool {
        self.copies.holders.len() <= 1
    }

    fn display_name(&self, coordinator: &CoordinatorHealth) -> String {
        // Do not name a sole coordinator: users of `lote up` do not know its name.
        match self.coordinators.len() {
            1 => "the coordinator".to_owned(),
            _ => format!("coordinator {}", coordinator.name),
        }
    }
}
