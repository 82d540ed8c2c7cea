//! The coordination command of a task that runs on several nodes (`task-execution.md` §13): the command must return, and its background
//! processes must live until the task ends.
//!
//! When an attempt's main process exits, the keeper (task supervisor) ends its other processes. So the main process here is a shell that
//! runs the command, creates a marker file if it returns 0, and suspends itself. The keeper then treats the attempt like any running one:
//! an expired lease or a kill ends it, and a restarted worker finds the attempt and its marker file again.

use crate::layout::{NodeLayout, TaskLayout};
use lote_shared::model::AttemptRef;
use std::path::PathBuf;

/// A shell script that runs its arguments as a command, creates the marker file `$0` on success, and suspends itself. After SIGCONT the
/// shell suspends itself again, unless it got a terminating signal first. It ignores the SIGHUP that an orphaned process group receives.
const SCRIPT: &str = r#""$@" || exit; : > "$0" || exit; trap '' HUP; while :; do kill -STOP $$; done"#;

/// Wraps the command in the shell script.
pub fn wrap(command: Vec<String>, mark: String) -> Vec<String> {
    let shell = ["/bin/sh", "-c", SCRIPT].map(str::to_owned);
    shell.into_iter().chain([mark]).chain(command).collect()
}

/// The path of an attempt's marker file.
pub fn mark(node: &NodeLayout, attempt: AttemptRef) -> PathBuf {
    node.root.join("volatile").join(format!("coordinated-{attempt}"))
}

/// The command's stdout and stderr files. On the primary node, the usual files are reserved for the task's own command.
pub fn streams(directories: &TaskLayout, number: u16) -> (PathBuf, PathBuf) {
    match number {
        0 => (
            directories.directory.join("coordination-stdout.txt"),
            directories.directory.join("coordination-stderr.txt"),
        ),
        _ => (directories.stdout(), directories.stderr()),
    }
}
