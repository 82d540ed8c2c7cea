//! `lote up --detach`: starts `lote up` in the background, and returns once it answers.
//!
//! The command prepares the data folder, and runs itself again with `--background`. That process
//! logs into the folder, and prints one line when it is ready.

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::embedded::up_process::UpProcess;
use crate::embedded::up_settings::{ALL, UpArguments, UpSettings};
use crate::embedded::{allow_join, other_instances};
use anyhow::{Context, ensure};
use lote_client::identity::env_file::{ENV_FILE, read_env};
use lote_client::local_cluster::data_dir;
use lote_client::local_cluster::data_dir::ACCOUNT_FILE;
use lote_client::local_cluster::hidden_queue;
use lote_client::local_cluster::personal_queue;
use lote_client::local_cluster::personal_queue::PersonalQueue;
use lote_terminal::{Output, note, outln};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

const LOG_FILE: &str = "lote.log";
const EARLIER_LOG_FILE: &str = "lote.log.1";

/// The nearest `.lote`, or else the folder of the personal queue.
pub fn default_data_dir() -> anyhow::Result<PathBuf> {
    let nearest = data_dir::find_nearest();
    if !data_dir::is_unavailable(&nearest) {
        return Ok(nearest);
    }

    let folder = personal_queue::default_data_dir()
        .context("HOME is not set; choose a folder with --data-dir")?;
    let owner = folder
        .ancestors()
        .find_map(|ancestor| fs::metadata(ancestor).ok())
        .map(|metadata| metadata.uid());
    ensure!(
        owner.is_none_or(|owner| [0, rustix::process::geteuid().as_raw()].contains(&owner)),
        "{} is in another user's folder; set HOME, or choose a folder with --data-dir",
        folder.display()
    );
    Ok(folder)
}

/// Whether the folder has no cluster yet, and so becomes a personal queue.
pub fn is_new(data_dir: &Path) -> bool {
    !data_dir.join(ACCOUNT_FILE).exists() && !data_dir::is_member(data_dir)
}

pub fn main(arguments: &UpArguments) -> anyhow::Result<ExitCode> {
    let settings = arguments.clone().resolve()?;
    let data_dir = &std::path::absolute(&settings.data_dir)?;

    if UpProcess::find(data_dir).is_some() {
        ensure!(
            !arguments.has_start_options(),
            "lote is already up with the data folder {}, so these options would have no effect; \
             run `lote down` first",
            data_dir.display()
        );
        save_export_choice(data_dir, arguments.export_choice())?;

        outln!("lote is already up with the data folder {}", data_dir.display());
        print_export_choice(arguments.export_choice());
        hidden_queue::point_out();
        return Ok(ExitCode::SUCCESS);
    }

    let locked = LockedDataDir::open(data_dir)?;
    let is_new = is_new(data_dir);
    if is_new {
        fs::set_permissions(data_dir, Permissions::from_mode(0o700))
            .with_context(|| format!("could not make {} private", data_dir.display()))?;
        PersonalQueue { machine: lote_shared::machine_id::name(), exports_all: true }
            .write(data_dir)?;
    }

    let export_choice = arguments.export_choice().or(is_new.then_some(true));
    save_export_choice(data_dir, export_choice)?;
    let log = open_log(data_dir)
        .with_context(|| format!("could not open {LOG_FILE} in {}", data_dir.display()))?;
    drop(locked);

    let is_ready = start_background(log).context("could not start `lote up` in the background")?;
    // So far the log has only the notes or the error of this start.
    Output::Stderr.print(&String::from_utf8_lossy(&fs::read(data_dir.join(LOG_FILE))?));
    ensure!(is_ready, "the cluster in {} did not start", data_dir.display());

    print_export_choice(export_choice);
    print_banner(data_dir, &settings)?;
    Ok(ExitCode::SUCCESS)
}

/// Saves whether jobs get all of their owner's variables.
fn save_export_choice(data_dir: &Path, choice: Option<bool>) -> anyhow::Result<()> {
    let Some(exports_all) = choice else { return Ok(()) };
    let queue = PersonalQueue::read(data_dir)?.with_context(|| {
        format!(
            "the cluster in {} was not created with --detach, so this option cannot be set for the \
             whole cluster; to pass your environment variables to a job, submit the job with \
             --export-all",
            data_dir.display()
        )
    })?;
    PersonalQueue { exports_all, ..queue }.write(data_dir)?;
    Ok(())
}

fn print_export_choice(choice: Option<bool>) {
    let Some(exports_all) = choice else { return };

    if exports_all {
        outln!(
            "Jobs get all variables of the shell that submits them; `lote up --detach \
             --no-export-all` turns that off."
        );
    } else {
        outln!(
            "Jobs get only your PATH and HOME, unless you submit them with --env or --export-all."
        );
    }
}

fn open_log(data_dir: &Path) -> io::Result<File> {
    let log = data_dir.join(LOG_FILE);
    if log.exists() {
        fs::rename(&log, data_dir.join(EARLIER_LOG_FILE))?;
    }
    OpenOptions::new().create(true).append(true).mode(0o600).open(log)
}

/// Returns whether the cluster is ready. Otherwise its process has ended.
fn start_background(log: File) -> anyhow::Result<bool> {
    // An inherited pipe or lock would keep the caller, such as `ssh` or `flock`, waiting for as
    // long as the cluster runs.
    lote_keeper::sys::set_close_on_exec();

    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(std::env::args_os().skip(1).filter(|argument| argument != "--"))
        .arg("--background");
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn()?;

    let mut output = BufReader::new(
        child.stdout.take().context("internal error: the process has no standard output")?,
    );
    let is_ready = output.skip_until(b'\n')? > 0;
    if !is_ready {
        child.wait()?;
    }
    Ok(is_ready)
}

/// Prints the variable to set, if commands would not find this cluster.
pub fn print_how_to_select(data_dir: &Path) -> anyhow::Result<()> {
    if data_dir::from_env_or_default().canonicalize().ok() != Some(data_dir.canonicalize()?) {
        let folder = data_dir.to_string_lossy();
        outln!(
            "To use this cluster in other commands, run:  export LOTE_DATA_DIR={}",
            shell_words::quote(&folder)
        );
    }
    Ok(())
}

fn print_banner(data_dir: &Path, settings: &UpSettings) -> anyhow::Result<()> {
    outln!(
        "lote is up, and stays up when you log out. Its data and its log are in {}",
        data_dir.display()
    );
    print_how_to_select(data_dir)?;
    if !Output::Stdout.is_terminal() {
        hidden_queue::point_out();
    }

    outln!(
        "  lote submit COMMAND   queues a command for one core; --cores, --gpus and --exclusive \
         give it more"
    );
    outln!("  lote queue            lists the jobs");
    outln!("  lote down             stops Lote");
    if settings.join.is_some() {
        let env = read_env(&data_dir.join(ENV_FILE))?;
        lote_client::async_runtime::block_on(allow_join::print_invitation(&env))?;
    }
    Ok(())
}

/// Separates the background process from its terminal and its working directory, and returns its
/// settings.
pub fn enter_background(arguments: UpArguments) -> anyhow::Result<UpSettings> {
    rustix::process::setsid().context("could not detach `lote up` from the terminal")?;

    let data_dir = arguments.clone().resolve()?.data_dir.canonicalize()?;
    let has_other_instance = other_instances::has_other_worker(&data_dir);
    // Machines that have joined know the earlier port, which 0 selects.
    let has_saved_port = allow_join::read_saved(&data_dir)?.is_some();
    let is_usable = |port| {
        let is_replaced =
            has_saved_port && port == crate::servers::member_settings::P2P_BIND.port();
        !has_other_instance && !is_replaced && other_instances::is_port_free(port)
    };
    let wants_all_gpus = arguments.gpus == Some(ALL);
    let mut settings =
        arguments.resolve_with_ports(|port| if is_usable(port) { port } else { 0 })?;

    if has_other_instance {
        note!(
            "another Lote runs on this machine, and the two instances do not know about each \
             other's tasks. This instance uses free ports, and offers GPUs only if you start it \
             with --gpus"
        );
        if !wants_all_gpus {
            settings.gpus.get_or_insert(0);
        }
    }

    settings.data_dir = data_dir;
    settings.ready_file = settings.ready_file.map(std::path::absolute).transpose()?;
    std::env::set_current_dir("/")?;
    Ok(settings)
}

/// Refuses a new `./.lote` on the port of the running personal queue. It could not start, and its
/// folder would hide that queue.
pub fn check_second_cluster(settings: &UpSettings) -> anyhow::Result<()> {
    let is_queue_up =
        personal_queue::default_data_dir().is_some_and(|folder| UpProcess::find(&folder).is_some());
    ensure!(
        !(is_queue_up && data_dir::is_unavailable(&settings.data_dir))
            || other_instances::is_port_free(settings.batch_port),
        "your queue is already up, and `lote submit` works from any folder; `lote down` stops it"
    );
    Ok(())
}
