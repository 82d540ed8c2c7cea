//! The command line of `lote`: parses the arguments, runs the command that they name, and prints
//! its error.

mod help;

use anyhow::Context;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use help::{docs, names};
use lote_client::refused::{self, Refused};
use lote_client::runtime::block_on;
use lote_commands::operate::{
    account, events, inspect, limit, members, node, person, status, turn, upgrade, usage,
};
use lote_commands::{app, console, job, login, pool, schedule, storage};
use lote_jobs::shell::forward;
use lote_jobs::submit;
use lote_members::{
    backup, coordinator, demo, disk, down, init, member_settings, recover, service, settings, sim,
    temporary, up, worker,
};
use lote_shared::manual::Manual;
use lote_shared::open_files;
use lote_terminal::{log, reader};
use lote_types::software;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

/// The state machine makes many small allocations. With mimalloc a coordinator needs a fifth less
/// CPU than with the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run commands on your own machines: `lote up --detach` starts a queue, and `lote submit COMMAND`
/// adds a job to it.
#[derive(Debug, Parser)]
#[command(name = "lote", version = software::name(), propagate_version = true)]
struct Arguments {
    #[command(flatten)]
    log: log::Log,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a coordinator and workers on this machine until Ctrl-C, or with --detach until
    /// `lote down`.
    Up(settings::UpArguments),
    /// Stop `lote up`, unless tasks are running. Its jobs are kept.
    Down(down::Arguments),
    /// Run a whole workflow on a temporary cluster, kill its leader, and check the results.
    Demo(demo::Arguments),
    /// Set this machine up as part of a lab under systemd, or start your personal queue at boot.
    #[command(subcommand)]
    Service(service::Service),
    /// Create the data folder of a cluster's first coordinator, or convert that of a `lote up`.
    Init(init::Arguments),
    /// Run a coordinator of a cluster until SIGTERM or Ctrl-C.
    Coordinator(member_settings::CoordinatorArguments),
    /// Run a worker. SIGTERM stops it and leaves its tasks running; Ctrl-C ends them too.
    Worker(member_settings::WorkerArguments),
    /// Create, resize and delete pools of nodes.
    #[command(subcommand)]
    Pool(pool::Pool),
    /// Submit jobs, follow them and read their output.
    #[command(subcommand)]
    Job(job::Job),
    /// List the jobs; the same as `lote job list`.
    #[command(aliases = ["jobs", "ls", "ps"])]
    Queue(job::list::List),
    /// Print the output of a job's tasks; the same as `lote job cat`.
    #[command(aliases = ["log", "cat"])]
    Logs(job::cat::Cat),
    /// End jobs or tasks; the same as `lote job cancel`.
    #[command(alias = "kill")]
    Cancel(job::several::Cancel),
    /// Create jobs at set times.
    #[command(subcommand)]
    Schedule(schedule::Schedule),
    /// Run one command on a pool and print its output.
    Run(submit::Submit),
    /// Open a shell on a node, or run a command there in this terminal.
    Shell(submit::shell::Shell),
    /// Forward a local port to a running task.
    Forward(forward::Forward),
    /// Queue a command, once or for each input; the same as `lote job submit`.
    Submit(submit::Submit),
    /// Manage application packages for pools and tasks.
    #[command(subcommand)]
    App(app::App),
    /// Limit how many tasks of all jobs run at once, e.g. for software licences.
    #[command(subcommand)]
    Limit(limit::Limit),
    /// List the people of a shared cluster, or shut out one who has left.
    #[command(subcommand)]
    Person(person::Person),
    /// Show the fair share of each user, and set how past usage counts.
    #[command(subcommand, visible_alias = "turn", alias = "fair-share")]
    Fairshare(turn::Turn),
    /// Manage accounts, their keys and access tokens.
    #[command(subcommand)]
    Account(account::Account),
    /// Manage the tokens with which machines join the cluster.
    #[command(subcommand)]
    Token(members::Token),
    /// List, drain and remove the machines of the cluster.
    #[command(subcommand)]
    Host(members::Host),
    /// Manage single nodes: disable, reboot, reimage, deallocate.
    #[command(subcommand)]
    Node(node::Node),
    /// Open the console in a browser.
    Console(console::Arguments),
    /// Sign in to the cluster from another machine, without a key.
    Login(login::Login),
    /// Forget the login of this machine.
    Logout(login::Logout),
    /// Show who you are signed in as, and on which cluster.
    Whoami(login::Whoami),
    /// Show the state of a running cluster.
    Status(status::Arguments),
    /// Check each machine with real tasks: GPUs, network, MPI, folders, users, limits and services.
    Doctor(lote_doctor::Arguments),
    /// Copy files to and from the cluster's storage; list, share, verify and repair them.
    #[command(subcommand)]
    Storage(storage::Storage),
    /// Show what fills the disk of a data folder on this machine, and free space.
    #[command(subcommand)]
    Disk(disk::Disk),
    /// Hold the cluster version before an upgrade of the coordinators, and release it afterwards.
    #[command(subcommand)]
    Upgrade(upgrade::Upgrade),
    /// Show who used how much: tasks, core hours, GPU hours.
    Usage(usage::Arguments),
    /// Show when tasks start and end.
    Events(events::Arguments),
    /// Explain why a task waits or failed, and show details of jobs, pools and nodes.
    Inspect(inspect::Arguments),
    /// Copy the jobs, pools and files of a running cluster into a folder.
    Backup(backup::BackupArguments),
    /// Create a data folder from a backup.
    Restore(backup::RestoreArguments),
    /// Make a damaged coordinator, or the only one left, a cluster of its own.
    Recover(recover::Arguments),
    /// Simulate clusters of any size, with faults, in virtual time.
    #[command(subcommand)]
    Sim(lote_terminal::sim::Sim),
    /// Read the manual, or search it.
    Docs(docs::Arguments),
    /// Print a completion script for a shell.
    Completion {
        /// The shell: `source <(lote completion bash)`
        shell: clap_complete::Shell,
    },
    /// Run a command of Slurm here, as in `lote slurm squeue`; `install FOLDER` makes links with
    /// their names.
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
    Names(names::Arguments),
    /// One check of `lote doctor`; runs as a task.
    #[command(hide = true, name = lote_doctor::probes::COMMAND)]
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

fn parse() -> Arguments {
    let words: Vec<_> = std::env::args_os().collect();
    // Laying out the help of all commands is slow, and only help and errors need it.
    let parsed = help::parser()
        .try_get_matches_from(&words)
        .or_else(|_| help::for_words(&words).try_get_matches_from(&words))
        .and_then(|mut matches| Arguments::from_arg_matches_mut(&mut matches));
    parsed.unwrap_or_else(|error| error.exit())
}

/// Runs a command of a crate that depends on this one. Returns `None` if the first word names no
/// such command.
pub type Others = fn(&[OsString]) -> Option<ExitCode>;

/// The files of the manual, by their paths in the repository.
pub type Files = fn() -> Vec<(String, &'static [u8])>;

/// Runs `lote`. `build` is this build's name, which other cluster members also see. `slurm` runs
/// Slurm's commands, including a command that `argv[0]` names.
pub fn main(build: &'static str, manual: Files, slurm: Others) -> ExitCode {
    software::set_name(build);
    // Choose the crypto provider before its first use, in case a second provider is ever linked.
    let _ = rustls::crypto::ring::default_provider().install_default();

    let words: Vec<OsString> = std::env::args_os().collect();
    // A worker starts this process for a user's files. It must stay free of threads and of the
    // worker's log.
    if words.get(1).is_some_and(|word| word == lote_worker::users::user_process::COMMAND) {
        return lote_worker::users::user_process::serve()
            .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    if words.get(1).is_some_and(|word| word == lote_gpus::reader::COMMAND) {
        return lote_gpus::reader::serve().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    if let Some(code) = slurm(&words) {
        return code;
    }

    let arguments = parse();
    Manual::new(manual()).carry();

    let kept_logs = match &arguments.command {
        Command::Up(up) => up.keep_logs.as_deref().map(temporary::open_logs).transpose(),
        _ => Ok(None),
    };
    match kept_logs {
        Ok(file) => arguments.log.start("warn", file),
        Err(error) => {
            eprintln!("lote: {error:#}");
            return ExitCode::FAILURE;
        }
    }

    // These commands need an orderly shutdown.
    let serves = matches!(
        arguments.command,
        Command::Up(_)
            | Command::Demo(_)
            | Command::Coordinator(_)
            | Command::Worker(_)
            | Command::Keeper { .. }
    );
    match arguments.command {
        Command::Keeper { .. } => open_files::go_back(),
        _ if serves => open_files::take_all(),
        _ => reader::end_when_nobody_reads(),
    }

    #[cfg(debug_assertions)]
    if std::env::var_os("LOTE_NEXT_BUILD").is_some() {
        lote_core::state::version::play_next_build();
    }

    let outcome = match arguments.command {
        Command::Up(up) => up::main(up),
        Command::Down(down) => down::main(down),
        Command::Demo(demo) => demo::main(demo),
        Command::Service(service) => service::main(service),
        Command::Init(init) => init::main(init),
        Command::Coordinator(coordinator) => coordinator::main(coordinator),
        Command::Worker(worker) => worker::main(worker),
        Command::Account(account) => account::main(account),
        Command::App(app) => app::main(app),
        Command::Pool(pool) => pool::main(pool),
        Command::Job(job) => job::main(job),
        Command::Queue(list) => job::main(job::Job::List(list)),
        Command::Logs(cat) => job::main(job::Job::Cat(cat)),
        Command::Cancel(cancel) => job::main(job::Job::Cancel(cancel)),
        Command::Schedule(schedule) => schedule::main(schedule),
        Command::Person(person) => person::main(person),
        Command::Limit(limit) => limit::main(limit),
        Command::Fairshare(turn) => turn::main(turn),
        Command::Run(submit) => block_on(submit::run::main(submit)).flatten(),
        Command::Shell(shell) => block_on(submit::shell::main(shell)).flatten(),
        Command::Forward(forward) => {
            block_on(forward::main(&forward)).flatten().map(|()| ExitCode::SUCCESS)
        }
        Command::Submit(submit) => block_on(submit::submit(submit)).flatten(),
        Command::Token(token) => members::token(token),
        Command::Host(host) => members::host(host),
        Command::Node(node) => node::main(node),
        Command::Console(console) => console::main(&console),
        Command::Login(login) => login::login(login),
        Command::Logout(logout) => login::logout(&logout),
        Command::Whoami(whoami) => login::whoami(&whoami),
        Command::Status(status) => status::main(status),
        Command::Doctor(doctor) => lote_doctor::main(&doctor),
        Command::DoctorProbe { request } => lote_doctor::probes::main(&request),
        Command::Storage(storage) => storage::main(storage),
        Command::Disk(disk) => disk::main(disk),
        Command::Upgrade(upgrade) => upgrade::main(upgrade),
        Command::Backup(backup) => backup::backup(backup),
        Command::Restore(restore) => backup::restore(restore),
        Command::Recover(recover) => recover::main(recover),
        Command::Usage(usage) => usage::main(&usage),
        Command::Events(events) => events::main(events),
        Command::Inspect(inspect) => inspect::main(inspect),
        Command::Sim(command) => sim::main(command),
        Command::Docs(docs) => docs::main(&docs),
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut help::command(), "lote", &mut script);
            print!("{}{}", String::from_utf8_lossy(&script), names::script(shell));
            Ok(ExitCode::SUCCESS)
        }
        Command::Slurm { words } => slurm(&words).with_context(|| {
            format!(
                "Slurm's `{}` is not here; docs/reference/slurm.md has what is",
                words[0].display()
            )
        }),
        // Errors are not shown during shell completion.
        Command::Names(names) => {
            block_on(names::main(Arguments::command(), names)).map(|_| ExitCode::SUCCESS)
        }
        Command::Manual { folder } => std::fs::create_dir_all(&folder)
            .and_then(|()| clap_mangen::generate_to(help::command(), &folder))
            .map(|()| ExitCode::SUCCESS)
            .map_err(Into::into),
        Command::Keeper { dir } => {
            lote_keeper::run(&dir).map(|()| ExitCode::SUCCESS).map_err(Into::into)
        }
    };

    outcome.unwrap_or_else(|error| {
        let io = error.downcast_ref::<std::io::Error>();
        if !serves && io.is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe) {
            return ExitCode::SUCCESS; // The reader closed the pipe early, as `head` does.
        }

        let text = refused::text(&error);
        eprintln!("lote: {text}");
        if std::io::stderr().is_terminal() && Manual::carried().explains(&text) {
            eprintln!("lote: `lote docs troubleshooting` explains this");
        }
        if let Some(next) = error.downcast_ref::<Refused>().and_then(Refused::next) {
            eprintln!("lote: {next}");
        }

        ExitCode::FAILURE
    })
}
