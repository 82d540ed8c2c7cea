//! `lote job submit`: a command, once or for each number of a range or line of a file, as the tasks
//! of a job.
//!
//! A submission passes through these modules in this order, and none of them uses a later one:
//!
//! 1. [`options`] reads the command line, with [`lists`] and [`stdin`].
//! 2. [`local_job`] turns the options into a [`LocalJob`].
//! 3. [`sources`] completes that from standard input and `#SBATCH` lines, after some [`checks`].
//! 4. [`expansion`] reads its lists, describes its tasks as plain data, and has them made.
//! 5. [`placement`] finds their pool and user. For a stored job, [`local_digest`] comes before.
//! 6. [`prepare`] completes the description, has its submission made, and uploads its files.
//! 7. [`submitter`] adds what [`resume`] has found, and has [`send`] post the result.
//!
//! This module, [`run`], [`shell`] and [`schedule`] are the commands that take these steps.

pub mod awaited_jobs;
pub mod checks;
pub mod dry_run;
pub mod expansion;
pub mod lists;
pub mod local_digest;
pub mod local_job;
pub mod notify;
pub mod options;
pub mod own_code;
pub mod placement;
pub mod prepare;
pub mod resume;
pub mod run;
pub mod schedule;
pub mod send;
pub mod shell;
pub mod sources;
pub mod stdin;
pub mod submitter;

pub use self::options::availability::SubmittingCommand;
use self::options::{output, remote_option, start_conditions, store_option};
pub use self::resume::{ProgramRecord, warn_about_newer_script};
use self::submitter::{CreatedJob, Submitter};
pub use local_job::LocalJob;
use local_job::TaskTemplate;

use crate::follow;
use anyhow::ensure;
use clap::builder::TypedValueParser;
pub use expansion::task_set::TasksToSubmit;
use futures::future::LocalBoxFuture;
use lote_api::file_storage::applications::parse_reference;
use lote_client::common_options::{ClientOptions, client, print_json_value};
use lote_client::jobs::labels;
use lote_client::reporting::hints;
use lote_files::sent_files::{collect, origin_record};
use lote_files::snapshot::pull::EndedRuns;
use lote_shared::clock;
use lote_terminal::output::OutputFormat;
use lote_terminal::say;
use lote_types::model::{JobLabel, PackageReference};
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::parse::duration::Seconds;
use options::file_options::{FileArguments, SnapshotArguments};
use options::list_options::ListArguments;
use options::observe_options::ObserveArguments;
use options::place_options::PlaceArguments;
use options::resources::ResourceArguments;
use options::start_conditions::AfterSpec;
use options::typed_options::TypedOptions;
use serde_json::json;
pub use sources::DirectiveUse;
use std::num::NonZeroU32;
use std::path::Path;
use std::process::ExitCode;

/// How many characters of a job's name go into its id. Ids are limited to 64 characters, including
/// a `-notify` suffix.
const ID_PREFIX_MAX: usize = 48;

#[derive(Debug, Default, clap::Args)]
pub struct SubmitArguments {
    // This field is the first, because clap removes each value that it stores in a field.
    #[command(flatten)]
    pub typed: TypedOptions,
    /// Pool to run the job in, which does not have to exist yet [default: the pool marked with
    /// `lote pool set --default`, or else the oldest that a user created]
    #[arg(long)]
    pool: Option<String>,
    /// Name to show in the queue; it does not have to be unique. It becomes the beginning of the
    /// job's id, which all users of the cluster can see
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Run this command line with bash, so that pipes and redirections work: 'sort {} > {.}.out'.
    /// Lote quotes the values that replace placeholders. With --image, the line runs with sh
    #[arg(
        long,
        value_name = "LINE",
        value_parser = clap::builder::NonEmptyStringValueParser::new()
    )]
    pub shell: Option<String>,
    /// Print each task's command without submitting the job
    #[arg(long)]
    dry_run: bool,
    /// Unique id of the job [default: generated]
    #[arg(long)]
    id: Option<String>,
    /// Continue the job with this --id, and run only the tasks that are new, have changed or have
    /// failed. With `lote:` paths, Lote compares what tasks read and store; otherwise it compares
    /// the commands, and refuses to keep tasks that had another script. A job can have 100 retries
    /// and resumes in total
    #[arg(long, requires = "id")]
    resume: bool,
    /// When the job has succeeded, delete its obsolete results: those whose inputs are gone, and
    /// those that a task no longer makes. Needs `lote:` paths, --store, --resume and --wait. The
    /// results of removed rows and of earlier commands are never pruned. If more than half of the
    /// results would go, Lote asks first. Do not prune if you delete inputs to save space
    #[arg(long, requires_all = ["resume", "wait", "patterns"])]
    pub prune: bool,
    /// Accept the results of this earlier stage although it has failed or is outdated; can be
    /// repeated. With --resume, the job's own id keeps tasks that had another script or variable
    #[arg(long, value_name = "STAGE")]
    as_is: Vec<String>,
    #[command(flatten)]
    pub observe: ObserveArguments,
    /// Run one task for each number: `1-100`, `0-1000:10`, `20-25,3,7`, `0001-0100`. The number
    /// replaces `{}` in the command, and is also in LOTE_ARRAY_INDEX. Tasks also get
    /// SLURM_ARRAY_TASK_ID and Slurm's other array variables
    #[arg(long)]
    array: Option<TaskNumbers>,
    #[command(flatten)]
    lists: ListArguments,
    /// Run each task in a container from this image, using the worker's podman or docker. Files
    /// that are sent with the job are available in the container
    #[arg(long, conflicts_with_all = ["here", "cwd", "stdout", "stderr"])]
    pub image: Option<String>,
    /// Give each task this application package (`lote app`); can be repeated. Its folder is in the
    /// variable AZ_BATCH_APP_PACKAGE_NAME, or AZ_BATCH_APP_PACKAGE_NAME_1_0 for NAME:1.0
    #[arg(long = "app", value_name = "NAME[:VERSION]", value_parser = parse_reference)]
    packages: Vec<PackageReference>,
    /// Number of slots that each task occupies on its node.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    slots: u16,
    /// How many times to retry a task that exits with a non-zero code; -1 retries until it
    /// succeeds. A task that reaches its --time-limit is not retried. After a failure within 10
    /// seconds, the retry waits up to 5 minutes for another machine. After a longer run, it prefers
    /// the same machine, which may have a checkpoint
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(i32).range(-1..))]
    retries: i32,
    /// Cancel the remaining tasks once this many tasks have failed and used up their --retries. You
    /// can run the cancelled tasks later with `lote retry`. In that retry, tasks that fail a second
    /// time do not count
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..).try_map(NonZeroU32::try_from))]
    max_failures: Option<NonZeroU32>,
    /// Stop a task that runs longer than this, e.g. 90s, 10m, 1h30m or 01:30:00 [default: the
    /// pool's default, or no limit]
    #[arg(long)]
    time_limit: Option<Seconds>,
    /// Start after another job: `JOB` or `JOB:ok` if it succeeds, `JOB:failed` if it fails,
    /// `JOB:any` in either case, `JOB:started` once all its tasks have started. `JOB/TASK` waits
    /// for a single task. With `JOB:each`, each task starts when the task with the same number in
    /// JOB has succeeded. A job can have up to 100 dependencies, and LOTE_AFTER tells its tasks how
    /// they ended
    #[arg(long, value_name = "JOB", value_delimiter = ',')]
    after: Vec<AfterSpec>,
    #[command(flatten)]
    when: start_conditions::StartArguments,
    /// When the job ends, run this shell command on a node, or send a POST request to this URL. The
    /// command receives the job's result in the variable LOTE_AFTER. A URL receives it as the JSON
    /// member `text`; for Discord, end the URL with /slack. The notification is a job of its own,
    /// which waits for a free core and has five retries
    #[arg(long, value_name = "COMMAND|URL", env = notify::VARIABLE, hide_env_values = true)]
    notify: Option<String>,
    /// Maximum number of tasks that run at once [default: no limit]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i32::MAX as i64))]
    max_parallel: Option<u32>,
    /// Priority, from -1000 to 1000; jobs with a higher priority run first
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(i16).range(-1000..=1000))]
    priority: i16,
    /// Whether tasks keep running (`run`) or are stopped and requeued (`stop`) when their worker
    /// loses contact with the coordinators. `run` also lets a second copy start in a real folder
    /// [default: the pool's setting]
    #[arg(long, value_name = "run|stop")]
    if_cut_off: Option<lote_types::model::IfCutOff>,
    /// Never start a task twice. If a task is preempted or its machine is lost, the task fails
    #[arg(long, conflicts_with_all = ["retries", "retry_memory"])]
    no_requeue: bool,
    /// Let other users see the job's command, output and files
    #[arg(long)]
    share: bool,
    /// Keep the job forever, regardless of `lote job retention`. Its files outlive their machine,
    /// and its output is the last to be deleted when a disk is short of room
    #[arg(long)]
    keep: bool,
    /// How long to keep a finished task's output and files, e.g. 30d [default: as long as there is
    /// room]
    #[arg(long, value_name = "TIME")]
    keep_output: Option<Seconds>,
    #[command(flatten)]
    wants: ResourceArguments,
    #[command(flatten)]
    remote: remote_option::RemoteArguments,
    #[command(flatten)]
    place: PlaceArguments,
    #[command(flatten)]
    snapshot: SnapshotArguments,
    #[command(flatten)]
    files: FileArguments,
    /// Give each task a local or stored file or folder, e.g. `./ref.fa`, './reads/{sample}.fq' or
    /// `lote:genome/`; can be repeated. `ref=lote:genome/` places the files in the folder `ref`. In
    /// a job without any `./` or `lote:` path, a final `*` matches the rest of a name. A missing
    /// input fails its task, but '.=lote:reads/{r2}' is skipped if the cell is empty
    #[arg(long = "input", value_name = "./PATH|lote:PATH")]
    pub inputs: Vec<String>,
    #[command(flatten)]
    pub store: store_option::StoreArguments,
    #[command(flatten)]
    pub output: output::OutputArguments,
    /// Send standard input to the command. A job of one task gets the data of a shell's pipeline
    /// even without this option. In a sweep, this option gives the data to every task
    #[arg(long)]
    stdin: bool,
    /// Do not read standard input, e.g. inside a shell loop that reads from it
    #[arg(short = 'n', long, conflicts_with = "stdin")]
    no_stdin: bool,
    /// Download matching files when the job ends, e.g. `out/*.png`. If the job has several tasks,
    /// each gets its own folder. Unchanged inputs are skipped. The command exits with 1 if a file
    /// is missing, or if you have changed the local file since the submission; that file is not
    /// replaced
    #[arg(long, value_name = "PATTERN")]
    collect: Vec<String>,
    /// Wait for the job to finish, and show its progress.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    pub common: ClientOptions,
    /// Command and arguments, run without a shell. Put Lote's options before the command. Without a
    /// command, a script is read from standard input. As in GNU parallel, each argument after `:::`
    /// becomes a task: `gzip ::: *.txt`, `convert {} {.}.png ::: *.jpg`. `:::: FILE` without a
    /// command runs each line of the file with bash
    #[arg(trailing_var_arg = true)]
    pub command: Vec<String>,
}

/// `stored` submits the job if it has `lote:` paths or local inputs.
pub fn submit(
    arguments: SubmitArguments,
    stored: &dyn Submitter,
) -> LocalBoxFuture<'_, anyhow::Result<ExitCode>> {
    Box::pin(submit_and_report(arguments, stored))
}

async fn submit_and_report(
    mut arguments: SubmitArguments,
    stored: &dyn Submitter,
) -> anyhow::Result<ExitCode> {
    ensure!(
        arguments.wait || arguments.collect.is_empty(),
        "--collect needs --wait; to download the files later, use `lote job collect JOB PATTERN`"
    );

    arguments.take_piped_input()?;
    let mut job = arguments.into_local_job()?;
    job.read_sources(DirectiveUse::Follow)?;
    let submitter = submitter::choose(&job, stored);
    if job.settings.dry_run {
        if job.is_stored {
            job.resolve_references(&client(&job.common)?).await?;
        }
        return submitter.preview(&mut job).await;
    }

    let started_at = clock::wall();
    let client = client(&job.common)?;
    job.resolve_references(&client).await?;
    let earlier_runs = match job.resumed_id() {
        Some(id) if job.waits => EndedRuns::fetch(&client, id).await,
        _ => EndedRuns::default(),
    };
    let CreatedJob { id, count, resume } = submitter.create(&client, &mut job).await?;
    if job.waits {
        origin_record::CollectRecord::remember(&client, &id, &job.collect).await;
        let output = job.common.output;
        let resume = resume.as_ref();
        let exit_code = follow::progress::wait_and_prune(
            &client,
            &id,
            output,
            submitter,
            resume,
            &earlier_runs,
        )
        .await;
        let exit_code = follow::endless_wait::cancel_if_endless(&client, &id, exit_code).await;
        collect::collect_files(&client, &id, &job.collect, Path::new("."), Some(started_at))
            .await?;
        return exit_code;
    }

    match job.common.output {
        OutputFormat::Json => {
            print_json_value(&json!({ "job": id, "pool": job.pool, "tasks": count }))?
        }
        OutputFormat::Text => {
            let all_flag = if count > 1 || job.resumes { " --all" } else { "" };
            let hint = format!(
                "`lote job wait {id}` waits for it, `lote job cat {id}{all_flag}` shows its output"
            );
            let hint = hints::next_step(hint, &format!("tasks/{id}"));

            let noun = if count == 1 { "task" } else { "tasks" };
            say!("job {}: {count} {noun}; {hint}", labels::label(&id))
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub fn new_job_id() -> String {
    job_id_from_name("job")
}

pub fn generate_id(name: Option<&str>) -> String {
    name.map_or_else(new_job_id, job_id_from_name)
}

/// Generates a unique job id from a name that several jobs may share.
pub fn job_id_from_name(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let name: String =
        name.chars().take(ID_PREFIX_MAX).map(|c| if is_plain(c) { c } else { '-' }).collect();
    // Commands would take an id with a leading `-` for an option.
    let prefix = if name.starts_with('-') { "job" } else { "" };
    format!(
        "{prefix}{name}-{}",
        &uuid::Uuid::new_v4().simple().to_string()[..JobLabel::RANDOM_DIGITS]
    )
}

impl SubmitArguments {
    fn reads_list_from_stdin(&self) -> bool {
        self.lists.file(&self.command) == Some(Path::new(lists::STDIN))
            || lists::names_stdin(&self.command)
    }
}

/// The options of `lote submit`, for the checks that look them up by name.
fn option_definitions() -> clap::Command {
    <SubmitArguments as clap::Args>::augment_args(clap::Command::new("submit"))
}
