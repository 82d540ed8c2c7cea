//! Decides whether standard input is meant for the command of `lote run`, or for an enclosing loop
//! or script.
//!
//! In `cat data | lote run -- wc -l`, only `lote` has the input. In
//! `while read f; do lote run …; done <list` the shell shares it, and the command would swallow the
//! loop's lines, like `ssh` without `-n`. So the command gets only input that is not shared. A
//! parent program may keep an unused pipe open forever, so `lote` waits only briefly for its first
//! byte.

use anyhow::{Context, ensure};
use lote_api::sizes::INPUT_BYTES_MAX;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Pid;
use std::fs;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

/// The procfs folder that shows this process's open files.
const OWN: &str = "/proc/self";
/// Programs that pass their own standard input on to a command.
const WRAPPERS: [&str; 6] = ["doas", "ltrace", "strace", "sudo", "time", "timeout"];
const SHELLS: [&str; 6] = ["bash", "dash", "fish", "ksh", "sh", "zsh"];
/// This parent relays input from the network, and its open files cannot be inspected.
const REMOTE: &str = "sshd";
/// How long a program may take to write the first byte.
const BEGINS_WITHIN: Timespec = Timespec { tv_sec: 0, tv_nsec: 300_000_000 };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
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
enum Kind {
    /// A regular file, with its read offset.
    File(u64),
    Pipe,
    Socket,
    Other,
}

/// Tells how the parent process shares this command's standard input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Starter {
    Nothing,
    Reads,
    Writes,
    /// The parent's open files cannot be inspected.
    Hidden,
    Remote,
}

fn judge(kind: Kind, starter: Starter) -> Input {
    match (kind, starter) {
        (Kind::Other, _) | (Kind::Pipe | Kind::Socket, Starter::Reads | Starter::Hidden) => {
            Input::None
        }
        (Kind::File(0), Starter::Reads) => Input::OfScript,
        (Kind::File(1..), Starter::Reads | Starter::Hidden) => Input::None,
        (Kind::File(_), _) | (Kind::Pipe, Starter::Nothing) => Input::Own,
        (Kind::Pipe, Starter::Writes | Starter::Remote) | (Kind::Socket, _) => Input::Offered,
    }
}

pub fn find() -> Input {
    let input = PathBuf::from(OWN).join("fd/0");
    let Ok(facts) = fs::metadata(&input) else { return Input::None };
    let kind = match facts.file_type() {
        kind if kind.is_file() => Kind::File(position(Path::new(OWN), "0")),
        kind if kind.is_fifo() => Kind::Pipe,
        kind if kind.is_socket() => Kind::Socket,
        _ => Kind::Other,
    };
    judge(kind, starter(&fs::read_link(input).unwrap_or_default()))
}

/// Reads `pos` or `flags` of one of a process's open files from `/proc`.
fn fact(process: &Path, file: &str, name: &str) -> Option<String> {
    let facts = fs::read_to_string(process.join("fdinfo").join(file)).ok()?;
    facts
        .lines()
        .find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim().to_owned()))
}

fn position(process: &Path, file: &str) -> u64 {
    fact(process, file, "pos").and_then(|at| at.parse().ok()).unwrap_or(0)
}

fn starter(input: &Path) -> Starter {
    let mut process = rustix::process::getppid();
    // A command that was started in a container from outside has no visible parent.
    while let Some(id) = process {
        let folder = PathBuf::from(format!("/proc/{}", id.as_raw_nonzero()));
        let status = fs::read_to_string(folder.join("status")).unwrap_or_default();
        let of_status = |name: &str| {
            status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim()
        };

        let name = of_status("Name:");
        if name.starts_with(REMOTE) {
            return Starter::Remote;
        }
        if !WRAPPERS.contains(&name) {
            return has_open(&folder, input);
        }

        process = of_status("PPid:").parse().ok().and_then(Pid::from_raw);
    }
    Starter::Remote
}

fn has_open(process: &Path, input: &Path) -> Starter {
    let Ok(files) = fs::read_dir(process.join("fd")) else { return Starter::Hidden };
    let mut starter = Starter::Nothing;
    for file in
        files.flatten().filter(|file| fs::read_link(file.path()).is_ok_and(|open| open == input))
    {
        let name = file.file_name().to_string_lossy().into_owned();
        if name == "0" {
            return Starter::Reads;
        }

        // The flags are octal; the low two bits are 0 for read-only. A shell may still hold the
        // read end of our pipe.
        let flags = fact(process, &name, "flags").unwrap_or_default();
        if u32::from_str_radix(&flags, 8).is_ok_and(|flags| flags & 3 != 0) {
            starter = Starter::Writes;
        }
    }
    starter
}

/// Whether to forward standard input to the command. Prints a note if the user may have expected
/// otherwise.
pub fn is_for(program: &str) -> bool {
    match find() {
        Input::None => false,
        Input::Own => true,
        Input::Offered if begins() => true,
        Input::Offered => {
            eprintln!(
                "lote: nothing comes by standard input, so `{program}` has none; --stdin waits \
                 for it"
            );
            false
        }
        Input::OfScript => {
            eprintln!(
                "lote: `{program}` does not read what the script was given; --stdin sends it, -n \
                 is silent"
            );
            false
        }
    }
}

/// Whether `lote` has input that the submitted command will not get. A shell without arguments
/// expects a script there.
pub fn is_unsent(program: &str, words: usize) -> bool {
    let name = Path::new(program).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    match find() {
        Input::Own => true,
        Input::Offered => words == 1 && SHELLS.contains(&name),
        Input::None | Input::OfScript => false,
    }
}

/// Whether standard input delivers data or end-of-file within a short time.
pub fn begins() -> bool {
    let input = std::io::stdin();
    let mut ready = [PollFd::from_borrowed_fd(input.as_fd(), PollFlags::IN)];
    poll(&mut ready, Some(&BEGINS_WITHIN)).is_ok_and(|count| count > 0)
}

/// Reads standard input to its end.
pub fn read() -> anyhow::Result<Vec<u8>> {
    let mut all = Vec::new();
    std::io::stdin()
        .lock()
        .take(INPUT_BYTES_MAX + 1)
        .read_to_end(&mut all)
        .context("reading standard input")?;

    ensure!(
        all.len() as u64 <= INPUT_BYTES_MAX,
        "more than {} MiB come by standard input; send a file with --file",
        INPUT_BYTES_MAX >> 20
    );
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_is_the_commands_if_no_process_around_it_reads_it() {
        for (line, kind, starter, expected) in [
            ("cat data | lote run -- wc -l", Kind::Pipe, Starter::Nothing, Input::Own),
            ("lote run -- wc -l <data", Kind::File(0), Starter::Nothing, Input::Own),
            ("while read f; do lote run …; done <list", Kind::File(7), Starter::Reads, Input::None),
            ("find . | while read f; do lote run …; done", Kind::Pipe, Starter::Reads, Input::None),
            ("script.sh <data", Kind::File(0), Starter::Reads, Input::OfScript),
            ("at a terminal, or </dev/null", Kind::Other, Starter::Reads, Input::None),
            ("subprocess.run(…, input=data)", Kind::Pipe, Starter::Writes, Input::Offered),
            ("child_process.exec(…)", Kind::Socket, Starter::Nothing, Input::Offered),
            ("ssh host lote run …", Kind::Pipe, Starter::Remote, Input::Offered),
            (
                "while read f; do sudo -u ann lote run …; done <list",
                Kind::File(7),
                Starter::Hidden,
                Input::None,
            ),
        ] {
            assert_eq!(judge(kind, starter), expected, "{line}");
        }
    }
}
