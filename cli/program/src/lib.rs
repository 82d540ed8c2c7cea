//! The command line of `lote`: parses the arguments, runs the command that they name, and prints
//! its error.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

mod account_option;
mod failure;
mod help;

use account_option::AccountOption;
use anyhow::Context;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use help::{docs_command, name_completion};
use lote_client::common_options::{ClientOptions, stdout_is_terminal};
use lote_client::interrupts;
use lote_client::local_cluster::hidden_queue;
use lote_commands::admin::{
    account, events, fairshare, inspect, limit, members, node, person, status, upgrade, usage,
};
use lote_commands::{app, console, login, pool, schedule, storage};
use lote_jobs::shell::forward;
use lote_members::embedded::{down, temp_data_dir, up, up_settings};
use lote_members::maintenance::{backup, disk, recover};
use lote_members::servers::{coordinator, init, member_settings, service, worker};
use lote_members::{azure, demo, remote, sim};
use lote_shared::manual::Manual;
use lote_shared::open_files;
use lote_terminal::output::OutputFormat;
use lote_terminal::{Output, log, note};
use lote_types::build_name;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use lote_client::async_runtime::block_on;
use lote_commands::job;
use lote_jobs::{entry_points, submit};
use lote_stages::stored::StoredJobs;

/// The state machine makes many small allocations. With mimalloc a coordinator needs a fifth less
/// CPU than with the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run Azure Batch's workflow, or any command, on your own machines: `lote up --detach` starts a
/// queue, and `lote submit COMMAND` adds a job to it.
#[derive(Debug, Parser)]
#[command(name = "lote", version = build_name::name(), propagate_version = true)]
struct LoteArguments {
    #[command(flatten)]
    log: log::LogArguments,
    #[command(subcommand)]
    command: LoteCommand,
    #[arg(skip)]
    account: Option<AccountOption>,
}

#[derive(Debug, Subcommand)]
enum LoteCommand {
    /// Start a cluster on this machine. It runs until you press Ctrl-C, unless you use --detach.
    Up(up_settings::UpArguments),
    /// Stop the cluster that `lote up` started, unless tasks are running. All jobs are kept.
    Down(down::DownArguments),
    /// Run a program that was written for Azure Batch against this cluster.
    Azure(azure::AzureArguments),
    /// Run your personal queue's jobs on ssh hosts and Slurm clusters.
    #[command(subcommand)]
    Remote(remote::RemoteCommand),
    /// Run an example workflow on a temporary cluster, kill the leading coordinator, and check the
    /// results.
    Demo(demo::DemoArguments),
    /// Install Lote as a systemd service, for a lab (a shared cluster) or your personal queue.
    #[command(subcommand)]
    Service(service::ServiceCommand),
    /// Create the data folder for a cluster's first coordinator, or convert a data folder of `lote
    /// up`.
    Init(init::InitArguments),
    /// Run a coordinator until it is stopped with SIGTERM or Ctrl-C.
    Coordinator(member_settings::CoordinatorArguments),
    /// Run a worker. SIGTERM stops only the worker; Ctrl-C also stops its tasks.
    Worker(member_settings::WorkerArguments),
    /// Create, resize and delete pools of nodes.
    #[command(subcommand)]
    Pool(pool::PoolCommand),
    /// Change, hold and delete jobs, list their tasks, and download their files.
    #[command(subcommand)]
    Job(job::JobCommand),
    /// List jobs, newest first, with their states and task counts.
    #[command(aliases = ["jobs", "ls", "ps"])]
    Queue(job::list::JobListArguments),
    /// Print the output of a task, or of all tasks of a job.
    #[command(aliases = ["log", "cat"])]
    Logs(job::cat::CatArguments),
    /// Show the state of a job, and why its tasks are waiting.
    Show {
        /// The job: @NUMBER, @last, its id or its name. In a terminal, you can omit this argument.
        /// With a result of `lote make`, or with `lote:PATH`, show how that file was made, and
        /// whether it is current
        #[arg(default_value = "@last")]
        job: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Wait for jobs to finish, and exit with 1 if any of them failed.
    Wait {
        /// The jobs: @NUMBER, @last, their ids or their names
        #[arg(required_unless_present = "all")]
        job: Vec<String>,
        /// Wait until none of your jobs is running or waiting
        #[arg(long, conflicts_with = "job")]
        all: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Run a job's failed tasks again, and requeue the jobs that were skipped because of them.
    Retry(job::retry::RetryArguments),
    /// Cancel jobs, or some tasks of one job. Their records and files are kept.
    #[command(alias = "kill")]
    Cancel(job::cancel_delete_hold::JobCancelArguments),
    /// Run a command at set times or intervals.
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    /// Run one command on the cluster, wait for it, and print its output.
    Run(submit::SubmitArguments),
    /// Open a shell on a machine of the cluster, or run an interactive command there.
    Shell(submit::shell::ShellArguments),
    /// Forward a local port to a running task.
    Forward(forward::ForwardArguments),
    /// Submit a job that runs a command once, or once for each input.
    Submit(submit::SubmitArguments),
    /// Make a stage of a pipeline: run only the tasks whose results are missing or outdated,
    /// and exit with 0 only if all results are current.
    Make(lote_stages::make::MakeArguments),
    /// Manage application packages for pools and tasks.
    #[command(subcommand)]
    App(app::AppCommand),
    /// Limit how many tasks run at once across jobs, e.g. for software licences.
    #[command(subcommand)]
    Limit(limit::LimitCommand),
    /// List the users of a shared cluster, or revoke a user's access.
    #[command(subcommand)]
    Person(person::PersonCommand),
    /// Show each user's fair share, and set how past usage is weighted.
    #[command(subcommand, alias = "fair-share")]
    Fairshare(fairshare::FairshareCommand),
    /// Manage accounts, their keys and access tokens.
    #[command(subcommand)]
    Account(account::AccountCommand),
    /// Manage join tokens, which let machines join the cluster.
    #[command(subcommand)]
    Token(members::JoinTokenCommand),
    /// List, drain and remove the machines of the cluster.
    #[command(subcommand)]
    Host(members::HostCommand),
    /// Disable, reboot, reimage or deallocate individual nodes.
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Open the web console in a browser.
    Console(console::ConsoleArguments),
    /// Sign in to the cluster from another machine, without a key.
    Login(login::LoginArguments),
    /// Sign out on this machine.
    Logout(login::LogoutArguments),
    /// Show who you are signed in as, and on which cluster.
    Whoami(login::WhoamiArguments),
    /// Show the state of a running cluster.
    Status(status::StatusArguments),
    /// Run test tasks to check each machine's GPUs, network, MPI, folders, users, limits and
    /// services.
    Doctor(lote_doctor::DoctorArguments),
    /// Copy files to and from the cluster's storage; list, share, verify and repair them.
    #[command(subcommand)]
    Storage(storage::StorageCommand),
    /// Show the disk usage of a data folder on this machine, or free up space.
    #[command(subcommand)]
    Disk(disk::DiskCommand),
    /// Keep the cluster's data format unchanged during an upgrade, so that you can still roll back.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Show each user's usage: tasks, core hours and GPU hours.
    Usage(usage::UsageArguments),
    /// Show when tasks start and end.
    Events(events::EventsArguments),
    /// Explain why a task is waiting or has failed, or show details of a pool or node.
    Inspect(inspect::InspectArguments),
    /// Copy the jobs, pools and files of a running cluster into a folder.
    Backup(backup::BackupArguments),
    /// Create a data folder from a backup.
    Restore(backup::RestoreArguments),
    /// Rebuild a cluster from one coordinator, if its data is damaged or the other coordinators are
    /// lost.
    Recover(recover::RecoverArguments),
    /// Simulate clusters of any size, with faults, in virtual time.
    #[command(subcommand)]
    Sim(lote_terminal::sim_arguments::SimCommand),
    /// Read the manual, or search it.
    Docs(docs_command::DocsArguments),
    /// Print a completion script for a shell.
    Completion {
        /// The shell to print the script for. Load the script with `source <(lote completion bash)`
        shell: clap_complete::Shell,
    },
    /// Run a Slurm command on Lote, as in `lote slurm squeue`. `lote slurm install FOLDER` creates
    /// links named sbatch, squeue and so on.
    Slurm {
        /// A Slurm command, with its options
        #[arg(
            value_name = "COMMAND",
            trailing_var_arg = true,
            allow_hyphen_values = true,
            required = true
        )]
        words: Vec<OsString>,
    },
    /// Print the completions of a word; the scripts of `completion` call this.
    #[command(hide = true)]
    Names(name_completion::NamesArguments),
    /// One check of `lote doctor`; runs as a task.
    #[command(hide = true, name = lote_doctor::probe_programs::COMMAND)]
    DoctorProbe { request: String },
    /// Write the pages for `man` into a folder; for packages.
    #[command(hide = true)]
    Manual { folder: PathBuf },
    /// The process that owns task processes; started by workers.
    #[command(hide = true)]
    Keeper {
        #[arg(long)]
        dir: PathBuf,
    },
}

impl LoteCommand {
    /// Whether the command needs an orderly shutdown.
    fn is_server(&self) -> bool {
        if let LoteCommand::Remote(remote) = self {
            return remote.is_server();
        }

        matches!(
            self,
            LoteCommand::Up(_)
                | LoteCommand::Demo(_)
                | LoteCommand::Coordinator(_)
                | LoteCommand::Worker(_)
                | LoteCommand::Keeper { .. }
        )
    }

    /// Outside a terminal, most commands mention a hidden queue only after an error.
    fn point_out_hidden_queue(&self, has_default_folder: bool) {
        use LoteCommand::{Down, Init, Job, Queue, Recover, Restore, Status, Up};
        let is_due_now = match self {
            Up(_) | Down(_) => false,
            Init(_) | Restore(_) | Recover(_) => return,
            _ if !has_default_folder => return,
            Queue(_) | Job(job::JobCommand::List(_)) | Status(_) => true,
            _ => Output::Stderr.is_terminal(),
        };

        hidden_queue::enable_note();
        if is_due_now {
            hidden_queue::point_out();
        }
    }

    /// Whether Ctrl-C also stops the calling script, once the command has cleaned up.
    fn dies_of_ctrl_c(&self) -> bool {
        use LoteCommand::{Job, Make, Retry, Run, Submit, Wait};
        matches!(self, Run(_) | Submit(_) | Make(_) | Wait { .. } | Retry(_) | Job(_))
    }
}

fn parse(argv: &[OsString]) -> Result<(LoteArguments, OutputFormat), clap::Error> {
    // Laying out the help of all commands is slow, and only help and errors need it.
    let mut matches = help::parser()
        .try_get_matches_from(argv)
        .or_else(|_| help::command_for_arguments(argv).try_get_matches_from(argv))?;

    // A script whose variable is empty must fail, and not read another job.
    if is_default(&matches, "job") && !stdout_is_terminal() {
        let message = "specify a job; the job defaults to @last only in a terminal\n";
        return Err(clap::Error::raw(ErrorKind::MissingRequiredArgument, message));
    }

    let output = failure::output_format(&matches);
    let has_default_folder = is_default(&matches, "data_dir");
    let account = AccountOption::find(&matches);
    let arguments = LoteArguments { account, ..LoteArguments::from_arg_matches_mut(&mut matches)? };
    arguments.command.point_out_hidden_queue(has_default_folder);
    Ok((arguments, output))
}

/// Whether the command has this argument, and the user has given it no value.
fn is_default(matches: &ArgMatches, argument: &str) -> bool {
    match matches.subcommand() {
        Some((_, below)) => is_default(below, argument),
        None => {
            matches.ids().any(|id| id.as_str() == argument)
                && matches.value_source(argument) == Some(ValueSource::DefaultValue)
        }
    }
}

/// Runs a command of a crate that depends on this one. Returns `None` if the first word names no
/// such command.
pub type ExternalSubcommands = fn(&[OsString]) -> Option<ExitCode>;

/// The files of the manual, by their paths in the repository.
pub type ManualFiles = fn() -> Vec<(String, &'static [u8])>;

/// Runs `lote`. `build` is this build's name, which other cluster members also see. `slurm` runs
/// Slurm's commands, including a command that `argv[0]` names.
pub fn main(build: &'static str, manual: ManualFiles, slurm: ExternalSubcommands) -> ExitCode {
    build_name::set_name(build);
    // Choose the crypto provider before its first use, in case a second provider is ever linked.
    let _ = lote_api::access::credentials::crypto_provider().install_default();

    let argv: Vec<OsString> = std::env::args_os().collect();
    if let Some(code) = run_worker_helper(&argv) {
        return code;
    }
    if let Err(error) = azure::restore_earlier_variables(&argv) {
        note!("{error:#}");
        return ExitCode::FAILURE;
    }
    if let Some(code) = slurm(&argv) {
        return Output::finish(code);
    }

    let (arguments, output) = match parse(&argv) {
        Ok(parsed) => parsed,
        Err(error) => return Output::finish(failure::print_usage_error(&error, &argv).into()),
    };
    Manual::new(manual()).install();

    if let Err(error) = start_logging(&arguments) {
        note!("{error:#}");
        return ExitCode::FAILURE;
    }

    let is_server = arguments.command.is_server();
    match arguments.command {
        LoteCommand::Keeper { .. } => open_files::restore_limit(),
        _ if is_server => open_files::raise_limit(),
        _ => {}
    }

    #[cfg(debug_assertions)]
    if std::env::var_os("LOTE_NEXT_BUILD").is_some() {
        lote_core::state::cluster_version::play_next_build();
    }

    // A server outlives its terminal and a full disk, so lost lines are no failure of it.
    let is_detaching =
        matches!(&arguments.command, LoteCommand::Up(up) if up.detach && !up.background);
    let needs_output = !is_server || is_detaching;
    let dies_of_ctrl_c = arguments.command.dies_of_ctrl_c();
    let selected = arguments.account.map_or(Ok(()), AccountOption::select);
    let code = match selected.and_then(|()| run_command(arguments.command, slurm)) {
        Ok(code) => code,
        // A log was being copied, and its reader has seen enough, as `head` does.
        Err(error) if Output::is_closed_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => failure::print_error(&error, output),
    };

    if dies_of_ctrl_c {
        interrupts::die_if_ctrl_c_was_typed();
    }
    if needs_output { Output::finish(code) } else { code }
}

/// Runs the helper process of a worker that the first argument names, if it names one.
fn run_worker_helper(argv: &[OsString]) -> Option<ExitCode> {
    let word = argv.get(1)?;
    if word == lote_tracer::COMMAND {
        return Some(lote_tracer::run(&argv[2..]));
    }

    let has_succeeded = if word == lote_worker::users::user_process::COMMAND {
        // A worker starts this process for a user's files. It must stay free of threads and of the
        // worker's log.
        lote_worker::users::user_process::serve().is_ok()
    } else if word == lote_worker::azure_proxy::COMMAND {
        lote_worker::azure_proxy::serve().is_ok()
    } else if word == lote_gpus::reader_process::COMMAND {
        lote_gpus::reader_process::serve().is_ok()
    } else if word == lote_keeper::watchdog::COMMAND {
        lote_keeper::watchdog::end_tasks().is_ok()
    } else {
        return None;
    };
    Some(if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn start_logging(arguments: &LoteArguments) -> anyhow::Result<()> {
    let file = match &arguments.command {
        LoteCommand::Up(up) => up.keep_logs.as_deref().map(temp_data_dir::open_logs).transpose()?,
        _ => None,
    };
    arguments.log.start("warn", file);
    Ok(())
}

fn run_command(command: LoteCommand, slurm: ExternalSubcommands) -> anyhow::Result<ExitCode> {
    match command {
        LoteCommand::Up(up) => up::main(up),
        LoteCommand::Down(down) => down::main(down),
        LoteCommand::Azure(azure) => azure::main(&azure),
        LoteCommand::Remote(remote) => remote::main(remote),
        LoteCommand::Demo(demo) => demo::main(demo),
        LoteCommand::Service(service) => service::main(service),
        LoteCommand::Init(init) => init::main(init),
        LoteCommand::Coordinator(coordinator) => coordinator::main(coordinator),
        LoteCommand::Worker(worker) => worker::main(worker),
        LoteCommand::Account(account) => account::main(account),
        LoteCommand::App(app) => app::main(app),
        LoteCommand::Pool(pool) => pool::main(pool),
        LoteCommand::Job(job) => job::main(job),
        LoteCommand::Queue(list) => job::main(job::JobCommand::List(list)),
        LoteCommand::Logs(cat) => job::main(job::JobCommand::Cat(cat)),
        LoteCommand::Show { job, common } => job::main(job::JobCommand::Show { job, common }),
        LoteCommand::Wait { job, all: false, common } => job::wait_for(&job, &common),
        LoteCommand::Wait { job, all, common } => {
            job::main(job::JobCommand::Wait { job, all, common })
        }
        LoteCommand::Retry(retry) => job::main(job::JobCommand::Retry(retry)),
        LoteCommand::Cancel(cancel) => job::main(job::JobCommand::Cancel(cancel)),
        LoteCommand::Schedule(schedule) => schedule::main(schedule),
        LoteCommand::Person(person) => person::main(person),
        LoteCommand::Limit(limit) => limit::main(limit),
        LoteCommand::Fairshare(fairshare) => fairshare::main(fairshare),
        LoteCommand::Run(submit) => entry_points::run(submit, &StoredJobs::default()),
        LoteCommand::Shell(shell) => entry_points::shell(shell, &StoredJobs::default()),
        LoteCommand::Forward(forward) => entry_points::forward(&forward),
        LoteCommand::Submit(submit) => entry_points::submit(submit, &StoredJobs::default()),
        LoteCommand::Make(make) => lote_stages::make::main(make),
        LoteCommand::Token(token) => members::token(token),
        LoteCommand::Host(host) => members::host(host),
        LoteCommand::Node(node) => node::main(node),
        LoteCommand::Console(console) => console::main(&console),
        LoteCommand::Login(login) => login::login(login),
        LoteCommand::Logout(logout) => login::logout(&logout),
        LoteCommand::Whoami(whoami) => login::whoami(&whoami),
        LoteCommand::Status(status) => status::main(status),
        LoteCommand::Doctor(doctor) => lote_doctor::main(&doctor),
        LoteCommand::DoctorProbe { request } => lote_doctor::probe_programs::main(&request),
        LoteCommand::Storage(storage) => storage::main(storage),
        LoteCommand::Disk(disk) => disk::main(disk),
        LoteCommand::Upgrade(upgrade) => upgrade::main(upgrade),
        LoteCommand::Backup(backup) => backup::backup(backup),
        LoteCommand::Restore(restore) => backup::restore(restore),
        LoteCommand::Recover(recover) => recover::main(recover),
        LoteCommand::Usage(usage) => usage::main(&usage),
        LoteCommand::Events(events) => events::main(events),
        LoteCommand::Inspect(inspect) => inspect::main(inspect),
        LoteCommand::Sim(command) => sim::main(command),
        LoteCommand::Docs(docs) => docs_command::main(&docs),
        LoteCommand::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut help::command(), "lote", &mut script);
            Output::Stdout.print(&String::from_utf8_lossy(&script));
            Output::Stdout.print(name_completion::script(shell));
            Ok(ExitCode::SUCCESS)
        }
        LoteCommand::Slurm { words: argv } => slurm(&argv).with_context(|| {
            format!(
                "Slurm's `{}` is not supported; `lote docs slurm` lists the supported commands",
                argv[0].display()
            )
        }),
        // Errors are not shown during shell completion.
        LoteCommand::Names(names) => {
            block_on(name_completion::main(LoteArguments::command(), names))
                .map(|_| ExitCode::SUCCESS)
        }
        LoteCommand::Manual { folder } => std::fs::create_dir_all(&folder)
            .and_then(|()| clap_mangen::generate_to(help::command(), &folder))
            .map(|()| ExitCode::SUCCESS)
            .map_err(Into::into),
        LoteCommand::Keeper { dir } => {
            lote_keeper::run(&dir).map(|()| ExitCode::SUCCESS).map_err(Into::into)
        }
    }
}
