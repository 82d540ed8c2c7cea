//! Has the keeper observe the task of a stored job, and stores the list of what it has read. A task
//! of `lote make` in its user's folder is observed too, but its observer writes the journal itself.

use super::{AttemptActor, AttemptPlan, AttemptSubject};
use crate::attempt::read_lists::{EncodedPart, ListOwner};
use crate::attempt::state_machine::ProcessEnd;
use crate::disk::layout::TRACE_FILE;
use crate::node_files::open_below;
use crate::transfer::cluster_store::ClusterStore;
use lote_keeper::launch::user_setup::SetupStep;
use lote_keeper::observers::messages::OWN_PROGRAM;
use lote_keeper::process::ProcessSpec;
use lote_keeper::protocol::wire::ExitCause;
use lote_reads::journal::JournalName;
use lote_reads::list::{BYTES_MAX, ListPart};
use lote_reads::trace::{Trace, TracedTask};
use lote_reads::variables;
use lote_tracer::{JournalSettings, TraceSettings, find_named_paths};
use lote_types::model::files::result_stamp::{Digest, ListId, ListTarget};
use lote_types::model::{FailureInfo, RestartCause};
use lote_types::spec::folder_snapshot::ProjectMount;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

/// Under a keeper of version 19, the tracer is one of the task's processes, so the memory limit is
/// raised by this much.
const TRACER_MEMORY_MIB: u64 = 8;
const SIGKILL_EXIT_CODE: i32 = 128 + libc::SIGKILL;
const TRACER_CONFLICT: &str = "the task started a set-user-ID program or a sandbox that cannot be \
                               observed, so it has to start again unobserved; with --no-observe, \
                               tasks start that way";
const TRACER_KILLED: &str = "the process that observes the task (`lote-observer`) was killed, and \
                             the task with it; with --no-observe, tasks have no such process";

/// Why a tracer has ended before its task, which was therefore killed.
#[derive(Debug, Clone, Copy)]
pub(super) enum TracerExit {
    Conflict,
    Killed,
}

impl AttemptPlan {
    /// Returns `None` unless the task belongs to a stored job, and is observed.
    pub(super) fn list_target(&self) -> Option<&ListTarget> {
        self.subject.stamped_inputs()?.lists.as_deref()
    }

    /// Returns `None` unless the task belongs to a stage in its user's folder.
    fn journal_name(&self) -> Option<JournalName<'_>> {
        let AttemptSubject::Task(work) = &self.subject else { return None };
        let job = self.process()?.journal.as_deref()?;
        let attempt = work.launch.attempt.attempt.0;
        Some(JournalName { job, task: work.launch.spec.id.as_str(), attempt })
    }

    /// Identifies the tasks that were submitted together. Returns `None` unless they are observed.
    fn observed_run(&self) -> Option<u64> {
        let of_journal = || self.journal_name().map(|name| Digest::of([name.job]).0);
        self.list_target().map(|target| target.run).or_else(of_journal)
    }

    pub(super) fn trace_path(&self) -> Option<PathBuf> {
        self.observed_run().map(|_| self.directories.directory.join(TRACE_FILE))
    }

    fn is_in_project(&self) -> bool {
        self.mounted().is_some_and(|it| it.project == Some(ProjectMount::BeneathScratch))
    }

    /// Why a task of a stage in its user's folder must not start here and now.
    pub(super) fn stage_refusal(&self) -> Option<FailureInfo> {
        self.journal_name()?;
        if !self.host.keeper_features.has_observer_pool() {
            let message = format!(
                "The task cannot be observed, because the task supervisor (keeper) on its machine \
                 is older than the worker. It is replaced once the machine is idle, which `lote \
                 host drain {}` brings about",
                self.host.name
            );
            return Some(FailureInfo::user("CommandLaunchFailed", message));
        }

        // The interrupted attempt may have changed the user's files, and only the stage's command
        // can tell whether a second one would do harm.
        let cause = self.subject.assignment()?.cause.filter(|cause| is_interruption(*cause))?;
        let message = format!("The task ended because {cause}; `lote make` runs it again");
        Some(FailureInfo::user(FailureInfo::INTERRUPTED, message))
    }

    /// Returns the trace of a task that runs without the tracer, which says why.
    fn tracing_obstacle(&self, run: u64) -> Option<Trace> {
        let blind = |reason: &str| Some(Trace::Blind(reason.to_owned()));
        let may_others_run = |program: std::fs::Metadata| program.permissions().mode() & 5 == 5;
        let features = self.host.keeper_features;
        let has_observer = features.has_observer_pool() || features.has_tracer();

        if !self.sees_machine_files() {
            blind("its node has an operating system of its own")
        } else if !has_observer {
            let reason = "the task supervisor (keeper) on its machine is older than the worker";
            Some(Trace::BlindForNow(reason.to_owned()))
        } else if self.host.read_lists.is_untraceable(run) {
            blind("the job starts a set-user-ID program or a sandbox")
        } else if self.credentials().is_some()
            && !self.host.keeper_features.has_observer_pool()
            && !std::fs::metadata(OWN_PROGRAM).is_ok_and(may_others_run)
        {
            blind("its user may not run the worker's program")
        } else {
            None
        }
    }

    /// Returns `None` unless the task is observed. Blocks.
    pub(super) fn read_list(&self) -> Result<Option<[EncodedPart; 2]>, FailureInfo> {
        let parts = self.list_target().map(|target| self.encode_list(target));
        parts.transpose().map_err(|error| list_failure(&error))
    }

    /// Stores the result of [`AttemptPlan::read_list`].
    pub(super) async fn store_list(
        &self,
        store: &ClusterStore,
        parts: Result<Option<[EncodedPart; 2]>, FailureInfo>,
        owner: ListOwner,
    ) -> Result<Option<ListId>, FailureInfo> {
        let Some((target, parts)) = self.list_target().zip(parts?) else { return Ok(None) };

        let lists = &self.host.read_lists;
        let stored = lists.store(store, target, parts, owner, self.producer(), self.host.retries);
        stored.await.map(Some).map_err(|error| list_failure(&error))
    }

    /// Returns the common and the own part of the task's list. Blocks.
    fn encode_list(&self, target: &ListTarget) -> io::Result<[EncodedPart; 2]> {
        let trace = match self.read_trace() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let unexplained = || Trace::BlindForNow("its tracer did not start".to_owned());
                self.tracing_obstacle(target.run).unwrap_or_else(unexplained)
            }
            trace => trace?,
        };
        let project = match self.mounted() {
            Some(mounted) => self.host.read_lists.project(&mounted.snapshot, || {
                let snapshots = &self.host.folders;
                snapshots.read_project(&snapshots.stage(&self.key()), &mounted.snapshot)
            })?,
            None => Arc::default(),
        };

        let mut header = ListPart {
            site: target.site,
            machine: self.host.read_lists.machine.clone(),
            ..ListPart::default()
        };
        let mut result_patterns = Vec::new();
        if let AttemptSubject::Task(work) = &self.subject {
            let results = work.launch.spec.output_files.iter();
            result_patterns.extend(results.map(|result| result.pattern.as_str()));
            let functions = self.process().into_iter().flat_map(|process| &process.functions);
            for setting in work.job.environment.iter().chain(functions) {
                let digest = variables::digest(target.salt, &setting.name, &setting.value);
                header.variables.insert(setting.name.clone(), digest);
            }
        }

        let task = TracedTask {
            header,
            sent: target.sent,
            project: &project,
            is_in_project: self.is_in_project(),
            result_patterns: &result_patterns,
        };
        let [mut common, mut own] = trace.into_parts(task);
        self.host.read_lists.move_shared_entries(target.run, &mut common, &mut own);
        Ok([EncodedPart::new(&common)?, EncodedPart::new(&own)?])
    }

    fn read_trace(&self) -> io::Result<Trace> {
        let directory = &self.directories.directory;
        let mut bytes = Vec::new();
        let file = open_below(directory, &directory.join(TRACE_FILE))?;
        file.take(2 * BYTES_MAX).read_to_end(&mut bytes)?;
        let ended_early =
            || io::Error::new(ErrorKind::UnexpectedEof, "its tracer has ended too early");
        Trace::decode(&bytes).ok_or_else(ended_early)
    }

    /// Recognises a task that was killed because its tracer has ended. Blocks.
    pub(super) fn find_tracer_exit(&self, end: &ProcessEnd) -> Option<TracerExit> {
        let ProcessEnd::Exited { exit_code: SIGKILL_EXIT_CODE, cause: ExitCause::Itself, .. } = end
        else {
            return None;
        };

        match self.observed_run().map(|_| self.read_trace())? {
            Ok(Trace::Conflict) => Some(TracerExit::Conflict),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Some(TracerExit::Killed),
            _ => None,
        }
    }
}

/// Whether a task was stopped while it ran, and no user has asked for it to start again.
fn is_interruption(cause: RestartCause) -> bool {
    match cause {
        RestartCause::Failed
        | RestartCause::OverMemory
        | RestartCause::Requeued
        | RestartCause::Preempted
        | RestartCause::JobDisabled
        | RestartCause::PrologFailed => false,
        RestartCause::NodeTakenOut
        | RestartCause::NodeFault
        | RestartCause::HostLost
        | RestartCause::HostRestarted
        | RestartCause::LeaseExpired
        | RestartCause::WorkerStopped
        | RestartCause::Unknown => true,
    }
}

impl AttemptActor {
    pub(super) fn wrap_in_tracer(&self, spec: &mut ProcessSpec) -> Result<(), String> {
        let plan = &self.plan;
        let Some((run, output)) = plan.observed_run().zip(plan.trace_path()) else {
            return Ok(());
        };
        if plan.tracing_obstacle(run).is_some() {
            return Ok(());
        }

        let trees = plan.mounted().into_iter().flat_map(|mounted| mounted.snapshot.trees());
        let mut project_folders = Vec::from_iter(trees.map(|tree| PathBuf::from(&tree.path)));
        let mut task_folders = vec![plan.directories.working()];
        if plan.is_in_project() {
            task_folders.push(project_folders.remove(0));
        }

        let journal = plan.journal_name().map(|name| JournalSettings {
            name: name.to_string(),
            machine: self.host.read_lists.machine.clone(),
            node_folder: plan.node.layout.root.clone(),
        });
        if let Some(process) = plan.process().filter(|_| journal.is_some()) {
            task_folders = Vec::from_iter(process.folder.iter().map(PathBuf::from));
        }

        let user_and_host = format!("{} on {}", plan.user_name(), self.host.name);
        let failure_mark = spec.setup.as_ref().and_then(|setup| setup.failure_mark.as_ref());
        let settings = TraceSettings {
            output,
            task_folders,
            project_folders,
            worker_folder: Some(self.host.data_dir.clone()),
            named_paths: find_named_paths(&spec.arguments),
            journal,
            failure_message: format!("lote: this task runs as {user_and_host}, who cannot run"),
            failure_mark: failure_mark.map(|path| (path.into(), SetupStep::Program as u8)),
            falls_back_to_sh: spec.setup.as_ref().is_some_and(|setup| setup.falls_back_to_sh),
        };

        // Without a setup, the keeper explains a missing program.
        if spec.setup.is_none() && spec.wrapped_program.is_none() {
            spec.wrapped_program = Some(spec.arguments.first().cloned().unwrap_or_default());
        }
        spec.arguments.splice(..0, settings.prefix().map_err(|error| error.to_string())?);
        if !self.host.keeper_features.has_observer_pool() {
            spec.memory_mib = spec.memory_mib.map(|mib| mib + TRACER_MEMORY_MIB);
        }
        Ok(())
    }

    /// Reports an exceeded memory limit as the user has set it, without the tracer's share.
    pub(super) fn discount_tracer_memory(&self, mut end: ProcessEnd) -> ProcessEnd {
        if let ProcessEnd::Exited { cause: ExitCause::Memory { used_mib, limit_mib }, .. } =
            &mut end
            && *limit_mib == self.memory_mib() + TRACER_MEMORY_MIB
        {
            *limit_mib -= TRACER_MEMORY_MIB;
            *used_mib = used_mib.saturating_sub(TRACER_MEMORY_MIB);
        }
        end
    }

    /// After a conflict, the job's other tasks would fare the same, so they start unobserved too.
    pub(super) fn apply_tracer_exit(
        &self,
        end: ProcessEnd,
        exit: Option<TracerExit>,
    ) -> ProcessEnd {
        let (ProcessEnd::Exited { survivors, .. }, Some(exit), Some(run)) =
            (&end, exit, self.plan.observed_run())
        else {
            return end;
        };

        let why = match exit {
            TracerExit::Conflict => {
                self.host.read_lists.stop_tracing(run);
                TRACER_CONFLICT
            }
            TracerExit::Killed => TRACER_KILLED,
        };
        ProcessEnd::Disturbed { why: why.to_owned(), survivors: *survivors }
    }
}

fn list_failure(error: &dyn std::error::Error) -> FailureInfo {
    let message = format!("the list of what the task has read was not stored: {error}");
    FailureInfo::server("FileUploadMiscError", message)
}
