//! Runs the tasks that a step has on one machine: in `srun` itself on the job's first machine, and
//! as `lote slurm part` elsewhere.

use super::inherited_environment::{self, Variables};
use super::mpi::load_pmix::{self, PmixUnavailable, SEARCH_PATH_VARIABLE};
use super::mpi::{MpiWorld, pmi, pmix, report_lack};
use super::sys::{self, BlockedSignals};
use super::task_stdio::{self, Framing, LauncherWriter};
use super::wire::{
    self, FromPart, MessageSender, PartSpec, RankEvent, RankSpec, StreamRoute, ToPart,
};
use anyhow::{Context, bail, ensure};
use lote_keeper::launch::terminals::{PseudoTerminal, resize};
use lote_keeper::protocol::wire::{read_frame, write_frame};
use lote_types::spec::slurm::steps::OverMemory;
use lote_types::spec::slurm::{GRACE_MS, steps};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process_group, setrlimit};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The subcommand that calls [`main_restarted`].
pub(crate) const RESTARTED_COMMAND: &str = "restarted-part";
/// Maximum number of file descriptors that this process holds for one task.
const FILES_PER_TASK: u64 = 8;
const KILLED_EXIT_CODE: u8 = 128 + 9;
const MARKER_DELAY: Duration = Duration::from_millis(300);

/// `lote slurm part [HASH]`, whose standard input is the socket to the launcher. With a hash, the
/// command accepts only the `Launch` message that has this hash.
pub fn main(hash: Option<&str>) -> anyhow::Result<()> {
    // The signal that ends a job must not end this process, which carries the last output of the
    // tasks.
    BlockedSignals::hold();
    let mut socket = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let launch = read_launch(&mut socket)?;
    if let Some(hash) = hash {
        ensure!(
            launch.hash()? == hash,
            "the request to start the step does not match its checksum"
        );
    }

    let search_path = launch
        .environment
        .iter()
        .find(|(name, _)| name == SEARCH_PATH_VARIABLE)
        .map(|(_, value)| value.clone());
    if launch.world.is_some() && search_path != std::env::var_os(SEARCH_PATH_VARIABLE) {
        return restart(launch, &search_path.unwrap_or_default());
    }
    run(&launch, socket.into())
}

/// Replaces this process by one with the step's library path, where a module's `libpmix` finds the
/// libraries that it needs. The loader reads that path only at a program's start. The step is
/// handed over in place of standard output, which a part does not use.
fn restart(launch: Box<PartSpec>, search_path: &OsStr) -> anyhow::Result<()> {
    let mut saved = File::from(memfd_create("step", MemfdFlags::CLOEXEC)?);
    write_frame(&mut saved, &[ToPart::Launch(launch)])?;
    saved.rewind()?;

    let error = Command::new("/proc/self/exe")
        .args(["slurm", RESTARTED_COMMAND])
        .env(SEARCH_PATH_VARIABLE, search_path)
        .stdout(saved)
        .exec();
    Err(error).with_context(|| format!("could not restart with the step's {SEARCH_PATH_VARIABLE}"))
}

pub(crate) fn main_restarted() -> anyhow::Result<()> {
    BlockedSignals::hold();
    let launch = read_launch(&mut task_stdio::duplicate_std_stream(false)?)?;
    run(&launch, io::stdin().as_fd().try_clone_to_owned()?)
}

/// Serves a launcher in the same process.
pub fn serve(socket: OwnedFd) -> anyhow::Result<()> {
    let mut socket = File::from(socket);
    let launch = read_launch(&mut socket)?;
    run(&launch, socket.into())
}

/// Reads the first message, and no byte beyond it.
fn read_launch(source: &mut File) -> anyhow::Result<Box<PartSpec>> {
    match read_frame(source)?.and_then(|mut messages| messages.pop()) {
        Some(ToPart::Launch(launch)) => Ok(launch),
        _ => bail!("internal error: srun did not send the description of the step"),
    }
}

/// Runs the step's tasks. Returns when the launcher has closed the connection and the tasks have
/// ended.
fn run(launch: &PartSpec, socket: OwnedFd) -> anyhow::Result<()> {
    let (launcher, messages) = wire::split(socket)?;
    let mut starter = RankStarter::new(launch, &launcher);
    for task in &launch.tasks {
        if let Err(error) = starter.start(task) {
            // As in Slurm, the exit code is the errno value.
            let code = error
                .downcast_ref()
                .and_then(io::Error::raw_os_error)
                .and_then(|code| code.try_into().ok());
            launcher.send(FromPart::Task(
                task.rank,
                RankEvent::NotStarted(code.unwrap_or(1), format!("{error:#}")),
            ));
        }
    }

    let RankHandles { groups, waiters, copiers, readers, pmi, terminal, have_ended, pmix_folder } =
        starter.tasks;
    let input = task_stdio::fan_out_input(readers, Arc::clone(&launcher))?;
    let signal = {
        // Stop signalling once all tasks have ended, because their process group ids may be reused.
        let have_ended = Arc::clone(&have_ended);
        move |signal| {
            for group in &groups {
                if have_ended.load(Ordering::SeqCst) {
                    return;
                }
                let _ = kill_process_group(*group, signal);
            }
        }
    };

    let (done_sender, done_receiver) = sync_channel::<()>(0);
    let signal_rest = signal.clone();
    thread::Builder::new().spawn(move || {
        waiters.into_iter().for_each(|waiter| drop(waiter.join()));
        signal_rest(Signal::KILL);
        have_ended.store(true, Ordering::SeqCst);
        copiers.into_iter().for_each(|copier| drop(copier.join()));
        pmix_folder.into_iter().for_each(|folder| drop(std::fs::remove_dir_all(folder)));
        launcher.send(FromPart::Done);
        drop(done_sender);
    })?;

    // Ignore failures here: they mean that a task has ended, which is reported to the launcher
    // anyway.
    for message in messages {
        match message {
            ToPart::Launch(_) => {}
            ToPart::Input(piece) => drop(input.send(piece)),
            ToPart::Signal(number) => Signal::from_named_raw(number).into_iter().for_each(&signal),
            ToPart::Resize(size) => {
                drop(terminal.as_ref().map(|terminal| resize(terminal, size.rows, size.columns)))
            }
            ToPart::Pmi { rank, line } => {
                drop(pmi.get(&rank).map(|socket| (&**socket).write_all((line + "\n").as_bytes())))
            }
            ToPart::Fence(fence) => pmix::leave_fence(fence),
        }
    }

    signal(if terminal.is_some() { Signal::HUP } else { Signal::TERM });
    let _ = done_receiver.recv_timeout(Duration::from_millis(GRACE_MS));
    signal(Signal::KILL);
    Ok(())
}

/// Reads the out-of-memory marker that the keeper writes. After a kill by the kernel, the marker
/// appears a moment later.
fn read_over_memory_marker() -> Option<OverMemory> {
    thread::sleep(MARKER_DELAY);
    let marker =
        PathBuf::from(inherited_environment::variable(super::enclosing_job::DIRECTORY_VARIABLE)?)
            .join(OverMemory::FILE);
    serde_json::from_reader(File::open(marker).ok()?.take(OverMemory::BYTES_MAX)).ok()
}

/// The handles of the tasks that have started.
#[derive(Default)]
struct RankHandles {
    groups: Vec<Pid>,
    waiters: Vec<JoinHandle<()>>,
    copiers: Vec<JoinHandle<()>>,
    /// The tasks' standard inputs that receive data from the launcher.
    readers: Vec<File>,
    pmi: BTreeMap<u32, Arc<UnixStream>>,
    terminal: Option<Arc<OwnedFd>>,
    have_ended: Arc<AtomicBool>,
    pmix_folder: Option<PathBuf>,
}

struct RankStarter<'a> {
    launch: &'a PartSpec,
    launcher: &'a Arc<MessageSender<FromPart>>,
    variables: Variables,
    pmix: Option<pmix::PmixServer>,
    truncated: BTreeSet<PathBuf>,
    tasks: RankHandles,
}

impl<'a> RankStarter<'a> {
    fn new(launch: &'a PartSpec, launcher: &'a Arc<MessageSender<FromPart>>) -> RankStarter<'a> {
        let variables = inherited_environment::apply(launch);
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        if current.is_some_and(|files| files < (launch.tasks.len() as u64 + 4) * FILES_PER_TASK) {
            let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
        }

        let mut starter = RankStarter {
            launch,
            launcher,
            variables,
            pmix: None,
            truncated: BTreeSet::new(),
            tasks: RankHandles::default(),
        };

        if let Some(Err(lack)) = launch.world.as_ref().map(|world| starter.start_pmix(world)) {
            launcher.send(report_lack(&lack));
        }
        starter
    }

    fn start_pmix(&mut self, world: &MpiWorld) -> Result<(), PmixUnavailable> {
        let variable = |name: &str| self.variables.get(OsStr::new(name)).map(PathBuf::from);
        let folder = variable(super::enclosing_job::DIRECTORY_VARIABLE)
            .unwrap_or_default()
            .join(steps::FOLDER)
            .join(&world.name);
        let programs: Vec<PathBuf> =
            self.launch.tasks.iter().filter_map(|task| task.program.clone()).collect();

        let library = match load_pmix::find(variable, &programs) {
            // Unlike a machine without any MPI, this deserves a warning.
            Err(PmixUnavailable::Missing)
                if world.parts.len() > 1 && load_pmix::has_open_mpi(variable, &programs) =>
            {
                return Err(PmixUnavailable::Broken(
                    "it was not found, although Open MPI is installed".to_owned(),
                ));
            }
            found => found?,
        };

        let server = pmix::PmixServer::start(
            library,
            world,
            self.tasks.pmix_folder.insert(folder),
            self.launcher,
        );
        self.pmix = Some(server.map_err(|error| PmixUnavailable::Broken(format!("{error:#}")))?);
        Ok(())
    }

    fn start(&mut self, task: &RankSpec) -> anyhow::Result<()> {
        let folder = &self.launch.folder;
        let rank = task.rank;
        ensure!(
            folder.is_dir(),
            "this machine has no folder {}; choose another with --chdir",
            folder.display()
        );
        let Some((name, arguments)) = task.command.split_first() else {
            bail!("the task has no command")
        };

        let mut command =
            Command::new(task.program.clone().map_or_else(std::env::current_exe, Ok)?);
        command.arg0(name).args(arguments).current_dir(folder).env_clear().envs(&self.variables);
        command
            .envs(inherited_environment::gpu_variables(task.gpus.as_deref()))
            .envs(task.variables.iter().cloned());

        self.connect_streams(task, &mut command)?;
        let pmi = self
            .launch
            .world
            .as_ref()
            .map(|world| self.offer_mpi(world, rank, &mut command))
            .transpose()?;
        sys::prepare(&mut command, task.terminal.is_some(), pmi.as_ref().map(AsRawFd::as_raw_fd));

        let child = command
            .spawn()
            .map_err(|error| anyhow::Error::new(error).context(format!("execve(): {name}")))?;
        self.tasks.groups.push(Pid::from_child(&child));

        let launcher = Arc::clone(self.launcher);
        let wait = move || {
            let end = sys::wait(&child);
            let excess =
                (end.exit.shell_code() == KILLED_EXIT_CODE).then(read_over_memory_marker).flatten();
            for event in
                excess.map(RankEvent::OverMemory).into_iter().chain([RankEvent::Ended(end)])
            {
                launcher.send(FromPart::Task(rank, event));
            }
        };
        self.tasks.waiters.push(thread::Builder::new().spawn(wait)?);
        Ok(())
    }

    /// Returns the task's end of its socket for PMI-1.
    fn offer_mpi(
        &mut self,
        world: &MpiWorld,
        rank: u32,
        command: &mut Command,
    ) -> anyhow::Result<OwnedFd> {
        // Scripts use the descriptors up to 9 for their own files.
        const FIRST_FREE: RawFd = 10;
        let (ours, theirs) = UnixStream::pair()?;
        let ours = Arc::new(ours);
        let theirs = rustix::io::fcntl_dupfd_cloexec(theirs, FIRST_FREE)?;
        command.env("PMI_FD", theirs.as_raw_fd().to_string());
        command.env("PMI_RANK", rank.to_string()).env("PMI_SIZE", world.parts.len().to_string());

        if let Some(server) = &self.pmix {
            command.envs(server.admit(rank)?);
            // Default to PMI-1, because MPICH 5 refuses to choose between the two protocols.
            let defaults = [("MPIR_CVAR_PMI_VERSION", "1")];
            command.envs(
                defaults
                    .into_iter()
                    .filter(|(name, _)| !self.variables.contains_key(OsStr::new(name))),
            );
        }

        self.tasks.pmi.insert(rank, Arc::clone(&ours));
        let launcher = Arc::clone(self.launcher);
        thread::Builder::new().spawn(move || {
            let mut requests = BufReader::new(&*ours);
            let mut line = Vec::new();
            while let Ok(1..) =
                requests.by_ref().take(pmi::LINE_MAX as u64).read_until(b'\n', &mut line)
            {
                launcher.send(FromPart::Pmi {
                    rank,
                    line: String::from_utf8_lossy(&line).into_owned(),
                });
                line.clear();
            }
        })?;
        Ok(theirs)
    }

    fn connect_streams(&mut self, task: &RankSpec, command: &mut Command) -> io::Result<()> {
        if let Some(size) = task.terminal {
            let PseudoTerminal { master, slave } = PseudoTerminal::open(size.rows, size.columns)?;
            command.stdin(slave.try_clone()?).stdout(slave.try_clone()?).stderr(slave);
            self.tasks.readers.push(master.try_clone()?.into());
            self.spawn_copier(
                task.rank,
                master.try_clone()?,
                self.to_launcher(false),
                Framing::AsItComes,
            )?;
            self.tasks.terminal = Some(master);
            return Ok(());
        }

        command.stdin(match &task.input {
            StreamRoute::Null => Stdio::null(),
            StreamRoute::Inherited => Stdio::inherit(),
            StreamRoute::File { path, .. } => {
                File::open(path).map_err(|error| task_stdio::open_error(path, &error))?.into()
            }
            StreamRoute::Launcher => {
                let (theirs, ours) = io::pipe()?;
                self.tasks.readers.push(OwnedFd::from(ours).into());
                theirs.into()
            }
        });
        command.stdout(self.output(task, false)?).stderr(self.output(task, true)?);
        Ok(())
    }

    fn output(&mut self, task: &RankSpec, is_error: bool) -> io::Result<Stdio> {
        let file = match &task.outputs[usize::from(is_error)] {
            StreamRoute::Null => return Ok(Stdio::null()),
            StreamRoute::Inherited => Some(task_stdio::duplicate_std_stream(is_error)?),
            StreamRoute::File { path, is_emptied } => {
                Some(task_stdio::create(path, *is_emptied && self.truncated.insert(path.clone()))?)
            }
            StreamRoute::Launcher => None,
        };

        let label = self
            .launch
            .label_width
            .map(|width| Framing::Labelled(format!("{:width$}: ", task.rank)));
        let destination = match file {
            Some(file) if label.is_none() => return Ok(file.into()),
            Some(file) => Box::new(file),
            None => self.to_launcher(is_error),
        };
        let (ours, theirs) = io::pipe()?;
        self.spawn_copier(task.rank, ours.into(), destination, label.unwrap_or(Framing::Lines))?;
        Ok(theirs.into())
    }

    fn to_launcher(&self, is_error: bool) -> Box<dyn Write + Send> {
        Box::new(LauncherWriter { outbox: Arc::clone(self.launcher), is_error })
    }

    fn spawn_copier(
        &mut self,
        rank: u32,
        source: OwnedFd,
        destination: Box<dyn Write + Send>,
        framing: Framing,
    ) -> io::Result<()> {
        let launcher = Arc::clone(self.launcher);
        let have_ended = Arc::clone(&self.tasks.have_ended);
        self.tasks.copiers.push(thread::Builder::new().spawn(move || {
            if let Err(error) = task_stdio::copy(source.into(), destination, &framing, &have_ended)
            {
                launcher.send(FromPart::Task(
                    rank,
                    RankEvent::Aborted(1, format!("could not write the task's output: {error}")),
                ));
            }
        })?);
        Ok(())
    }
}
