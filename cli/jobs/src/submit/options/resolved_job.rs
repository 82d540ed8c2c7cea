//! Turns a command's arguments into the job that all later steps work on.

use super::job_kind::{JobKind, KindOptions, StoredOptions};
use super::list_options::ListArguments;
use super::output::OutputArguments;
use super::remote_option::RemoteArguments;
use super::resources::ResourceArguments;
use super::script_options::{DirectiveUse, SubmittedScript};
use super::start_conditions::{AfterSpec, StartArguments};
use super::store_option::StoreArguments;
use super::typed_options::TypedOptions;
use crate::sent_files::FileOptions;
use crate::snapshot::SnapshotArguments;
use crate::submit::checks::file_warnings;
use crate::submit::expansion::command_source::CommandSource;
use crate::submit::placement::workdir_and_env::PlaceArguments;
use crate::submit::{SubmitArguments, notify};
use lote_api::job_control::submission::Submission;
use lote_client::Client;
use lote_client::common_options::ClientOptions;
use lote_client::connection::outage_retry::with_retries;
use lote_client::identity::secret_arguments;
use lote_client::jobs::reference;
use lote_terminal::note;
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::parse::duration::Seconds;
use std::path::Path;

/// A job whose kind is decided, and whose input, script and `#SBATCH` lines have been read.
pub(in crate::submit) struct ResolvedJob<'a> {
    pub kind: JobKind<'a>,
    /// `None` until one is generated.
    pub id: Option<String>,
    pub resumes: bool,
    pub waits: bool,
    pub tasks: TaskTemplate<'a>,
    /// The script that the job runs, unless it comes from Slurm's commands.
    pub script: Option<SubmittedScript>,
    /// The members of the submission that come straight from options.
    pub settings: Submission,

    pub pool: Option<&'a str>,
    pub remote: &'a RemoteArguments,
    pub place: &'a PlaceArguments,
    pub wants: &'a ResourceArguments,
    pub after: Vec<AfterSpec>,
    pub when: &'a StartArguments,
    pub notify: Option<&'a str>,

    pub files: &'a FileOptions,
    pub snapshot: &'a SnapshotArguments,
    pub store: &'a StoreArguments,
    pub collect: &'a [String],
    pub common: &'a ClientOptions,
}

/// What the tasks of a job run, and for which values.
pub(in crate::submit) struct TaskTemplate<'a> {
    pub source: CommandSource,
    /// The command with its `:::` lists. A line of `--shell` is part of it.
    pub command: &'a [String],
    pub shell_line: Option<&'a str>,
    /// The bytes from standard input: the script, or the command's input.
    pub input: Option<Vec<u8>>,
    pub output: &'a OutputArguments,
    pub has_image: bool,
    /// Whether the options ask for a scratch folder, by giving the tasks files or an image.
    pub wants_scratch_folder: bool,
    pub is_in_shared_folder: bool,

    pub array: Option<&'a TaskNumbers>,
    pub lists: &'a ListArguments,
    pub is_sweep: bool,
    pub typed: &'a TypedOptions,
}

impl TaskTemplate<'_> {
    pub fn list_file(&self) -> Option<&Path> {
        self.lists.file(self.command)
    }
}

impl<'a> ResolvedJob<'a> {
    /// Checks the options, and reads standard input and the script. First re-executes the program
    /// if the arguments contain a secret.
    pub fn from_command_line(
        arguments: &'a mut SubmitArguments,
        directives: DirectiveUse,
    ) -> anyhow::Result<ResolvedJob<'a>> {
        if arguments.notify.as_deref().is_some_and(notify::is_url) {
            secret_arguments::hide_argument("--notify", notify::VARIABLE, arguments.command.len())?;
        }
        arguments.add_shell()?;

        let options = arguments.kind_options();
        let stored = options.find_stored();
        options.check(stored.as_ref())?;
        for warning in file_warnings::check_options(options, Path::exists)? {
            note!("warning: {warning}");
        }

        let input = arguments.read_input()?;
        let script = directives.read_script(arguments, input.as_deref())?;
        Ok(ResolvedJob::new(arguments, stored, input, script))
    }

    /// For arguments that a program has put together, as Slurm's commands do.
    pub fn from_program(arguments: &'a SubmitArguments) -> ResolvedJob<'a> {
        let stored = arguments.kind_options().find_stored();
        ResolvedJob::new(arguments, stored, arguments.slurm_script.clone(), None)
    }

    fn new(
        arguments: &'a SubmitArguments,
        stored: Option<StoredOptions>,
        input: Option<Vec<u8>>,
        script: Option<SubmittedScript>,
    ) -> ResolvedJob<'a> {
        let kind = match (stored, &arguments.batch) {
            (Some(stored), _) => JobKind::Stored(Box::new(stored)),
            (None, Some(slurm)) => JobKind::Slurm(slurm),
            (None, None) => JobKind::Plain,
        };
        let name = match kind.slurm() {
            Some(slurm) => Some(slurm.order.name.clone()),
            None => arguments.name.clone().or_else(|| script.as_ref()?.job_name.clone()),
        };

        let has_image = arguments.image.is_some();
        let tasks = TaskTemplate {
            source: arguments.command_source(),
            command: &arguments.command,
            shell_line: arguments.shell.as_deref(),
            input,
            output: &arguments.output,
            has_image,
            wants_scratch_folder: has_image || kind.is_stored() || !arguments.files.is_nothing(),
            is_in_shared_folder: arguments.place.is_shared(),
            array: arguments.array.as_ref(),
            lists: &arguments.lists,
            is_sweep: arguments.is_sweep(),
            typed: &arguments.typed,
        };

        ResolvedJob {
            kind,
            id: arguments.id.clone(),
            resumes: arguments.resume,
            waits: arguments.wait,
            tasks,
            script,
            settings: Submission { name, ..settings_of(arguments) },
            pool: arguments.pool.as_deref(),
            remote: &arguments.remote,
            place: &arguments.place,
            wants: &arguments.wants,
            after: arguments.after.clone(),
            when: &arguments.when,
            notify: arguments.notify.as_deref(),
            files: &arguments.files,
            snapshot: &arguments.snapshot,
            store: &arguments.store,
            collect: &arguments.collect,
            common: &arguments.common,
        }
    }

    /// Whether the options give the tasks any file.
    pub fn has_files(&self) -> bool {
        !self.files.is_nothing() || self.kind.is_stored()
    }

    /// The id of the job that `--resume` continues.
    pub fn resumed_id(&self) -> Option<&str> {
        self.id.as_deref().filter(|_| self.resumes)
    }

    /// Replaces `@17`, `@last` and names in the options that refer to an existing job.
    pub async fn resolve_references(&mut self, client: &Client) -> anyhow::Result<()> {
        for after in &mut self.after {
            after.id = with_retries(|| reference::resolve_dependency(client, &after.id)).await?;
        }

        if let Some(id) = self.resumed_id() {
            self.id = Some(resolve_resumed_id(client, id).await?);
        }
        Ok(())
    }
}

pub(in crate::submit) async fn resolve_resumed_id(
    client: &Client,
    typed: &str,
) -> anyhow::Result<String> {
    reference::resolve_exact(client, typed).await.or_else(reference::keep_as_id)
}

fn settings_of(arguments: &SubmitArguments) -> Submission {
    Submission {
        dry_run: arguments.dry_run,
        image: arguments.image.clone(),
        packages: arguments.packages.clone(),
        sent: arguments.files.earlier().cloned(),
        slots: Some(arguments.slots),
        request: arguments.wants.request(),
        hosts: arguments.wants.hosts(),
        priority: arguments.priority,
        max_parallel: arguments.max_parallel,
        time_limit_s: arguments.time_limit.map(|Seconds(seconds)| seconds),
        retries: arguments.retries,
        max_failures: arguments.max_failures,
        if_cut_off: arguments.if_cut_off,
        no_requeue: arguments.no_requeue,
        keep: arguments.keep,
        output_time_s: arguments.keep_output.map(|Seconds(seconds)| seconds),
        share: arguments.share,
        ..Submission::default()
    }
}

impl SubmitArguments {
    fn kind_options(&self) -> KindOptions<'_> {
        let SubmitArguments { lists, files, store, place, snapshot, prune, .. } = self;
        KindOptions { lists, files, store, place, snapshot, prunes: *prune }
    }
}
