//! The coordination command of a task that runs on several nodes (`task-execution.md` §13): the
//! command must return, and its background processes must live until the task ends.
//!
//! When an attempt's main process exits, the keeper ends its other processes. So the main process
//! here is a shell that runs the command, creates a marker file if it returns 0, and suspends
//! itself. The keeper then treats the attempt like any running one: an expired lease or a kill ends
//! it, and a restarted worker finds the attempt and its marker file again.

use super::failure_line::LENGTH_MAX;
use crate::disk::layout::{NodeLayout, TaskLayout};
use lote_types::model::AttemptRef;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A shell script that runs its arguments as a command, creates the marker file `$0` on success,
/// and suspends itself. After SIGCONT the shell suspends itself again, unless it got a terminating
/// signal first. It ignores the SIGHUP that an orphaned process group receives. It fails rather
/// than write to another user's file of that name, which [`is_marked`] would never accept.
const SCRIPT: &str =
    r#""$@" || exit; set -C; : > "$0" || exit; trap '' HUP; while :; do kill -STOP $$; done"#;

/// Wraps the command in the shell script.
pub fn wrap(command: Vec<String>, marker: String) -> Vec<String> {
    let shell = ["/bin/sh", "-c", SCRIPT].map(str::to_owned);
    shell.into_iter().chain([marker]).chain(command).collect()
}

/// The path of an attempt's marker file.
pub fn marker_path(node: &NodeLayout, attempt: AttemptRef) -> PathBuf {
    node.root.join("volatile").join(format!("coordinated-{attempt}"))
}

/// Whether the marker file exists, and belongs to `user` if that is known. All tasks of the node
/// can create files there, so another user's file is removed to make way.
pub fn is_marked(marker: &Path, user: Option<u32>) -> bool {
    let Ok(metadata) = marker.symlink_metadata() else { return false };
    let is_own = user.is_none_or(|user| metadata.uid() == user);
    if !is_own {
        let _ = std::fs::remove_file(marker);
    }
    is_own
}

/// The command's stdout and stderr files. On the primary node, the usual files are reserved for the
/// task's own command.
pub fn streams(directories: &TaskLayout, subtask_number: u16) -> (PathBuf, PathBuf) {
    match subtask_number {
        0 => (
            directories.directory.join("coordination-stdout.txt"),
            directories.directory.join("coordination-stderr.txt"),
        ),
        _ => (directories.stdout(), directories.stderr()),
    }
}

/// Gives the output of the primary's failed coordination command the usual names, under which every
/// command looks for a failure. Does nothing if the task's own command has started. Blocking.
pub fn expose_primary_streams(directories: &TaskLayout) {
    let (stdout, stderr) = streams(directories, 0);
    for (from, to) in [(stdout, directories.stdout()), (stderr, directories.stderr())] {
        // A command that could not start has no files.
        let _ = renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE);
    }
}

/// Makes clear that a line of output is not from the task's own command.
pub fn label_failure(line: &str) -> String {
    let separator = if line.is_empty() { "" } else { ": " };
    format!("the coordination command failed{separator}{line}").chars().take(LENGTH_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_users_marker_does_not_count_and_makes_way() {
        let marker = tempfile::NamedTempFile::new().unwrap();
        let owner = marker.as_file().metadata().unwrap().uid();

        assert!(is_marked(marker.path(), Some(owner)));
        assert!(!is_marked(marker.path(), Some(owner + 1)));
        assert!(!marker.path().exists());
    }

    #[test]
    fn the_output_of_the_tasks_own_command_is_never_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let directories = TaskLayout { directory: folder.path().to_owned() };
        let (stdout, stderr) = streams(&directories, 0);
        std::fs::write(stdout, "coordination").unwrap();
        std::fs::write(stderr, "coordination").unwrap();
        std::fs::write(directories.stdout(), "own").unwrap();

        expose_primary_streams(&directories);
        assert_eq!(std::fs::read_to_string(directories.stdout()).unwrap(), "own");
        assert_eq!(std::fs::read_to_string(directories.stderr()).unwrap(), "coordination");
    }
}
