//! `lote job submit`: a command, once or for each number of a range or line of a file, as the tasks of a job.

pub mod after;
pub mod batch;
pub mod env_file;
pub mod getopt;
pub mod input;
pub mod lists;
pub mod notify;
pub mod output;
pub mod place;
mod pools;
mod prepare;
pub mod resources;
mod results;
mod resume;
pub mod run;
pub mod schedule;
mod script_options;
mod script_variables;
pub mod send;
pub mod shell;
pub mod slurm;
pub mod table;
mod task_command;

use crate::files::{FileOptions, collect, sent};
use crate::{folder, follow};
use after::After;
use anyhow::{bail, ensure};
use batch::SlurmSettings;
use lote_api::submission::Tasks;
use lote_client::options::{ClientOptions, client, show};
use lote_client::{Client, code_of, hints, secret_arguments};
use lote_shared::clock;
use lote_shared::model::Terminal;
use lote_shared::typed::numbers::Numbers;
use lote_terminal::duration::Seconds;
use lote_terminal::output::Output;
use place::PlaceOptions;
use prepare::{Destination, PreparedJob};
use resources::ResourceOptions;
use resume::ResumedJob;
use script_options::SubmittedScript;
use serde_json::json;
use slurm::JobRequest;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use table::Header;

/// The paths that these items had in release 7732dae.
#[doc(hidden)]
pub mod sbatch {
    pub use super::slurm::{Directive, OPTIONS, directives, foreign_directive as of_others};
    pub use lote_shared::typed::duration::slurm_seconds as seconds;
}

/// How many characters of a job's name go into its id. Ids are limited to 64 characters, including a `-notify` suffix.
const ID_BEGINS_MAX: usize = 48;

#[derive(Debug, Default, clap::Args)]
pub struct Submit {
    /// Pool that runs the job; it may be created later [default: the default pool, or else the oldest]
    #[arg(long)]
    pub pool: Option<String>,
    /// Id of the job [default: a generated one]
    #[arg(long)]
    id: Option<String>,
    /// If your job --id exists, run only the commands that are not done, waiting or running in it. Changes in files do not count
    #[arg(long, requires = "id")]
    resume: bool,
    /// One task for each number: `1-100`, `0-1000:10`, `20-25,3,7`, `0001-0100`. It replaces `{}` and is in
    /// LOTE_ARRAY_INDEX
    #[arg(long)]
    pub array: Option<Numbers>,
    /// One task for each line of this file, or of standard input (`-`). It replaces `{}` and is in LOTE_ENTRY
    #[arg(long, value_name = "FILE", conflicts_with = "array")]
    each: Option<PathBuf>,
    /// Split the lines of --each at this text into columns `{1}`, `{2}`, …; cells may be quoted as in CSV, and '\t' is a tab
    #[arg(long, value_name = "TEXT", requires = "each")]
    colsep: Option<String>,
    /// Skip the header line of --each and any title above it, or exactly N non-empty lines
    #[arg(long, value_name = "N", requires = "each", require_equals = true)]
    header: Option<Option<usize>>,
    /// Run each task in a container of this image, with the worker's podman or docker; the task sees the files that are sent along
    #[arg(long, conflicts_with_all = ["here", "cwd", "stdout", "stderr"])]
    image: Option<String>,
    /// Task slots that each task takes.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    slots: u16,
    /// Retries of a task that exits with another code than 0; -1 = until it succeeds.
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(i32).range(-1..))]
    retries: i32,
    /// End tasks that run longer, e.g. 90s, 10m, 1h30m or 01:30:00 [default: the pool's, or no limit]
    #[arg(long)]
    pub time_limit: Option<Seconds>,
    /// Start after this job: `JOB` or `JOB:ok` if it succeeds, `JOB:failed` if it fails, `JOB:any` in both cases, `JOB:started` once all its tasks have
    /// started. `JOB/TASK` names one task; with `JOB:each`, each task starts when the task of JOB with its number has succeeded
    #[arg(long, value_name = "JOB", value_delimiter = ',')]
    pub after: Vec<After>,
    #[command(flatten)]
    pub when: after::StartOptions,
    /// When the job ends, run this shell command on a node, or post to this URL. LOTE_AFTER has the result
    #[arg(long, value_name = "COMMAND|URL", env = notify::VARIABLE, hide_env_values = true)]
    notify: Option<String>,
    /// Most tasks that run at the same time [default: no limit]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i32::MAX as i64))]
    pub max_parallel: Option<u32>,
    /// Priority, -1000 to 1000; higher runs first
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(i16).range(-1000..=1000))]
    priority: i16,
    /// Whether tasks keep running (`run`), or end and start again (`stop`), when their worker reaches no coordinator [default: the pool's
    /// rule]
    #[arg(long, value_name = "run|stop")]
    if_cut_off: Option<lote_shared::model::IfCutOff>,
    /// Never start a task twice: the task fails if its machine is lost or it is preempted
    #[arg(long, conflicts_with_all = ["retries", "retry_memory"])]
    no_requeue: bool,
    /// Let others see the command, the output and the files of the job
    #[arg(long)]
    share: bool,
    /// Keep the job forever, regardless of `lote job retention`, and keep its output as long as its machines have room
    #[arg(long)]
    keep: bool,
    /// How long the output and files of a task stay on its machine after its end, e.g. 30d [default: 7d]
    #[arg(long, value_name = "TIME")]
    keep_output: Option<Seconds>,
    #[command(flatten)]
    pub wants: ResourceOptions,
    #[command(flatten)]
    place: PlaceOptions,
    #[command(flatten)]
    bringing: folder::Options,
    #[command(flatten)]
    carried: FileOptions,
    #[command(flatten)]
    stored: results::StoreOptions,
    #[command(flatten)]
    streams: output::OutputOptions,
    /// Send standard input to the command. `lote run` sends piped input without this option
    #[arg(long)]
    stdin: bool,
    /// Leave standard input alone, e.g. in a loop that reads from it
    #[arg(short = 'n', long, conflicts_with = "stdin")]
    no_stdin: bool,
    /// The bytes from standard input: the script, or the command's input.
    #[arg(skip)]
    input: Option<Vec<u8>>,
    /// The script that the job runs, unless it comes from Slurm's commands.
    #[arg(skip)]
    script: Option<SubmittedScript>,
    /// The terminal that replaces the task's output files.
    #[arg(skip)]
    terminal: Option<Terminal>,
    /// Set by other commands that submit jobs.
    #[arg(skip)]
    pub batch: Option<SlurmSettings>,
    /// Download matching files when the job ends, e.g. `out/*.png`; with several tasks, into a folder for each
    #[arg(long, value_name = "PATTERN")]
    collect: Vec<String>,
    /// Wait for the job to end and show its progress.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    pub common: ClientOptions,
    /// Command and arguments, run without a shell. Without a command, standard input is the script. Each argument after
    /// `:::` becomes a task, as in GNU parallel: `gzip ::: *.txt`, `convert {} {.}.png ::: *.jpg`
    #[arg(last = true)]
    command: Vec<String>,
}

pub async fn submit(mut submit: Submit) -> anyhow::Result<ExitCode> {
    ensure!(
        submit.wait || submit.collect.is_empty(),
        "--collect needs --wait; later, `lote job collect JOB PATTERN` brings files here"
    );
    let is_given = |program: &String| {
        !submit.stdin && !submit.no_stdin && input::is_unsent(program, submit.command.len())
    };
    if let Some(program) = submit.command.first().filter(|program| is_given(program)) {
        eprintln!(
            "lote: standard input is not sent to `{program}`; --stdin sends it, and without a command it is the script itself"
        );
    }

    submit.take_input()?;
    script_options::follow(&mut submit)?;

    let begun = clock::wall();
    let client = client(&submit.common)?;
    let (id, count) = make(&client, &submit).await?;
    if submit.wait {
        sent::Collected::remember(&client, &id, &submit.collect);
        let ended = follow::progress::wait(&client, &id, submit.common.output).await;
        collect::all(&client, &id, &submit.collect, Path::new("."), Some(begun)).await?;
        return ended;
    }

    match submit.common.output {
        Output::Json => show(&json!({ "job": id, "pool": submit.pool, "tasks": count }))?,
        Output::Text => {
            let all = if count > 1 || submit.resume { " --all" } else { "" };
            let next =
                format!("`lote job wait {id}` follows it, `lote job cat {id}{all}` shows what it wrote");
            let next = hints::next_step(next, &format!("tasks/{id}"));
            println!("job {id}: {count} task(s); {next}")
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub fn new_name() -> String {
    named("job")
}

/// Generates a unique job id from a name that several jobs may share.
fn named(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let name: String = name.chars().take(ID_BEGINS_MAX).map(|c| if is_plain(c) { c } else { '-' }).collect();
    format!("{name}-{}", &uuid::Uuid::new_v4().simple().to_string()[..8])
}

impl Submit {
    /// Takes the parts of a Slurm request that every submitting command treats the same. Options that are already set take precedence.
    fn adopt(&mut self, request: &JobRequest, resources: ResourceOptions) {
        self.wants = resources;
        self.time_limit = self.time_limit.or(request.time_limit_s.map(Seconds));
        self.no_requeue |= request.no_requeue;
        if let Some(array) = &request.array {
            self.array.get_or_insert_with(|| array.numbers.clone());
            self.max_parallel = self.max_parallel.or(array.max_parallel);
        }

        self.place.export(request.exports.iter().map(String::as_str));
        if let Some(folder) = &request.folder {
            self.place.enter(folder);
        }
    }

    /// The name that Slurm's options give the job.
    fn job_name(&self) -> Option<&str> {
        match &self.batch {
            Some(batch) => Some(&batch.order.name),
            None => self.script.as_ref()?.job_name.as_deref(),
        }
    }

    /// Reads standard input if it is the script or the command's input. First re-executes the program if the arguments contain a secret.
    fn take_input(&mut self) -> anyhow::Result<()> {
        if self.notify.as_deref().is_some_and(notify::is_url) {
            secret_arguments::hide_argument("--notify", notify::VARIABLE)?;
        }
        if self.command.is_empty() {
            ensure!(
                !std::io::stdin().is_terminal(),
                "there is nothing to run: end with `-- COMMAND`, or give a script by standard input"
            );
            let script = input::read()?;
            ensure!(
                !script.is_empty(),
                "there is nothing to run: the script that came by standard input is empty"
            );
            self.input = Some(script);
        } else if self.stdin {
            self.input = Some(input::read()?).filter(|input| !input.is_empty());
        }
        Ok(())
    }
}

/// Creates the job with all of its tasks. Returns the job's id and the number of tasks.
pub async fn make(client: &Client, submit: &Submit) -> anyhow::Result<(String, u64)> {
    // The list is read first, so that an error in it leaves no job behind.
    let mut task_set = TaskSet::of(submit)?;
    let mut resumed = None;
    if let Some(job) = submit.id.as_ref()
        && submit.resume
    {
        resumed = ResumedJob::find(client, job, &mut task_set).await?;
        if task_set.tasks.count() == 0 {
            return Ok((job.clone(), 0));
        }
    }

    let mut destination = Destination::find(client, submit).await?;
    ensure!(
        destination.place.is_here() || !submit.bringing.is_typed(),
        "--bring, --with and --sync are for a job that runs in your folder; add --here"
    );
    if submit.carried.has_folder() && submit.image.is_none() {
        destination.trees = folder::container_of_trees(client, &destination.pool).await?;
    }

    let PreparedJob { mut submission, origin, person } =
        PreparedJob::make(client, submit, task_set, &destination).await?;
    if destination.place.is_here() {
        folder::arrange(client, &submit.bringing, person.as_ref(), &mut submission).await?;
    }

    let id = submission.id.clone();
    let count = submission.tasks.count();
    let sent = submission.sent.clone();
    if let Some(resumed) = resumed {
        resumed.apply(&mut submission);
    }
    if !submit.wait && submission.snapshot.as_ref().is_some_and(|snapshot| snapshot.courier.is_none()) {
        eprintln!(
            "lote: no worker on this machine writes as you; `lote job wait {id}` or `lote job pull {id}` brings the results back"
        );
    }

    let run = submission.id.clone();
    let receipt = match send::all(client, person.as_ref(), submission, &submit.after).await {
        Err(error) if run != id && code_of(&error) == "JobExists" => {
            bail!("another command has just resumed the job `{id}`, so this one added nothing; run it again")
        }
        receipt => receipt?,
    };

    if let Some(container) = &sent {
        origin.remember(client, &run, container);
    }
    if let Some(batch) = &submit.batch {
        let _ = batch.number.set(receipt.number);
    } else if submit.when.hold {
        eprintln!("lote: the job is held; `lote job release {run}` lets it start");
    }
    if destination.found.is_err_and(|error| code_of(&error) == "PoolNotFound") {
        eprintln!("lote: there is no pool `{}` yet; the job waits for it", destination.pool);
    }
    Ok((id, count))
}

/// The tasks of a job, and the command that they share.
struct TaskSet {
    tasks: Tasks,
    /// The command without its `:::` lists.
    command: Vec<String>,
}

impl TaskSet {
    fn of(submit: &Submit) -> anyhow::Result<TaskSet> {
        let command = submit.command.clone();
        let list = match (&submit.array, &submit.each) {
            (Some(numbers), _) => {
                let tasks = Tasks::Numbers { ranges: numbers.ranges().to_vec(), width: numbers.width() };
                return Ok(TaskSet { tasks, command });
            }
            (None, Some(file)) => {
                let header = submit
                    .header
                    .map_or(Header::Absent, |lines| lines.map_or(Header::Present, Header::Lines));
                Some(lists::of_lines(file, submit.colsep.as_deref(), header, &command)?)
            }
            (None, None) => lists::of_words(&command)?,
        };
        Ok(match list {
            Some(list) => TaskSet {
                tasks: Tasks::List { first: 1, entries: list.entries().collect() },
                command: list.command,
            },
            None => TaskSet { tasks: Tasks::One, command },
        })
    }
}
