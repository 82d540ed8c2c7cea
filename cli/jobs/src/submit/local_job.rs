//! A job as this machine knows it: its options, with the paths and variables that have yet to be
//! read. Every submitting command builds one, and the later steps turn it into the plain
//! description of [`lote_api::job_control::description`].

pub mod command_source;
mod inputs;

pub use inputs::{JobInputs, is_local_path};

use self::command_source::CommandSource;
use super::SubmitArguments;
use super::lists;
use super::notify;
use super::options::list_options::ListArguments;
use super::options::observe_options::ObserveArguments;
use super::options::output::OutputArguments;
use super::options::place_options::PlaceArguments;
use super::options::remote_option::RemoteArguments;
use super::options::resources::ResourceArguments;
use super::options::script::SubmittedScript;
use super::options::slurm::JobRequest;
use super::options::slurm_settings::SlurmSettings;
use super::options::start_conditions::{AfterSpec, StartArguments};
use super::options::store_option::StoreArguments;
use super::options::typed_options::TypedOptions;
use anyhow::{bail, ensure};
use futures::future::LocalBoxFuture;
use lote_api::job_control::description::JobSettings;
use lote_api::stored_jobs::local_facts::{Locale, StageOrigin};
use lote_api::stored_jobs::{checks, has_stored_paths};
use lote_client::Client;
use lote_client::common_options::ClientOptions;
use lote_client::connection::outage_retry::with_retries;
use lote_client::identity::secret_arguments;
use lote_client::jobs::reference;
use lote_files::sent_files::FilesToSend;
use lote_files::snapshot::SnapshotRequest;
use lote_types::model::Terminal;
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::parse::duration::Seconds;
use std::path::{Path, PathBuf};

#[derive(Debug, Default)]
pub struct LocalJob {
    /// `None` until one is generated.
    pub id: Option<String>,
    pub tasks: TaskTemplate,
    pub inputs: JobInputs,
    /// The script that the job runs, unless it comes from Slurm's commands.
    pub script: Option<SubmittedScript>,
    /// The settings that come straight from options.
    pub settings: JobSettings,
    /// Set by `lote shell`, and by Slurm's interactive commands.
    pub terminal: Option<Terminal>,
    /// Set for a stage in the user's folder: the word with which its journals' names begin.
    pub journal: Option<Box<str>>,

    /// Whether the job's inputs and results are named files in the cluster's storage.
    pub is_stored: bool,
    pub resumes: bool,
    pub waits: bool,
    pub prunes: bool,
    /// The jobs whose results are accepted unchecked, in lower case.
    pub as_is: Vec<String>,
    pub observe: ObserveArguments,
    /// Set once the cluster has said that it can observe the stored job.
    pub observed: Option<ObservedJob>,
    /// The locale that the stored job's earlier tasks have inherited.
    pub earlier_locale: Option<Locale>,
    /// Set by `lote make`.
    pub stage: Option<StageSettings>,
    /// Set by `sbatch`, `srun` and `salloc`.
    pub slurm: Option<SlurmSettings>,

    pub pool: Option<String>,
    pub remote: RemoteArguments,
    pub place: PlaceArguments,
    pub wants: ResourceArguments,
    pub after: Vec<AfterSpec>,
    pub when: StartArguments,
    pub notify: Option<String>,

    pub files: FilesToSend,
    pub snapshot: SnapshotRequest,
    pub store: StoreArguments,
    pub collect: Vec<String>,
    pub common: ClientOptions,
}

/// What `lote make` adds to the options of a job.
#[derive(Debug, Clone)]
pub struct StageSettings {
    pub origin: StageOrigin,
    /// Whether outdated results are set aside before their tasks have run.
    pub frees_names: bool,
    pub skips_failed: bool,
    /// Whether all tasks run, even the current ones.
    pub is_forced: bool,
}

/// What the cluster knows about a job that is observed.
#[derive(Debug, Clone, Copy)]
pub struct ObservedJob {
    /// Whether its earlier tasks have run without the user's variables.
    pub was_unobserved: bool,
}

/// What the tasks of a job run, and for which values.
#[derive(Debug, Default)]
pub struct TaskTemplate {
    pub source: CommandSource,
    /// The command with its `:::` lists. A line of `--shell` is part of it.
    pub command: Vec<String>,
    pub shell_line: Option<String>,
    /// Whether the command gets standard input.
    pub takes_input: bool,
    /// The bytes from standard input: the script, or the command's input.
    pub input: Option<Vec<u8>>,
    pub output: OutputArguments,
    pub has_image: bool,

    pub array: Option<TaskNumbers>,
    pub lists: ListArguments,
    pub typed: TypedOptions,
}

impl TaskTemplate {
    pub fn list_file(&self) -> Option<&Path> {
        self.lists.file(&self.command)
    }

    pub fn is_sweep(&self) -> bool {
        self.array.is_some() || self.list_file().is_some() || lists::has_lists(&self.command)
    }
}

impl SubmitArguments {
    /// First re-executes the program if the arguments contain a secret. The description is complete
    /// after [`LocalJob::read_sources`].
    pub fn into_local_job(self) -> anyhow::Result<LocalJob> {
        if self.notify.as_deref().is_some_and(notify::is_url) {
            secret_arguments::hide_argument("--notify", notify::VARIABLE, self.command.len())?;
        }

        let inputs = JobInputs::parse(&self.lists, &self.inputs)?;
        let store_in = self.store.store_in.as_deref().unwrap_or_default();
        let has_stored_paths = has_stored_paths(&self.inputs, &self.store.patterns, store_in);

        // What such tasks write would vanish with their scratch folders.
        let runs_in_place = inputs.has_local_selection()
            && !has_stored_paths
            && self.store.is_empty()
            && self.collect.is_empty()
            && self.image.is_none();
        let is_stored =
            !runs_in_place && (inputs.has_selection() || inputs.has_local() || has_stored_paths);
        let place = if runs_in_place { self.place.here_by_default() } else { self.place.clone() };

        let mut tasks = TaskTemplate {
            source: self.command_source(),
            command: self.command,
            shell_line: self.shell,
            takes_input: self.stdin,
            input: None,
            output: self.output,
            has_image: self.image.is_some(),
            array: self.array,
            lists: self.lists,
            typed: self.typed,
        };
        tasks.add_shell()?;

        let settings = JobSettings {
            name: self.name,
            dry_run: self.dry_run,
            image: self.image,
            packages: self.packages,
            slots: Some(self.slots),
            request: self.wants.request(),
            hosts: self.wants.hosts(),
            priority: self.priority,
            max_parallel: self.max_parallel,
            time_limit_s: self.time_limit.map(|Seconds(seconds)| seconds),
            retries: self.retries,
            max_failures: self.max_failures,
            if_cut_off: self.if_cut_off,
            no_requeue: self.no_requeue,
            keep: self.keep,
            output_time_s: self.keep_output.map(|Seconds(seconds)| seconds),
            share: self.share,
            ..JobSettings::default()
        };

        Ok(LocalJob {
            id: self.id,
            tasks,
            inputs,
            script: None,
            settings,
            terminal: None,
            journal: None,
            is_stored,
            resumes: self.resume,
            waits: self.wait,
            prunes: self.prune,
            as_is: self.as_is.iter().map(|stage| stage.to_ascii_lowercase()).collect(),
            observe: self.observe,
            observed: None,
            earlier_locale: None,
            stage: None,
            slurm: None,
            pool: self.pool,
            remote: self.remote,
            place,
            wants: self.wants,
            after: self.after,
            when: self.when,
            notify: self.notify,
            files: self.files.into(),
            snapshot: self.snapshot.into(),
            store: self.store,
            collect: self.collect,
            common: self.common,
        })
    }
}

impl LocalJob {
    /// A job from Slurm's commands. `resources` is its request for each machine.
    pub fn for_slurm(
        script: Vec<u8>,
        request: &JobRequest,
        resources: ResourceArguments,
        pool: Option<String>,
        slurm: SlurmSettings,
    ) -> LocalJob {
        let name = Some(slurm.order.name.clone());
        let mut job = LocalJob {
            tasks: TaskTemplate { input: Some(script), ..TaskTemplate::default() },
            settings: JobSettings { name, slots: Some(1), ..JobSettings::default() },
            pool,
            place: PlaceArguments::for_sbatch(
                PathBuf::from(&slurm.order.work_dir),
                std::iter::empty(),
            ),
            remote: RemoteArguments::new(slurm.remotes.clone()),
            slurm: Some(slurm),
            common: ClientOptions::from_environment(),
            ..LocalJob::default()
        };
        job.apply_slurm_request(request, resources);
        job
    }

    /// Whether the job has a task for each of some local files, and works on them where they are.
    pub(super) fn selects_in_place(&self) -> bool {
        self.inputs.has_selection() && !self.is_stored
    }

    /// Refuses the options that do not fit the files of `--each` or `--each-folder`.
    pub(super) fn check_selection(&self) -> anyhow::Result<()> {
        let lists = &self.tasks.lists;
        let splits_list = lists.null || lists.colsep.is_some() || lists.header.is_some();
        ensure!(
            !(self.inputs.has_selection() && splits_list),
            "-0, --colsep and --header apply to a local list, but this --each takes the names of \
             files; download a stored list with `lote storage cp`"
        );

        if self.selects_in_place() {
            ensure!(
                !self.inputs.has_named(),
                "with a local --each or --each-folder, the tasks run in your folder, where they \
                 need no --input; remove it, or add --store to run the tasks in scratch folders \
                 and keep their results"
            );
            ensure!(
                self.place.is_here(),
                "the paths of a local --each or --each-folder begin at the current folder, so the \
                 job cannot have --cwd; change to that folder first"
            );
        }
        Ok(())
    }

    /// Refuses the first option that only a stored job, or only another job, can have.
    pub(super) fn check_stored_options(&self) -> anyhow::Result<()> {
        if !self.is_stored && self.stage.is_some() {
            return Ok(());
        }
        if !self.is_stored {
            ensure!(
                !self.prunes,
                "--prune works only in a stored job; write `lote:` before the path of --each, \
                 --input or --store-in"
            );
            ensure!(
                !self.observe.is_any_given(),
                "--ignore and --no-observe apply only to a stored job or a stage, because Lote does \
                 not observe what other jobs read"
            );
            return Ok(());
        }

        let snapshot = &self.snapshot;
        let refusals = [
            (
                snapshot.has_sync(),
                "--sync does not apply to a job with `lote:` paths, because nothing is copied \
                 back; keep results with --store",
            ),
            (
                snapshot.has_policy_without_project(),
                "a job with `lote:` paths sends only the folders of --with, and always sends them; \
                 omit --bring, or write `--with . --bring always` for a large project",
            ),
            (
                snapshot.has_project() && self.files.has_folder(),
                "--folder cannot be used with --with; to run the tasks in that folder, change to \
                 it, and write `--with .`",
            ),
            (
                self.place.is_shared() && self.inputs.has_local(),
                "local files in --each, --each-folder and --input are copied to scratch folders, \
                 so the job cannot have --here or --cwd; to work on the files where they are, omit \
                 --input, --store and --collect",
            ),
            (self.place.is_shared(), checks::RUNS_IN_SCRATCH_FOLDERS),
        ];
        if let Some((_, reason)) = refusals.into_iter().find(|(is_refused, _)| *is_refused) {
            bail!(reason);
        }
        Ok(())
    }

    /// Takes the parts of a Slurm request that every submitting command treats the same. Options
    /// that are already set take precedence.
    pub(super) fn apply_slurm_request(&mut self, request: &JobRequest, wants: ResourceArguments) {
        let settings = &mut self.settings;
        settings.request = wants.request();
        settings.hosts = wants.hosts();
        self.wants = wants;

        settings.time_limit_s = settings.time_limit_s.or(request.time_limit_s);
        settings.no_requeue |= request.no_requeue;
        if let Some(array) = &request.array {
            self.tasks.array.get_or_insert_with(|| array.numbers.clone());
            settings.max_parallel = settings.max_parallel.or(array.max_parallel);
        }

        self.place.export(request.exports.iter().map(String::as_str));
        if let Some(folder) = &request.folder {
            self.place.enter(folder);
        }
    }

    /// Whether the options give the tasks any file.
    pub(super) fn has_files(&self) -> bool {
        self.is_stored || !self.files.is_nothing() || self.inputs.has_named()
    }

    /// Whether the options ask for a scratch folder, by giving the tasks files or an image.
    pub(super) fn wants_scratch_folder(&self) -> bool {
        self.tasks.has_image || self.has_files()
    }

    /// The id of the job that `--resume` continues.
    pub fn resumed_id(&self) -> Option<&str> {
        self.id.as_deref().filter(|_| self.resumes)
    }

    /// Replaces `@17`, `@last` and names in the options that refer to an existing job.
    pub fn resolve_references<'a>(
        &'a mut self,
        client: &'a Client,
    ) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            for after in &mut self.after {
                after.id =
                    with_retries(|| reference::resolve_dependency(client, &after.id)).await?;
            }

            for stage in self.as_is.iter_mut().filter(|stage| stage.starts_with('@')) {
                *stage = reference::resolve_exact(client, stage).await?.to_ascii_lowercase();
            }

            if let Some(id) = self.resumed_id() {
                let resolved = reference::resolve_exact(client, id).await;
                self.id = Some(resolved.or_else(reference::keep_as_id)?);
            }
            Ok(())
        })
    }
}
