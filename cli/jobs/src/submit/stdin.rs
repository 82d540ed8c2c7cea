//! Decides whether standard input is meant for the command of `lote run`, or for an enclosing loop
//! or script.
//!
//! In `cat data | lote run -- wc -l`, only `lote` has the input. In
//! `while read f; do lote run …; done <list` the shell shares it, and the command would swallow the
//! loop's lines, like `ssh` without `-n`. So the command gets only input that is not shared. A
//! parent program may keep an unused pipe open forever, so `lote` waits only briefly for its first
//! byte.

use anyhow::{Context, ensure};
use lote_api::job_control::size_limits::INPUT_BYTES_MAX;
use lote_client::text_encoding;
use lote_sweeps::programs::program_name;
use lote_terminal::note;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Pid;
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

/// The procfs folder that shows this process's open files.
const PROC_SELF: &str = "/proc/self";
/// Programs that pass their own standard input on to a command.
const WRAPPERS: [&str; 6] = ["doas", "ltrace", "strace", "sudo", "time", "timeout"];
const SHELLS: [&str; 6] = ["bash", "dash", "fish", "ksh", "sh", "zsh"];
/// This parent relays input from the network, and its open files cannot be inspected.
const SSH_DAEMON: &str = "sshd";
/// How long a program may take to write the first byte.
const FIRST_BYTE_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 300_000_000 };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StdinOwnership {
    /// There is no input, or it belongs to the parent process.
    None,
    Own,
    /// Another program holds the write end, and may never write to it or close it.
    Offered,
    /// The input is a file that the calling script got as its own input, and no process has read
    /// from the file.
    OfScript,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StdinKind {
    /// A regular file, with its read offset.
    File(u64),
    Pipe,
    Socket,
    Other,
}

/// Tells how the parent process shares this command's standard input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ParentAccess {
    Nothing,
    Reads,
    Writes,
    /// The parent's open files cannot be inspected.
    Hidden,
    Remote,
}

fn classify(kind: StdinKind, parent_access: ParentAccess) -> StdinOwnership {
    match (kind, parent_access) {
        (StdinKind::Other, _)
        | (StdinKind::Pipe | StdinKind::Socket, ParentAccess::Reads | ParentAccess::Hidden) => {
            StdinOwnership::None
        }
        (StdinKind::File(0), ParentAccess::Reads) => StdinOwnership::OfScript,
        (StdinKind::File(1..), ParentAccess::Reads | ParentAccess::Hidden) => StdinOwnership::None,
        (StdinKind::File(_), _) | (StdinKind::Pipe, ParentAccess::Nothing) => StdinOwnership::Own,
        (StdinKind::Pipe, ParentAccess::Writes | ParentAccess::Remote) | (StdinKind::Socket, _) => {
            StdinOwnership::Offered
        }
    }
}

pub fn detect() -> StdinOwnership {
    let input = PathBuf::from(PROC_SELF).join("fd/0");
    let Ok(metadata) = fs::metadata(&input) else { return StdinOwnership::None };
    let kind = match metadata.file_type() {
        kind if kind.is_file() => StdinKind::File(read_offset(Path::new(PROC_SELF), "0")),
        kind if kind.is_fifo() => StdinKind::Pipe,
        kind if kind.is_socket() => StdinKind::Socket,
        _ => StdinKind::Other,
    };
    classify(kind, find_parent_access(&fs::read_link(input).unwrap_or_default()))
}

/// Reads `pos` or `flags` of one of a process's open files from `/proc`.
fn read_fdinfo(process: &Path, file: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(process.join("fdinfo").join(file)).ok()?;
    text.lines()
        .find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim().to_owned()))
}

fn read_offset(process: &Path, file: &str) -> u64 {
    read_fdinfo(process, file, "pos").and_then(|offset| offset.parse().ok()).unwrap_or(0)
}

fn find_parent_access(input: &Path) -> ParentAccess {
    let mut process = rustix::process::getppid();
    // A command that was started in a container from outside has no visible parent.
    while let Some(id) = process {
        let folder = PathBuf::from(format!("/proc/{}", id.as_raw_nonzero()));
        let status = fs::read_to_string(folder.join("status")).unwrap_or_default();
        let status_field = |name: &str| {
            status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim()
        };

        let name = status_field("Name:");
        if name.starts_with(SSH_DAEMON) {
            return ParentAccess::Remote;
        }
        if !WRAPPERS.contains(&name) {
            return access_of_process(&folder, input);
        }

        process = status_field("PPid:").parse().ok().and_then(Pid::from_raw);
    }
    ParentAccess::Remote
}

fn access_of_process(process: &Path, input: &Path) -> ParentAccess {
    let Ok(files) = fs::read_dir(process.join("fd")) else { return ParentAccess::Hidden };
    let mut parent_access = ParentAccess::Nothing;
    for file in
        files.flatten().filter(|file| fs::read_link(file.path()).is_ok_and(|open| open == input))
    {
        let name = file.file_name().to_string_lossy().into_owned();
        if name == "0" {
            return ParentAccess::Reads;
        }

        // The flags are octal; the low two bits are 0 for read-only. A shell may still hold the
        // read end of our pipe.
        let flags = read_fdinfo(process, &name, "flags").unwrap_or_default();
        if u32::from_str_radix(&flags, 8).is_ok_and(|flags| flags & 3 != 0) {
            parent_access = ParentAccess::Writes;
        }
    }
    parent_access
}

/// Whether to forward standard input to the command. Prints a note if the user may have expected
/// otherwise.
pub(crate) fn should_forward(program: &str) -> bool {
    match detect() {
        StdinOwnership::None => false,
        StdinOwnership::Own => true,
        StdinOwnership::Offered if is_ready_soon() => true,
        StdinOwnership::Offered => {
            note!(
                "no data has arrived on standard input, so `{program}` gets no input; use --stdin \
                 to wait for it"
            );
            false
        }
        StdinOwnership::OfScript => {
            note!(
                "`{program}` does not get the standard input of the calling script; --stdin sends \
                 it, and -n hides this note"
            );
            false
        }
    }
}

/// Whether standard input has data that is meant for this command. It waits for the first byte of a
/// shell's pipeline, but not for that of a pipe which another program offers.
pub(crate) fn has_own_data() -> anyhow::Result<bool> {
    let input = std::io::stdin();
    let has_bytes = || rustix::io::ioctl_fionread(&input) != Ok(0);
    let wait_for = |flags, timeout| {
        let mut ready = [PollFd::from_borrowed_fd(input.as_fd(), flags)];
        let polled = rustix::io::retry_on_intr(|| poll(&mut ready, timeout));
        polled.context("could not read standard input")
    };

    match detect() {
        StdinOwnership::Own => wait_for(PollFlags::IN, None).map(|_| has_bytes()),
        StdinOwnership::Offered if has_bytes() => {
            ensure!(
                wait_for(PollFlags::RDHUP, Some(&FIRST_BYTE_TIMEOUT))? > 0,
                "there is data on standard input, but it has no end yet; add --stdin to wait for \
                 it and send it, or --no-stdin to ignore it"
            );
            Ok(true)
        }
        _ => Ok(false),
    }
}

/// Whether the command is a shell without arguments, for which another program offers a script.
pub(crate) fn is_offered_script(command: &[String]) -> bool {
    let is_shell = matches!(command, [program] if SHELLS.contains(&program_name(program)));
    is_shell && detect() == StdinOwnership::Offered
}

/// Whether `lote` has been given input, which may still be on its way.
pub(in crate::submit) fn has_waiting_data() -> bool {
    let has_bytes = || rustix::io::ioctl_fionread(std::io::stdin()).is_ok_and(|count| count > 0);
    match detect() {
        StdinOwnership::Own => !is_ready_soon() || has_bytes(),
        StdinOwnership::Offered => is_ready_soon() && has_bytes(),
        StdinOwnership::OfScript => has_bytes(),
        StdinOwnership::None => false,
    }
}

/// Whether standard input delivers data or end-of-file within a short time.
pub fn is_ready_soon() -> bool {
    let input = std::io::stdin();
    let mut ready = [PollFd::from_borrowed_fd(input.as_fd(), PollFlags::IN)];
    poll(&mut ready, Some(&FIRST_BYTE_TIMEOUT)).is_ok_and(|count| count > 0)
}

/// Reads standard input to its end.
pub fn read() -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let has_more = text_encoding::read_limited(std::io::stdin(), INPUT_BYTES_MAX, &mut bytes)
        .context("could not read standard input")?;

    ensure!(
        !has_more,
        "standard input is larger than {} MiB; send a file with --file. `lote submit -n` ignores \
         standard input",
        INPUT_BYTES_MAX >> 20
    );
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_is_the_commands_if_no_process_around_it_reads_it() {
        for (line, kind, parent_access, expected) in [
            (
                "cat data | lote run -- wc -l",
                StdinKind::Pipe,
                ParentAccess::Nothing,
                StdinOwnership::Own,
            ),
            (
                "lote run -- wc -l <data",
                StdinKind::File(0),
                ParentAccess::Nothing,
                StdinOwnership::Own,
            ),
            (
                "while read f; do lote run …; done <list",
                StdinKind::File(7),
                ParentAccess::Reads,
                StdinOwnership::None,
            ),
            (
                "find . | while read f; do lote run …; done",
                StdinKind::Pipe,
                ParentAccess::Reads,
                StdinOwnership::None,
            ),
            ("script.sh <data", StdinKind::File(0), ParentAccess::Reads, StdinOwnership::OfScript),
            (
                "at a terminal, or </dev/null",
                StdinKind::Other,
                ParentAccess::Reads,
                StdinOwnership::None,
            ),
            (
                "subprocess.run(…, input=data)",
                StdinKind::Pipe,
                ParentAccess::Writes,
                StdinOwnership::Offered,
            ),
            (
                "child_process.exec(…)",
                StdinKind::Socket,
                ParentAccess::Nothing,
                StdinOwnership::Offered,
            ),
            ("ssh host lote run …", StdinKind::Pipe, ParentAccess::Remote, StdinOwnership::Offered),
            (
                "while read f; do sudo -u ann lote run …; done <list",
                StdinKind::File(7),
                ParentAccess::Hidden,
                StdinOwnership::None,
            ),
        ] {
            assert_eq!(classify(kind, parent_access), expected, "{line}");
        }
    }
}
