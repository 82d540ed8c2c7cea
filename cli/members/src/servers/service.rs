//! `lote service`: runs Lote under systemd.
//!
//! For root, `survey` looks at the machine, `plan` decides the steps, and `execute` takes them;
//! `--dry-run` only prints them. Each run starts from what it finds, so a second run completes an
//! interrupted one. For other users, see `personal_queue`.

mod backup_folder;
mod check_and_join;
mod environment_file;
mod execute;
mod install_paths;
mod invite;
mod machine_survey;
mod personal_queue;
mod plan;
mod restore;
mod running_members;
pub(crate) mod settings_watch;
mod superseded;
mod system_tools;

use crate::servers::member_settings::{CoordinatorArguments, WorkerArguments};
use anyhow::{bail, ensure};
use lote_api::access::credentials::join_token::JoinToken;
use lote_client::identity::secret_arguments;
use lote_terminal::{note, outln};
use machine_survey::Survey;
use plan::{InstallPlan, InstallRequest, InstallStep};
use std::path::Path;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub enum ServiceCommand {
    /// When run as root, create a shared cluster (a lab) on this machine, or join one (see `lote
    /// docs lab`). Otherwise, make your personal queue start at boot.
    Install(InstallArguments),
    /// Print the command that adds another machine to the shared cluster.
    Invite(invite::InviteArguments),
    /// Restore a lost shared cluster from a backup, using this machine as the first member.
    /// Requires root.
    Restore(restore::RestoreArguments),
    /// Remove the service, but keep all data. When run as root, this also stops the tasks on this
    /// machine.
    Uninstall {
        /// Print the steps without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Check a coordinator's settings, or join with them; started by `install`.
    #[command(hide = true)]
    PrepareCoordinator(Box<CoordinatorArguments>),
    /// Check a worker's settings, or join with them; started by `install`.
    #[command(hide = true)]
    PrepareWorker(Box<WorkerArguments>),
}

#[derive(Debug, clap::Args)]
pub struct InstallArguments {
    /// Join a cluster with this join token, which determines whether the machine becomes a worker
    /// or a coordinator. `-` reads the token from standard input
    #[arg(long, env = "LOTE_JOIN", value_name = "TOKEN")]
    join: Option<String>,
    #[command(flatten)]
    options: SetUpOptions,
    /// Options to pass to `lote up`, given after `--`; only for a personal queue
    #[arg(last = true, value_name = "OPTION")]
    up_options: Vec<String>,
}

/// The options that `install` and `restore` share.
#[derive(Debug, clap::Args)]
struct SetUpOptions {
    /// Name or address by which other machines reach this one [default: as for `lote coordinator`
    /// and `lote worker`]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// Do not create links for sbatch and the other Slurm commands in /usr/local/bin
    #[arg(long)]
    no_slurm: bool,
    /// Print the steps without changing anything
    #[arg(long)]
    dry_run: bool,
}

impl SetUpOptions {
    fn check(&self) -> anyhow::Result<()> {
        if let Some(host) = &self.advertise {
            ensure!(
                crate::servers::shared_options::is_host(host),
                "--advertise {host}: give a name or an address, without a port"
            );
        }
        Ok(())
    }
}

pub fn main(command: ServiceCommand) -> anyhow::Result<ExitCode> {
    let is_root = rustix::process::geteuid().is_root();
    match command {
        ServiceCommand::Install(arguments) if is_root => install(arguments),
        ServiceCommand::Install(arguments) => personal_queue::install(&arguments),
        ServiceCommand::Restore(arguments) if is_root => restore::main(arguments),
        ServiceCommand::Restore(_) => bail!(
            "only root can restore a lab; run this command with sudo. To restore a personal queue, \
             use `lote restore`"
        ),
        ServiceCommand::Uninstall { dry_run } if is_root => uninstall(dry_run),
        ServiceCommand::Uninstall { dry_run } => personal_queue::uninstall(dry_run),
        ServiceCommand::Invite(arguments) => invite::main(&arguments),
        ServiceCommand::PrepareCoordinator(arguments) => check_and_join::coordinator(*arguments),
        ServiceCommand::PrepareWorker(arguments) => check_and_join::worker(*arguments),
    }?;
    Ok(ExitCode::SUCCESS)
}

fn install(arguments: InstallArguments) -> anyhow::Result<()> {
    let InstallArguments { join, options, up_options } = arguments;
    let token = secret_arguments::take_token(join)?.as_deref().map(JoinToken::parse).transpose()?;
    ensure!(
        up_options.is_empty(),
        "options after `--` are for a personal queue; for a lab, put the options in \
         /etc/default/lote-coordinator and /etc/default/lote-worker"
    );
    options.check()?;

    let _lock = system_tools::lock()?;
    let survey = Survey::collect()?;
    let request =
        InstallRequest { token, advertise: options.advertise, links_slurm: !options.no_slurm };
    let plan = plan::install(&survey, &request)?;
    run_plan(&plan, options.dry_run)?;

    if options.dry_run {
        if plan.awaits_join {
            outln!(
                "This machine's coordinator would be started only if it is still a member of the \
                 cluster that this machine is joining."
            );
        }
        return Ok(());
    }

    if plan.awaits_join {
        run_plan(&plan::coordinator_after_join(&survey, superseded::is_marked()?)?, false)?;
    }

    outln!("Lote runs on this machine, and starts at boot.");
    if plan.creates_cluster {
        invite::print(Path::new(lote_client::local_cluster::data_dir::SERVICE_DATA_DIR), false)?;
    } else if request.token.is_none() {
        outln!("To add machines, run `lote service invite` on a coordinator's machine.");
    }
    Ok(())
}

fn uninstall(dry_run: bool) -> anyhow::Result<()> {
    let _lock = system_tools::lock()?;
    run_steps(&plan::uninstall(&machine_survey::Installation::find()?), dry_run)?;
    outln!(
        "The program, its settings, the user {}, and the folders {} and {} are kept. `lote \
         service install` starts Lote again.",
        install_paths::USER,
        install_paths::DATA_ROOT,
        install_paths::BACKUP_DIR
    );
    Ok(())
}

fn run_plan(plan: &InstallPlan, dry_run: bool) -> anyhow::Result<()> {
    for note in &plan.notes {
        note!("{note}");
    }
    run_steps(&plan.steps, dry_run)
}

fn run_steps(steps: &[InstallStep], dry_run: bool) -> anyhow::Result<()> {
    // Root's own umask may close new folders to the user `lote` and to tasks.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    steps.iter().try_for_each(|step| print_and_run(step, dry_run, || execute::step(step)))
}

/// Prints a step, and takes it unless this is a dry run.
fn print_and_run(
    step: impl std::fmt::Display,
    dry_run: bool,
    run: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if dry_run {
        outln!("would {step}");
        return Ok(());
    }

    outln!("- {step}");
    run().map_err(|error| anyhow::anyhow!("could not {step}: {error:#}"))
}
