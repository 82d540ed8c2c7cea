//! Starts and stops the processes of the demo's cluster, and leaves none of them behind.
//!
//! ```text
//! <folder>/coordinators/N/   the data folder of a coordinator
//!          workers/N/        the data folder of a worker
//!          NAME.log          the output of a member
//! ```

use crate::embedded::temp_data_dir::stop_keeper;
use anyhow::{Context, bail, ensure};
use lote_shared::clock;
use lote_terminal::note;
use lote_types::model::MemberRole;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process};
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fmt, thread};

/// How long a process may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How many lines of each member's log an error shows.
const LOG_TAIL_LINES: usize = 5;

/// A coordinator or worker of the demo. It is displayed as its name in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DemoMember {
    pub role: MemberRole,
    pub number: usize,
}

impl fmt::Display for DemoMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.role, self.number)
    }
}

/// The running members. Dropping this value stops them.
pub struct MemberProcesses {
    folder: PathBuf,
    running: Vec<(DemoMember, Child)>,
}

impl MemberProcesses {
    pub fn new(folder: &Path) -> anyhow::Result<MemberProcesses> {
        // Keepers outlive their workers. As a subreaper, this process inherits them and can wait
        // for their end.
        rustix::process::set_child_subreaper(Some(getpid()))
            .context("could not register as the subreaper of the demo's processes")?;
        Ok(MemberProcesses { folder: folder.to_owned(), running: Vec::new() })
    }

    pub fn data_dir(&self, member: DemoMember) -> PathBuf {
        self.folder.join(format!("{}s/{}", member.role, member.number))
    }

    fn log_path(&self, member: DemoMember) -> PathBuf {
        self.folder.join(format!("{member}.log"))
    }

    pub fn read_log(&self, member: DemoMember) -> anyhow::Result<String> {
        let path = self.log_path(member);
        Ok(fs_err::read_to_string(&path)?)
    }

    /// Prepares `lote SUBCOMMAND` with the member's name and data folder.
    pub fn command(&self, subcommand: &str, member: DemoMember) -> anyhow::Result<Command> {
        let mut command = Command::new(
            std::env::current_exe().context("could not find the path of this program")?,
        );
        command.args([subcommand, "--name", &member.to_string()]);
        command.arg("--data-dir").arg(self.data_dir(member)).stdin(Stdio::null());

        // The caller's variables describe another cluster, and could make a member join it.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"LOTE_") {
                command.env_remove(name);
            }
        }

        // Ctrl-C must reach only the demo, which stops the members in the right order.
        command.process_group(0);
        interrupt_when_parent_dies(&mut command);
        Ok(command)
    }

    pub fn start(&mut self, member: DemoMember, command: &mut Command) -> anyhow::Result<()> {
        let path = self.log_path(member);
        let log =
            File::create(&path).with_context(|| format!("could not create {}", path.display()))?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn();
        self.running.push((member, child.with_context(|| format!("could not start {member}"))?));
        Ok(())
    }

    /// Fails if a member has exited by itself.
    pub fn check_running(&mut self) -> anyhow::Result<()> {
        for (member, child) in &mut self.running {
            if let Some(status) = child.try_wait()? {
                bail!("{member} exited unexpectedly ({status})");
            }
        }
        Ok(())
    }

    fn index_of(&self, name: &str) -> Option<usize> {
        self.running.iter().position(|(member, _)| member.to_string() == name)
    }

    /// Whether the member of this name was started and not killed.
    pub fn has(&self, name: &str) -> bool {
        self.index_of(name).is_some()
    }

    /// Sends SIGKILL to the member of this name, as a crash of its machine would end it.
    pub fn kill(&mut self, name: &str) -> anyhow::Result<()> {
        let index = self.index_of(name).with_context(|| format!("{name} is not running"))?;
        let (_, mut child) = self.running.remove(index);
        child
            .kill()
            .and_then(|()| child.wait())
            .with_context(|| format!("could not kill {name}"))?;
        Ok(())
    }

    /// The last lines of each running member's log, to append to an error.
    pub fn log_tails(&self) -> String {
        let mut tails = String::new();
        for (member, _) in &self.running {
            let log = self.read_log(*member).unwrap_or_else(|error| format!("{error:#}"));
            let skipped = log.lines().count().saturating_sub(LOG_TAIL_LINES);
            for line in log.lines().skip(skipped) {
                tails.push_str(&format!("\n  {member}: {line}"));
            }
        }
        tails
    }

    /// Stops all members, and waits until their keepers and tasks have ended too.
    pub fn stop_all(&mut self) -> anyhow::Result<()> {
        // Stop the workers first, because they report their tasks' ends to a coordinator.
        let workers = self.stop_members(MemberRole::Worker);
        self.stop_members(MemberRole::Coordinator);

        let deadline = clock::monotonic() + STOP_TIMEOUT;
        while has_children() {
            ensure!(clock::monotonic() < deadline, "a task of the demo did not stop");
            // A worker that was interrupted while it started has not stopped its keeper.
            for worker in &workers {
                stop_keeper(&self.data_dir(*worker))?;
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Interrupts the members of this role, kills those that take too long, and returns them all.
    fn stop_members(&mut self, role: MemberRole) -> Vec<DemoMember> {
        let mut stopping: Vec<_> =
            self.running.extract_if(.., |(member, _)| member.role == role).collect();
        for (_, child) in &mut stopping {
            if is_running(child) {
                let _ = kill_process(Pid::from_child(child), Signal::INT);
            }
        }

        let deadline = clock::monotonic() + STOP_TIMEOUT;
        for (_, child) in &mut stopping {
            while is_running(child) {
                if clock::monotonic() >= deadline {
                    let _ = child.kill();
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        stopping.into_iter().map(|(member, _)| member).collect()
    }
}

impl Drop for MemberProcesses {
    fn drop(&mut self) {
        if let Err(error) = self.stop_all() {
            note!("warning: could not stop the demo's cluster: {error:#}");
        }
    }
}

fn is_running(child: &mut Child) -> bool {
    matches!(child.try_wait(), Ok(None))
}

/// Reaps the children that have ended, and returns whether others still run.
fn has_children() -> bool {
    loop {
        match rustix::process::wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

/// Makes the kernel interrupt the new process if the demo is killed and cannot stop it.
#[expect(unsafe_code, reason = "only the new process itself can ask for this signal")]
fn interrupt_when_parent_dies(command: &mut Command) {
    let parent = getpid();
    let ask_for_signal = move || {
        rustix::process::set_parent_process_death_signal(Some(Signal::INT))?;
        // No signal comes if the demo has died since the fork.
        if rustix::process::getppid() != Some(parent) {
            return Err(rustix::io::Errno::SRCH.into());
        }
        Ok(())
    };
    // SAFETY: between fork and exec, the closure only makes system calls and allocates nothing.
    unsafe { command.pre_exec(ask_for_signal) };
}
